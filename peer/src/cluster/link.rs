//! The link to one scheduler address: it connects, runs a session, and connects again.

use std::time::Duration;

use d7y_chassis::Backoff;
use d7y_identity::Component;
use d7y_peer_core::{Event, TaskEvent};
use d7y_peer_engine::cluster::{KnownScheduler, SessionId};
use d7y_peer_engine::failure::chain;
use d7y_proto::digest_from_wire;
use d7y_proto::scheduler::scheduler_client::SchedulerClient;
use d7y_proto::scheduler::scheduler_message::Message as Heard;
use d7y_proto::scheduler::{
    INCARNATION_HEADER, Measure, PeerMessage, SEVERAL_SESSIONS_HEADER, SchedulerMessage, SchedulerState,
    Welcome, peer_message,
};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, Interval};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::metadata::MetadataValue;

use super::context::{Context, Order};
use super::plan::{is_oversized, plan_of};
use super::report;
use super::roster::{LinkState, Phase};

/// Messages to the scheduler between the topics and the socket.
const OUTBOUND_QUEUE: usize = 16;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// A scheduler whose host has vanished keeps its tasks for the sum of these two. Nodes read the origin themselves after
/// `fetch.originFallbackAfter`, so the sum must be less.
const PING_AFTER: Duration = Duration::from_secs(3);
const PING_TIMEOUT: Duration = Duration::from_secs(5);
/// For the start of a response. hyper never answers a request that it loses while the connection closes.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
const RECONNECT_FIRST: Duration = Duration::from_millis(200);
const RECONNECT_MOST: Duration = Duration::from_secs(5);
const DEFAULT_HEARTBEAT: Duration = Duration::from_secs(5);

/// It is in the roster until it is dropped.
pub(super) struct SchedulerLink<'a> {
    context: &'a Context,
    number: u64,
    address: String,
    entry: String,
}

/// The reason why there is no session.
enum SessionError {
    /// Another peer has this one's id, or the switch `schedule` is off.
    Refused(String),
    Lost(String),
    /// Another link has a session with the scheduler of this incarnation.
    Duplicate(String),
}

impl From<tonic::Status> for SessionError {
    fn from(status: tonic::Status) -> Self {
        match status.code() {
            tonic::Code::AlreadyExists | tonic::Code::FailedPrecondition => {
                Self::Refused(status.message().to_owned())
            }
            _ => Self::Lost(chain(&status)),
        }
    }
}

impl<'a> SchedulerLink<'a> {
    pub fn new(context: &'a Context, number: u64, address: String, entry: String) -> Self {
        let state = LinkState { entry: entry.clone(), ..LinkState::default() };
        context.roster.links.send_modify(|links| drop(links.insert(number, state)));
        Self { context, number, address, entry }
    }

    pub async fn run(self) {
        let (roster, scheduler) = (&self.context.roster, self.address.as_str());
        let mut backoff = Backoff::new(RECONNECT_FIRST, RECONNECT_MOST);
        let (mut refused, mut told) = (false, false);
        loop {
            let began = Instant::now();
            let ended = self.speak().await;
            let was_heard = roster.any(|number, link| number == self.number && link.candidate().is_some());
            roster.update(self.number, |link| {
                *link = LinkState { entry: self.entry.clone(), phase: Phase::Idle, ..LinkState::default() };
            });
            match ended {
                Ok(()) => {}
                Err(SessionError::Duplicate(incarnation)) => roster.until_free(&incarnation).await,
                Err(SessionError::Refused(error)) if !refused => {
                    refused = true;
                    tracing::error!(scheduler, error, "the scheduler refuses this peer");
                }
                // The loss of a session is logged below.
                Err(SessionError::Lost(error)) if !told && !was_heard => {
                    told = true;
                    self.log_unreachable(&error);
                }
                Err(SessionError::Refused(error) | SessionError::Lost(error)) => {
                    tracing::debug!(scheduler, error, "cannot connect to the scheduler");
                }
            }
            if was_heard {
                told = true;
                let rest = match roster.any(|_, link| link.candidate().is_some()) {
                    true => "the other schedulers",
                    false => "the known peers",
                };
                tracing::warn!(scheduler, "lost the connection to the scheduler; continuing with {rest}");
            }
            self.context.ask_manager.notify_one();
            roster.lost.notify_one();
            if began.elapsed() > RECONNECT_MOST {
                refused = false;
                backoff.reset();
            }
            tokio::time::sleep(backoff.next_delay()).await;
            roster.update(self.number, |link| link.phase = Phase::Dialling);
        }
    }

    /// A name such as `localhost` often has one address on which the scheduler does not listen, which is no fault.
    fn log_unreachable(&self, error: &str) {
        let (scheduler, address) = (self.entry.as_str(), self.address.as_str());
        if self.context.roster.any(|_, link| link.entry == self.entry && link.phase != Phase::Idle) {
            tracing::info!(scheduler, address, error, "one address of the scheduler cannot be reached");
        } else {
            tracing::warn!(scheduler, error, "the scheduler cannot be reached; continuing without it");
        }
    }

    async fn speak(&self) -> Result<(), SessionError> {
        let Context { services, roster, cluster, announce, .. } = self.context;
        let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{}", self.address))
            .map_err(|error| SessionError::Lost(chain(&error)))?
            .connect_timeout(CONNECT_TIMEOUT)
            .timeout(RESPONSE_TIMEOUT)
            .http2_keep_alive_interval(PING_AFTER)
            .keep_alive_timeout(PING_TIMEOUT);
        let channel = d7y_identity::channel(&endpoint, &services.identity, Component::Scheduler).await;
        let channel = channel.map_err(|error| SessionError::Lost(chain(&error)))?;
        roster.update(self.number, |link| link.phase = Phase::Connected);
        let (send, outbound) = mpsc::channel(OUTBOUND_QUEUE);
        let mut request = tonic::Request::new(ReceiverStream::new(outbound));
        // Without this header, a scheduler of release 0.5.0 draws all tasks to itself.
        request.metadata_mut().insert(SEVERAL_SESSIONS_HEADER, MetadataValue::from_static("1"));
        let mut client = SchedulerClient::new(channel);
        let answer = client.session(request).await?;
        let header = answer.metadata().get(INCARNATION_HEADER).and_then(|value| value.to_str().ok());
        let incarnation = header
            .ok_or_else(|| SessionError::Lost("the scheduler is too old; upgrade it".to_owned()))?
            .to_owned();
        // A second announcement to the same scheduler would end the first session.
        if !roster.claim(self.number, &incarnation) {
            return Err(SessionError::Duplicate(incarnation));
        }
        let _ =
            send.try_send(PeerMessage { message: Some(peer_message::Message::Announce(announce.clone())) });
        let id = cluster.open_session();
        // The welcome brings the name.
        let scheduler = KnownScheduler {
            session: id,
            name: String::new(),
            incarnation,
            state: SchedulerState::default(),
        };
        let session = OpenSession { link: self, id, send, measure: watch::Sender::default() };
        tokio::select! {
            () = session.say() => Ok(()),
            () = super::probes::answer(session.measure.subscribe(), &session.send) => Ok(()),
            ended = session.listen(answer.into_inner(), scheduler) => ended,
        }
    }
}

impl Drop for SchedulerLink<'_> {
    fn drop(&mut self) {
        self.context.roster.links.send_modify(|links| drop(links.remove(&self.number)));
    }
}

/// One session, from the announcement on. Dropping it closes its queue.
struct OpenSession<'a> {
    link: &'a SchedulerLink<'a>,
    id: SessionId,
    send: mpsc::Sender<PeerMessage>,
    /// The scheduler's latest request for round-trip times.
    measure: watch::Sender<Measure>,
}

impl OpenSession<'_> {
    async fn say(&self) {
        let Context { cluster, services, .. } = self.link.context;
        while let Some(message) = cluster.next_to_say(self.id).await {
            let message = match message {
                peer_message::Message::Heartbeat(mut heartbeat) => {
                    heartbeat.vitals = Some(report::vitals(services));
                    match cluster.is_counted_elsewhere(self.id) {
                        true => peer_message::Message::SecondaryHeartbeat(heartbeat),
                        false => peer_message::Message::Heartbeat(heartbeat),
                    }
                }
                other => other,
            };
            if self.send.send(PeerMessage { message: Some(message) }).await.is_err() {
                return;
            }
        }
    }

    async fn listen(
        &self,
        mut inbound: Streaming<SchedulerMessage>,
        mut scheduler: KnownScheduler,
    ) -> Result<(), SessionError> {
        let mut heartbeat = tokio::time::interval(DEFAULT_HEARTBEAT);
        loop {
            tokio::select! {
                message = inbound.message() => match message?.map(|message| message.message) {
                    Some(Some(Heard::Welcome(welcome))) => self.welcome(welcome, &mut scheduler, &mut heartbeat),
                    Some(Some(Heard::State(state))) => {
                        scheduler.state = state;
                        self.update(|link| {
                            if let Phase::Welcomed(known) = &mut link.phase {
                                known.state = state;
                            }
                        });
                    }
                    Some(Some(message)) => self.hear(message).await,
                    Some(None) => {}
                    None => return Ok(()),
                },
                _ = heartbeat.tick() => self.link.context.cluster.beat(self.id),
            }
        }
    }

    fn welcome(&self, welcome: Welcome, scheduler: &mut KnownScheduler, heartbeat: &mut Interval) {
        scheduler.name = welcome.name;
        self.update(|link| link.phase = Phase::Welcomed(scheduler.clone()));
        // Traffic is counted from the first one on.
        self.link.context.cluster.beat(self.id);
        tracing::info!(scheduler = self.link.address, name = scheduler.name, "scheduler session is up");
        if welcome.heartbeat_interval_ms > 0 {
            let every = Duration::from_millis(u64::from(welcome.heartbeat_interval_ms));
            *heartbeat = tokio::time::interval_at(Instant::now() + every, every);
        }
    }

    async fn hear(&self, message: Heard) {
        let context = self.link.context;
        let cluster = &context.cluster;
        match message {
            Heard::Assignment(assignment) if !is_oversized(&assignment) => {
                if let Some(task) =
                    digest_from_wire(&assignment.task).ok().filter(|task| cluster.is_owner(self.id, task))
                {
                    let zone = assignment.zoning.as_ref().map(|zoning| zoning.zone.clone());
                    context.services.overview.set_assigned_zone(zone);
                    let plan = plan_of(assignment, context.services.identity.name());
                    context.tell(Event::Task(task, TaskEvent::Assigned(plan))).await;
                }
            }
            Heard::Trace(trace) => {
                if let Ok(image) = digest_from_wire(&trace.image) {
                    cluster.hear_trace(self.id, image, trace.body);
                }
            }
            Heard::Budgets(said) => {
                self.update(|link| link.budgets = said.budgets.into_iter().map(Into::into).collect());
            }
            // Grants are totals, so a late one of a former owner does no harm.
            Heard::BudgetGrant(grant) => {
                context.budgets().grant(&grant.host, grant.total.unwrap_or_default().into());
            }
            Heard::Measure(measure) => drop(self.measure.send_replace(measure)),
            Heard::Holders(holders) => cluster.hear_holders(&holders),
            Heard::Quarantined(liar) if d7y_types::is_address(&liar.address) => {
                cluster.relay_quarantine(self.id, &liar.address)
            }
            Heard::Inspect(_) => {
                context.roster.inspectors.lock().insert(self.id, self.send.downgrade());
                context.inspected.notify_one();
            }
            Heard::Grant(grant) => context.order(Order::Grant(grant)).await,
            Heard::Query(query) => context.order(Order::Query(query, self.send.downgrade())).await,
            Heard::Preheat(order) => {
                cluster.preheats.begin(self.id, &order.job);
                context.order(Order::Preheat(order)).await;
            }
            Heard::EndPreheat(end) if cluster.preheats.end(self.id, &end.job) => {
                context.order(Order::End(end)).await;
            }
            _ => {}
        }
    }

    fn update(&self, change: impl FnOnce(&mut LinkState)) {
        self.link.context.roster.update(self.link.number, change);
    }
}

impl Drop for OpenSession<'_> {
    fn drop(&mut self) {
        self.link.context.cluster.close_session(self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silent_scheduler_is_dropped_before_the_origin_fallback() {
        let fallback = crate::Config::default().fetch.origin_fallback_after.get();
        assert!(PING_AFTER + PING_TIMEOUT < fallback);
    }
}
