//! A node with one pod, and the pod's origin and Secret.

use std::time::Duration;

use d7y_volume::{Failure, Progress, Reason, Version};
use rand::RngExt;
use rand::rngs::StdRng;
use tonic::Code;

use super::rules::Rules;
use crate::volumes::converge::{CHECK_EVERY, Facts, Mount, Notice, Problem, Step, Wanted};

/// The download takes this many ticks.
const SIZE: u64 = 200;
const UNIT_BYTES: u64 = 10_000_000;
const KUBELET_TIMEOUT: u64 = 120;
/// The codes after which the kubelet assumes that the call may have had an effect.
const UNCERTAIN: [Code; 5] =
    [Code::Cancelled, Code::DeadlineExceeded, Code::Unavailable, Code::ResourceExhausted, Code::Aborted];

#[derive(Debug, Clone, Copy)]
pub enum Fault {
    Reboot,
    Outage,
    /// The Secret gets a new key, and the old one is revoked later.
    Rotate,
    BreakSecret,
    /// The branch moves, or the object is overwritten.
    Change,
    KillMount,
    StopMount,
    Unmount,
    KillDriver,
    RestartKubelet,
    CrashContainer,
    Delete,
}

impl Fault {
    pub const ALL: [Self; 12] = [
        Self::Reboot,
        Self::Outage,
        Self::Rotate,
        Self::BreakSecret,
        Self::Change,
        Self::KillMount,
        Self::StopMount,
        Self::Unmount,
        Self::KillDriver,
        Self::RestartKubelet,
        Self::CrashContainer,
        Self::Delete,
    ];
}

#[derive(Debug, PartialEq, Eq)]
pub enum Finding {
    PodStays,
    NeverLoads,
    OtherVersion,
    EmptyModel,
    /// A mount that takes new keys has kept an old one.
    KeyNotRenewed,
    NoAnswer,
}

#[derive(Default)]
pub struct World<R> {
    pub log: Vec<String>,
    now: u64,
    origin: Origin,
    /// The key in the Secret, and the time until which the Secret is invalid.
    secret: (u64, u64),
    is_complete_wanted: bool,
    probe_limit: Option<Duration>,
    /// All mounts of this boot. A container keeps the one with which it has started.
    servers: Vec<Server>,
    mounted: Option<usize>,
    /// A user has unmounted the volume, and the driver has not had a pass since.
    is_tampered: bool,
    record: Record,
    pin: Option<Version>,
    driver: Driver<R>,
    kubelet: Kubelet,
    pod: Pod,
}

#[derive(Default)]
struct Origin {
    has_revisions: bool,
    version: u64,
    down_until: u64,
    /// The time at which each earlier key is revoked.
    revoked_at: Vec<u64>,
}

#[derive(Default)]
struct Server {
    version: u64,
    key: u64,
    present: u64,
    takes_keys: bool,
    is_dead: bool,
    stopped_until: u64,
}

#[derive(Default)]
struct Record {
    identity: Option<String>,
    is_published: bool,
}

#[derive(Default)]
struct Driver<R> {
    rules: R,
    key: u64,
    down_until: u64,
    pass: Option<Pass>,
}

struct Pass {
    is_call: bool,
    began: u64,
    busy_until: u64,
    /// The facts that have led to a mount that is under way.
    mounting: Option<Facts>,
}

#[derive(Default)]
struct Kubelet {
    is_mounted: bool,
    /// It must call the driver before the pod can go.
    must_unmount: bool,
    /// It has found the volume on the disk after its start.
    is_reconstructed: bool,
    /// Its file `vol_data.json`, without which it cannot unmount.
    has_data: bool,
    next_call: u64,
    backoff: u64,
}

#[derive(Default)]
struct Pod {
    is_deleted: bool,
    is_gone: bool,
    version: Option<u64>,
    /// The mount of the running container.
    container: Option<usize>,
    has_loaded: bool,
    next_start: u64,
    knows_of_change: bool,
}

impl Origin {
    fn refusal(&self, key: u64, version: u64, now: u64) -> Option<Failure> {
        let reason = match self.revoked_at.get(key as usize) {
            _ if now < self.down_until => Reason::TimedOut,
            Some(at) if now >= *at => Reason::Denied,
            _ if version != self.version && !self.has_revisions => Reason::Changed,
            _ => return None,
        };
        Some(Failure::new(reason, ""))
    }
}

impl<R: Rules> World<R> {
    pub fn new(random: &mut StdRng) -> Self {
        Self {
            origin: Origin { has_revisions: random.random(), ..Origin::default() },
            is_complete_wanted: random.random_ratio(1, 4),
            probe_limit: random.random_ratio(1, 3).then_some(Duration::from_secs(20)),
            ..Self::default()
        }
    }

    pub fn inject(&mut self, fault: Fault, lasting: u64) {
        self.log.push(format!("{} {fault:?} {lasting}", self.now));
        let (end, server) = (self.now + lasting, self.mounted.map(|at| &mut self.servers[at]));
        match fault {
            Fault::Reboot => {
                (self.servers, self.mounted, self.record, self.pod.container) = Default::default();
                (self.pod.has_loaded, self.is_tampered) = (false, false);
                self.inject(Fault::KillDriver, lasting % 20);
                self.inject(Fault::RestartKubelet, 0);
            }
            Fault::Outage => self.origin.down_until = end,
            Fault::Rotate => {
                self.origin.revoked_at.push(end);
                self.secret.0 += 1;
            }
            Fault::BreakSecret => self.secret.1 = end,
            Fault::Change => self.origin.version += 1,
            Fault::KillMount => server.into_iter().for_each(|server| server.is_dead = true),
            Fault::StopMount => server.into_iter().for_each(|server| server.stopped_until = end),
            Fault::Unmount => (self.mounted, self.is_tampered) = (None, true),
            Fault::KillDriver => self.driver = Driver { down_until: end, ..Driver::default() },
            Fault::RestartKubelet => {
                let has_data = self.kubelet.has_data;
                self.kubelet = Kubelet {
                    has_data,
                    must_unmount: has_data,
                    is_reconstructed: has_data,
                    ..Kubelet::default()
                };
                self.driver.pass.take_if(|pass| pass.is_call);
            }
            Fault::CrashContainer => self.end_container(lasting % 300),
            // Most histories are to end with a pod that runs.
            Fault::Delete => self.pod.is_deleted |= lasting < 100,
        }
    }

    pub fn tick(&mut self, random: &mut StdRng) -> Result<(), Finding> {
        self.now += 1;
        for server in
            self.servers.iter_mut().filter(|server| !server.is_dead && self.now >= server.stopped_until)
        {
            let arrives = self.origin.refusal(server.key, server.version, self.now).is_none();
            server.present = SIZE.min(server.present + u64::from(arrives));
        }
        if !self.pod.is_gone {
            self.run_kubelet();
            self.run_driver(random)?;
            self.run_container()?;
        }
        Ok(())
    }

    /// After all faults have ended. A pod whose version is gone cannot work, but must have been told.
    pub fn verify(&self) -> Result<(), Finding> {
        let is_lost = !self.origin.has_revisions && self.pin.is_some() && self.pod.knows_of_change;
        let server =
            self.mounted.map(|at| &self.servers[at]).filter(|server| server.takes_keys && !server.is_dead);
        match self.pod {
            Pod { is_deleted: true, is_gone, .. } => is_gone.then_some(()).ok_or(Finding::PodStays),
            Pod { has_loaded: false, .. } if !is_lost => Err(Finding::NeverLoads),
            _ if R::REPUBLISHES && server.is_some_and(|server| server.key != self.secret.0) => {
                Err(Finding::KeyNotRenewed)
            }
            _ => Ok(()),
        }
    }

    fn run_kubelet(&mut self) {
        let (kubelet, driver, now) = (&self.kubelet, &self.driver, self.now);
        if driver.pass.as_ref().is_some_and(|pass| pass.is_call) {
            return;
        }
        if self.pod.is_deleted {
            self.pod.is_gone =
                !self.kubelet.must_unmount || (self.kubelet.has_data && now >= self.driver.down_until);
        } else if now >= driver.down_until.max(kubelet.next_call) && (R::REPUBLISHES || !kubelet.is_mounted) {
            let (key, invalid_until) = self.secret;
            let wanted = Wanted {
                identity: key.to_string(),
                credentials: key.to_string(),
                is_complete_wanted: self.is_complete_wanted,
            };
            let wanted = (now >= invalid_until).then_some(wanted).ok_or_else(String::new);
            if wanted.is_ok() {
                self.driver.key = key;
            }
            // Until the answer comes, the call may have an effect.
            (self.kubelet.has_data, self.kubelet.must_unmount) = (true, true);
            self.begin(Some(wanted));
        }
    }

    fn begin(&mut self, wanted: Option<Result<Wanted, String>>) {
        self.driver.pass =
            Some(Pass { is_call: wanted.is_some(), began: self.now, busy_until: 0, mounting: None });
        self.driver.rules.begin(wanted, Duration::from_secs(self.now));
    }

    fn run_driver(&mut self, random: &mut StdRng) -> Result<(), Finding> {
        if self.driver.pass.is_none()
            && self.now >= self.driver.down_until
            && self.now.is_multiple_of(CHECK_EVERY.as_secs())
        {
            self.begin(None);
        }
        let now = Duration::from_secs(self.now);
        for _ in 0..20 {
            let Some(pass) = &mut self.driver.pass else { return Ok(()) };
            if self.now >= pass.began + KUBELET_TIMEOUT {
                break;
            }
            if self.now < pass.busy_until {
                return Ok(());
            }
            if let Some(facts) = pass.mounting.take() {
                let result = self.mount(random);
                self.driver.rules.note_mount(result, &facts, now);
            }
            let facts = self.facts();
            let step = self.driver.rules.next(&facts, now);
            for notice in self.driver.rules.notices() {
                self.pod.knows_of_change |= matches!(notice, Notice::Failing(problem) if is_change(&problem));
            }
            self.carry_out(step, facts, random);
            self.is_tampered &= self.mounted.is_none();
        }
        Err(Finding::NoAnswer)
    }

    fn carry_out(&mut self, step: Step, facts: Facts, random: &mut StdRng) {
        if !matches!(step, Step::Wait(_) | Step::Done(Ok(()))) {
            self.log.push(format!("{}   {step:?}", self.now));
        }
        let Driver { rules, key, pass: Some(pass), .. } = &mut self.driver else { return };
        match step {
            Step::Mount => {
                let ticks = if self.now < self.origin.down_until { 95 } else { random.random_range(0..4) };
                (pass.busy_until, pass.mounting) = ((self.now + ticks).min(pass.began + 100), Some(facts));
            }
            Step::Block => {
                self.mounted = Some(self.servers.len());
                self.servers.push(Server { is_dead: true, ..Server::default() });
            }
            Step::Remove => (self.mounted, self.record) = Default::default(),
            Step::Renew => {
                (self.servers[self.mounted.unwrap()].key, self.record.identity) =
                    (*key, Some(key.to_string()));
                rules.converger().unwrap().note_renewal();
            }
            Step::Pin(version) => self.pin = Some(version),
            Step::AskForProbes => {
                rules.converger().unwrap().note_probes(self.probe_limit, Duration::from_secs(self.now))
            }
            Step::Publish => self.record.is_published = true,
            Step::Wait(_) => pass.busy_until = self.now + 1,
            Step::Done(result) if pass.is_call => self.answer(result, random),
            Step::Done(_) => self.driver.pass = None,
        }
    }

    fn answer(&mut self, result: Result<(), Problem>, random: &mut StdRng) {
        let kubelet = &mut self.kubelet;
        self.driver.pass = None;
        let Err(problem) = result else {
            (kubelet.is_mounted, kubelet.backoff) = (true, 0);
            kubelet.next_call = self.now + random.random_range(60..=90);
            return;
        };
        self.pod.knows_of_change |= is_change(&problem);
        kubelet.backoff = (kubelet.backoff * 2).clamp(1, 122);
        kubelet.next_call = self.now + kubelet.backoff;
        if !UNCERTAIN.contains(&R::CODE) && self.mounted.is_none() {
            (kubelet.has_data, kubelet.must_unmount) =
                (false, kubelet.is_reconstructed || kubelet.is_mounted);
        }
    }

    fn mount(&mut self, random: &mut StdRng) -> Result<(), Failure> {
        let version = self.pin.as_ref().map_or(self.origin.version, |pin| pin.files.parse().unwrap());
        self.origin.refusal(self.driver.key, version, self.now).map_or(Ok(()), Err)?;
        (self.mounted, self.record.identity) = (Some(self.servers.len()), Some(self.driver.key.to_string()));
        let takes_keys = random.random_ratio(3, 4);
        self.servers.push(Server { version, key: self.driver.key, takes_keys, ..Server::default() });
        Ok(())
    }

    fn facts(&self) -> Facts {
        let mount = match self.mounted.map(|at| &self.servers[at]) {
            None => Mount::Absent,
            Some(server) if server.is_dead => Mount::Dead,
            Some(server) if self.now < server.stopped_until => Mount::Silent,
            Some(server) => {
                let (files, failure) = (server.version.to_string(), self.failure_of(server));
                Mount::Live(Box::new(Progress {
                    version: Some(Version {
                        revision: self.origin.has_revisions.then(|| files.clone()),
                        files,
                    }),
                    socket: server.takes_keys.then(Default::default),
                    likely_missing_bytes: (SIZE - server.present) * UNIT_BYTES,
                    complete_unix_ms: (server.present == SIZE).then_some(0),
                    error_reason: failure.as_ref().map(|failure| failure.reason).unwrap_or_default(),
                    error: failure.map(|failure| failure.cause),
                    ..Progress::default()
                }))
            }
        };
        let Record { identity, is_published } = &self.record;
        Facts {
            mount,
            identity: identity.clone(),
            is_published: *is_published,
            is_pinned: self.pin.is_some(),
        }
    }

    fn failure_of(&self, server: &Server) -> Option<Failure> {
        self.origin.refusal(server.key, server.version, self.now).filter(|_| server.present < SIZE)
    }

    /// The container reads all of its model, and exits if a read fails.
    fn run_container(&mut self) -> Result<(), Finding> {
        if self.pod.container.is_none()
            && self.kubelet.is_mounted
            && self.now >= self.pod.next_start
            && !self.pod.is_deleted
        {
            if self.mounted.is_none() && !self.is_tampered {
                return Err(Finding::EmptyModel);
            }
            self.pod.container = self.mounted;
        }
        let Some(server) = self.pod.container.map(|at| &self.servers[at]).filter(|_| !self.pod.has_loaded)
        else {
            return Ok(());
        };
        if !server.is_dead && *self.pod.version.get_or_insert(server.version) != server.version {
            return Err(Finding::OtherVersion);
        }
        if server.is_dead || self.failure_of(server).is_some() {
            self.end_container(60);
        } else {
            self.pod.has_loaded = server.present == SIZE;
        }
        Ok(())
    }

    fn end_container(&mut self, backoff: u64) {
        (self.pod.container, self.pod.has_loaded, self.pod.next_start) = (None, false, self.now + backoff);
        // The kubelet syncs the pod, but keeps its pause after a failed call.
        if self.kubelet.backoff == 0 {
            self.kubelet.next_call = self.now;
        }
    }
}

fn is_change(problem: &Problem) -> bool {
    matches!(problem, Problem::Mount(failure) | Problem::Download(failure) if failure.reason == Reason::Changed)
}
