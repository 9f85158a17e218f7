//! The cluster of a history, its images, and what can be done to them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use http::StatusCode;
use serde_json::Value;
use sha2::{Digest, Sha256};

use super::step::{App, Fate, Process, SEED, SLOW};
use d7y_rig::client::{Client, Cri, Ctr, Wanted};
use d7y_rig::cluster::{Cluster, D7yNode, Extra, Peer};
use d7y_rig::command::{output, run};
use d7y_rig::counter::Answer;
use d7y_rig::daemon::Daemon;
use d7y_rig::host::Link;
use d7y_rig::http::get_as;
use d7y_rig::image::{Content, Image, assemble, busybox, noise};
use d7y_rig::lab::Lab;
use d7y_rig::manager::{Manager, Member};
use d7y_rig::places::make_dir;
use d7y_rig::service::Service;

/// The size of the blobs that fill a node. Its `store.limit` is twice that, because it also stores them unpacked.
pub const CACHE_BYTES: u64 = 16 << 20;
/// The limit for a daemon to reconnect, and for a container to read its files.
const DEADLINE: Duration = Duration::from_secs(90);
const FILLER_BYTES: u64 = 4 << 20;

pub struct Site<'a> {
    lab: &'a Lab,
    cluster: Cluster,
    nodes: Vec<D7yNode>,
    /// Each image, its name, and the checksum that its command prints.
    apps: Vec<(Image, Wanted, String)>,
    commands: usize,
    is_slow: bool,
}

impl<'a> Site<'a> {
    pub fn start(lab: &'a Lab) -> Result<Self> {
        let cluster = Cluster::managed(lab, Link(None))?;
        let extra = Extra {
            peer: vec![format!("--set=store.limit={}", 2 * CACHE_BYTES)],
            // Otherwise the layers of a removed image stay mounted, and therefore cached, for a minute.
            snapshotter: vec!["--set=idleMounts=0s".into()],
            ..Extra::default()
        };
        let nodes = (0..SEED).map(|node| cluster.node(lab, &format!("node{node}"), Link(None), &extra));
        let nodes = nodes.collect::<Result<_>>()?;
        let (shell, mut apps) = (busybox(lab, "shell")?, Vec::new());
        // The number and the MiB of each layer above the shell.
        for layers in [&[(1, 1), (2, 1)][..], &[(1, 1), (3, 1)], &[(4, 5)], &[(5, 5)], &[(6, 5)]] {
            let (tag, mut sum, mut trees) = (format!("{:?}", App::ALL[apps.len()]), Sha256::new(), vec![]);
            for (number, mib) in layers {
                let (tree, bytes) = (lab.dir().join(format!("trees/{number}")), noise(*number, mib << 20));
                make_dir(tree.join("data"))?;
                fs::write(tree.join(format!("data/{number}")), &bytes)?;
                sum.update(&bytes);
                trees.push(tree);
            }
            let layers = Vec::from_iter([&shell].into_iter().chain(&trees).map(|it| Content::StoredTree(it)));
            let image = assemble(lab, &tag, &["sh", "-c", "cat /data/* | sha256sum"], &layers)?;
            let wanted = cluster.registry.offer(&image, "app")?;
            apps.push((image, wanted, hex::encode(sum.finalize())));
        }
        Ok(Self { lab, cluster, nodes, apps, commands: 0, is_slow: false })
    }

    pub fn name(&self, app: App) -> String {
        self.apps[app as usize].1.reference.to_string()
    }

    /// The size of each layer of these images, by its digest.
    pub fn layers<'b>(&self, apps: impl IntoIterator<Item = &'b App>) -> BTreeMap<String, u64> {
        apps.into_iter().flat_map(|app| self.apps[*app as usize].0.layers.clone()).collect()
    }

    pub fn peer(&self, number: usize) -> &Peer {
        self.nodes.get(number).map_or(&self.cluster.seed, |node| &node.peer)
    }

    /// Starts a `d7y` command that uses the manager.
    pub fn d7y(&mut self, words: &str) -> Result<Daemon> {
        self.commands += 1;
        let (lab, words) = (self.lab, Vec::from_iter(words.split(' ')));
        lab.start(&format!("command-{}", self.commands), &mut self.manager().d7y(&lab.places, &words)?)
    }

    /// The layers that `d7y task ls` lists as complete. A dead peer has none.
    pub fn held(&self, peer: usize) -> Result<BTreeSet<String>> {
        if self.peer(peer).service.daemon.ended().is_some() {
            return Ok(BTreeSet::new());
        }
        let listed = output(&mut self.peer(peer).d7y(self.lab, &["task", "ls", "-o", "json"])?)?;
        let tasks: Vec<Value> = serde_json::from_str(&listed).context("d7y task ls printed no list")?;
        let is_whole =
            |task: &&Value| task["pieces"].as_u64() > Some(0) && task["piecesPresent"] == task["pieces"];
        Ok(tasks.iter().filter(is_whole).filter_map(|task| task["id"].as_str().map(str::to_owned)).collect())
    }

    /// Whether the peer and its snapshotter run, and the peer has every layer of these images.
    pub fn is_warm(&self, peer: usize, apps: &[App]) -> Result<bool> {
        let held = self.held(peer)?;
        let is_usable = self.nodes.get(peer).is_none_or(|node| node.snapshotter.daemon.ended().is_none());
        Ok(is_usable && self.layers(apps).keys().all(|layer| held.contains(layer)))
    }

    pub fn pull(&self, node: usize, app: App) -> Result<()> {
        await_snapshotter(&self.nodes[node])?;
        Ctr.pull(&self.nodes[node].node, &self.apps[app as usize].1)
    }

    pub fn remove(&self, node: usize, app: App) -> Result<()> {
        await_snapshotter(&self.nodes[node])?;
        Cri::default().remove_image(&self.nodes[node].node, &self.apps[app as usize].0.id()?)?;
        self.nodes[node].node.collect_garbage()
    }

    /// Downloads files that the node has not seen, until they would have filled its cache.
    pub fn fill(&mut self, node: usize) -> Result<()> {
        let file = self.lab.dir().join("filler");
        for _ in 0..2 * CACHE_BYTES / FILLER_BYTES {
            self.commands += 1;
            fs::write(&file, noise(100 + self.commands as u64, FILLER_BYTES as usize))?;
            let url = self.cluster.registry.put(&file, "files")?;
            run(&mut self.peer(node).d7y(self.lab, &["get", &url, "-o", &file.to_string_lossy()])?)?;
        }
        Ok(())
    }

    /// Limits the slow node's link to 1 Mbit/s, or ends that limit.
    pub fn set_slow(&mut self, is_slow: bool) -> Result<()> {
        self.is_slow = is_slow;
        self.peer(SLOW).host.limit(Link(is_slow.then_some(1)))
    }

    pub fn strike(&mut self, process: Process, fate: Fate) -> Result<()> {
        let lab = self.lab;
        self.service(process).daemon.kill()?;
        match (fate, process) {
            (Fate::Dies, _) => return Ok(()),
            (Fate::LosesState, Process::Manager) => self.manager().restart_empty(lab)?,
            (Fate::LosesState, Process::Peer(peer)) => fs::remove_dir_all(self.peer(peer).store())?,
            (Fate::LosesState, Process::Snapshotter(node)) => {
                fs::remove_dir_all(self.peer(node).host.dir.join("snapshotter"))?;
            }
            (Fate::Restarts, _) | (Fate::LosesState, Process::Scheduler) => {}
        }
        self.revive(process)
    }

    /// Starts a daemon unless it runs, and waits until the cluster is connected again.
    pub fn revive(&mut self, process: Process) -> Result<()> {
        let (lab, service) = (self.lab, self.service(process));
        if service.daemon.ended().is_some() {
            service.restart(lab)?;
        }
        // A handshake can time out in the queue of the slow link.
        if self.is_slow { Ok(()) } else { self.await_connections() }
    }

    pub fn await_connections(&mut self) -> Result<()> {
        (0..=SEED).try_for_each(|peer| self.peer(peer).wait_connected())?;
        [Member::Scheduler, Member::Seed].into_iter().try_for_each(|member| self.manager().wait_for(member))
    }

    /// Waits until no job runs. The jobs of a request can outlast a command that has failed.
    pub fn await_jobs(&mut self) -> Result<()> {
        let manager = self.manager();
        let list = || get_as(manager.rest(), "/api/v1/jobs", &format!("Bearer {}", manager.token()));
        let are_over = || list().is_ok_and(|jobs| !jobs.contains(r#""state":"PENDING""#));
        manager.service.daemon.wait_ready(2 * DEADLINE, are_over).context("a job outlasts its timeout")
    }

    /// Runs the images on every node, without the seed and while the registry refuses every layer. containerd still reads an
    /// image's manifest and configuration from the registry.
    pub fn run_offline(&self, apps: &[App]) -> Result<()> {
        let layers = self.layers(&App::ALL);
        self.cluster.registry.counter.set_rule(Some(Arc::new(move |asked| match &asked.blob {
            Some(blob) if layers.contains_key(blob) => {
                Answer::Refuse(StatusCode::SERVICE_UNAVAILABLE, vec![])
            }
            _ => Answer::Pass,
        })));
        self.cluster.seed.service.daemon.kill()?;
        for (node, app) in self.nodes.iter().flat_map(|node| apps.iter().map(move |app| (node, app))) {
            let ((_, wanted, sum), name) = (&self.apps[*app as usize], &node.peer.host.name);
            await_snapshotter(node)?;
            let line =
                Ctr.start(&node.node, wanted, &wanted.reference.tag).and_then(|it| it.first_output(DEADLINE));
            let line =
                line.with_context(|| format!("{app:?} does not run on {name} without its sources"))?.line;
            ensure!(line.starts_with(sum), "{app:?} printed {line:?} on {name} instead of {sum}");
        }
        Ok(())
    }

    fn manager(&mut self) -> &mut Manager {
        self.cluster.manager.as_mut().expect("the cluster was started with a manager")
    }

    fn service(&mut self, process: Process) -> &mut Service {
        match process {
            Process::Peer(SEED) => &mut self.cluster.seed.service,
            Process::Peer(node) => &mut self.nodes[node].peer.service,
            Process::Snapshotter(node) => &mut self.nodes[node].snapshotter,
            Process::Scheduler => &mut self.cluster.scheduler,
            Process::Manager => &mut self.manager().service,
        }
    }
}

/// After a restart of the snapshotter, containerd reconnects with a pause. Only a call that changes a snapshot is sure to reach it.
fn await_snapshotter(node: &D7yNode) -> Result<()> {
    let probe = |verb| run(&mut node.node.ctr(&["snapshots", "--snapshotter", "d7y", verb, "probe"]));
    node.snapshotter.daemon.wait_ready(DEADLINE, || probe("prepare").is_ok())?;
    probe("rm")?;
    node.node.collect_garbage()
}
