//! None of the origins that have directories is preheated.

use std::net::Ipv4Addr;

use d7y_identity::{Component, Identity};
use d7y_proto::file_to_wire;
use d7y_proto::scheduler::placement_client::PlacementClient;
use d7y_proto::scheduler::{LayerProgress, PreheatRequest, PreheatState};

use super::{find, origin, site};
use crate::daemon::Scheduler;
use crate::joined::to;
use crate::rig::{in_cluster, until};
use crate::scheduled::join_with;

#[tokio::test(flavor = "multi_thread")]
async fn the_command_refuses_before_any_job_and_shows_no_login() {
    let site = site().await;
    for (args, words) in [
        ("nginx:1 ftp://me:s3cret@h/f", "ftp://h/f cannot be preheated: run `d7y get`"),
        ("ftp://me:s3cret/@h/f", "ftp://h/f cannot be preheated: run `d7y get`"),
        ("hdfs://h/f?delegation=s3cret", "hdfs://h/f cannot be preheated: run `d7y get`"),
        ("file:///a", "file:///a cannot be preheated: run `d7y get`"),
        ("sftp://me:s3cret@h/f", "sftp://h/f cannot be preheated"),
    ] {
        let said =
            site.sh(None, &format!("! D7Y_TOKEN=t d7y preheat --manager 127.0.0.1:1 {args} 2>&1")).await;
        assert!(said.contains(words) && !said.contains("s3cret"), "{args}: {said}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_refuses_the_order_of_a_manager() {
    let (site, scheduler) = (site().await, Scheduler::start().await);
    let roots = vec![site.path("www")];
    let url = format!("file://{}", site.path("www/m/large").display());
    let file = find(&origin(|config| config.file_roots = roots.clone()), &url).await.unwrap();
    let _node =
        join_with(&site.cluster, scheduler.address, "one", |config| config.origin.file_roots = roots).await;
    let at = |url: &str| file_to_wire(&d7y_types::FileRef { url: url.into(), ..file.clone() });
    let request = PreheatRequest {
        job: "1".into(),
        peers: vec!["one".into()],
        files: [url.as_str(), "ftp://127.0.0.1:1/a", "hdfs://127.0.0.1:1/a"].map(at).into(),
        ..PreheatRequest::default()
    };
    let manager =
        Identity::open(&in_cluster(), "manager", &[Component::Manager], Ipv4Addr::LOCALHOST.into()).unwrap();
    let client = PlacementClient::new(to(scheduler.address, &manager, Component::Scheduler).await);
    let is_refused =
        |file: &&LayerProgress| file.state() == PreheatState::Failed && file.error.contains("not preheated");
    until("all three are refused", async || {
        let report = client.clone().preheat(request.clone()).await.unwrap().into_inner();
        report.changed.iter().filter(is_refused).count() == 3
    })
    .await;
}
