//! Plays a history, and compares each exit code with the peers' stores.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::site::{CACHE_BYTES, Site};
use super::step::{App, Fate, Fault, Process, Request, SEED, SLOW, Step, Target};
use d7y_rig::command::{command, output};
use d7y_rig::daemon::Daemon;
use d7y_rig::lab::Lab;

/// The `--timeout` of a request that must succeed, and the time that any command may take beyond its own.
const DEADLINE: Duration = Duration::from_secs(120);
/// The `--timeout` of a request that may wait for a dead daemon.
const SHORT_TIMEOUT: Duration = Duration::from_secs(20);
/// The longest wait for a state that makes a step more telling. The step is valid without it.
const PREPARATION: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(250);
/// Content of this size fits a node's cache beside its indexes and one downloaded file.
const FITTING_BYTES: u64 = CACHE_BYTES * 2 / 3;
/// More than a node receives without a download.
const BEGUN_BYTES: u64 = 128 << 10;
/// The images of the final rollout.
const ROLLOUT: [App; 2] = [App::V2, App::Large1];

/// What the history so far implies about one peer.
#[derive(Default)]
struct Expected {
    /// The images that the peer must still have.
    promised: BTreeSet<App>,
    /// The images that the peer may be keeping, which can make another preheat fail.
    claimed: BTreeSet<App>,
    pulled: BTreeSet<App>,
}

struct Player<'a> {
    site: Site<'a>,
    peers: [Expected; SEED + 1],
    has_rm: bool,
}

/// Plays the steps on a new cluster, and prints each. Then it preheats two images, and runs them without their sources.
///
/// # Errors
/// The first finding, or the cluster does not start.
pub fn play(lab: &Lab, steps: &[Step]) -> Result<()> {
    let help = output(&mut command(lab.places.daemon("d7y")?, ["preheat", "--help"]))?;
    let has_rm = help.split([' ', '`']).any(|word| word == "rm");
    let mut player = Player { site: Site::start(lab)?, peers: Default::default(), has_rm };
    steps.iter().try_for_each(|step| player.take(step))?;
    let rollout = Request { apps: ROLLOUT.to_vec(), target: Target::AllPeers, min_share: Some(100) };
    for node in 0..SEED {
        if !player.fits(node, &ROLLOUT) {
            let pulled = player.peers[node].pulled.clone();
            pulled.into_iter().try_for_each(|app| player.take(&Step::Remove(node, app)))?;
            player.impose(Fault::Of(Process::Peer(node), Fate::LosesState))?;
        }
    }
    player.take(&Step::Preheat(rollout))?;
    player.site.run_offline(&ROLLOUT)
}

impl Player<'_> {
    fn take(&mut self, step: &Step) -> Result<()> {
        println!("{step:?}");
        match step {
            Step::Preheat(request) => self.preheat(request, None)?,
            Step::PreheatAfter(fault, request) => {
                self.impose(*fault)?;
                self.preheat(request, dead(*fault))?;
            }
            Step::PreheatDuring(fault, request) => self.preheat_during(*fault, request)?,
            Step::Unpreheat(app) if self.has_rm => self.unpreheat(*app)?,
            Step::Unpreheat(_) => {}
            Step::Pull(node, app) => {
                self.site.pull(*node, *app)?;
                self.peers[*node].pulled.insert(*app);
                prepare(|| self.site.is_warm(*node, &[*app]))?;
            }
            Step::Remove(node, app) => self.remove(*node, *app)?,
        }
        if let Step::PreheatAfter(fault, _) | Step::PreheatDuring(fault, _) = step {
            dead(*fault).map_or(Ok(()), |process| self.site.revive(process))?;
            self.site.await_connections()?;
        }
        self.site.await_jobs()?;
        (0..=SEED).try_for_each(|peer| self.check_promises(peer))
    }

    fn preheat(&mut self, request: &Request, dead: Option<Process>) -> Result<()> {
        let must_succeed = dead.is_none() && self.is_feasible(request);
        let command = self.site.d7y(&self.words(request, dead))?;
        self.verify(request, &command, must_succeed, dead)
    }

    fn preheat_during(&mut self, fault: Fault, request: &Request) -> Result<()> {
        let apps = &request.apps;
        if self.site.is_warm(SLOW, apps)? {
            self.impose(Fault::Of(Process::Peer(SLOW), Fate::LosesState))?;
        }
        let survives = dead(fault).is_none() && fault != Fault::Of(Process::Manager, Fate::LosesState);
        let must_succeed = survives && self.is_feasible(request);
        self.site.set_slow(true)?;
        let slow = self.site.peer(SLOW).host.clone();
        let before = slow.received_bytes()?;
        // Until the download has begun, the manager may not have selected the peers.
        let has_begun = || anyhow::Ok(slow.received_bytes()? > before + BEGUN_BYTES);
        let command = self.site.d7y(&self.words(request, dead(fault)))?;
        let is_due = || Ok(has_begun()? && self.site.is_warm(0, apps)? && self.site.is_warm(1, apps)?);
        prepare(|| if command.ended().is_some() { Ok(true) } else { is_due() })?;
        if command.ended().is_some() || !has_begun()? || self.site.is_warm(SLOW, apps)? {
            println!("    the slow node did not hold the request open");
            self.site.set_slow(false)?;
            self.verify(request, &command, must_succeed, None)?;
            return self.impose(fault);
        }
        self.claim(request);
        self.impose(fault)?;
        // If the slow node has finished meanwhile, the request may have ended just before the fault.
        let is_in_order = !self.site.is_warm(SLOW, apps)?;
        self.site.set_slow(false)?;
        if !is_in_order {
            println!("    the slow node finished during the fault");
            self.claim(request);
            return command.wait(2 * DEADLINE).map(drop);
        }
        self.verify(request, &command, must_succeed, None)
    }

    /// Waits for the command. `absent` was dead before the command started.
    fn verify(
        &mut self,
        request: &Request,
        command: &Daemon,
        must_succeed: bool,
        absent: Option<Process>,
    ) -> Result<()> {
        let (began, status) = (Instant::now(), command.wait(2 * DEADLINE)?);
        let said = command.log_tail();
        println!(
            "    {status} after {:.1?}{}",
            began.elapsed(),
            if must_succeed { ", must be 0" } else { "" }
        );
        ensure!(status.success() || !must_succeed, "a request that fits ended with {status}:\n{said}");
        if status.success() || self.bytes(&request.apps) <= CACHE_BYTES {
            self.claim(request);
        }
        for (peers, required) in requirements(request, absent).into_iter().filter(|_| status.success()) {
            let mut warm = Vec::new();
            for peer in &peers {
                warm.extend(self.site.is_warm(*peer, &request.apps)?.then_some(*peer));
            }
            ensure!(
                warm.len() >= required,
                "exit 0 needs {required} of the peers {peers:?}, but only {warm:?} are warm:\n{said}"
            );
            // If more peers have the content, some may have it from elsewhere, and need not keep it.
            if warm.len() == required {
                warm.into_iter().for_each(|peer| self.peers[peer].promised.extend(&request.apps));
            }
        }
        Ok(())
    }

    /// A job whose scheduler or manager was lost holds its content for a while. The command must say so, and succeed later.
    fn unpreheat(&mut self, app: App) -> Result<()> {
        let end = Instant::now() + 2 * DEADLINE;
        let unused = Vec::from_iter((0..=SEED).filter(|peer| !self.peers[*peer].pulled.contains(&app)));
        loop {
            let command = self.site.d7y(&format!("preheat rm {}", self.site.name(app)))?;
            let (status, said) = (command.wait(DEADLINE)?, command.log_tail());
            ensure!(status.success(), "the removal ended with {status}:\n{said}");
            let mut holders: Vec<usize> = Vec::new();
            for peer in &unused {
                holders.extend(self.has_own_layer(*peer, app)?.then_some(*peer));
            }
            if holders.is_empty() {
                break;
            }
            let is_pending = said.contains("a running preheat needs it") && Instant::now() < end;
            ensure!(is_pending, "the peers {holders:?} still have {app:?}:\n{said}");
            std::thread::sleep(PREPARATION);
        }
        for peer in &mut self.peers {
            peer.promised.remove(&app);
            peer.claimed.retain(|other| *other != app || peer.pulled.contains(&app));
        }
        Ok(())
    }

    fn remove(&mut self, node: usize, app: App) -> Result<()> {
        if !self.peers[node].pulled.remove(&app) {
            return Ok(());
        }
        self.site.remove(node, app)?;
        // The peer has acted on the removal when the image's own layer is gone.
        prepare(|| Ok(self.peers[node].promised.contains(&app) || !self.has_own_layer(node, app)?))
    }

    fn impose(&mut self, fault: Fault) -> Result<()> {
        match fault {
            Fault::Fill(node) if !self.fits(node, &[]) => self.peers[node].promised.clear(),
            Fault::Of(Process::Peer(peer), Fate::LosesState) => {
                self.peers[peer] =
                    Expected { pulled: self.peers[peer].pulled.clone(), ..Expected::default() };
            }
            // containerd cannot use an image whose snapshots are lost.
            Fault::Of(Process::Snapshotter(node), Fate::LosesState) => {
                self.peers[node].pulled.clone().into_iter().try_for_each(|app| self.remove(node, app))?;
            }
            _ => {}
        }
        match fault {
            Fault::Fill(node) => self.site.fill(node),
            Fault::Of(process, fate) => self.site.strike(process, fate),
        }
    }

    fn check_promises(&mut self, peer: usize) -> Result<()> {
        // Preheated content gives way to containerd's images.
        if !self.peers[peer].pulled.is_empty() && !self.fits(peer, &[]) {
            self.peers[peer].promised.clear();
        }
        let promised = Vec::from_iter(self.peers[peer].promised.iter().copied());
        let is_kept = promised.is_empty() || self.site.is_warm(peer, &promised)?;
        is_kept
            .then_some(())
            .with_context(|| format!("peer {peer} has lost a part of the preheated {promised:?}"))
    }

    /// Even a failed request may leave kept content, on the peers that passed a check.
    fn claim(&mut self, request: &Request) {
        let peers = requirements(request, None).into_iter().flat_map(|(peers, _)| peers);
        peers.for_each(|peer| self.peers[peer].claimed.extend(&request.apps));
    }

    fn is_feasible(&self, request: &Request) -> bool {
        let mut peers = requirements(request, None).into_iter().flat_map(|(peers, _)| peers);
        peers.all(|peer| self.fits(peer, &request.apps))
    }

    fn fits(&self, peer: usize, more: &[App]) -> bool {
        let Expected { claimed, pulled, .. } = &self.peers[peer];
        peer == SEED || self.bytes(claimed.iter().chain(pulled).chain(more)) <= FITTING_BYTES
    }

    fn bytes<'b>(&self, apps: impl IntoIterator<Item = &'b App>) -> u64 {
        self.site.layers(apps).values().sum()
    }

    /// Whether the peer has the layer that no other image shares.
    fn has_own_layer(&self, peer: usize, app: App) -> Result<bool> {
        let (held, others) =
            (self.site.held(peer)?, self.site.layers(App::ALL.iter().filter(|it| **it != app)));
        Ok(self.site.layers([&app]).keys().any(|layer| held.contains(layer) && !others.contains_key(layer)))
    }

    fn words(&self, request: &Request, dead: Option<Process>) -> String {
        let names = Vec::from_iter(request.apps.iter().map(|app| self.site.name(*app))).join(" ");
        let target = match &request.target {
            Target::Default => String::new(),
            Target::AllSeeds => " --scope all-seeds".into(),
            Target::AllPeers => " --scope all-peers".into(),
            Target::Half => " --scope 50%".into(),
            Target::Nodes(nodes) => {
                format!(" --peers {}", Vec::from_iter(nodes.iter().map(|it| format!("node{it}"))).join(","))
            }
        };
        let share = request.min_share.map(|percent| format!(" --min-share {percent}%")).unwrap_or_default();
        let timeout = if dead.is_some() { SHORT_TIMEOUT } else { DEADLINE };
        format!("preheat {names}{target}{share} --timeout {}s", timeout.as_secs())
    }
}

/// Groups of peers, each with the number that must be warm after exit 0. Without `--min-share`, an absent peer is not required.
fn requirements(request: &Request, absent: Option<Process>) -> Vec<(Vec<usize>, usize)> {
    let group = |peers: Vec<usize>, scope_percent: usize| {
        let counts = |peer: &&usize| request.min_share.is_some() || absent != Some(Process::Peer(**peer));
        let selected = (peers.iter().filter(counts).count() * scope_percent).div_ceil(100);
        (peers, (selected * request.min_share.unwrap_or(100)).div_ceil(100).max(1))
    };
    let nodes = Vec::from_iter(0..SEED);
    match &request.target {
        Target::Default if request.min_share.is_some() => vec![group(nodes, 100)],
        Target::Default | Target::AllSeeds => vec![group(vec![SEED], 100)],
        Target::AllPeers if request.min_share.is_some() || absent == Some(Process::Peer(SEED)) => {
            vec![group(nodes, 100)]
        }
        Target::AllPeers => vec![group(nodes, 100), group(vec![SEED], 100)],
        Target::Half => vec![group(nodes, 50)],
        Target::Nodes(named) => vec![group(named.clone(), 100)],
    }
}

fn dead(fault: Fault) -> Option<Process> {
    if let Fault::Of(process, Fate::Dies) = fault { Some(process) } else { None }
}

fn prepare(mut is_ready: impl FnMut() -> Result<bool>) -> Result<()> {
    let end = Instant::now() + PREPARATION;
    while !is_ready()? && Instant::now() < end {
        std::thread::sleep(POLL);
    }
    Ok(())
}
