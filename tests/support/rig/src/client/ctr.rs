//! A container without a pod, from programs that every containerd has: the CRI plugin pulls, and `ctr` creates the container.
//!
//! `ctr` 1.x does not pull lazily, and a pod would add its pause image to the layers and bytes that tests count. The task is created
//! through containerd's API, because `ctr` cannot create one without starting it, and stops copying its output when containerd restarts.

use std::fs::File;
use std::time::Instant;

use anyhow::{Context, Result};
use containerd_client::services::v1::{CreateTaskRequest, StartRequest};
use nix::sys::stat::Mode;
use nix::unistd::mkfifo;

use super::{Client, Cri, Started, Wanted, call, lines, mounts};
use crate::command::run;
use crate::node::Node;

/// A killed process that reads missing data ends only when that read has its answer.
const KILLED: &str = "--timeout=60s";

/// Keeps its images and containers in the namespace of [`Node::of_pods`].
pub struct Ctr;

impl Client for Ctr {
    fn name(&self) -> &'static str {
        "CRI and ctr"
    }

    fn pull(&self, node: &Node, image: &Wanted) -> Result<()> {
        pull(&Cri::default(), node, image)
    }

    fn start(&self, node: &Node, image: &Wanted, container: &str) -> Result<Started> {
        start_task(&node.of_pods(), self.hold(node, image, container)?)
    }
}

impl Ctr {
    /// Pulls a missing image and mounts a container's root, but does not run its command.
    ///
    /// # Errors
    /// As [`Client::start`].
    pub fn hold(&self, node: &Node, image: &Wanted, container: &str) -> Result<Started> {
        let began = Instant::now();
        pull(&Cri { if_not_present: true, ..Cri::default() }, node, image)?;
        create_task(&node.of_pods(), image, container, began)
    }

    /// Starts an image that another client has pulled into the node's own namespace.
    ///
    /// # Errors
    /// As [`Client::start`].
    pub fn start_pulled(&self, node: &Node, image: &Wanted, container: &str) -> Result<Started> {
        start_task(node, create_task(node, image, container, Instant::now())?)
    }

    /// Removes as much of a container as exists. What containerd cannot remove now stays until the lab ends.
    pub fn remove(&self, node: &Node, container: &str) {
        remove(&node.of_pods(), &id(node, container));
    }
}

/// The CRI plugin unpacks only for the snapshotter of its configuration.
fn pull(cri: &Cri, node: &Node, image: &Wanted) -> Result<()> {
    if node.cri_snapshotter == Some(image.snapshotter) {
        return cri.pull(node, image);
    }
    let mut pull = node.of_pods().ctr(&["images", "pull", "--plain-http", "--snapshotter"]);
    run(pull.args([image.snapshotter.name(), &image.reference.to_string()]))
}

/// Control groups and runc's state are named by namespace and id, and all labs share the namespace of pods.
fn id(node: &Node, container: &str) -> String {
    format!("{}-{container}", node.host.namespace)
}

fn create_task(node: &Node, image: &Wanted, container: &str, began: Instant) -> Result<Started> {
    let id = id(node, container);
    let [fifo, log] =
        ["stdout", "log"].map(|extension| node.host.dir.join(format!("{container}.{extension}")));
    let _ = std::fs::remove_file(&fifo);
    mkfifo(&fifo, Mode::S_IRUSR | Mode::S_IWUSR).context("cannot make a fifo")?;
    File::create(&log)?;
    // Keeps both ends from waiting for each other. It is closed once the shim has the fifo, so that the reader sees the end.
    let _writer = File::options().read(true).write(true).open(&fifo)?;
    let lines = lines(File::open(&fifo)?);
    let mut create = node.ctr(&["containers", "create", "--snapshotter", image.snapshotter.name()]);
    run(create.args([&image.reference.to_string(), &id]))?;
    let (owner, name) = (node.clone(), id.clone());
    let end = Box::new(move || remove(&owner, &name));
    let started = Started { rootfs: node.rootfs(&id), id, began, lines, log, end: Some(end) };
    let task = CreateTaskRequest {
        container_id: started.id.clone(),
        rootfs: mounts(node, image.snapshotter, &started.id)?,
        stdout: fifo.display().to_string(),
        stderr: started.log.display().to_string(),
        ..Default::default()
    };
    let created = call(node, task, |client, request| async move { client.tasks().create(request).await });
    node.host.adopt(created.context("cannot create the task")?.pid).map(|()| started)
}

fn start_task(node: &Node, created: Started) -> Result<Started> {
    let start = StartRequest { container_id: created.id.clone(), ..Default::default() };
    let started = call(node, start, |client, request| async move { client.tasks().start(request).await });
    started.context("cannot start the task").map(|_| created)
}

fn remove(node: &Node, id: &str) {
    let _ = run(&mut node.ctr(&[KILLED, "tasks", "delete", "--force", id]));
    let _ = run(&mut node.ctr(&[KILLED, "containers", "delete", id]));
}
