use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Places for connections, in all and by address.
pub(crate) struct Slots {
    all: Arc<Semaphore>,
    of_one_address: usize,
    by_address: HashMap<IpAddr, Arc<Semaphore>>,
}

impl Slots {
    pub fn new(all: usize, of_one_address: usize) -> Self {
        let all = Arc::new(Semaphore::new(all));
        Self { all, of_one_address, by_address: HashMap::new() }
    }

    /// Two places, which are free again when they are dropped.
    pub fn take(&mut self, address: IpAddr) -> Option<[OwnedSemaphorePermit; 2]> {
        self.by_address.retain(|_, slots| Arc::strong_count(slots) > 1);
        let new = || Arc::new(Semaphore::new(self.of_one_address));
        let of_address = self.by_address.entry(address).or_insert_with(new).clone();
        Some([of_address.try_acquire_owned().ok()?, self.all.clone().try_acquire_owned().ok()?])
    }
}
