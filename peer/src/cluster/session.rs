//! The session with the scheduler, kept up by one task.
//!
//! After every reconnect the peer says all that it has and wants again, because the scheduler remembers nothing over a
//! restart.

use std::sync::Arc;
use std::time::Duration;

use d7y_chassis::Backoff;
use d7y_identity::{Component, Identity};
use d7y_manager_client::Discovered;
use d7y_origin::BudgetTurns;
use d7y_peer_core::{Event, Lease, Parent, Plan, SessionState, TaskEvent};
use d7y_proto::scheduler::Assignment;
use d7y_proto::scheduler::scheduler_client::SchedulerClient;
use d7y_proto::scheduler::{
    Announce, BudgetDemand, EndPreheat, PeerMessage, Preheat, PullGrant, SchedulerMessage, peer_message,
    scheduler_message,
};
use d7y_types::Sha256Digest;
use prost::Message;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{Instant, Interval};
use tokio_stream::wrappers::ReceiverStream;

use crate::cluster::report::Observed;
use d7y_peer_engine::cluster::Cluster;
use d7y_peer_engine::failure::chain;

/// Messages to the scheduler between the topics and the socket.
const OUTBOUND_QUEUE: usize = 16;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const RECONNECT_FIRST: Duration = Duration::from_millis(200);
const RECONNECT_MOST: Duration = Duration::from_secs(5);
/// However many people look at this peer.
const REPORT_PAUSE: Duration = Duration::from_millis(500);
const DEFAULT_HEARTBEAT: Duration = Duration::from_secs(5);

pub struct Session {
    pub identity: Identity,
    pub cluster: Arc<Cluster>,
    pub observed: Observed,
    /// The scheduler wants a report.
    pub inspected: Notify,
    pub announce: Announce,
    /// host:port of the scheduler; empty to take the manager's word.
    pub scheduler: String,
    /// The manager's answers, if there is a manager.
    pub discovered: watch::Receiver<Discovered>,
    /// Has the manager asked again.
    pub ask_manager: Arc<Notify>,
    pub orders: mpsc::Sender<Order>,
}

/// An order from the scheduler about the content of this peer's disk.
#[derive(Debug)]
pub enum Order {
    /// A grant that opens layers for a limited time.
    Grant(PullGrant),
    Preheat(Preheat),
    End(EndPreheat),
    /// A session begins, in which all that is still wanted is ordered again.
    Anew,
}

/// The reason why there is no session.
enum SessionError {
    /// Another peer has this one's id, or the switch `schedule` is off.
    Refused(String),
    Lost(String),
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

impl Session {
    /// Keeps the session up for as long as the peer runs.
    pub async fn run(self) {
        let mut backoff = Backoff::new(RECONNECT_FIRST, RECONNECT_MOST);
        let (mut refused, mut told) = (false, false);
        for attempt in 0.. {
            let scheduler = self.scheduler(attempt).await;
            let began = Instant::now();
            let ended = tokio::select! {
                biased;
                () = self.moved() => Ok(()),
                ended = self.speak(&scheduler) => ended,
            };
            let was_heard = self.cluster.end_session();
            self.budgets().lift();
            self.tell(Event::Session(SessionState::Ended)).await;
            match ended {
                Ok(()) => {}
                Err(SessionError::Refused(error)) if !refused => {
                    refused = true;
                    tracing::error!(scheduler, error, "the scheduler refuses this peer");
                }
                // The loss of a session is told below.
                Err(SessionError::Lost(error)) if !told && !was_heard => {
                    told = true;
                    tracing::warn!(
                        scheduler,
                        error,
                        "the scheduler cannot be reached; continuing without it"
                    );
                }
                Err(SessionError::Refused(error) | SessionError::Lost(error)) => {
                    tracing::debug!(scheduler, error, "no scheduler session");
                }
            }
            if was_heard {
                told = true;
                tracing::warn!(
                    scheduler,
                    "lost the connection to the scheduler; continuing with the known peers"
                );
            }
            self.ask_manager.notify_one();
            if began.elapsed() > RECONNECT_MOST {
                refused = false;
                backoff.reset();
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }

    /// The configured scheduler, else the discovered ones in turn, as soon as there are any.
    async fn scheduler(&self, attempt: usize) -> String {
        if !self.scheduler.is_empty() {
            return self.scheduler.clone();
        }
        let mut discovered = self.discovered.clone();
        let found = match discovered.wait_for(|known| !known.schedulers.is_empty()).await {
            Ok(known) => Some(known.schedulers[attempt % known.schedulers.len()].clone()),
            Err(_) => None,
        };
        match found {
            Some(scheduler) => scheduler,
            // The manager's task is gone: the peer is stopping.
            None => std::future::pending().await,
        }
    }

    /// Returns when the manager has sent this peer to another cluster.
    async fn moved(&self) {
        let mut discovered = self.discovered.clone();
        // An older version has kept no name.
        let named =
            discovered.wait_for(|known| !known.cluster.is_empty()).await.map(|known| known.cluster.clone());
        if let Some(first) = named.ok().filter(|_| self.scheduler.is_empty())
            && discovered.wait_for(|known| known.cluster != first).await.is_ok()
        {
            return;
        }
        std::future::pending().await
    }

    async fn speak(&self, scheduler: &str) -> Result<(), SessionError> {
        let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{scheduler}"))
            .map_err(|error| SessionError::Lost(chain(&error)))?
            .connect_timeout(CONNECT_TIMEOUT)
            .http2_keep_alive_interval(Duration::from_secs(10))
            .keep_alive_timeout(Duration::from_secs(5));
        let channel = d7y_identity::channel(&endpoint, &self.identity, Component::Scheduler).await;
        let channel = channel.map_err(|error| SessionError::Lost(chain(&error)))?;
        let (send, outbound) = mpsc::channel(OUTBOUND_QUEUE);
        let message = |message| PeerMessage { message: Some(message) };
        let _ = send.try_send(message(peer_message::Message::Announce(self.announce.clone())));
        self.order(Order::Anew).await;
        self.cluster.begin_session();
        self.tell(Event::Session(SessionState::Begun)).await;
        let mut client = SchedulerClient::new(channel);
        let answer = client.session(ReceiverStream::new(outbound)).await?;
        let mut inbound = answer.into_inner();
        let saying = async { while send.send(message(self.next_to_say().await)).await.is_ok() {} };
        let reporting = async {
            loop {
                self.inspected.notified().await;
                let _ = send
                    .send(message(peer_message::Message::Report(
                        self.observed.report().await.encode_to_vec(),
                    )))
                    .await;
                tokio::time::sleep(REPORT_PAUSE).await;
            }
        };
        let demanding = async {
            loop {
                let (host, demand) = self.budgets().next_demand().await;
                let demand = peer_message::Message::BudgetDemand(BudgetDemand::at(host, demand));
                let _ = send.send(message(demand)).await;
            }
        };
        tokio::select! {
            () = saying => Ok(()),
            () = demanding => Ok(()),
            () = reporting => Ok(()),
            ended = self.listen(&mut inbound) => ended,
        }
    }

    async fn next_to_say(&self) -> peer_message::Message {
        let mut message = self.cluster.next_to_say().await;
        if let peer_message::Message::Heartbeat(heartbeat) = &mut message {
            heartbeat.vitals = Some(self.observed.vitals());
        }
        message
    }

    async fn listen(&self, inbound: &mut tonic::Streaming<SchedulerMessage>) -> Result<(), SessionError> {
        let mut heartbeat = tokio::time::interval(DEFAULT_HEARTBEAT);
        loop {
            tokio::select! {
                message = inbound.message() => match message? {
                    Some(message) => self.hear(message, &mut heartbeat).await,
                    None => return Ok(()),
                },
                _ = heartbeat.tick() => self.cluster.beat(),
            }
        }
    }

    async fn hear(&self, message: SchedulerMessage, heartbeat: &mut Interval) {
        match message.message {
            Some(scheduler_message::Message::Welcome(welcome)) => {
                self.tell(Event::Session(SessionState::Heard)).await;
                self.cluster.is_heard();
                // Traffic is counted from the first one on.
                self.cluster.beat();
                tracing::info!("scheduler session is up");
                if welcome.heartbeat_interval_ms == 0 {
                    return;
                }
                let every = Duration::from_millis(u64::from(welcome.heartbeat_interval_ms));
                *heartbeat = tokio::time::interval_at(Instant::now() + every, every);
            }
            Some(scheduler_message::Message::Assignment(assignment)) => {
                if let Some(task) = digest(&assignment.task) {
                    self.tell(Event::Task(
                        task,
                        TaskEvent::Assigned(plan_of(assignment, self.identity.name())),
                    ))
                    .await;
                }
            }
            Some(scheduler_message::Message::Trace(trace)) => {
                if let Some(image) = digest(&trace.image) {
                    self.cluster.hear_trace(image, trace.body);
                }
            }
            Some(scheduler_message::Message::Budgets(said)) => {
                self.budgets().set(said.budgets.into_iter().map(Into::into).collect());
            }
            Some(scheduler_message::Message::BudgetGrant(grant)) => {
                self.budgets().grant(&grant.host, grant.total.unwrap_or_default().into());
            }
            Some(scheduler_message::Message::Holders(holders)) => self.cluster.hear_holders(&holders),
            Some(scheduler_message::Message::Inspect(_)) => self.inspected.notify_one(),
            Some(scheduler_message::Message::Grant(grant)) => self.order(Order::Grant(grant)).await,
            Some(scheduler_message::Message::Preheat(order)) => self.order(Order::Preheat(order)).await,
            Some(scheduler_message::Message::EndPreheat(end)) => self.order(Order::End(end)).await,
            _ => {}
        }
    }

    fn budgets(&self) -> &BudgetTurns {
        self.observed.services.origin.budgets()
    }

    async fn tell(&self, event: Event) {
        self.observed.services.engine.feed(event).await;
    }

    async fn order(&self, order: Order) {
        // The preheater ends with the peer.
        let _ = self.orders.send(order).await;
    }
}

fn digest(raw: &[u8]) -> Option<Sha256Digest> {
    raw.try_into().ok().map(Sha256Digest)
}

/// The ingester first: while it reads the layer it is the only one that has anything.
fn plan_of(assignment: Assignment, me: &str) -> Plan {
    let mut plan = Plan { ingest: assignment.ingest_yourself, leased: true, ..Plan::default() };
    let fallback = assignment.fallback.as_ref().map(|parent| parent.peer_id.as_str());
    if fallback == Some(me) {
        plan.lease = Lease::Myself;
    }
    plan.former = match &assignment.former_ingester {
        None => Lease::Nobody,
        Some(former) if former.peer_id == me => Lease::Myself,
        Some(former) => Lease::Other(parent_of(former)),
    };
    let named = assignment.ingester.iter().chain(&assignment.parents).chain(&assignment.fallback);
    for named in named.filter(|parent| parent.peer_id != me) {
        let parent = parent_of(named);
        if fallback == Some(named.peer_id.as_str()) {
            plan.lease = Lease::Other(parent.clone());
        }
        if !plan.ask.iter().any(|known| known.address == parent.address) {
            plan.ask.push(parent);
        }
    }
    plan
}

fn parent_of(named: &d7y_proto::scheduler::Parent) -> Parent {
    Parent { address: named.address.as_str().into(), seed: named.role() == d7y_proto::scheduler::Role::Seed }
}
