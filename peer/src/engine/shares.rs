//! The part of all openings that one address may have begun. By address, because a peer's id is only its word.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use d7y_peer_core::policy::FREE_FOR_EACH_HELD;
use parking_lot::Mutex;

#[derive(Debug, Clone)]
pub struct Shares(Arc<Mutex<Held>>);

#[derive(Debug)]
struct Held {
    free: usize,
    by_address: HashMap<IpAddr, usize>,
}

/// One opening of an address; free again when it is dropped.
#[derive(Debug)]
pub struct Share {
    shares: Shares,
    address: IpAddr,
}

impl Shares {
    pub fn new(openings: usize) -> Self {
        Self(Arc::new(Mutex::new(Held { free: openings, by_address: HashMap::new() })))
    }

    pub fn take(&self, address: IpAddr) -> Option<Share> {
        let mut held = self.0.lock();
        let own = held.by_address.get(&address).copied().unwrap_or(0);
        if held.free <= own * FREE_FOR_EACH_HELD {
            return None;
        }
        held.free -= 1;
        held.by_address.insert(address, own + 1);
        Some(Share { shares: self.clone(), address })
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let mut held = self.shares.0.lock();
        held.free += 1;
        if let Some(own @ 2..) = held.by_address.remove(&self.address) {
            held.by_address.insert(self.address, own - 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_that_take_all_they_can_leave_room_for_the_next() {
        let shares = Shares::new(4096);
        let take_all = |host| std::iter::from_fn(|| shares.take([10, 0, 0, host].into())).collect::<Vec<_>>();
        let taken: Vec<_> = (0..=16).map(take_all).collect();
        assert_eq!([0, 1, 16].map(|host| taken[host].len()), [512, 448, 61]);
        drop(taken);
        assert!(shares.0.lock().by_address.is_empty(), "an address without openings takes no memory");
        assert_eq!(take_all(0).len(), 512);
    }
}
