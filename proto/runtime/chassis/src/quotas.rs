//! The part of something scarce that one host may have: connections, openings, turns or bytes.
//!
//! [`Semaphores`] has one semaphore for each key that is in use. [`Quotas`] uses it with the addresses and names of hosts as keys.

use std::collections::HashMap;
use std::hash::Hash;
use std::net::IpAddr;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};

/// The limits of all parties. Clones are the same accounts.
#[derive(Debug, Clone)]
pub struct Quotas {
    each: usize,
    all: Option<usize>,
    semaphores: Semaphores<PartyKey>,
}

/// A host that limits are held against.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Party {
    pub address: IpAddr,
    /// Only one that it has proven. It has one share then from however many addresses.
    pub name: Option<Arc<str>>,
}

/// Semaphores by key. Each exists only while a [`Share`] or a [`Quota`] refers to it. Clones use the same semaphores.
#[derive(Debug, Clone)]
pub struct Semaphores<K: Hash + Eq>(Arc<Accounts<K>>);

/// Semaphores that are acquired together. For a party, they are those of its address, of its name, and of all.
#[derive(Debug, Clone)]
pub struct Share<K: Hash + Eq = PartyKey>(Arc<[Arc<Account<K>>]>);

/// Given back when it is dropped.
#[derive(Debug)]
pub struct Quota<K: Hash + Eq = PartyKey> {
    of: Share<K>,
    amount: usize,
}

type Accounts<K> = Mutex<HashMap<K, Weak<Account<K>>>>;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum PartyKey {
    Address(IpAddr),
    Name(Arc<str>),
    All,
}

/// Lasts as long as a [`Share`] has it.
#[derive(Debug)]
struct Account<K: Hash + Eq> {
    key: K,
    most: usize,
    free: Semaphore,
    among: Weak<Accounts<K>>,
}

impl Quotas {
    /// So much for each party, and no limit for all.
    pub fn new(each: usize) -> Self {
        Self { each, all: None, semaphores: Semaphores::default() }
    }

    /// So much for all together. A party that [takes](Self::take) has its share only of what the others leave: so it takes dozens,
    /// not a few, to keep the next one out.
    #[must_use]
    pub fn of_all(self, all: usize) -> Self {
        Self { all: Some(all), ..self }
    }

    /// None when the party would have more than it may.
    pub fn take(&self, party: &Party, amount: usize) -> Option<Quota> {
        let share = self.share(party);
        share.is_below_its_part().then(|| share.try_take(amount))?
    }

    pub fn share(&self, party: &Party) -> Share {
        let address = party.address.to_canonical();
        let own = [Some(PartyKey::Address(address)), party.name.clone().map(PartyKey::Name)];
        let own = own.into_iter().flatten().map(|key| (key, self.each));
        self.semaphores.share(own.chain(self.all.map(|all| (PartyKey::All, all))))
    }
}

impl<K: Hash + Eq> Default for Semaphores<K> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<K: Hash + Eq + Clone> Semaphores<K> {
    /// Each limit is a key and its number of permits. All callers must give their keys in the same order, or they can deadlock.
    pub fn share(&self, limits: impl IntoIterator<Item = (K, usize)>) -> Share<K> {
        Share(limits.into_iter().map(|(key, most)| self.account(key, most)).collect())
    }

    /// Whether no key is in use.
    pub fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    fn account(&self, key: K, most: usize) -> Arc<Account<K>> {
        let mut accounts = self.0.lock();
        accounts.get(&key).and_then(Weak::upgrade).unwrap_or_else(|| {
            let (free, among) = (Semaphore::new(most), Arc::downgrade(&self.0));
            let account = Arc::new(Account { key: key.clone(), most, free, among });
            accounts.insert(key, Arc::downgrade(&account));
            account
        })
    }
}

impl From<IpAddr> for Party {
    fn from(address: IpAddr) -> Self {
        Self { address, name: None }
    }
}

impl<K: Hash + Eq + Clone> Share<K> {
    /// In the order of asking; for no more than all that the party may have. May be cancelled.
    pub async fn wait_for(&self, amount: usize) -> Quota<K> {
        let most = self.0.iter().map(|account| account.most).fold(amount, usize::min);
        let amount = u32::try_from(most).unwrap_or(u32::MAX);
        // All wait for their accounts in the same order, and so nobody for each other.
        let mut permits = Vec::with_capacity(self.0.len());
        for account in self.0.iter() {
            permits.push(account.free.acquire_many(amount).await.expect("it is never closed"));
        }
        permits.into_iter().for_each(SemaphorePermit::forget);
        Quota { of: self.clone(), amount: amount as usize }
    }

    /// `None` if the amount is not free now.
    pub fn try_take(&self, amount: usize) -> Option<Quota<K>> {
        let mut quota = Quota { of: self.clone(), amount: 0 };
        quota.grow_to(amount).then_some(quota)
    }
}

impl Share {
    fn is_below_its_part(&self) -> bool {
        let Some((all, own)) = self.0.split_last().filter(|(last, _)| last.key == PartyKey::All) else {
            return true;
        };
        own.iter().all(|own| {
            let taken = own.most - own.free.available_permits();
            let left_by_others = all.free.available_permits() + taken;
            taken.saturating_mul(all.most) < left_by_others.saturating_mul(own.most)
        })
    }
}

impl<K: Hash + Eq> Quota<K> {
    /// False, and as it was, when its party would have more than it may. It never shrinks.
    pub fn grow_to(&mut self, amount: usize) -> bool {
        if amount <= self.amount {
            return true;
        }
        let Ok(more) = u32::try_from(amount - self.amount) else { return false };
        let permits = self.of.0.iter().map(|account| account.free.try_acquire_many(more));
        let Ok(permits) = permits.collect::<Result<Vec<_>, _>>() else { return false };
        permits.into_iter().for_each(SemaphorePermit::forget);
        self.amount = amount;
        true
    }
}

impl<K: Hash + Eq> Drop for Quota<K> {
    fn drop(&mut self) {
        self.of.0.iter().for_each(|account| account.free.add_permits(self.amount));
    }
}

impl<K: Hash + Eq> Drop for Account<K> {
    fn drop(&mut self) {
        let Some(accounts) = self.among.upgrade() else { return };
        let mut accounts = accounts.lock();
        // Its party may have a new one by now.
        if accounts.get(&self.key).is_some_and(|account| account.strong_count() == 0) {
            accounts.remove(&self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    /// `ADDRESS` or `ADDRESS NAME`.
    fn party(text: &str) -> Party {
        let mut words = text.split(' ');
        Party { address: words.next().unwrap().parse().unwrap(), name: words.next().map(Arc::from) }
    }

    #[test]
    fn one_host_has_one_share() {
        for (first, second, are_one) in [
            ("192.0.2.1", "192.0.2.2", false),
            ("192.0.2.1", "::ffff:192.0.2.1", true),
            ("::ffff:192.0.2.1", "::ffff:192.0.2.2", false),
            // A whole cluster may be in one /64, and one of its pods is not to use up the share of all.
            ("2001:db8::1", "2001:db8::2", false),
            ("192.0.2.1 a", "192.0.2.2 a", true),
            ("192.0.2.1 a", "192.0.2.2 b", false),
            ("192.0.2.1 a", "::ffff:192.0.2.1 b", true),
            ("192.0.2.1 a", "192.0.2.1", true),
        ] {
            let quotas = Quotas::new(1);
            let held = quotas.take(&party(first), 1).unwrap();
            assert_eq!(quotas.take(&party(second), 1).is_none(), are_one, "{first}, {second}");
            drop(held);
            assert!(quotas.take(&party(second), 1).is_some(), "{second}");
            assert!(quotas.semaphores.is_empty(), "who has nothing takes no memory");
        }
    }

    #[test]
    fn addresses_that_take_all_they_can_leave_room_for_the_next() {
        let quotas = Quotas::new(512).of_all(4096);
        let take_all = |host| {
            let party = party(&format!("10.0.0.{host}"));
            std::iter::from_fn(|| quotas.take(&party, 1)).collect::<Vec<_>>()
        };
        let taken: Vec<_> = (0..=16).map(take_all).collect();
        assert_eq!([0, 1, 16].map(|host| taken[host].len()), [512, 448, 61]);
        drop(taken);
        assert_eq!(take_all(0).len(), 512);
    }

    #[test]
    fn a_refusal_and_a_wait_that_is_given_up_keep_nothing() {
        let (quotas, elsewhere) = (Quotas::new(4), party("192.0.2.2 a"));
        let mut held = quotas.take(&party("192.0.2.1 a"), 2).unwrap();
        assert!(!held.grow_to(5) && !held.grow_to(usize::MAX) && held.grow_to(3));
        let share = quotas.share(&elsewhere);
        assert!(quotas.take(&elsewhere, 2).is_none() && share.wait_for(2).now_or_never().is_none());
        let mut waiting = Box::pin(share.wait_for(usize::MAX));
        assert!(waiting.as_mut().now_or_never().is_none());
        drop(held);
        assert_eq!(waiting.now_or_never().unwrap().amount, 4);
    }
}
