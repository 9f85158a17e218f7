//! Containers whose runtimes are named like Kata's, and the mounts that containerd would hand to their shims. No shim is started.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use containerd_client::services::v1::container::Runtime;
use containerd_client::services::v1::snapshots::{
    CommitSnapshotRequest, PrepareSnapshotRequest, StatSnapshotRequest, UsageRequest,
};
use containerd_client::services::v1::{Container, CreateContainerRequest};
pub use containerd_client::types::Mount;
use prost_types::Any;

use super::{Client, Ctr, Wanted, call, mounts};
use crate::command::run;
use crate::node::{Node, Snapshotter};

/// Runtime names. The first gets `share` without any setting, and [`RUNTIMES`] gives the others their forms.
pub const SHARE: &str = "io.containerd.kata.v2";
pub const DISK: &str = "io.containerd.kata-rs.v2";
pub const LAYER_DISK: &str = "io.containerd.kata-go.v2";
pub const RUNTIMES: &str = "vm.runtimes=[{name: io.containerd.kata-rs.v2, rootfs: disk}, {name: io.containerd.kata-go.v2, rootfs: layerDisk}]";

/// d7y's snapshots in the namespace of a node's pods. Every method fails with containerd's error.
pub struct Snapshots {
    pub node: Node,
}

impl Snapshots {
    pub fn of(node: &Node) -> Self {
        Self { node: node.of_pods() }
    }

    /// Pulls the image, creates a container with `ctr`, and returns the mounts for its task.
    pub fn create(&self, image: &Wanted, runtime: &str, id: &str) -> Result<Vec<Mount>> {
        Ctr.pull(&self.node, image)?;
        let reference = image.reference.to_string();
        let mut ctr = self.node.ctr(&["containers", "create", "--snapshotter", &d7y()]);
        run(ctr.args(["--runtime", runtime, &reference, id]))?;
        self.mounts(id)
    }

    /// Removes a container, and waits until containerd's garbage collector has removed its snapshot.
    pub fn remove(&self, id: &str) -> Result<()> {
        run(&mut self.node.ctr(&["containers", "delete", id]))?;
        self.node.collect_garbage()
    }

    /// Prepares a snapshot on the same image as `sibling`, or on nothing.
    pub fn prepare(&self, key: &str, sibling: Option<&str>, labels: &[(&str, &str)]) -> Result<Vec<Mount>> {
        let parent = sibling.map(|sibling| self.parent(sibling)).transpose()?.unwrap_or_default();
        let labels = [labels, &[("containerd.io/gc.root", "test")]].concat();
        let labels = labels.into_iter().map(|(name, value)| (name.into(), value.into())).collect();
        let prepare = PrepareSnapshotRequest { snapshotter: d7y(), key: key.into(), parent, labels };
        Ok(call(
            &self.node,
            prepare,
            |client, request| async move { client.snapshots().prepare(request).await },
        )?
        .mounts)
    }

    /// Creates the record of a container on an existing snapshot, and returns the mounts for its task.
    pub fn assign(&self, key: &str, runtime: &str, id: &str) -> Result<Vec<Mount>> {
        let container = Container {
            id: id.into(),
            runtime: Some(Runtime { name: runtime.into(), options: None }),
            spec: Some(Any {
                type_url: "types.containerd.io/opencontainers/runtime-spec/1/Spec".into(),
                value: b"{}".into(),
            }),
            snapshotter: d7y(),
            snapshot_key: key.into(),
            ..Default::default()
        };
        let create = CreateContainerRequest { container: Some(container) };
        call(&self.node, create, |client, request| async move { client.containers().create(request).await })?;
        self.mounts(key)
    }

    pub fn mounts(&self, key: &str) -> Result<Vec<Mount>> {
        mounts(&self.node, Snapshotter::D7y, key)
    }

    pub fn usage_bytes(&self, key: &str) -> Result<i64> {
        let usage = UsageRequest { snapshotter: d7y(), key: key.into() };
        Ok(call(&self.node, usage, |client, request| async move { client.snapshots().usage(request).await })?
            .size)
    }

    pub fn commit(&self, key: &str, name: &str) -> Result<()> {
        let commit = CommitSnapshotRequest {
            snapshotter: d7y(),
            name: name.into(),
            key: key.into(),
            ..Default::default()
        };
        call(&self.node, commit, |client, request| async move { client.snapshots().commit(request).await })
    }

    fn parent(&self, key: &str) -> Result<String> {
        let stat = StatSnapshotRequest { snapshotter: d7y(), key: key.into() };
        let found =
            call(&self.node, stat, |client, request| async move { client.snapshots().stat(request).await })?;
        Ok(found.info.context("containerd returned no snapshot")?.parent)
    }
}

/// The value of a mount's option `name=`.
pub fn option<'m>(mount: &'m Mount, name: &str) -> Option<&'m str> {
    mount.options.iter().find_map(|option| option.strip_prefix(name)?.strip_prefix('='))
}

/// The host's mount of the merged disk in the `layerDisk` form.
///
/// # Errors
/// Kata's Go runtime would not attach these mounts as one disk.
pub fn mounted_disk(mounts: &[Mount]) -> Result<PathBuf> {
    let [overlay] = mounts else { bail!("expected one mount: {mounts:?}") };
    let (lower, upper) =
        option(overlay, "lowerdir").zip(option(overlay, "upperdir")).context("not a writable overlay")?;
    ensure!(overlay.r#type == "overlay" && !lower.contains(':'), "expected one lower directory: {overlay:?}");
    ensure!(option(overlay, "xino") == Some("on"), "virtio-fs would show ambiguous inodes: {overlay:?}");
    let table = std::fs::read_to_string("/proc/self/mountinfo")?;
    let at = |line: &str| line.split(' ').nth(4).unwrap_or_default().to_owned();
    let line = table.lines().find(|line| at(line) == lower).context("the lower directory is not a mount")?;
    let source = line.split_once(" - erofs ").and_then(|(_, rest)| rest.split(' ').next());
    ensure!(source.is_some_and(|source| source.ends_with("/layer.erofs")), "not a layer.erofs: {line}");
    // The runtime takes any mount whose path begins like this for a writable disk.
    let beside = Path::new(upper).parent().context("upperdir has no parent")?.display().to_string();
    ensure!(!table.lines().any(|line| at(line).starts_with(&beside)), "something is mounted at {beside}");
    Ok(lower.into())
}

fn d7y() -> String {
    Snapshotter::D7y.name().to_owned()
}
