//! The addresses of the schedulers: from `scheduler.address` or from discovery, with each name resolved to all its addresses.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::time::Duration;

use d7y_manager_client::Discovered;
use futures_util::future::join_all;
use tokio::sync::{Notify, watch};

use crate::config::SchedulerConfig;

/// The most addresses that a peer connects to. Each costs a connection and heartbeats; this is eight dual-stack schedulers.
const MAX_ADDRESSES: usize = 16;
/// Well below the schedulers' default `joinDelay`.
const RESOLVE_EVERY: Duration = Duration::from_secs(10);
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);

/// The schedulers that this peer should be connected to.
#[derive(Debug, Clone, Default)]
pub(super) struct SchedulerList {
    /// The cluster that discovery named. Empty if the schedulers are configured.
    pub cluster: String,
    /// Each address, with the entry of the list that it came from.
    pub addresses: BTreeMap<String, String>,
}

/// Publishes the list whenever discovery changes it, whenever `lost` is notified, and every [`RESOLVE_EVERY`].
pub(super) async fn follow(
    configured: &SchedulerConfig,
    mut discovered: watch::Receiver<Discovered>,
    lost: &Notify,
    listed: &watch::Sender<SchedulerList>,
) {
    let mut resolver = Resolver::default();
    loop {
        let (cluster, entries) = match configured.address.is_empty() {
            true => {
                let known = discovered.borrow_and_update();
                (known.cluster.clone(), known.schedulers.clone())
            }
            false => (String::new(), configured.addresses().map(str::to_owned).collect()),
        };
        let found = join_all(entries.iter().map(|entry| look_up(entry))).await;
        let addresses = resolver.update(entries.into_iter().zip(found));
        listed.send_replace(SchedulerList { cluster, addresses });
        tokio::select! {
            Ok(()) = discovered.changed(), if configured.address.is_empty() => {}
            () = lost.notified() => {}
            () = tokio::time::sleep(RESOLVE_EVERY) => {}
        }
    }
}

/// Empty if the name does not resolve.
pub(super) async fn look_up(entry: &str) -> Vec<SocketAddr> {
    match tokio::time::timeout(RESOLVE_TIMEOUT, tokio::net::lookup_host(entry)).await {
        Ok(Ok(found)) => found.collect(),
        Ok(Err(_)) | Err(_) => Vec::new(),
    }
}

/// Keeps the last answer for each name, so that a DNS outage drops no scheduler.
#[derive(Default)]
struct Resolver {
    known: HashMap<String, Vec<String>>,
    has_warned: bool,
}

impl Resolver {
    fn update(
        &mut self,
        answers: impl Iterator<Item = (String, Vec<SocketAddr>)>,
    ) -> BTreeMap<String, String> {
        let mut before = std::mem::take(&mut self.known);
        let mut all = BTreeMap::new();
        for (entry, found) in answers {
            let addresses = match found.is_empty() {
                // A name that has never resolved is dialled as it is, which logs the resolver's error.
                true => before.remove(&entry).unwrap_or_else(|| vec![entry.clone()]),
                false => found.iter().map(SocketAddr::to_string).collect(),
            };
            all.extend(addresses.iter().map(|address| (address.clone(), entry.clone())));
            self.known.insert(entry, addresses);
        }
        if all.len() > MAX_ADDRESSES && !std::mem::replace(&mut self.has_warned, true) {
            tracing::warn!(
                addresses = all.len(),
                "too many scheduler addresses; only the first {MAX_ADDRESSES} in text order are used"
            );
        }
        all.into_iter().take(MAX_ADDRESSES).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_expand_survive_an_outage_and_are_bounded() {
        let mut resolver = Resolver::default();
        let mut answer = |hosts: &[u8]| {
            let found = hosts.iter().map(|host| SocketAddr::from(([127, 0, 0, *host], 1))).collect();
            resolver.update([("name:1".to_owned(), found)].into_iter()).into_keys().collect::<Vec<_>>()
        };
        assert_eq!(answer(&[]), ["name:1"]);
        assert_eq!(answer(&[2, 1]), ["127.0.0.1:1", "127.0.0.2:1"]);
        assert_eq!(answer(&[]), ["127.0.0.1:1", "127.0.0.2:1"]);
        assert_eq!(answer(&[3]), ["127.0.0.3:1"]);
        let mut many: Vec<u8> = (1..40).collect();
        let chosen = answer(&many);
        many.reverse();
        assert_eq!((chosen.len(), answer(&many)), (MAX_ADDRESSES, chosen));
    }
}
