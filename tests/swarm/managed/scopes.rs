use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_running_node_moves_to_the_cluster_whose_scopes_fit_it_and_a_seed_stays() {
    let site = Site::new().await;
    let in_east = |config: &mut Config| config.manager.idc = "east".into();
    let _peers = [
        site.start_with("seed", Role::Seed, in_east).await,
        site.start_with("node", Role::Node, in_east).await,
    ];
    let of = |cluster: i64| format!("/api/v1/peers?scheduler_cluster_id={cluster}");
    site.wait(&of(1), |peers| peers.as_array().unwrap().len() == 2).await;
    site.ask("POST", "/api/v1/clusters", &json!({ "name": "east", "scopes": { "idc": "east" } })).await;
    let at = ManagerConfig { cluster: "east".into(), ..at(site.manager.addresses[1]) };
    let _scheduler = scheduler_of(at, "east", any()).await;
    let only = |name| move |peers: &Value| peers[0]["host_name"] == name && peers[1].is_null();
    site.wait(&of(2), only("node")).await;
    site.wait(&of(1), only("seed")).await;
}
