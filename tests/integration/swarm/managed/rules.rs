//! A cluster's switch `schedule`, and the blocklist before preheats.

use std::process::Stdio;

use d7y_identity::Component;
use d7y_proto::scheduler::scheduler_client::SchedulerClient;
use d7y_rig::places::Places;

use super::*;

/// The scheduler is the program: only that takes settings over.
#[tokio::test(flavor = "multi_thread")]
async fn the_switch_schedule_ends_all_sessions_and_refuses_new_ones_by_its_name() {
    let mut site = Site::new().await;
    site.scheduler.daemon.kill().await;
    let (file, manager) = (site.cluster.directory.path().join("scheduler.yaml"), site.manager.grpc);
    let config = json!({
        "name": "program", "manager": {"address": manager}, "cluster": {"secretFile": in_cluster().secret_file},
        "server": {"listen": any()}, "metrics": {"listen": any()},
    });
    std::fs::write(&file, config.to_string()).unwrap();
    let mut program = tokio::process::Command::new(Places::find().unwrap().daemon("d7y-scheduler").unwrap());
    let _running =
        program.arg("--config").arg(file).stderr(Stdio::null()).kill_on_drop(true).spawn().unwrap();
    let found = site.wait("/api/v1/schedulers?host_name=program", |found| found[0].is_object()).await;
    let _node = site.join("node", Role::Node).await;
    site.wait("/api/v1/peers", |peers| peers[0].is_object()).await;

    site.ask("PATCH", "/api/v1/clusters/1", &json!({ "schedule": false })).await;
    site.wait("/api/v1/peers", |peers| peers[0].is_null()).await;
    let identity = member("other");
    let endpoint = format!("http://127.0.0.1:{}", found[0]["port"]).parse().unwrap();
    let channel = d7y_identity::channel(&endpoint, &identity, Component::Scheduler).await.unwrap();
    let refusal = SchedulerClient::new(channel).session(tokio_stream::pending()).await.unwrap_err();
    assert!(refusal.message().contains("scheduling is off"), "{refusal}");

    site.ask("PATCH", "/api/v1/clusters/1", &json!({ "schedule": true })).await;
    site.wait("/api/v1/peers", |peers| peers[0]["host_name"] == "node").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_image_on_the_blocklist_is_not_preheated() {
    let (site, registry, name, layers) = Site::with_image().await;
    let block = vec![format!("^https://{}/v2/app/", registry.host())];
    let seed = site.start_with("seed", Role::Seed, |config| config.proxy.block = block).await;
    seed.wait_for_scheduler().await;
    let job = site.assert_ends(site.preheat(&name, "all-seeds").await, "FAILURE").await;
    assert!(job["note"].as_str().unwrap().contains("proxy.block"), "{job}");
    assert_eq!(layer_requests(&registry, &layers), 0);
}
