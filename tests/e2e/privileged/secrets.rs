//! Private images in Kubernetes: the login comes with the pull, and no configuration has it.

use std::fs::File;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Result, ensure};
use d7y_proto::cri::image_service_client::ImageServiceClient;
use d7y_proto::cri::{AuthConfig, ImageRequest, ImageSpec, PullImageRequest};
use d7y_rig::client::{Client, Cri};
use d7y_rig::cluster::D7yNode;
use d7y_rig::counter::{Answer, Rule};
use http::header::{AUTHORIZATION, WWW_AUTHENTICATE};
use http::{HeaderValue, StatusCode};
use tonic::transport::Endpoint;

use super::complete::for_second_layer;
use super::containerds::{all_was_prepared_lazily, on_containerd_2, pod_site};
use crate::stage::{fails_with, in_lab, node, printed, serving_data, start_with, wait_until};

pub const SECRET: (&str, &str) = ("robot", "hunter2");
/// The same in an Authorization header (RFC 7617).
pub const BASIC: &str = "Basic cm9ib3Q6aHVudGVyMg==";
const NEXT_SECRET: (&str, &str) = ("robot", "hunter3");
pub const NEXT_BASIC: &str = "Basic cm9ib3Q6aHVudGVyMw==";

#[test]
fn image_pull_secrets_start_private_images_lazily() -> Result<()> {
    on_containerd_2(|lab, containerd| {
        let (data, cluster, wanted, node) = pod_site(lab, containerd)?;
        cluster.registry.counter.set_rule(Some(closed_without(BASIC)));
        ensure!(Cri::default().pull(&node.node, &wanted).is_err(), "the registry lets everybody in");
        let cri = Cri { secret: Some(SECRET), ..Cri::default() };
        let _started = printed(start_with(&cri, &node, &wanted, "app")?, &data.sum())?;
        all_was_prepared_lazily(&node, data.image.layers.len())?;
        // The registry has no tokens, so the node supplies the layers to the seed.
        let (received, supplied) = (node.peer.received()?, cluster.seed.received()?);
        ensure!(received.origin_bytes > 0, "the node's peer received {received:?}");
        ensure!(supplied.node_bytes > 0, "the seed received {supplied:?}");
        let log = std::fs::read_to_string(cluster.seed.service.daemon.log())?;
        ensure!(
            !log.contains("failed to get a layer"),
            "the seed warned although the start succeeded: {log}"
        );
        Ok(())
    })
}

/// The kubelet pulls only what is not present, so the peer has the login of the first pull.
#[test]
fn after_a_login_has_ended_containers_run_on_and_new_ones_start_with_the_next_login() -> Result<()> {
    on_containerd_2(|lab, containerd| {
        let (data, cluster, wanted, node) = pod_site(lab, containerd)?;
        cluster.registry.counter.set_rule(Some(closed_without(BASIC)));
        let cri = Cri { secret: Some(SECRET), if_not_present: true, ..Cri::default() };
        let (running, _) = start_with(&cri, &node, &wanted, "first")?;

        cluster.registry.counter.set_rule(Some(closed_without(NEXT_BASIC)));
        let cri = Cri { secret: Some(NEXT_SECRET), ..cri };
        start_with(&cri, &node, &wanted, "second")?;
        expire_proofs(&node)?;
        fails_with(start_with(&cri, &node, &wanted, "third"), "access.proofLifetime")?;
        ensure!(std::fs::read_dir(&running.rootfs)?.count() > 0, "the first container has lost its files");
        printed(start_with(&cri, &node, &wanted, "fourth")?, &data.sum()).map(drop)
    })
}

/// The kubelet lets any pod use an image that is present without a successful pull.
#[test]
fn private_image_is_absent_until_a_pull_succeeds() -> Result<()> {
    in_lab(|lab| {
        let (data, cluster, wanted) = serving_data(lab, 4, 400_000)?;
        let stall = || Answer::Stall(&[500_000], Duration::from_secs(3600));
        cluster.registry.counter.set_rule(for_second_layer(&data.image, stall));
        let (mut node, name) = (node(&cluster, lab, "node", &[], &[])?, wanted.reference.to_string());
        let (runtime, socket) = (tokio::runtime::Runtime::new()?, node.node.host.dir.join("images.sock"));
        let connect = || {
            runtime
                .block_on(Endpoint::new(format!("unix://{}", socket.display()))?.connect())
                .map(ImageServiceClient::new)
        };
        let pull = |pod| {
            let auth =
                AuthConfig { username: SECRET.0.into(), password: SECRET.1.into(), ..AuthConfig::default() };
            let request = PullImageRequest { image: Some(image_of(pod, &name)), auth: Some(auth) };
            connect().map(|mut images| runtime.spawn(async move { images.pull_image(request).await.is_ok() }))
        };
        let is_present = |image: &str| {
            let request = ImageRequest { image: Some(image_of("other", image)), verbose: false };
            anyhow::Ok(runtime.block_on(connect()?.image_status(request))?.into_inner().image.is_some())
        };

        ensure!(Cri::default().images(&node.node)?.is_empty());
        let pulling = pull("complete")?;
        wait_until("containerd has the image", || Ok(!Cri::default().images(&node.node)?.is_empty()))?;
        node.peer.service.daemon.kill()?;
        ensure!(!runtime.block_on(pulling)?, "the pull of an incomplete image succeeded");
        let image = Cri::default().images(&node.node)?.remove(0);
        for alias in [&name, &image.id, &image.repo_digests[0]] {
            ensure!(!is_present(alias)?, "another pod gets {alias}");
        }
        node.peer.service.restart_with(lab, &[])?;
        node.snapshotter.restart_with(lab, &[])?;
        ensure!(!is_present(&name)?, "another pod gets the image after a restart");

        wait_until("a pull succeeds", || Ok(runtime.block_on(pull("lazy")?)?))?;
        node.snapshotter.restart_with(lab, &[])?;
        ensure!(is_present(&name)?);
        wait_until("containerd has reconnected", || Ok(runtime.block_on(pull("lazy")?)?))?;
        node.peer.service.daemon.kill()?;
        ensure!(
            !runtime.block_on(pull("complete")?)? && is_present(&name)?,
            "a later failure hides the image"
        );
        Ok(())
    })
}

/// An image as the kubelet names it for a pod. The pod `complete` needs all of it.
fn image_of(pod: &str, image: &str) -> ImageSpec {
    let annotations = [
        ("kubernetes.io/config.seen", pod.to_owned()),
        ("d7y.io/complete-images", (pod == "complete").to_string()),
    ];
    ImageSpec {
        image: image.to_owned(),
        annotations: annotations.map(|(key, value)| (key.to_owned(), value)).into(),
    }
}

/// Makes every proof of access on the node older than its lifetime.
pub fn expire_proofs(node: &D7yNode) -> Result<()> {
    let mut layers = std::fs::read_dir(node.peer.store().join("layers"))?;
    Ok(layers
        .try_for_each(|layer| File::open(layer?.path().join("reference.json"))?.set_modified(UNIX_EPOCH))?)
}

pub fn closed_without(login: &'static str) -> Rule {
    Arc::new(move |asked| {
        let is_known = asked.headers.get(AUTHORIZATION).is_some_and(|value| value == login);
        match is_known || !asked.path.starts_with("/v2/app/") {
            true => Answer::Pass,
            false => {
                let challenge = (WWW_AUTHENTICATE, HeaderValue::from_static("Basic realm=\"app\""));
                Answer::Refuse(StatusCode::UNAUTHORIZED, vec![challenge])
            }
        }
    })
}
