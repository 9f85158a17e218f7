//! The cluster with its two nodes, and the events that happen to it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use http::header::{AUTHORIZATION, WWW_AUTHENTICATE};
use http::{HeaderValue, StatusCode};

use super::model::{Faults, Model};
use super::step::{Health, Name, Process};
use super::stock::{Stock, TAG};
use d7y_rig::client::PAUSE;
use d7y_rig::cluster::{Cluster, D7yNode, Extra};
use d7y_rig::command::run;
use d7y_rig::convert::publish_index;
use d7y_rig::counter::{Answer, Asked};
use d7y_rig::disk::Disk;
use d7y_rig::host::Link;
use d7y_rig::lab::Lab;
use d7y_rig::node::{Containerd, Node};
use d7y_rig::service::Service;

/// The login for the private image before and after it has ended, each with its Authorization header (RFC 7617).
pub const LOGINS: [((&str, &str), &str); 2] = [
    (("robot", "hunter2"), "Basic cm9ib3Q6aHVudGVyMg=="),
    (("robot", "hunter3"), "Basic cm9ib3Q6aHVudGVyMw=="),
];

/// A slow registry pauses at these offsets of a blob, for longer in all than the snapshotter waits during a pull.
const SLOW: Answer = Answer::Stall(&[32 << 10, 600 << 10, 4 << 20], Duration::from_secs(3));

/// How long a restarted daemon may take to be in use again.
const RECONNECT: Duration = Duration::from_secs(120);

pub struct Site<'a> {
    lab: &'a Lab,
    pub cluster: Cluster,
    pub lazy: D7yNode,
    pub plain: Node,
    disks: [Disk; 2],
    has_indexes: bool,
    faults: Faults,
}

impl<'a> Site<'a> {
    pub fn start(
        lab: &'a Lab,
        stock: &Stock,
        containerd: &Containerd,
        driver: &str,
        has_indexes: bool,
    ) -> Result<Self> {
        let mut cluster = Cluster::start(lab, Link(None))?;
        if has_indexes {
            cluster.seed.service.restart_with(lab, &[cluster.registry.index_setting()])?;
            cluster.seed.wait_connected()?;
        }
        cluster.registry.push(&stock.pause.layout, PAUSE.1, PAUSE.0)?;
        let disks = [Disk::mount(lab, "lazy")?, Disk::mount(lab, "plain")?];
        let extra = Extra {
            // The product's default, which the rig otherwise turns off.
            peer: vec!["--set=store.keepFreePercent=20".into()],
            snapshotter: vec![format!("--set=driver={driver}")],
            containerd: containerd.clone(),
        };
        let lazy = cluster.node(lab, "lazy", Link(None), &extra)?;
        let plain = Node::plain(lab, lab.host("plain", Link(None))?, containerd, cluster.registry.host())?;
        let mut site = Self { lab, cluster, lazy, plain, disks, has_indexes, faults: Faults::default() };
        let model = Model::default();
        Name::PUBLISHED.into_iter().try_for_each(|name| site.publish(stock, &model, name))?;
        site.impose(model.faults, &model.deleted)?;
        Ok(site)
    }

    /// Points a tag at the version that the model has for it.
    pub fn publish(&self, stock: &Stock, model: &Model, name: Name) -> Result<()> {
        let (registry, repository) = (&self.cluster.registry, name.repository());
        registry.push_as(stock.image(model.published(name)), &repository, TAG)?;
        if self.has_indexes { publish_index(self.lab, registry, &repository, TAG) } else { Ok(()) }
    }

    /// Makes these the faults that are in force.
    pub fn impose(&mut self, faults: Faults, deleted: &BTreeSet<Name>) -> Result<()> {
        let before = std::mem::replace(&mut self.faults, faults);
        let (counter, deleted, plain) =
            (&self.cluster.registry.counter, deleted.clone(), self.plain.host.address);
        counter.set_rule(Some(Arc::new(move |asked| match answer(asked, faults.registry, &deleted) {
            // Speed does not change the plain node's results.
            Answer::Stall(..) if asked.client == plain => Answer::Pass,
            answer => answer,
        })));
        if faults.registry != before.registry && !matches!(faults.registry, Health::Up | Health::Slow) {
            counter.break_connections();
        }
        if faults.disk != before.disk {
            self.disks.iter().try_for_each(|disk| disk.fill_to(faults.disk as u64))?;
        }
        match (before.is_seed_stopped, faults.is_seed_stopped) {
            (false, true) => self.cluster.seed.service.daemon.kill().map(drop),
            (true, false) => self.cluster.seed.service.restart(self.lab),
            _ => Ok(()),
        }
    }

    pub fn wipe_seed(&mut self) -> Result<()> {
        self.cluster.seed.service.daemon.kill()?;
        if self.cluster.seed.store().exists() {
            std::fs::remove_dir_all(self.cluster.seed.store())?;
        }
        self.restart(Process::Seed)
    }

    /// Kills a daemon and starts it again. A stopped seed stays stopped.
    pub fn restart(&mut self, process: Process) -> Result<()> {
        let lab = self.lab;
        let again = |service: &mut Service| service.restart_with(lab, &[]);
        match process {
            Process::Seed if self.faults.is_seed_stopped => Ok(()),
            Process::Seed => again(&mut self.cluster.seed.service),
            Process::Scheduler => again(&mut self.cluster.scheduler),
            Process::Containerd => [&mut self.lazy.node, &mut self.plain].into_iter().try_for_each(|node| {
                node.containerd.kill()?;
                node.restart(lab)
            }),
            Process::Peer => again(&mut self.lazy.peer.service),
            Process::Snapshotter => {
                // Mounts survive one of the two daemons at a time, so the peer must have the FUSE descriptor again.
                self.lazy.peer.service.daemon.wait_ready(RECONNECT, || self.lazy.peer.holds_descriptor())?;
                again(&mut self.lazy.snapshotter)?;
                // On a real node, systemd's socket makes containerd wait instead.
                self.lazy.await_containerd(RECONNECT)
            }
        }
    }

    /// Changes the CRI plugin's snapshotter as docs/how-to/containerd.md says, up to `d7y containerd repair`.
    pub fn reconfigure(&mut self, to_overlayfs: bool) -> Result<()> {
        if to_overlayfs {
            let (node, undo) =
                (&self.lazy.node, ["containerd", "config", "--undo", "--keep-plugin", "--config"]);
            let mut d7y = node.host.command(self.lab.places.daemon("d7y")?);
            run(d7y.args(undo).arg(node.config_file()).arg("--containerd").arg(node.program()))?;
        } else {
            self.lazy.introduce(self.lab)?;
        }
        self.restart(Process::Containerd)
    }
}

fn answer(asked: &Asked, health: Health, deleted: &BTreeSet<Name>) -> Answer {
    let is_below =
        |name: Name, part: &str| asked.path.starts_with(&format!("/v2/{}/{part}", name.repository()));
    let valid = &LOGINS[usize::from(health == Health::LoginEnded)..];
    let login = asked.headers.get(AUTHORIZATION);
    let is_logged_in = valid.iter().any(|(_, header)| login.is_some_and(|login| login == header));
    let refuse = |status| Answer::Refuse(status, Vec::new());
    match health {
        Health::Down => refuse(StatusCode::SERVICE_UNAVAILABLE),
        Health::Emptied => refuse(StatusCode::NOT_FOUND),
        _ if is_below(Name::Private, "") && !is_logged_in => {
            let challenge = (WWW_AUTHENTICATE, HeaderValue::from_static("Basic realm=\"private\""));
            Answer::Refuse(StatusCode::UNAUTHORIZED, vec![challenge])
        }
        _ if deleted.iter().any(|name| is_below(*name, "manifests/")) => refuse(StatusCode::NOT_FOUND),
        Health::Slow => SLOW,
        Health::Up | Health::LoginEnded => Answer::Pass,
    }
}
