use std::sync::Arc;

use super::*;
use crate::OriginConfig;

/// Looks up a gated repository during an outage. The node has the documents of `stored`: their kind, their age in days, and their text.
async fn during_outage(stored: &[(&str, u64, &str)], lifetime: Duration) -> Option<Permission> {
    let forwarder = Origin::new(OriginConfig::default()).unwrap().forwarder().unwrap();
    let hub = Hub::new("http://127.0.0.1:1", Arc::new(forwarder)).unwrap();
    let name = RepositoryName::parse("org/gated", &"0a".repeat(20)).unwrap();
    let today = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs() / DAY.as_secs();
    let read = |wanted: SnapshotRead| async move {
        let is_it = |(kind, age, _): &&(&str, u64, &str)| {
            wanted.file.version.modified == format!("{kind} {}", today - age)
        };
        stored.iter().find(is_it).filter(|_| wanted.only_here).map(|(.., text)| text.as_bytes().to_vec())
    };
    hub.find_snapshot(&name, Some(lifetime), read).await.map(|snapshot| snapshot.permission())
}

#[tokio::test]
async fn a_proof_counts_for_its_lifetime_and_until_a_refusal() {
    let proof = |age| (KEPT, age, r#"{"description": {}, "entries": []}"#);
    let refusal = |age| ("current refusal", age, "null");
    for (stored, days, is_proven) in [
        (vec![proof(0)], 0, false),
        (vec![proof(0)], 7, true),
        (vec![proof(3)], 7, true),
        (vec![proof(7)], 7, false),
        (vec![proof(3), refusal(1)], 7, false),
        (vec![proof(1), refusal(3)], 7, true),
    ] {
        let found = during_outage(&stored, DAY * days).await;
        assert_eq!(found, is_proven.then_some(Permission::Proven), "{stored:?}, {days} days");
    }
}
