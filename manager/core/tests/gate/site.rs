//! A model of a cluster that advances by seconds: peers with small caches, a scheduler, and a manager that runs the real gate.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use d7y_manager_core::{
    Agent, Answer, Cluster, Failure, Gate, Node, Now, Peer, Progress, Taint, Target, Verdict,
};
use d7y_types::{Role, Sha256Digest};

pub const KEEP: u64 = 3600;
pub const TIMEOUT: u64 = 900;
/// A scheduler's peers reconnect within this time of its start.
const SETTLE: u64 = 5;

/// All layers have one size. Images 0 to 2 share their base, and so do 3 to 5.
pub type Layer = u8;
pub type Image = u8;

pub fn layers(image: Image) -> [Layer; 2] {
    [100 + image / 3, image]
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rules {
    /// Release b4bb11d8: each job ends by its own reports, and peers keep nothing.
    Old,
    New,
}

pub struct Host {
    pub is_seed: bool,
    /// False for a Node on which d7y is not installed.
    pub has_peer: bool,
    pub tainted_until: u64,
    pub capacity: usize,
    pub seconds_per_layer: u64,
    /// The least recently used first.
    pub store: Vec<Layer>,
    pub kept_until: BTreeMap<Image, u64>,
    pub up_from: u64,
    pub snapshotter_from: u64,
    pub frozen_until: u64,
    pub orders: BTreeMap<Image, Progress>,
}

pub struct Request {
    pub images: Vec<Image>,
    pub target: Target,
    pub began: u64,
    /// The database: the progress of each pending job on its chosen peers.
    rows: BTreeMap<Image, BTreeMap<usize, Progress>>,
    has_failed: bool,
    gate: Option<(Gate, u64)>,
}

pub struct Site {
    pub rules: Rules,
    pub now: u64,
    pub hosts: Vec<Host>,
    pub scheduler_from: u64,
    pub manager_from: u64,
    /// The peers that the manager's database has seen.
    pub known: BTreeSet<usize>,
    pub request: Option<Request>,
}

impl Host {
    pub fn has(&self, image: Image) -> bool {
        layers(image).iter().all(|layer| self.store.contains(layer))
    }

    pub fn protects(&self, layer: Layer, now: u64) -> bool {
        let kept = self.kept_until.iter().filter(|(_, until)| **until > now).map(|(image, _)| image);
        kept.chain(self.orders.keys()).any(|image| layers(*image).contains(&layer))
    }

    fn fetch(&mut self, rules: Rules, now: u64) {
        let is_running = |progress: &Progress| matches!(progress, Progress::Running(_));
        let Some(image) = self.orders.iter().find(|(_, it)| is_running(it)).map(|(image, _)| *image) else {
            return;
        };
        let Some(layer) = layers(image).into_iter().find(|layer| !self.store.contains(layer)) else {
            return drop(self.orders.insert(image, Progress::Done));
        };
        let may_go = |old: &Layer| match rules {
            Rules::Old => !layers(image).contains(old),
            Rules::New => !self.protects(*old, now),
        };
        match self.store.iter().position(may_go) {
            _ if !now.is_multiple_of(self.seconds_per_layer) => return,
            _ if self.store.len() < self.capacity => {}
            Some(oldest) => drop(self.store.remove(oldest)),
            None => return drop(self.orders.insert(image, Progress::Failed("no room".into()))),
        }
        self.store.push(layer);
    }

    fn check(&mut self, images: &[(usize, Image)], now: u64, keeps: bool) -> Answer {
        if now < self.frozen_until || now < self.snapshotter_from {
            return Answer::Problem("down".into());
        }
        let lacking: Vec<_> = images.iter().filter(|(_, image)| !self.has(*image)).collect();
        self.orders.extend(lacking.iter().map(|(_, image)| (*image, Progress::Running(String::new()))));
        if lacking.is_empty() && keeps {
            self.kept_until.extend(images.iter().map(|(_, image)| (*image, now + KEEP)));
        }
        Answer::HasAllBut(lacking.iter().map(|(job, _)| *job).collect())
    }
}

impl Site {
    pub fn is_connected(&self, host: usize) -> bool {
        self.hosts[host].has_peer
            && self.now >= self.hosts[host].up_from
            && self.now >= self.scheduler_from + host as u64 % SETTLE
    }

    pub fn begin(&mut self, images: Vec<Image>, target: Target) {
        let rows = images.iter().map(|image| (*image, BTreeMap::new())).collect();
        self.request = Some(Request { images, target, began: self.now, rows, has_failed: false, gate: None });
    }

    /// Advances by a second. Returns the request and whether it has succeeded, if it ends.
    pub fn tick(&mut self) -> Option<(Request, bool)> {
        self.now += 1;
        let (rules, now) = (self.rules, self.now);
        let running = self.hosts.iter_mut().filter(|host| now >= host.up_from && now >= host.frozen_until);
        running.for_each(|host| host.fetch(rules, now));
        let mut request = self.request.take()?;
        if now < self.manager_from {
            request.gate = None;
        } else {
            self.step(&mut request);
        }
        if !request.rows.is_empty() {
            self.request = Some(request);
            return None;
        }
        let is_success = !request.has_failed;
        Some((request, is_success))
    }

    /// The manager's step, as its driver takes it.
    fn step(&mut self, request: &mut Request) {
        let (clusters, images) = ([self.view()], Vec::from_iter(request.rows.keys().copied()));
        let (mut gate, made) = request.gate.take().unwrap_or_else(|| {
            let mut gate = Gate::new(
                vec![request.target.clone(); images.len()],
                Sha256Digest([images[0]; 32]),
                Failure::AtOnce,
            );
            for (job, rows) in request.rows.values().enumerate() {
                rows.iter()
                    .for_each(|(host, progress)| gate.report(job, (1, host.to_string()), progress.clone()));
            }
            (gate, self.now)
        });
        gate.choose(&clusters);
        for (job, (image, rows)) in request.rows.iter_mut().enumerate() {
            for host in Vec::from_iter(gate.chosen(job).map(|(_, name)| name.parse::<usize>().unwrap())) {
                let row = rows.entry(host).or_insert(Progress::Running(String::new()));
                if self.is_connected(host) && (self.rules == Rules::New || *row != Progress::Done) {
                    row.clone_from(
                        self.hosts[host].orders.entry(*image).or_insert(Progress::Running(String::new())),
                    );
                }
                gate.report(job, (1, host.to_string()), row.clone());
            }
        }
        let elapsed = Duration::from_secs(self.now - made);
        let now = Now { clusters: &clusters, elapsed, is_overdue: self.now >= request.began + TIMEOUT };
        let ended = match self.rules {
            Rules::Old => old_verdicts(request, now.is_overdue),
            Rules::New => self.verdicts(&mut gate, now, &images, request.has_failed),
        };
        request.gate = ended.is_empty().then_some((gate, made));
        for (job, is_success) in ended {
            request.has_failed |= !is_success;
            request.rows.remove(&images[job]);
            for host in &mut self.hosts {
                let is_done = host.orders.remove(&images[job]) == Some(Progress::Done);
                if is_done && self.rules == Rules::New && !request.has_failed {
                    host.kept_until.insert(images[job], self.now + KEEP);
                }
            }
        }
    }

    fn verdicts(
        &mut self,
        gate: &mut Gate,
        now: Now<'_>,
        images: &[Image],
        has_failed: bool,
    ) -> Vec<(usize, bool)> {
        let Some(check) = gate.check(now) else { return Vec::new() };
        let keeps = gate.expects_success() && !has_failed;
        let answers = check.into_iter().map(|(peer, jobs)| {
            let asked = Vec::from_iter(jobs.into_iter().map(|job| (job, images[job])));
            let answer = self.hosts[peer.1.parse::<usize>().unwrap()].check(&asked, self.now, keeps);
            (peer, answer)
        });
        let outcomes = gate.conclude(now, &answers.collect());
        assert!(
            outcomes.iter().all(|(_, it)| it.verdict != Verdict::Failure || !it.note.is_empty()),
            "{outcomes:?}"
        );
        outcomes.into_iter().map(|(job, outcome)| (job, outcome.verdict == Verdict::Success)).collect()
    }

    fn view(&mut self) -> Cluster {
        let connected = Vec::from_iter((0..self.hosts.len()).filter(|host| self.is_connected(*host)));
        self.known.extend(&connected);
        self.known.extend((0..self.hosts.len()).filter(|host| !self.hosts[*host].has_peer));
        let node = |host: &Host| Node {
            taints: Vec::from_iter((self.now < host.tainted_until).then(Taint::default)),
            agent: if host.has_peer { Agent::Present } else { Agent::Absent },
            ..Node::default()
        };
        let peer = |host: &usize| Peer {
            role: if self.hosts[*host].is_seed { Role::Seed } else { Role::Node },
            is_connected: connected.contains(host),
            platform: String::new(),
            labels: Some([("pool".into(), (host % 2).to_string())].into()),
            node: (*host > 0).then(|| node(&self.hosts[*host])),
        };
        Cluster {
            id: 1,
            name: "one".into(),
            is_kubernetes: true,
            outage: (self.now < self.scheduler_from).then(|| "no scheduler".into()),
            is_settling: self.now < self.scheduler_from + SETTLE,
            peers: Arc::new(self.known.iter().map(|host| (host.to_string(), peer(host))).collect()),
        }
    }
}

/// A job ended when all its peers had once reported an end, and counted those that had reported success.
fn old_verdicts(request: &Request, is_overdue: bool) -> Vec<(usize, bool)> {
    let verdict = |rows: &BTreeMap<usize, Progress>| {
        let has_ended = !rows.is_empty() && !rows.values().any(|row| matches!(row, Progress::Running(_)));
        (has_ended || is_overdue).then(|| has_ended && rows.values().all(|row| *row == Progress::Done))
    };
    request.rows.values().enumerate().filter_map(|(job, rows)| Some((job, verdict(rows)?))).collect()
}
