//! The d7y node of a comparison, whose images stay incomplete until they are fetched.

use std::time::Duration;

use anyhow::{Result, ensure};

use d7y_rig::client::Reference;
use d7y_rig::cluster::{Cluster, D7yNode, Extra};
use d7y_rig::command::run;
use d7y_rig::host::Link;
use d7y_rig::image::Image;
use d7y_rig::lab::Lab;
use d7y_rig::metrics::Samples;
use d7y_rig::node::Containerd;

pub const DRIVERS: [&str; 2] = ["erofs", "fuse"];

/// How long a fetched image may take to become complete.
const DEADLINE: Duration = Duration::from_secs(120);

/// Starts a node that is named after its driver.
pub fn start(lab: &Lab, cluster: &Cluster, driver: &str, containerd: &Containerd) -> Result<D7yNode> {
    // Without a trace, a complete image gets its direct mounts at once.
    let snapshotter = vec![format!("--set=driver={driver}"), "--set=trace.window=0s".into()];
    let mut extra = Extra { snapshotter, containerd: containerd.clone(), ..Extra::on_demand() };
    extra.peer.push(cluster.registry.peer_setting());
    cluster.node(lab, driver, Link(None), &extra)
}

/// Layers that containerd has unpacked itself would compare overlayfs with overlayfs.
pub fn ensure_lazy_layers(node: &D7yNode, layers: usize) -> Result<()> {
    let samples = Samples::of(node.snapshotter.address())?;
    let lazily = samples.sum("d7y_snapshotter_prepares_total", &[("outcome", "Lazy")]) as usize;
    ensure!(lazily >= layers, "only {lazily} of {layers} layers were pulled lazily");
    Ok(())
}

pub fn ensure_incomplete(node: &D7yNode, image: &Image) -> Result<()> {
    ensure!(node.peer.share_present(image)? < 1.0, "the image became complete too early");
    Ok(())
}

pub fn fetch(lab: &Lab, node: &D7yNode, namespace: &str, name: &Reference, image: &Image) -> Result<()> {
    let mut d7y = node.peer.d7y(lab, &["image", "fetch", "-n", namespace, &name.to_string()])?;
    run(d7y.arg("--snapshotter").arg(node.snapshotter.config_file()))?;
    node.peer.wait_complete(image, DEADLINE)
}
