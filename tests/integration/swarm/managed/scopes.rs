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
    site.wait_for_count(&of(1), 2).await;
    site.ask("POST", "/api/v1/clusters", &json!({ "name": "east", "scopes": { "idc": "east" } })).await;
    let at = ManagerConfig { cluster: "east".into(), ..site.manager.section() };
    let _scheduler = scheduler("east", at, any()).await;
    let only = |name| move |peers: &Value| peers[0]["host_name"] == name && peers[1].is_null();
    site.wait(&of(2), only("node")).await;
    site.wait(&of(1), only("seed")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_that_came_before_the_scheduler_hears_of_it_soon() {
    let cluster = Cluster::new();
    let seldom = |config: &mut d7y_manager::Config| config.discovery.refresh = HumanDuration::from_secs(600);
    let manager = manager(&cluster, seldom).await;
    let address = manager.section();
    let managed = move |config: &mut Config| (config.standalone, config.manager) = (false, address);
    let peer = cluster.start_with("early", &[], managed).await;
    wait_for_metric_at(manager.metrics, "d7y_manager_discoveries_total", 1.0).await;
    let _scheduler = scheduler("scheduler", manager.section(), any()).await;
    peer.wait_for_scheduler().await;
}
