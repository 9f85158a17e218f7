use d7y_manager_db::entity::member;
use d7y_manager_db::{Kind, NewMember, PeerRole, SeenPeer};

use super::*;

const HOUR: Duration = Duration::from_secs(3600);

impl Api {
    /// The scheduler of this name in cluster 1 reports these nodes.
    pub(super) async fn report(&self, scheduler: &str, nodes: &str, now: Timestamp) -> member::Model {
        let (name, address, version) = (scheduler.into(), "127.0.0.1:1".into(), "1".into());
        let new = NewMember { kind: Kind::Scheduler, cluster_id: 1, name, address, version };
        let scheduler = self.manager.db.register(new, now, Timestamp::now().plus(HOUR)).await.unwrap();
        let node = |name: char| SeenPeer { name: name.into(), role: PeerRole::Node, address: "n:1".into() };
        let seen: Vec<_> = nodes.chars().map(node).collect();
        self.manager.db.replace_peers(&scheduler, None, &seen, now).await.unwrap();
        scheduler
    }

    async fn offline(&self, login: &str) -> String {
        let rows = self.get("peers/offline", login).await;
        rows.as_array().unwrap().iter().map(|row| row["name"].as_str().unwrap()).collect()
    }
}

#[tokio::test]
async fn a_node_is_offline_until_it_returns_or_is_forgotten() {
    let api = Api::with_two_clusters().await;
    let (root, tenant, now) = (api.token(1, &[]).await, api.tenant(&[2]).await, Timestamp::now());
    api.report("one", "abcde", now).await;
    api.report("one", "abcd", now.minus(HOUR * 2)).await;
    api.report("one", "a", now).await;
    let two = api.report("two", "b", now).await;
    assert_eq!((api.offline(&root).await, api.offline(&tenant).await), ("cde".to_owned(), String::new()));
    assert_eq!(api.get("peers", &root).await.as_array().unwrap().len(), 2);
    assert_eq!(api.get("schedulers", &root).await.as_array().unwrap().len(), 2);
    assert!(!api.manager.db.has_peer(1, "c").await.unwrap(), "an offline node is in no warm-up");

    api.manager.survey_offline().await.unwrap();
    assert_eq!(api.offline(&root).await, "cd", "e has been offline for longer than `peers.forgetAfter`");
    api.survey(vec![(1, vec![])]).await;
    let cluster = &api.get("live/overview", &root).await["clusters"][0];
    assert!(
        cluster["offline"] == 2 && cluster["problems"].to_string().contains("peers_offline"),
        "{cluster}"
    );

    api.manager.db.silence(&two).await.unwrap();
    assert_eq!(api.offline(&root).await, "bcd", "the nodes of a dead scheduler are offline");
    api.manager.survey_offline().await.unwrap();
    api.report("one", "ac", now).await;
    for status in [200, 404] {
        api.expect(status, "DELETE peers/offline/b", &root, Value::Null).await;
    }
    api.expect(404, "DELETE peers/offline/a", &root, Value::Null).await;
    assert_eq!(api.offline(&root).await, "d");
}

#[tokio::test]
async fn a_revoked_node_is_not_offline() {
    let mut api = Api::new().await;
    api.become_an_authority();
    let (root, now) = (api.token(1, &[]).await, Timestamp::now());
    let token = api.expect(200, "POST join-tokens", &root, json!({ "uses": 2 })).await;
    assert!(api.lets_join("a", 1, &token).await);
    api.report("one", "ab", now).await;
    api.report("one", "", now).await;
    assert_eq!(api.offline(&root).await, "ab");
    api.expect(200, "DELETE hosts/a", &root, Value::Null).await;
    assert_eq!(api.offline(&root).await, "b");
    assert!(api.lets_join("a", 2, &token).await);
    assert_eq!(api.offline(&root).await, "ab", "it has joined again");
}
