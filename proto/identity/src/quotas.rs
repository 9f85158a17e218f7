//! The part of something scarce that one address may have.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;

/// Connections, or bytes, by address. Clones are the same account.
#[derive(Debug, Clone)]
pub struct Quotas {
    most: usize,
    taken: Arc<Mutex<HashMap<IpAddr, usize>>>,
}

/// Given back when it is dropped.
#[derive(Debug)]
pub struct Quota {
    of: Quotas,
    address: IpAddr,
    amount: usize,
}

impl Quotas {
    pub fn new(most_per_address: usize) -> Self {
        Self { most: most_per_address, taken: Arc::default() }
    }

    /// None when the address would have more than it may.
    pub fn take(&self, address: IpAddr, amount: usize) -> Option<Quota> {
        let mut quota = Quota { of: self.clone(), address: address.to_canonical(), amount: 0 };
        quota.grow_to(amount).then_some(quota)
    }
}

impl Quota {
    /// False, and as it was, when its address would have more than it may. It never shrinks.
    pub fn grow_to(&mut self, amount: usize) -> bool {
        if amount <= self.amount {
            return true;
        }
        let mut taken = self.of.taken.lock();
        let all = taken.get(&self.address).unwrap_or(&0).saturating_add(amount - self.amount);
        if all > self.of.most {
            return false;
        }
        taken.insert(self.address, all);
        self.amount = amount;
        true
    }
}

impl Drop for Quota {
    fn drop(&mut self) {
        let mut taken = self.of.taken.lock();
        if let Some(all) = taken.get_mut(&self.address) {
            *all -= self.amount;
            if *all == 0 {
                taken.remove(&self.address);
            }
        }
    }
}
