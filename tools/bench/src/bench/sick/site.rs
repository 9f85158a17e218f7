//! The cluster of one row: a manager, a scheduler, two seeds, and nodes without containerd.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use nix::mount::{MsFlags, mount};
use nix::sys::signal::Signal;

use super::container::{Asking, Container};
use super::stock::{Layer, REPOSITORY, Stock, Stocked};
use d7y_rig::cluster::{Cluster, Peer};
use d7y_rig::dice::Dice;
use d7y_rig::group::{Group, Share};
use d7y_rig::host::Link;
use d7y_rig::lab::Lab;
use d7y_rig::metrics::Samples;

/// Scheduler and seeds decide otherwise while they are new (`settle`, `NEW_SEEDS`).
const NEW: Duration = Duration::from_secs(3);
/// Of the sick seed's memory or disk while it is well.
const PLENTY_BYTES: u64 = 8 << 30;

/// The machine that the sick seed has to run on for its illness.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Needs {
    Nothing,
    OwnDisk,
    OwnMemory,
}

pub struct Site {
    pub cluster: Cluster,
    pub sick: Peer,
    /// The sick seed's memory, where it has its own.
    pub memory: Option<Group>,
    pub nodes: Vec<Peer>,
    deadline: Duration,
}

/// The same for all rows.
#[derive(Clone, Copy, Debug)]
pub struct Shape {
    pub nodes: u32,
    /// Of each peer.
    pub link: Link,
    /// Of opening an image, and of each read.
    pub deadline: Duration,
}

/// Bytes of all nodes together.
#[derive(Clone, Copy, Debug, Default)]
pub struct Moved {
    /// Over their links, with headers.
    pub received_bytes: u64,
    /// Asked of a second parent, each chunk counted as a whole one of its layer.
    pub hedged_bytes: u64,
}

impl Moved {
    pub fn since(self, earlier: Self) -> Self {
        Self {
            received_bytes: self.received_bytes - earlier.received_bytes,
            hedged_bytes: self.hedged_bytes - earlier.hedged_bytes,
        }
    }
}

impl Site {
    pub fn set(lab: &Lab, stock: &Stock, needs: Needs, shape: Shape) -> Result<Self> {
        let Shape { nodes, link, deadline } = shape;
        let cluster = Cluster::managed(lab, link)?;
        let host = lab.host(&stock.sick, link)?;
        if needs == Needs::OwnDisk {
            let size = format!("size={PLENTY_BYTES}");
            let mounted = mount(Some("tmpfs"), &host.dir, Some("tmpfs"), MsFlags::empty(), Some(&*size));
            mounted.context("cannot mount a tmpfs")?;
        }
        let mut sick = cluster.another_seed(lab, host)?;
        let own = || Group::new(lab, &stock.sick, Share::MemoryBytes(PLENTY_BYTES));
        let memory = (needs == Needs::OwnMemory).then(own).transpose()?;
        if let Some(group) = &memory {
            sick.service.confine(lab, group.clone())?;
            sick.wait_connected()?;
        }
        let settled = Instant::now() + NEW;
        let nodes = (1..=nodes).map(|number| cluster.peer(lab, &format!("node{number}"), link));
        let nodes = nodes.collect::<Result<_>>()?;
        for Stocked { image, .. } in stock.images.iter().chain([&stock.filler]) {
            cluster.registry.push(&image.layout, &image.tag, REPOSITORY)?;
        }
        std::thread::sleep(settled.saturating_duration_since(Instant::now()));
        Ok(Self { cluster, sick, memory, nodes, deadline })
    }

    /// Has each seed read the layers that are its own.
    pub fn seed(&self, image: &Stocked) -> Result<()> {
        let (of_sick, of_well) =
            image.layers.iter().partition(|layer| layer.belongs_to(&self.sick.host.name));
        self.ask(&self.sick, of_sick).open()?;
        self.ask(&self.cluster.seed, of_well).open()
    }

    /// Lowers the limit of the sick seed's store to 1 MiB, and has it read a layer for which all others must go.
    pub fn evict(&self, filler: &Stocked) -> Result<()> {
        const LIMIT_BYTES: u64 = 1 << 20;
        let Peer { service, host, .. } = &self.sick;
        let (file, limit) = (service.config_file(), format!("store:\n  limit: {LIMIT_BYTES}B\n"));
        fs::write(file, fs::read_to_string(file)?.replacen("store:\n", &limit, 1))?;
        service.daemon.signal(Signal::SIGHUP)?;
        let is_limited =
            |samples: Samples| samples.sum("d7y_peer_store_limit_bytes", &[]) as u64 == LIMIT_BYTES;
        service.daemon.wait_ready(self.deadline, || Samples::of(service.address()).is_ok_and(is_limited))?;
        let own = filler.layers.iter().filter(|layer| layer.belongs_to(&host.name));
        self.ask(&self.sick, own.take(1).collect()).open()
    }

    fn ask<'a>(&'a self, peer: &'a Peer, layers: Vec<&'a Layer>) -> Asking<'a> {
        let registry = self.cluster.registry.host();
        Asking { socket: peer.socket(), registry, layers, deadline: self.deadline }
    }

    /// Starts the image on all nodes at once, and waits until each has read all of it, or failed.
    pub fn start(&self, image: &Stocked) -> Vec<Container> {
        std::thread::scope(|scope| {
            let running = (1..).zip(&self.nodes).map(|(number, node)| {
                let asking = self.ask(node, image.layers.iter().collect());
                scope.spawn(move || asking.run(Dice::new(number)))
            });
            let running: Vec<_> = running.collect();
            running.into_iter().map(|thread| thread.join().expect("it does not panic")).collect()
        })
    }

    /// The bytes that the registry has sent of an image's layers so far, in images.
    pub fn copies(&self, image: &Stocked) -> f64 {
        let blobs = self.cluster.registry.counter.total().blobs;
        let sent = image.image.layers.iter().filter_map(|(digest, _)| blobs.get(digest));
        sent.map(|blob| blob.body_bytes).sum::<u64>() as f64 / image.image.blob_bytes() as f64
    }

    pub fn moved(&self, image: &Stocked) -> Result<Moved> {
        let is_large = image.layer_bytes() as u64 > d7y_image::LARGE_FILE_BYTES;
        let chunk_bytes = if is_large { d7y_image::LARGE_CHUNK_BYTES } else { d7y_image::CHUNK_BYTES };
        let mut moved = Moved::default();
        for node in &self.nodes {
            let hedged = Samples::of(node.service.address())?.sum("d7y_peer_hedged_chunks_total", &[]);
            moved.hedged_bytes += hedged as u64 * u64::from(chunk_bytes);
            moved.received_bytes += node.host.received_bytes()?;
        }
        Ok(moved)
    }
}

impl Drop for Site {
    /// Stopped, or without memory, it would not end when the lab asks it to.
    fn drop(&mut self) {
        if let Err(error) = self.sick.service.daemon.kill() {
            eprintln!("warning: {error:#}");
        }
    }
}
