//! The memory limit of a table that a client fills with its requests.

use d7y_identity::{Party, Quota, Quotas};

/// The tables of one kind of all connections of one host.
pub(crate) const HOST_TABLE_BYTES: usize = 32 << 20;
/// Every connection may use this much, even when other connections of its address have used up their quota.
const FREE_BYTES: usize = 64 << 10;

/// One table's part of its host's quota. It never shrinks, because the table's allocation does not.
#[derive(Debug)]
pub(crate) struct TableQuota {
    quota: Quota,
    entry_bytes: usize,
}

impl TableQuota {
    /// `T` is the table's key and value.
    pub fn of<T>(hosts: &Quotas, party: &Party) -> Self {
        let quota = hosts.share(party).try_take(0).expect("an amount of zero is always free");
        // A hash table that has just grown is half empty.
        Self { quota, entry_bytes: 2 * size_of::<T>() }
    }

    pub fn allows(&mut self, entries: usize) -> bool {
        self.quota.grow_to((entries * self.entry_bytes).saturating_sub(FREE_BYTES))
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;

    #[test]
    fn tables_of_a_host_share_a_quota_beyond_their_free_part() {
        let hosts = Quotas::new(HOST_TABLE_BYTES);
        let table = |host| TableQuota::of::<[u8; 512]>(&hosts, &IpAddr::from([127, 0, 0, host]).into());
        let (free, all) = (FREE_BYTES >> 10, HOST_TABLE_BYTES >> 10);
        let (mut large, mut neighbour) = (table(1), table(1));
        assert!(large.allows(free + all) && !large.allows(free + all + 1));
        assert!(neighbour.allows(free) && !neighbour.allows(free + 1));
        assert!(table(2).allows(free + all));
        drop(large);
        assert!(neighbour.allows(free + 1));
    }
}
