//! `Hub` connects the decision core to the sessions: it applies their events, and puts the actions into each `Member`'s outbox.
//!
//! `placement` passes the manager's orders and queries to peers. `Readiness` tells peers whether to give this scheduler tasks.

mod placement;
mod readiness;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use d7y_proto::observe;
use d7y_proto::scheduler as wire;
use d7y_scheduler_core::{
    Action, Budgets, Event, Granted, Grievance, PeerInfo, Refusal, Scheduler, Settings,
};
use d7y_types::{EACH_REPOSITORY, OriginBudget, PeerId, Role, Sha256Digest};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::metrics::Metrics;
use crate::observed::Observed;
use crate::outbox::{Outbox, Outgoing};
use crate::preheats::Preheats;
use crate::status::SessionEnd;
use readiness::Readiness;

/// By then all peers have tried again to reach a scheduler that was started anew.
const COME_BACK: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) struct Hub {
    state: Mutex<State>,
    started: Instant,
    /// The last time at which all peers had to come anew.
    gathering_since: Mutex<Instant>,
    settle: Duration,
    /// Changes with every start of the process.
    incarnation: String,
    pub metrics: Metrics,
}

#[derive(Debug, Default)]
struct State {
    core: Scheduler,
    preheats: Preheats,
    budgets: Budgets,
    readiness: Readiness,
    /// Grows when somebody comes or goes.
    crowd: u64,
    sessions: HashMap<PeerId, Session>,
    next_session: u64,
    next_query: u64,
    of_nodes: observe::Traffic,
    of_seeds: observe::Traffic,
}

#[derive(Debug)]
struct Session {
    number: u64,
    outbox: Arc<Outbox>,
    incarnation: String,
    address: String,
    is_certified: bool,
    is_seed: bool,
    observed: Observed,
    /// The callers that wait for this peer's answers, by the id of their query.
    queries: HashMap<u64, oneshot::Sender<wire::Answer>>,
}

/// A connected peer's place in the hub; worthless once the peer has a newer session.
#[derive(Debug, Clone)]
pub(crate) struct Member {
    pub peer: PeerId,
    role: Role,
    number: u64,
}

impl Hub {
    pub fn new(settle: Duration, metrics: Metrics) -> Self {
        let state = State { core: Scheduler::new(Settings { settle }), ..State::default() };
        let incarnation = format!("{:016x}", rand::random::<u64>());
        let started = Instant::now();
        Self {
            state: Mutex::new(state),
            started,
            gathering_since: Mutex::new(started),
            settle,
            incarnation,
            metrics,
        }
    }

    pub fn incarnation(&self) -> &str {
        &self.incarnation
    }

    pub fn set_embedded(&self) {
        self.state.lock().readiness.is_embedded = true;
    }

    pub fn set_join_delay(&self, delay: Duration) {
        self.state.lock().readiness.set_join_delay(delay);
    }

    /// Announces a peer; an older session of the same peer ends. Another process under the same id is refused while
    /// the first one is there: the two would end each other's sessions for ever. One that has the first one's address is
    /// the first one started again. A name belongs to who has it in its certificate, before all who only say it.
    pub fn join(
        &self,
        info: PeerInfo,
        incarnation: String,
        outbox: &Arc<Outbox>,
    ) -> Result<Member, SessionEnd> {
        let mut state = self.state.lock();
        let older = state.sessions.get(&info.id);
        let stays = |older: &&Session| match older.is_certified == info.is_certified {
            true => older.incarnation != incarnation && older.address != info.address,
            false => older.is_certified,
        };
        if let Some(first) = older.filter(stays) {
            return Err(SessionEnd::Taken { peer: info.id, address: first.address.clone() });
        }
        state.next_session += 1;
        let member = Member { peer: info.id.clone(), role: info.role, number: state.next_session };
        let address = info.address.clone();
        let session = Session {
            number: member.number,
            outbox: outbox.clone(),
            incarnation,
            address,
            is_certified: info.is_certified,
            is_seed: info.role == Role::Seed,
            observed: Observed::default(),
            queries: HashMap::new(),
        };
        let others = state.sessions.len();
        state.readiness.peer_arrives(others, self.started.elapsed());
        if let Some(older) = state.sessions.remove(&info.id) {
            older.outbox.close(SessionEnd::Replaced);
        }
        state.publish_readiness(self.started.elapsed());
        outbox.push(Outgoing::State(state.readiness.published()));
        state.sessions.insert(info.id.clone(), session);
        let seed = info.role == Role::Seed;
        self.carry_out(&mut state, Event::PeerAnnounced(info));
        state.crowd += 1;
        state.budgets.gone(&member.peer);
        let budgets = state.budgets.limits();
        if seed && state.has_several_seeds() {
            state.tell_budgets(|session| session.is_seed);
        } else if !budgets.is_empty() {
            outbox.push(Outgoing::Budgets(budgets));
        }
        for grant in state.preheats.grants_for(&member.peer, seed) {
            outbox.push(Outgoing::Grant(grant));
        }
        for order in state.preheats.orders_for(&member.peer) {
            outbox.push(Outgoing::Preheat(order));
        }
        Ok(member)
    }

    /// Takes in what a member says, unless it has a newer session.
    pub fn apply(&self, member: &Member, event: Event) {
        let Some(mut state) = self.state_for(member) else { return };
        self.carry_out(&mut state, event);
    }

    /// Takes in a member's complaint about a task of another scheduler, unless it has a newer session.
    pub fn relayed_complaint(&self, member: &Member, address: &str, grievance: Grievance) {
        let Some(mut state) = self.state_for(member) else { return };
        let actions = state.core.hear_relayed(&member.peer, address, grievance, self.started.elapsed());
        self.execute(&state, actions);
    }

    pub fn leave(&self, member: &Member) {
        let Some(mut state) = self.state_for(member) else { return };
        state.sessions.remove(&member.peer);
        self.carry_out(&mut state, Event::PeerGone { peer: member.peer.clone() });
        state.crowd += 1;
        state.preheats.gone(&member.peer);
        state.budgets.gone(&member.peer);
    }

    pub fn tick(&self) {
        let mut state = self.state.lock();
        self.carry_out(&mut state, Event::Tick);
        state.publish_readiness(self.started.elapsed());
        for (job, peers) in state.preheats.expire(self.started.elapsed()) {
            state.tell_end(&wire::EndPreheat { job, ..wire::EndPreheat::default() }, &peers);
        }
        let grants = state.budgets.tick(self.started.elapsed());
        state.tell_budget_grants(grants);
        self.metrics.show(&state.core.stats());
        self.metrics.show_zones(state.core.zones());
        self.metrics.show_budgets(&state.budgets);
    }

    /// Replaces the budgets at origins, and tells all peers if they are others.
    pub fn set_budgets(&self, budgets: Vec<OriginBudget>) {
        let mut state = self.state.lock();
        let before = state.budgets.limits();
        state.budgets.set(budgets);
        if state.budgets.limits() != before {
            self.metrics.forget_budgets();
            self.metrics.show_budgets(&state.budgets);
            state.tell_budgets(|_| true);
        }
    }

    /// Takes in what a member waits for at an origin, unless it has a newer session.
    pub fn budget_demand(&self, member: &Member, said: &wire::BudgetDemand) {
        let Some(mut state) = self.state_for(member) else { return };
        let grants = state.budgets.demand(&member.peer, &said.host, said.into(), self.started.elapsed());
        state.tell_budget_grants(grants);
    }

    /// Everybody who is connected, unless nobody came or went since `crowd`; and what to ask with next time.
    pub fn peers(&self, crowd: Option<u64>) -> Option<(Vec<PeerInfo>, u64)> {
        let state = self.state.lock();
        (crowd != Some(state.crowd)).then(|| (state.core.peers().cloned().collect(), state.crowd))
    }

    /// Takes in a heartbeat's vitals. Only one scheduler adds a peer's traffic to its totals, because the manager sums them.
    pub fn beat(&self, member: &Member, vitals: observe::Vitals, counts_traffic: bool) {
        let mut state = self.state.lock();
        let new = state.observed(member).map(|observed| observed.beat(vitals, Instant::now()));
        let Some(new) = new.filter(|_| counts_traffic) else { return };
        let total = match member.role {
            Role::Node => &mut state.of_nodes,
            Role::Seed => &mut state.of_seeds,
        };
        *total = total.plus(new);
    }

    pub fn report(&self, member: &Member, report: &Arc<[u8]>) {
        if let Some(observed) = self.state.lock().observed(member) {
            observed.report(report);
        }
    }

    pub fn census(&self) -> observe::Census {
        let state = self.state.lock();
        let peer = |info: &PeerInfo| {
            let observed = &state.sessions.get(&info.id)?.observed;
            Some(observe::Peer {
                name: info.id.to_string(),
                is_seed: info.role == Role::Seed,
                address: info.address.clone(),
                vitals: observed.vitals.clone(),
                per_second: Some(observed.per_second),
                zone: state.core.zone_of(&info.id).unwrap_or_default().to_owned(),
            })
        };
        observe::Census {
            peers: state.core.peers().filter_map(peer).collect(),
            of_nodes: Some(state.of_nodes),
            of_seeds: Some(state.of_seeds),
        }
    }

    /// Asks a peer for its report, if it is connected.
    pub fn inspect(&self, peer: &PeerId) -> Option<oneshot::Receiver<Arc<[u8]>>> {
        let mut state = self.state.lock();
        let session = state.sessions.get_mut(peer)?;
        session.outbox.push(Outgoing::Inspect);
        Some(session.observed.inspect())
    }

    /// Each with whether it has all of the task.
    pub fn holders(&self, task: &Sha256Digest) -> Vec<(PeerId, Role, bool)> {
        self.state
            .lock()
            .core
            .holders(task)
            .map(|(peer, is_complete)| (peer.id.clone(), peer.role, is_complete))
            .collect()
    }

    /// Answers a member's question for them.
    pub fn tell_holders(&self, task: Sha256Digest, outbox: &Outbox) {
        if outbox.is_behind() {
            return;
        }
        let holders = crate::holders::of(&self.state.lock().core, task);
        outbox
            .push(Outgoing::Holders(Arc::new(wire::TaskHolders { settling: self.is_settling(), ..holders })));
    }

    /// Reports that the scheduler is settling, until all peers have had their time to come back.
    pub fn gather_anew(&self) {
        *self.gathering_since.lock() = Instant::now();
    }

    /// Locks the state, unless the member has a newer session.
    fn state_for(&self, member: &Member) -> Option<MutexGuard<'_, State>> {
        let state = self.state.lock();
        state.sessions.get(&member.peer).is_some_and(|it| it.number == member.number).then_some(state)
    }

    fn is_settling(&self) -> bool {
        self.gathering_since.lock().elapsed() < self.settle.max((self.settle * 3).min(COME_BACK))
    }

    fn carry_out(&self, state: &mut State, event: Event) {
        let actions = state.core.apply(event, self.started.elapsed());
        self.execute(state, actions);
    }

    fn execute(&self, state: &State, actions: Vec<Action>) {
        for action in actions {
            let (to, message) = match action {
                Action::Assign { to, assignment } => (to, Outgoing::Assignment(assignment)),
                Action::SendTrace { to, image, body } => (to, Outgoing::Trace { image, body }),
                Action::Measure { to, targets } => (to, Outgoing::Measure(targets)),
                Action::Quarantined { peer, reporters: [first, second], lasts } => {
                    let seconds = lasts.as_secs();
                    tracing::warn!(%peer, %first, %second, seconds, "quarantined a peer because two peers reported corrupt data from it; check its disk and who controls the host");
                    self.metrics.quarantines.inc();
                    state.tell_quarantine(&peer, [&first, &second]);
                    continue;
                }
                Action::Refuse { to, reason } => {
                    state.refuse(&to, reason);
                    self.metrics.refusals.inc();
                    continue;
                }
            };
            if let Some(session) = state.sessions.get(&to) {
                self.metrics.count(&message);
                session.outbox.push(message);
            }
        }
    }
}

impl State {
    /// Queues a message for a peer, if it is connected.
    fn tell(&self, peer: &PeerId, message: Outgoing) {
        if let Some(session) = self.sessions.get(peer) {
            session.outbox.push(message);
        }
    }

    fn publish_readiness(&mut self, now: Duration) {
        if let Some(state) = self.readiness.publish(now) {
            self.sessions.values().for_each(|session| session.outbox.push(Outgoing::State(state)));
        }
    }

    /// The reporters relay it. Other schedulers cannot detect a false claim about a task of this one by themselves.
    fn tell_quarantine(&self, liar: &PeerId, reporters: [&PeerId; 2]) {
        let Some(liar) = self.sessions.get(liar) else { return };
        for peer in reporters {
            self.tell(peer, Outgoing::Quarantined { address: liar.address.clone() });
        }
    }

    fn has_several_seeds(&self) -> bool {
        self.sessions.values().filter(|session| session.is_seed).nth(1).is_some()
    }

    /// Several seeds share the downloads of one plain pull for each image. A single one keeps that limit by itself.
    fn tell_budgets(&self, is_told: impl Fn(&Session) -> bool) {
        let of_hosts = self.budgets.limits();
        let shared = self.has_several_seeds().then(|| OriginBudget::of_plain_pull(EACH_REPOSITORY));
        let of_seeds: Arc<[_]> = of_hosts.iter().cloned().chain(shared).collect();
        for session in self.sessions.values().filter(|session| is_told(session)) {
            session
                .outbox
                .push(Outgoing::Budgets(if session.is_seed { &of_seeds } else { &of_hosts }.clone()));
        }
    }

    fn tell_budget_grants(&self, grants: Vec<Granted>) {
        for Granted { to, host, total } in grants {
            self.tell(&to, Outgoing::BudgetGrant { host, total });
        }
    }

    fn observed(&mut self, member: &Member) -> Option<&mut Observed> {
        self.sessions
            .get_mut(&member.peer)
            .filter(|session| session.number == member.number)
            .map(|session| &mut session.observed)
    }

    /// A peer that says what no peer may say is faulty and its session ends. One that meets a limit on tasks still
    /// works: it is recommended for less, or finds parents for what is refused as it does without a scheduler.
    fn refuse(&self, to: &PeerId, reason: Refusal) {
        tracing::warn!(peer = %to, "the scheduler refused a peer's message: {reason}");
        let Some(session) = self.sessions.get(to) else { return };
        match reason {
            Refusal::Peers | Refusal::TraceSize => session.outbox.close(reason.into()),
            Refusal::Tasks | Refusal::TasksOfPeer | Refusal::OpenTasks => {}
        }
    }
}
