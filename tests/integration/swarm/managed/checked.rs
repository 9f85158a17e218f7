//! The final check of a request, and the platforms that its peers get.

use std::net::Ipv4Addr;
use std::sync::Arc;

use d7y_identity::{Component, Identity};
use d7y_proto::observe::Vitals;
use d7y_proto::scheduler::peer_message::Message as Said;
use d7y_proto::scheduler::scheduler_client::SchedulerClient;
use d7y_proto::scheduler::scheduler_message::Message as Heard;
use d7y_proto::scheduler::{self as wire, PeerMessage};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;

use super::*;
use crate::joined::to;

/// A node of another platform. It reports every order as done, and returns their layers' digests.
async fn foreign_node(site: &Site, name: &str, platform: &str) -> Arc<Mutex<BTreeSet<Vec<u8>>>> {
    let me = Identity::open(&in_cluster(), name, &[Component::Peer], Ipv4Addr::LOCALHOST.into()).unwrap();
    let mut client = SchedulerClient::new(to(site.scheduler.address, &me, Component::Scheduler).await);
    let (send, outbound) = mpsc::unbounded_channel();
    let say = move |message| drop(send.send(PeerMessage { message: Some(message) }));
    let (peer_id, address, role) = (name.to_owned(), "127.0.0.1:1".to_owned(), wire::Role::Node.into());
    say(Said::Announce(wire::Announce {
        peer_id,
        address,
        role,
        incarnation: "1".into(),
        ..Default::default()
    }));
    let vitals = Some(Vitals { platform: platform.to_owned(), ..Vitals::default() });
    let mut inbound = client.session(UnboundedReceiverStream::new(outbound)).await.unwrap().into_inner();
    let (ordered, mut beats) =
        (Arc::<Mutex<BTreeSet<_>>>::default(), tokio::time::interval(Duration::from_millis(100)));
    let seen = ordered.clone();
    tokio::spawn(async move {
        loop {
            let heard = tokio::select! {
                _ = beats.tick() => None,
                Ok(Some(heard)) = inbound.message() => heard.message,
            };
            match heard {
                Some(Heard::Preheat(order)) => {
                    seen.lock().extend(order.layers.iter().map(|layer| layer.digest.clone()));
                    for layer in (0..).take(order.layers.len()) {
                        let done = wire::LayerProgress {
                            layer,
                            state: wire::PreheatState::Done.into(),
                            ..Default::default()
                        };
                        say(Said::PreheatProgress(wire::PreheatProgress {
                            job: order.job.clone(),
                            progress: Some(done),
                        }));
                    }
                }
                Some(Heard::Query(query)) => {
                    say(Said::Answer(wire::Answer { id: query.id, ..Default::default() }))
                }
                _ => say(Said::Heartbeat(wire::Heartbeat { upload_bytes_total: 0, vitals: vitals.clone() })),
            }
        }
    });
    site.wait("/api/v1/peers", |peers| peers.to_string().contains(name)).await;
    ordered
}

async fn has(peer: &Peer, layer: &LayerRef) -> bool {
    let tasks = peer.client.tasks(TIMEOUT).await.unwrap();
    tasks.iter().any(|task| task.id == layer.digest.to_string() && task.pieces_present == task.pieces)
}

#[tokio::test(flavor = "multi_thread")]
async fn each_node_gets_its_platform_and_a_seed_gets_both() {
    let (site, registry, name, layers) = Site::with_image().await;
    let (own, other) = (d7y_origin::image::Platform::own().to_string(), "linux/s390x");
    let entries = [&own, other].into_iter().zip(&layers).map(|(platform, (layer, _))| {
        let architecture = platform.strip_prefix("linux/").unwrap();
        let digest = registry.add_image("app", architecture, std::slice::from_ref(layer));
        json!({ "digest": digest, "size": 1, "platform": { "os": "linux", "architecture": architecture } })
    });
    let mut index = json!({ "schemaVersion": 2, "manifests": Vec::from_iter(entries) });
    registry.add_manifest("app", "1", index.to_string());
    let (seed, node) = (site.join("seed", Role::Seed).await, site.join("one", Role::Node).await);
    let ordered = foreign_node(&site, "mainframe", other).await;
    let job = site.assert_ends(site.preheat(&name, "all-peers").await, "SUCCESS").await;
    let [first, second] = [&layers[0].0, &layers[1].0];
    let held = [
        has(&seed, first).await,
        has(&seed, second).await,
        has(&node, first).await,
        has(&node, second).await,
    ];
    assert_eq!((held, &*ordered.lock()), ([true, true, true, false], &[second.digest.0.to_vec()].into()));
    assert_eq!(
        (&job["platforms"][1]["platform"], &job["holders"]),
        (&json!(other), &json!({ "seeds": 1, "nodes": 2, "unchecked": 0 }))
    );

    foreign_node(&site, "power", "linux/ppc64le").await;
    let job = site.assert_ends(site.preheat(&name, "all-peers").await, "FAILURE").await;
    let note = job["note"].as_str().unwrap();
    assert!(note.contains("failed; power: ") && note.contains("has no manifest for linux/ppc64le"), "{note}");
    let absent = json!({ "digest": first.diff_id, "size": 1, "platform": { "os": "linux", "architecture": "ppc64le" } });
    index["manifests"].as_array_mut().unwrap().push(absent);
    registry.add_manifest("app", "1", index.to_string());
    let job =
        site.assert_ends(site.preheat_with(&name, "", json!({ "min_share": 60 })).await, "SUCCESS").await;
    assert!(
        job["note"].as_str().unwrap().contains("failed; power: "),
        "a mirror may lack one manifest: {job}"
    );
    let job = site.preheat_with(&name, "", json!({ "selector": "kubernetes.io/arch=s390x" })).await;
    let job = site.assert_ends(job, "SUCCESS").await;
    assert_eq!((job["platforms"].as_array().unwrap().len(), peers_of(&job)), (1, 2), "{job}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_ends_as_a_whole_and_refills_a_node_that_returns_empty() {
    let (site, registry, _, layers) = Site::with_image().await;
    let [(quick, _), (slow, _)] = &layers[..] else { panic!("two layers") };
    let name = |tag: &str, layer: &LayerRef| {
        registry.add_image("app", tag, std::slice::from_ref(layer));
        format!("{}/app:{tag}", registry.host())
    };
    let names = [name("quick", quick), name("slow", slow)];
    let _seed = site.join("seed", Role::Seed).await;
    let node = site.join("one", Role::Node).await;
    site.assert_ends(site.preheat(&names[0], "single-seed").await, "SUCCESS").await;
    let rest = registry.withhold(5000..usize::MAX);
    for (number, url) in (1..).zip(&names) {
        let request = json!({ "id": "rollout", "jobs": 2, "number": number });
        let job = json!({ "type": "preheat", "args": { "url": url, "min_share": 100 }, "request": request });
        site.ask("POST", "/api/v1/jobs", &job).await;
    }
    let is_done =
        |job: &Value| placements(job).len() == 2 && placements(job).iter().all(|row| row["state"] == "done");
    assert_eq!(
        site.wait("/api/v1/jobs/2", is_done).await["state"],
        "PENDING",
        "the other image is not there yet"
    );

    node.crash().await;
    let empty = tempfile::tempdir().unwrap();
    let node =
        site.start_with("one", Role::Node, |config| config.store.directory = empty.path().into()).await;
    node.wait_for_scheduler().await;
    drop(rest);
    site.assert_ends(2, "SUCCESS").await;
    assert_eq!([has(&node, quick).await, has(&node, slow).await], [true; 2]);
    site.assert_ends(3, "SUCCESS").await;
}
