//! One peer's session, from its announcement to its end.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use d7y_chassis::{DrainGuard, Tasks};
use d7y_identity::{Caller, Component};
use d7y_proto::scheduler::peer_message::Message;
use d7y_proto::scheduler::{INCARNATION_HEADER, PeerMessage, SchedulerMessage, Welcome, scheduler_server};
use d7y_types::Role;
use futures_util::{Stream, stream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::Instant;
use tonic::{Request, Response, Status, Streaming};

use crate::config::Config;
use crate::convert;
use crate::hub::{Hub, Member};
use crate::outbox::{Next, Outbox, Outgoing};
use crate::status::SessionEnd;

/// Heartbeat intervals without a word, or without a message taken, after which a peer is gone.
const MISSED_HEARTBEATS: u32 = 3;
/// How long a new session may take to announce itself.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(5);
/// Sessions that have not announced themselves yet; a whole cluster reconnecting comes in waves of this size.
const MAX_UNANNOUNCED: usize = 4096;
/// Relayed complaints that one peer may send in three heartbeat intervals; the rest is dropped. Each may cost a look at every peer.
const MAX_RELAYED: u32 = 16;

/// The manager's name for the cluster of a scheduler that names none.
const DEFAULT_CLUSTER: &str = "default";

/// The session service.
#[derive(Debug, Clone)]
pub(crate) struct Sessions {
    hub: Arc<Hub>,
    tasks: Tasks,
    heartbeat: Duration,
    /// The name by which peers rank this scheduler.
    name: String,
    /// Its cluster at the manager, if it has one.
    cluster: Option<String>,
    unannounced: Arc<Semaphore>,
    /// The switch `schedule`.
    schedules: watch::Sender<bool>,
}

type Outbound = Pin<Box<dyn Stream<Item = Result<SchedulerMessage, Status>> + Send>>;

#[tonic::async_trait]
impl scheduler_server::Scheduler for Sessions {
    type SessionStream = Outbound;

    async fn session(&self, request: Request<Streaming<PeerMessage>>) -> Result<Response<Outbound>, Status> {
        if self.tasks.shutdown().has_begun() {
            return Err(Status::unavailable(SessionEnd::Draining.to_string()));
        }
        if !*self.schedules.borrow() {
            return Err(Status::failed_precondition(SessionEnd::SwitchedOff.to_string()));
        }
        let newcomer = self.unannounced.clone().try_acquire_owned();
        let newcomer = newcomer
            .map_err(|_| Status::unavailable("too many peers are connecting to the scheduler; try again"))?;
        let caller = d7y_identity::caller(&request).cloned().unwrap_or_else(|| Caller::unknown(None));
        let outbox = Arc::new(Outbox::default());
        let arrival = Arrival { inbound: request.into_inner(), caller, newcomer, outbox: outbox.clone() };
        self.tasks.detach("session", self.clone().attend(arrival));
        let mut response = Response::new(outbound(outbox, self.tasks.shutdown().drain_guard()));
        let incarnation = self.hub.incarnation().parse().expect("hex digits are a valid header value");
        response.metadata_mut().insert(INCARNATION_HEADER, incarnation);
        Ok(response)
    }
}

struct Arrival {
    inbound: Streaming<PeerMessage>,
    caller: Caller,
    newcomer: OwnedSemaphorePermit,
    outbox: Arc<Outbox>,
}

impl Sessions {
    pub fn new(hub: Arc<Hub>, tasks: Tasks, config: &Config) -> Self {
        let name = config.name_or_host_name().unwrap_or_else(|_| hub.incarnation().to_owned());
        let cluster =
            if config.manager.cluster.is_empty() { DEFAULT_CLUSTER } else { &config.manager.cluster };
        let cluster = config.manager.is_set().then(|| cluster.to_owned());
        let (unannounced, schedules) = (Arc::new(Semaphore::new(MAX_UNANNOUNCED)), watch::Sender::new(true));
        let heartbeat = config.heartbeat.interval.get();
        let sessions = Self { hub, tasks, heartbeat, name, cluster, unannounced, schedules };
        sessions.set(config);
        sessions
    }

    /// Takes over the keys that can change while the scheduler runs.
    pub fn set(&self, config: &Config) {
        self.hub.set_join_delay(config.join_delay.get());
        self.hub.set_budgets(config.origin_budgets.iter().map(Into::into).collect());
        if config.schedule && !*self.schedules.borrow() {
            self.hub.gather_anew();
        }
        self.schedules.send_replace(config.schedule);
    }

    async fn attend(self, mut arrival: Arrival) {
        let outbox = arrival.outbox.clone();
        let announced = tokio::select! {
            announced = self.welcome(&mut arrival) => announced,
            () = self.tasks.shutdown().closing().cancelled_owned() => Err(SessionEnd::Draining),
        };
        let end = match announced {
            Ok(member) => {
                drop(arrival.newcomer);
                let mut schedules = self.schedules.subscribe();
                let end = tokio::select! {
                    end = self.listen(&member, arrival.inbound, &outbox) => end,
                    _ = schedules.wait_for(|is_on| !is_on) => SessionEnd::SwitchedOff,
                };
                tracing::info!(peer = %member.peer, "a peer's session ended: {end}");
                // The cluster is not smaller because the scheduler goes.
                if !matches!(end, SessionEnd::Draining) {
                    self.hub.leave(&member);
                }
                end
            }
            Err(end) => {
                tracing::info!(remote = ?arrival.caller.address, "a peer's session was refused: {end}");
                end
            }
        };
        self.hub.metrics.session_ended(&end);
        outbox.close(end);
    }

    async fn welcome(&self, arrival: &mut Arrival) -> Result<Member, SessionEnd> {
        let first = tokio::time::timeout(ANNOUNCE_TIMEOUT, arrival.inbound.message()).await;
        let message = match first {
            Ok(Ok(Some(message))) => message,
            Ok(Ok(None)) | Err(_) => return Err(SessionEnd::NoAnnounce(ANNOUNCE_TIMEOUT)),
            Ok(Err(status)) => return Err(SessionEnd::Broken(status.message().to_owned())),
        };
        let Some(Message::Announce(announce)) = message.message else {
            return Err(SessionEnd::NoAnnounce(ANNOUNCE_TIMEOUT));
        };
        let (version, incarnation) = (announce.version.clone(), announce.incarnation.clone());
        let location = announce.location.clone();
        let info = convert::announce(announce, &arrival.caller)?;
        let component = match info.role {
            Role::Node => Component::Peer,
            Role::Seed => Component::Seed,
        };
        if !arrival.caller.may_act_as(component) {
            return Err(SessionEnd::Denied(component));
        }
        if !arrival.caller.may_be_named(info.id.as_str()) {
            return Err(SessionEnd::OtherName);
        }
        if self.cluster.as_ref().is_some_and(|own| !arrival.caller.may_join(own)) {
            return Err(SessionEnd::OtherCluster);
        }
        let (id, role, address) = (info.id.clone(), info.role, info.address.clone());
        let heartbeat_interval_ms = u32::try_from(self.heartbeat.as_millis()).unwrap_or(u32::MAX);
        let member = self.hub.join(info, incarnation.clone(), &arrival.outbox)?;
        // It has opened nothing yet: nothing was queued before this.
        arrival.outbox.push(Outgoing::Welcome(Welcome { heartbeat_interval_ms, name: self.name.clone() }));
        if let Some(location) = location {
            self.hub.apply(&member, crate::topology::located(id.clone(), location));
        }
        tracing::info!(peer = %id, ?role, address, version, incarnation, "joined");
        Ok(member)
    }

    async fn listen(
        &self,
        member: &Member,
        mut inbound: Streaming<PeerMessage>,
        outbox: &Outbox,
    ) -> SessionEnd {
        let heartbeat_timeout = self.heartbeat * MISSED_HEARTBEATS;
        let closing = self.tasks.shutdown().closing();
        let (mut relayed, mut relayed_since) = (0, Instant::now());
        loop {
            let message = tokio::select! {
                biased;
                () = closing.cancelled() => return SessionEnd::Draining,
                end = outbox.closed() => return end,
                message = tokio::time::timeout(heartbeat_timeout, inbound.message()) => message,
            };
            let mut message = match message {
                Ok(Ok(Some(message))) => message,
                Ok(Ok(None)) => return SessionEnd::Closed,
                Ok(Err(status)) => return SessionEnd::Broken(status.message().to_owned()),
                Err(_) => return SessionEnd::Silent(heartbeat_timeout),
            };
            self.hub.metrics.messages.inc();
            let counts_traffic = matches!(message.message, Some(Message::Heartbeat(_)));
            if let Some(Message::Heartbeat(beat) | Message::SecondaryHeartbeat(beat)) = &mut message.message {
                self.hub.beat(member, beat.vitals.take().unwrap_or_default(), counts_traffic);
            }
            match message.message {
                Some(Message::Report(report)) => self.hub.report(member, &report.into()),
                Some(Message::PreheatProgress(said)) => self.hub.preheat_progress(member, said),
                Some(Message::Answer(answer)) => self.hub.answer(member, answer),
                Some(Message::BudgetDemand(said)) => self.hub.budget_demand(member, &said),
                Some(Message::RelayedComplaint(said)) => {
                    if relayed_since.elapsed() > heartbeat_timeout {
                        (relayed, relayed_since) = (0, Instant::now());
                    }
                    if relayed < MAX_RELAYED {
                        relayed += 1;
                        self.hub.relayed_complaint(member, &said.address, convert::grievance(said.kind()));
                    }
                }
                Some(Message::GetHolders(asked)) => match convert::digest("GetHolders.task", &asked.task) {
                    Ok(task) => self.hub.tell_holders(task, outbox),
                    Err(error) => return error.into(),
                },
                message => match convert::event(&member.peer, PeerMessage { message }) {
                    Ok(Some(event)) => self.hub.apply(member, event),
                    Ok(None) => {}
                    Err(error) => return error.into(),
                },
            }
            if outbox.stalled_for(Instant::now()) > heartbeat_timeout {
                return SessionEnd::NotReading;
            }
        }
    }
}

/// The outbox as the response's body; the drain waits until it has been sent.
fn outbound(outbox: Arc<Outbox>, guard: DrainGuard) -> Outbound {
    Box::pin(stream::unfold(Some((outbox, guard)), async |open| {
        let (outbox, guard) = open?;
        match outbox.next().await {
            Next::Message(message) => Some((Ok(message), Some((outbox, guard)))),
            Next::End(end) => end.status().map(|status| (Err(status), None)),
        }
    }))
}
