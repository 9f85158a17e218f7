//! Whole pulls by programs that know nothing of d7y, through the mirror of each node's peer.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use d7y_rig::cluster::{Cluster, D7yNode, MIRROR};
use d7y_rig::command::run;
use d7y_rig::image::Image;

use crate::images::Data;
use crate::stage::{in_lab, node, push};

/// What manifests take.
const DOCUMENTS_BYTES: u64 = 32 << 10;

#[test]
fn whole_pulls_cost_the_registry_one_copy() -> Result<()> {
    in_lab(|lab| {
        let data = Data::idle(lab, "data", 8, 700_000)?;
        let cluster = Cluster::start(lab, crate::stage::UNLIMITED)?;
        let reference = push(&cluster, &data.image)?.reference.to_string();
        let [one, two] = ["one", "two"].map(|name| node(&cluster, lab, name, &[MIRROR], &[]));
        let (one, two) = (one?, two?);
        // containerd as `certs.d` tells it, with its own snapshotter.
        for node in [&one, &two] {
            node.pull_whole(lab, &reference)?;
        }
        // And skopeo, as Podman and CRI-O.
        let (etc, registry) = (one.node.host.dir.join("etc"), cluster.registry.name());
        run(config(&one, &etc, "podman").args(["--registry", &registry]))?;
        let (to, conf) = (lab.dir().join("copied"), etc.join("containers/registries.conf.d/50-d7y.conf"));
        let mut skopeo = one.node.host.command("skopeo");
        skopeo.arg("--registries-conf").arg(conf).args(["copy", "--quiet", &format!("docker://{reference}")]);
        run(skopeo.arg(format!("dir:{}", to.display())))?;
        is_complete(&to, &data.image)?;

        let sent = cluster.registry.counter.total();
        for (digest, bytes) in &data.image.layers {
            let blob = sent.blobs.get(digest).copied().unwrap_or_default();
            ensure!(
                blob.body_bytes == *bytes,
                "the registry sent {blob:?} of {digest}, which has {bytes} bytes"
            );
        }
        for node in [&one, &two] {
            let sent = cluster.registry.counter.of(node.node.host.address).body_bytes;
            ensure!(sent < DOCUMENTS_BYTES, "the registry sent a node {sent} bytes");
        }
        Ok(())
    })
}

/// Has `d7y mirror config` tell a client of the node's peer.
fn config(node: &D7yNode, etc: &Path, client: &str) -> Command {
    let mut d7y = node.node.host.command(d7y_tests::built().binaries.join("d7y"));
    d7y.args(["mirror", "config", client, "--write", "--etc"]).arg(etc);
    d7y
}

/// skopeo has compared the digests.
fn is_complete(copied: &Path, image: &Image) -> Result<()> {
    for (digest, bytes) in &image.layers {
        let file = copied.join(digest.trim_start_matches("sha256:"));
        let found = file.metadata().with_context(|| format!("{digest} was not copied"))?.len();
        ensure!(found == *bytes, "{found} bytes of {digest}");
    }
    Ok(())
}
