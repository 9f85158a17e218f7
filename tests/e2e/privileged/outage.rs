//! The kubelet's pulls while the registry is down or has deleted the image.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use d7y_proto::cri::image_service_client::ImageServiceClient;
use d7y_proto::cri::{AuthConfig, ImageSpec, PullImageRequest};
use d7y_rig::client::{Cri, Wanted};
use d7y_rig::cluster::{Cluster, D7yNode, Extra};
use d7y_rig::command::output;
use d7y_rig::counter::Answer;
use d7y_rig::lab::Lab;
use d7y_rig::node::Containerd;
use http::StatusCode;
use tonic::transport::Endpoint;

use super::containerds::{on_containerd_2, push_pause};
use super::secrets::{BASIC, SECRET, closed_without};
use crate::images::Data;
use crate::stage::{UNLIMITED, in_lab, node, printed, push, serving_data, start_with, wait_until};

#[test]
fn a_new_node_starts_a_pulled_image_by_digest() -> Result<()> {
    in_lab(|lab| starts_by_digest(lab, Containerd::Packaged))
}

#[test]
fn a_new_node_starts_a_pulled_image_by_digest_on_containerd_2() -> Result<()> {
    on_containerd_2(starts_by_digest)
}

fn starts_by_digest(lab: &Lab, containerd: Containerd) -> Result<()> {
    let (data, cluster, tagged) = serving_data(lab, 4, 100_000)?;
    push_pause(lab, &cluster)?;
    let (pinned, extra) = (by_digest(&tagged, &data)?, Extra { containerd, ..Extra::default() });
    let first = cluster.node(lab, "first", UNLIMITED, &extra)?;
    let second = cluster.node(lab, "second", UNLIMITED, &extra)?;
    pull(&first, &tagged, false)?;
    wait_until("the seed has the manifest and the config", || Ok(documents(cluster.seed.store()) == 2))?;
    for (status, wanted) in [(401, &pinned), (403, &pinned), (503, &tagged)] {
        answer_with(&cluster, status)?;
        ensure!(pull(&second, wanted, false).is_err(), "{} was pulled after {status}", wanted.reference);
    }
    ensure!(pull(&first, &tagged, false).is_err(), "a tag was resolved without mirror.offline.tags");
    for status in [503, 404] {
        answer_with(&cluster, status)?;
        pull(&second, &pinned, false).with_context(|| status.to_string())?;
    }
    let cri = Cri { if_not_present: true, ..Cri::default() };
    printed(start_with(&cri, &second, &pinned, "app")?, &data.sum()).map(drop)
}

#[test]
fn a_private_image_is_restored_only_on_a_node_with_a_proof() -> Result<()> {
    in_lab(|lab| {
        let (data, cluster, tagged) = serving_data(lab, 4, 100_000)?;
        let (first, second) =
            (node(&cluster, lab, "first", &[], &[])?, node(&cluster, lab, "second", &[], &[])?);
        let pinned = by_digest(&tagged, &data)?;
        cluster.registry.counter.set_rule(Some(closed_without(BASIC)));
        pull(&first, &pinned, true)?;
        wait_until("the node has the manifest and the config", || Ok(documents(first.peer.store()) == 2))?;
        ensure!(pull(&first, &pinned, false).is_err(), "a refusal was taken for an outage");
        answer_with(&cluster, 404)?;
        ensure!(pull(&first, &pinned, false).is_err(), "a hidden repository was taken for a deleted image");
        answer_with(&cluster, 503)?;
        ensure!(pull(&first, &pinned, false).is_err(), "a pod without the login got the image");
        pull(&first, &pinned, true)?;
        ensure!(pull(&second, &pinned, true).is_err(), "a node without a proof got the image");
        ensure!(documents(second.peer.store()) + documents(cluster.seed.store()) == 0);
        Ok(())
    })
}

#[test]
fn a_preheated_image_is_pulled_without_its_registry() -> Result<()> {
    in_lab(|lab| {
        let (data, cluster) = (Data::summing(lab, "data", 4, 100_000)?, Cluster::managed(lab, UNLIMITED)?);
        let tagged = push(&cluster, &data.image)?;
        let warm = node(&cluster, lab, "warm", &["mirror.offline.tags=true"], &[])?;
        let manager = cluster.manager.as_ref().context("a cluster with a manager")?;
        output(&mut manager.preheat(&lab.places, &tagged.reference)?)?;
        for store in [warm.peer.store(), cluster.seed.store()] {
            wait_until("the peer has the manifest and the config", || Ok(documents(store) == 2))?;
        }
        let new = node(&cluster, lab, "new", &[], &[])?;
        cluster.registry.daemon.kill()?;
        pull(&warm, &tagged, false)?;
        pull(&new, &by_digest(&tagged, &data)?, false)
    })
}

/// Pulls as the kubelet does, through the snapshotter's image service.
fn pull(node: &D7yNode, wanted: &Wanted, has_secret: bool) -> Result<()> {
    // It waits for the CRI plugin's start.
    Cri::default().images(&node.node)?;
    let image = Some(ImageSpec { image: wanted.reference.to_string(), ..ImageSpec::default() });
    let auth = AuthConfig { username: SECRET.0.into(), password: SECRET.1.into(), ..AuthConfig::default() };
    let socket = format!("unix://{}", node.node.host.dir.join("images.sock").display());
    tokio::runtime::Runtime::new()?.block_on(async {
        let mut images = ImageServiceClient::new(Endpoint::new(socket)?.connect().await?);
        images.pull_image(PullImageRequest { image, auth: has_secret.then_some(auth) }).await?;
        anyhow::Ok(())
    })
}

fn by_digest(tagged: &Wanted, data: &Data) -> Result<Wanted> {
    let name = format!("{}/{}@{}", tagged.reference.registry, tagged.reference.repository, data.image.digest);
    Ok(Wanted { reference: name.parse()?, ..tagged.clone() })
}

/// The pause image stays available.
fn answer_with(cluster: &Cluster, status: u16) -> Result<()> {
    let status = StatusCode::from_u16(status)?;
    cluster.registry.counter.set_rule(Some(Arc::new(move |asked| {
        match asked.path.starts_with("/v2/app/") {
            true => Answer::Refuse(status, Vec::new()),
            false => Answer::Pass,
        }
    })));
    Ok(())
}

fn documents(store: &Path) -> usize {
    let names = std::fs::read_dir(store.join("traces")).into_iter().flatten().flatten();
    let names = names.map(|entry| entry.file_name().to_string_lossy().into_owned());
    names.filter(|name| name.starts_with("document-") && !name.contains('.')).count()
}
