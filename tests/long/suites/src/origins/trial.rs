//! One download of a case's content from a new origin, by a plain client or through d7y, with the attempts that come before it.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use d7y_rig::client::{Client, Cri, Ctr, Wanted};
use d7y_rig::cluster::{Cluster, Extra};
use d7y_rig::command::{command, output, output_within};
use d7y_rig::daemon::{Daemon, LOOK_AGAIN};
use d7y_rig::host::Link;
use d7y_rig::lab::Lab;
use d7y_rig::node::{Node, Snapshotter};

use super::case::{Behaviour, Case, Kind};
use super::content::{BASE, Content, FILE, FIXED, MAIN};
use super::ledger::Ledger;
use super::origin::Origin;

/// containerd 2's CRI plugin shares three downloads among all pulls. Other clients, such as nerdctl, have three for each pull.
const DOWNLOADS_FOR_TWO_PULLS: &str =
    "[plugins.'io.containerd.transfer.v1.local']\nmax_concurrent_downloads = 6\n";

pub struct Trial<'a> {
    pub lab: &'a Lab,
    pub case: &'a Case,
    pub content: &'a Content,
    /// The time after which an attempt has failed.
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
            return Ok(observe(&origin, || self.download(&origin, curl, &host.dir)));
        }
        let mut node = Node::plain(lab, host, &lab.places.containerd_2().unwrap_or_default(), &origin.host)?;
        if self.case.behaviour == Some(Behaviour::TwoImages) {
            node.restart_with(lab, DOWNLOADS_FOR_TWO_PULLS)?;
        }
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
            return survived(observe(&origin, || self.download(&origin, get, &peer.host.dir)), &daemons);
        }
        let extra = Extra { containerd: lab.places.containerd_2().unwrap_or_default(), ..Extra::default() };
        let node = cluster.node(lab, "node", Link(None), &extra)?;
        origin.introduce(&node.peer.host);
        node.peer.wait_connected()?;
        daemons.extend([node.peer.service.daemon.clone(), node.snapshotter.daemon.clone()]);
        survived(observe(&origin, || self.run_image(&origin, &node.node, Snapshotter::D7y)), &daemons)
    }

    fn run_image(&self, origin: &Origin, node: &Node, snapshotter: Snapshotter) -> Result<String> {
        let tagged = |tag: &str| {
            anyhow::Ok(Wanted { reference: format!("{}/app:{tag}", origin.host).parse()?, snapshotter })
        };
        let main = &tagged(MAIN)?;
        if let Some(time) = self.case.cancel_after {
            self.start_and_cancel(node, main, time);
        }
        match self.case.behaviour {
            Some(Behaviour::Lost | Behaviour::Emptied | Behaviour::Late) => {
                let began = Instant::now();
                let pulled = if pull(node, main, self.limit).is_ok() { "succeeded" } else { "failed" };
                ensure!(began.elapsed() < self.limit, "the first pull did not end within {:.0?}", self.limit);
                origin.repair();
                let attempt =
                    || format!("the start after the repair failed, and the pull before it had {pulled}");
                return self.start(node, main).with_context(attempt);
            }
            Some(Behaviour::TwoImages) => {
                self.start(node, &tagged(BASE)?)?;
                return Ok(self.start_beside(origin, node, &tagged(FIXED)?, main)?
                    + self.start(node, main)?.as_str());
            }
            Some(Behaviour::Silent) => origin.repair(),
            Some(Behaviour::Redirect | Behaviour::Cancel) | None => {}
        }
        self.start(node, main)
    }

    /// Starts the small image during a pull of the large one. The origin holds the large one back until then.
    fn start_beside(&self, origin: &Origin, node: &Node, small: &Wanted, large: &Wanted) -> Result<String> {
        let limit = 2 * self.limit;
        std::thread::scope(|scope| {
            let pulling = scope.spawn(move || pull(node, large, limit));
            origin.wait_until_busy();
            let checksum = self.start(node, small).context("the small image failed beside the large one");
            origin.repair();
            let pulled = pulling.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            checksum.and_then(|checksum| pulled.map(|()| checksum))
        })
    }

    /// A plain client is still pulling when it is cancelled. With d7y it is creating the container, which waits for the layers.
    fn start_and_cancel(&self, node: &Node, wanted: &Wanted, time: Duration) {
        let (began, pods) = (Instant::now(), node.of_pods());
        if pull(node, wanted, time).is_ok() {
            let mut create = pods.ctr(&["containers", "create", "--snapshotter", wanted.snapshotter.name()]);
            create.args([wanted.reference.to_string().as_str(), "cancelled"]);
            // A limit of zero would mean none.
            let _ = output_within(&create, time.saturating_sub(began.elapsed()).max(LOOK_AGAIN));
            let _ = output_within(&pods.ctr(&["containers", "delete", "cancelled"]), self.limit);
        }
    }

    /// Pulls the image only if the node lacks it, as a kubelet does by default. Returns the container's output.
    fn start(&self, node: &Node, wanted: &Wanted) -> Result<String> {
        let (began, (sender, started)) = (Instant::now(), std::sync::mpsc::channel());
        let container = std::thread::scope(|scope| {
            scope.spawn(move || drop(sender.send(Ctr.start(node, wanted, &wanted.reference.tag))));
            started.recv_timeout(self.limit).or_else(|_| {
                // A start waits for its layers without a limit, and ends only with containerd.
                node.containerd.kill()?;
                bail!("the container did not start within {:.0?}", self.limit)
            })?
        })?;
        Ok(container.first_output(self.limit.saturating_sub(began.elapsed()))?.line)
    }

    fn download(&self, origin: &Origin, mut client: Command, dir: &Path) -> Result<String> {
        client.arg("-o").arg(dir.join(FILE));
        if let Some(behaviour @ (Behaviour::Late | Behaviour::Silent | Behaviour::Cancel)) =
            self.case.behaviour
        {
            let _ = output_within(&client, self.case.cancel_after.unwrap_or(self.limit));
            if behaviour != Behaviour::Cancel {
                origin.repair();
            }
        }
        output_within(&client, self.limit)?;
        output(command("md5sum", [FILE]).current_dir(dir))
    }
}

fn pull(node: &Node, wanted: &Wanted, limit: Duration) -> Result<()> {
    Cri { deadline: Some(limit), ..Cri::default() }.pull(node, wanted)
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
