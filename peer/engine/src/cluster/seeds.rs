//! The ids of the seed peers that the configuration or the manager names by address.
//!
//! One task asks each of them for its id, aside, so that the core, which ranks them, never waits for a host name or for a seed.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use d7y_chassis::Backoff;
use d7y_identity::Identity;
use d7y_manager_client::Discovered;
use d7y_peer_core::policy::{NEW_SEEDS, PARENT_GREETS, ROUND_FIRST, ROUND_MOST};
use d7y_peer_core::{Parent, Seed, Seeds};
use d7y_types::TaskId;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::clock;

#[derive(Debug)]
pub struct SeedBook {
    me: Identity,
    own_address: String,
    configured: Vec<String>,
    discovered: watch::Receiver<Discovered>,
    /// By address, of those who have answered.
    ids: Mutex<HashMap<String, Arc<str>>>,
    known: watch::Sender<Seeds>,
}

impl SeedBook {
    pub fn new(
        me: Identity,
        own_address: String,
        configured: Vec<String>,
        discovered: watch::Receiver<Discovered>,
    ) -> Self {
        let known = watch::Sender::new(Seeds { new_until: clock::now() + NEW_SEEDS, ..Seeds::default() });
        let this = Self { me, own_address, configured, discovered, ids: Mutex::default(), known };
        this.publish();
        this
    }

    /// The address at which others reach this peer, `host:port`; of an unspecified one they know the rest.
    pub fn own_address(&self) -> &str {
        &self.own_address
    }

    pub fn subscribe(&self) -> watch::Receiver<Seeds> {
        self.known.subscribe()
    }

    /// All but this peer, the owner of the task first.
    pub fn of(&self, task: TaskId) -> Vec<Parent> {
        self.known.borrow().of(task, clock::now())
    }

    /// True when the seed of this id comes first for the task.
    pub fn is_owner(&self, id: &Arc<str>, task: TaskId) -> bool {
        self.known.borrow().before(id, task, clock::now()) == 0
    }

    /// True when each has said its id.
    pub fn are_known(&self) -> bool {
        self.known.borrow().are_known()
    }

    /// A peer has said who it is.
    pub fn heard(&self, address: &str, id: &Arc<str>) {
        if self.addresses().iter().any(|known| known == address) {
            self.ids.lock().insert(address.to_owned(), id.clone());
            self.publish();
        }
    }

    /// Follows the manager's list, and asks seeds for their ids, for as long as the peer runs.
    pub async fn learn(self: Arc<Self>) {
        let mut discovered = self.discovered.clone();
        let following = async {
            loop {
                self.publish();
                changed(&mut discovered).await;
            }
        };
        tokio::join!(following, self.greet());
    }

    async fn greet(&self) {
        let (mut discovered, mut backoff) = (self.discovered.clone(), Backoff::new(ROUND_FIRST, ROUND_MOST));
        loop {
            discovered.borrow_and_update();
            let mut unknown = self.addresses();
            unknown.retain(|address| !self.ids.lock().contains_key(address));
            let greetings = unknown.iter().map(|address| async {
                let id = d7y_transfer::identify(address.as_str(), &self.me, PARENT_GREETS).await;
                id.map(|id| self.heard(address, &id)).is_ok()
            });
            let are_all = join_all(greetings).await.into_iter().all(|has_answered| has_answered);
            self.known.send_if_modified(|known| !std::mem::replace(&mut known.are_asked, true));
            let pause = if are_all { Duration::MAX } else { backoff.next_delay() };
            if tokio::time::timeout(pause, changed(&mut discovered)).await.is_ok() {
                backoff.reset();
            }
        }
    }

    fn publish(&self) {
        // Held to the end: an older list must not replace a newer one.
        let ids = self.ids.lock();
        let named = self.addresses().into_iter().filter(|address| *address != self.own_address);
        let named = named.map(|address| Seed { id: ids.get(&address).cloned(), address: address.into() });
        let others: Vec<_> = named.filter(|seed| seed.id.as_ref() != Some(self.me.name())).collect();
        let is_new =
            self.known.send_if_modified(|known| std::mem::replace(&mut known.others, others) != known.others);
        if is_new && self.are_known() {
            tracing::info!(seeds = self.known.borrow().others.len(), "all seed peers have answered");
        }
    }

    fn addresses(&self) -> Vec<String> {
        let mut addresses = self.configured.clone();
        addresses.extend(self.discovered.borrow().seeds.iter().cloned());
        addresses.sort();
        addresses.dedup();
        addresses
    }
}

/// Never returns without a manager.
async fn changed(discovered: &mut watch::Receiver<Discovered>) {
    if discovered.changed().await.is_err() {
        std::future::pending::<()>().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_leaves_itself_out_under_whatever_address_it_is_named() {
        let configured = ["a:4000", "nat:4000", "b:4000"].map(str::to_owned).to_vec();
        let discovered = watch::channel(Discovered::default()).1;
        let book = SeedBook::new(Identity::unencrypted("seed-a"), "a:4000".into(), configured, discovered);
        assert!(!book.are_known());
        for (address, id) in [("nat:4000", "seed-a"), ("b:4000", "seed-b"), ("node:4000", "node")] {
            book.heard(address, &id.into());
        }
        assert_eq!(
            book.subscribe().borrow().others,
            [Seed { address: "b:4000".into(), id: Some("seed-b".into()) }]
        );
        assert!(book.are_known());
    }
}
