//! One download of a case's content from a new origin, by a plain client or through d7y.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use d7y_rig::client::{Client, Ctr, Wanted};
use d7y_rig::cluster::{Cluster, Extra};
use d7y_rig::command::{command, output, output_within};
use d7y_rig::daemon::Daemon;
use d7y_rig::host::Link;
use d7y_rig::lab::Lab;
use d7y_rig::node::{Node, Snapshotter};

use super::case::{Case, Kind};
use super::content::{Content, FILE};
use super::ledger::Ledger;
use super::origin::Origin;

pub struct Trial<'a> {
    pub lab: &'a Lab,
    pub case: &'a Case,
    pub content: &'a Content,
    /// The time after which the download has failed.
    pub limit: Duration,
}

pub struct Outcome {
    /// The checksum of what the container has read or the command has written, or the reason why it failed.
    pub checksum: Result<String>,
    pub took: Duration,
    pub ledger: Ledger,
}

impl Trial<'_> {
    /// Downloads with containerd's defaults, or with curl.
    pub fn plain(&self) -> Result<Outcome> {
        let (lab, origin) = (self.lab, Origin::start(self.lab, self.case, self.content)?);
        let host = lab.host("plain", Link(None))?;
        origin.introduce(&host);
        if self.case.kind == Kind::File {
            let mut curl = host.command("curl");
            curl.args(["--fail", "--location", "--no-progress-meter", "--noproxy", "*", &origin.file_url]);
            return Ok(observe(&origin, || self.download(curl, &host.dir)));
        }
        let node = Node::plain(lab, host, &lab.places.containerd_2().unwrap_or_default(), &origin.host)?;
        Ok(observe(&origin, || self.run_image(&origin, &node, Snapshotter::Overlayfs)))
    }

    /// Downloads on one node of a new cluster with this many seed peers.
    pub fn through_d7y(&self, seeds: usize) -> Result<Outcome> {
        let (lab, origin) = (self.lab, Origin::start(self.lab, self.case, self.content)?);
        let cluster = Cluster::around(lab, ((), origin.host.clone()), None, Link(None))?;
        let others =
            (2..=seeds).map(|it| cluster.another_seed(lab, lab.host(&format!("seed{it}"), Link(None))?));
        let others = others.collect::<Result<Vec<_>>>()?;
        let mut daemons = vec![cluster.scheduler.daemon.clone()];
        for seed in others.iter().chain([&cluster.seed]) {
            daemons.push(seed.service.daemon.clone());
            origin.introduce(&seed.host);
            seed.wait_connected()?;
        }
        if self.case.kind == Kind::File {
            let peer = cluster.peer(lab, "node", Link(None))?;
            origin.introduce(&peer.host);
            peer.wait_connected()?;
            let get = peer.d7y(lab, &["get", &origin.file_url])?;
            daemons.push(peer.service.daemon.clone());
            return survived(observe(&origin, || self.download(get, &peer.host.dir)), &daemons);
        }
        let extra = Extra { containerd: lab.places.containerd_2().unwrap_or_default(), ..Extra::default() };
        let node = cluster.node(lab, "node", Link(None), &extra)?;
        origin.introduce(&node.peer.host);
        node.peer.wait_connected()?;
        daemons.extend([node.peer.service.daemon.clone(), node.snapshotter.daemon.clone()]);
        survived(observe(&origin, || self.run_image(&origin, &node.node, Snapshotter::D7y)), &daemons)
    }

    fn run_image(&self, origin: &Origin, node: &Node, snapshotter: Snapshotter) -> Result<String> {
        let wanted = Wanted { reference: format!("{}/app:v1", origin.host).parse()?, snapshotter };
        let (began, (sender, started)) = (Instant::now(), std::sync::mpsc::channel());
        let container = std::thread::scope(|scope| {
            scope.spawn(move || drop(sender.send(Ctr.start(node, &wanted, "app"))));
            started.recv_timeout(self.limit).or_else(|_| {
                // A start waits for its layers without a limit, and ends only with containerd.
                node.containerd.kill()?;
                bail!("the container did not start within {:.0?}", self.limit)
            })?
        })?;
        Ok(container.first_output(self.limit.saturating_sub(began.elapsed()))?.line)
    }

    fn download(&self, mut client: Command, dir: &Path) -> Result<String> {
        output_within(client.arg("-o").arg(dir.join(FILE)), self.limit)?;
        output(command("md5sum", [FILE]).current_dir(dir))
    }
}

fn observe(origin: &Origin, download: impl FnOnce() -> Result<String>) -> Outcome {
    let began = Instant::now();
    Outcome { checksum: download(), took: began.elapsed(), ledger: origin.drained_ledger() }
}

/// After a crash the client downloads without d7y, which would keep all bounds.
fn survived(outcome: Outcome, daemons: &[Daemon]) -> Result<Outcome> {
    match daemons.iter().find(|daemon| daemon.ended().is_some()) {
        Some(daemon) => bail!("{} has ended:\n{}", daemon.name(), daemon.log_tail()),
        None => Ok(outcome),
    }
}
