//! The agent in host mode. It carries out the steps that [`Converger`] chooses, and uninstalls on request.

use std::future::pending;
use std::time::{Duration, Instant};

use anyhow::Result;
use d7y_chassis::Backoff;
use d7y_kubernetes::marks::{HOLD_TAINTS, taint};
use serde_json::Value;
use tokio::sync::{Mutex, Notify, watch};
use tokio::time::{sleep, timeout};

use super::converge::turns::Seat;
use super::converge::{Converger, Facts, Host, Step, Times};
use super::host::{self, Pulse};
use super::installer::{DaemonSettings, Installer};
use super::leases;
use super::membership::{Membership, Owner};
use super::pods::Pods;
use super::removal::Removal;
use super::state::State;
use super::status::{CLOSED_TAINT, RETRY, Status, installed_revision};

/// The interval at which a resting agent checks that the daemons run.
const PULSE_EVERY: Duration = Duration::from_secs(5);
/// The next step waits this long for the warm-up, so that a node with nothing to download opens before any other work.
const QUICK_WARM_UP: Duration = Duration::from_secs(3);

#[derive(clap::Args, Debug)]
pub struct Options {
    /// Revision of the Helm release; if one node fails, agents with the same revision stop updating
    #[arg(long, value_name = "TEXT", default_value = "1")]
    revision: String,
    /// Number of nodes that may be updated at the same time
    #[arg(long, value_name = "COUNT", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    parallel: u16,
    #[command(flatten)]
    settings: DaemonSettings,
    /// Taint to remove after the warm-up
    #[arg(long, value_name = "KEY", default_value = HOLD_TAINTS[0])]
    startup_taint: String,
    /// Time after the agent's start at which the taint is removed in any case
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = humantime::parse_duration)]
    warm_up_timeout: Duration,
}

pub struct Agent<'a> {
    membership: Membership<'a>,
    status: Status<'a>,
    options: &'a Options,
    /// Held while the host changes. A signal and a request to uninstall wait for it.
    changing: Mutex<()>,
}

/// The agent's work between its start, or a withdrawn uninstall, and the next uninstall.
struct Service<'a> {
    agent: &'a Agent<'a>,
    converger: Converger,
    installer: Installer<'a>,
    began: Instant,
    backoff: Backoff,
    pulse: Pulse,
    begin_warm_up: &'a Notify,
    is_warm: watch::Receiver<bool>,
}

impl<'a> Agent<'a> {
    pub fn new(membership: Membership<'a>, status: Status<'a>, options: &'a Options) -> Self {
        Self { membership, status, options, changing: Mutex::default() }
    }

    /// Runs until a signal arrives. The host's daemons keep running after that.
    pub async fn run(&self, check_interval: Duration) -> Result<()> {
        host::resume().await;
        let signal = async {
            d7y_command::signals::ended().await?;
            drop(self.changing.lock().await);
            anyhow::Ok(())
        };
        let removal = Removal::new(&self.membership, &self.status, self.seat());
        let work = async {
            loop {
                self.run_until(self.status.release().wait_for_uninstall(), self.serve(check_interval)).await;
                let uninstall = self.status.persist(|| removal.run(self.startup_taints(), &self.changing));
                // `kubectl apply` starts the agents before the Job that withdraws an earlier release's request.
                self.run_until(self.status.release().wait_for_withdrawal(), uninstall).await;
            }
        };
        let pods = Pods::new(&self.status);
        tokio::select! {
            biased;
            result = signal => result,
            () = pods.serve() => Ok(()),
            result = work => result,
        }
    }

    /// Returns after `event`, even if `work` ends sooner. It interrupts `work`, but not while that changes the host.
    async fn run_until(&self, event: impl Future<Output = ()>, work: impl Future) {
        tokio::select! {
            biased;
            () = async { event.await; drop(self.changing.lock().await) } => {}
            () = async { work.await; pending().await } => {}
        }
    }

    /// Never returns.
    async fn serve(&self, check_interval: Duration) {
        let (begin_warm_up, (warm, is_warm)) = (Notify::new(), watch::channel(false));
        let times = Times { check_interval, warm_up_timeout: self.options.warm_up_timeout };
        let service = Service {
            agent: self,
            converger: Converger::new(self.seat(), times),
            installer: Installer::new(&self.membership, &self.status, &self.options.settings),
            began: Instant::now(),
            backoff: Backoff::new(RETRY.0, RETRY.1),
            pulse: self.pulse().await,
            begin_warm_up: &begin_warm_up,
            is_warm,
        };
        let warm_up = async {
            begin_warm_up.notified().await;
            // The manager keeps the list of warm-up images.
            if !self.membership.uses_gossip()
                && !host::warm_up(times.warm_up_timeout).await
                && self.status.node().await.is_ok_and(|node| self.has_startup_taint(&node))
            {
                self.status
                    .warn("WarmUpFailed", "The warm-up failed or timed out; see the agent's log.")
                    .await;
            }
            warm.send_replace(true);
        };
        tokio::join!(service.run(), warm_up);
    }

    /// The daemons of an installation by hand are not this agent's concern.
    async fn pulse(&self) -> Pulse {
        match self.membership.owner(&host::key_file()) {
            Owner::User => Pulse::default(),
            Owner::Agent | Owner::None => host::pulse().await,
        }
    }

    fn seat(&self) -> Seat {
        let (node, revision) = (self.status.name().to_owned(), self.options.revision.clone());
        Seat { node, revision, parallel: self.options.parallel.into() }
    }

    fn has_startup_taint(&self, node: &Value) -> bool {
        self.startup_taints().iter().any(|key| taint(node, key).is_some())
    }

    fn startup_taints(&self) -> Vec<String> {
        HOLD_TAINTS.into_iter().chain([&*self.options.startup_taint]).map(str::to_owned).collect()
    }
}

impl Service<'_> {
    async fn run(mut self) {
        loop {
            if let Err(error) = self.step().await {
                self.agent.status.report(State::Waiting, &format!("{error:#}")).await;
                self.rest(None).await;
            }
        }
    }

    async fn step(&mut self) -> Result<()> {
        let Agent { status, options, .. } = self.agent;
        let release = status.release();
        let (node, leases) = tokio::try_join!(status.node(), leases::list(release))?;
        let facts = Facts {
            // A new Node may have the label from its pool's template.
            installed_revision: installed_revision(&node)
                .filter(|it| !it.is_empty() || host::key_file().exists()),
            has_startup_taint: self.agent.has_startup_taint(&node),
            is_closed: taint(&node, CLOSED_TAINT).is_some(),
            is_broken: self.pulse.is_broken,
            is_warm: *self.is_warm.borrow_and_update(),
            leases,
        };
        match self.converger.next(&facts, self.began.elapsed()) {
            Step::Inspect => {
                let host = self.installer.inspect(&node).await;
                let host = host.unwrap_or_else(|error| Host::Waiting(format!("{error:#}")));
                self.converger.note_inspection(host, self.began.elapsed());
            }
            Step::SetUp { is_new_node, announce } => {
                if announce {
                    status.report(State::Installing, "Installing d7y on this node.").await;
                }
                self.set_up(&node, is_new_node).await;
            }
            Step::StandDown => {
                let _changing = self.agent.changing.lock().await;
                self.installer.stand_down(&node).await;
                self.pulse = self.agent.pulse().await;
            }
            Step::BeginWarmUp => {
                self.begin_warm_up.notify_one();
                if facts.has_startup_taint {
                    let _ = timeout(QUICK_WARM_UP, self.is_warm.changed()).await;
                }
            }
            Step::RemoveStartupTaint => {
                let refusal = status.remove_taints(&self.agent.startup_taints()).await;
                match refusal.unwrap_or_else(|error| Some(format!("{error:#}"))) {
                    Some(refusal) => self.converger.note_refusal(refusal),
                    None => eprintln!("d7y: removed the startup taint"),
                }
            }
            Step::Close => status.close(&node).await?,
            Step::Open => status.open().await?,
            Step::CreateLease(name) => leases::create(release, &name, &node).await?,
            Step::DeleteLease(lease) => leases::delete(release, &lease).await?,
            Step::MarkFailed(lease) => leases::mark_failed(release, &lease, &options.revision).await?,
            Step::Rest(state, message, wait) => {
                if !self.converger.has_inspection() {
                    self.installer.discard();
                }
                if state != State::Ready && self.agent.membership.owner(&host::key_file()) == Owner::Agent {
                    host::keep_volume_driver().await;
                }
                status.report(state, &message).await;
                self.rest(wait).await;
            }
        }
        Ok(())
    }

    async fn set_up(&mut self, node: &Value, is_new_node: bool) {
        let changing = self.agent.changing.lock().await;
        let run = self.installer.set_up(node, is_new_node).await;
        drop(changing);
        if run.as_ref().is_ok_and(|run| run.error.is_none()) {
            self.agent.status.record_revision(node, &self.agent.options.revision).await;
        }
        match run {
            Ok(run) => self.converger.note_run(run, self.began.elapsed()),
            Err(error) => {
                self.converger.note_inspection(Host::Waiting(format!("{error:#}")), self.began.elapsed())
            }
        }
        self.backoff.reset();
        self.pulse = self.agent.pulse().await;
    }

    /// Ends early when a daemon stops or starts, when the peer finds a scheduler, and when the warm-up ends.
    async fn rest(&mut self, wait: Option<Duration>) {
        let wait = wait.inspect(|_| self.backoff.reset()).unwrap_or_else(|| self.backoff.next_delay());
        let (agent, before) = (self.agent, self.pulse);
        let changed = async {
            loop {
                sleep(PULSE_EVERY).await;
                if agent.pulse().await != before {
                    break;
                }
            }
        };
        tokio::select! {
            () = sleep(wait) => {}
            () = changed => {}
            () = self.installer.wait_for_scheduler() => {}
            Ok(()) = self.is_warm.changed() => {}
        }
        self.pulse = agent.pulse().await;
    }
}
