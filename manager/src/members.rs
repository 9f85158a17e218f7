//! Schedulers and seed peers that keep alive, and peers that look for them.
//!
//! One stream per member. While it lives and says something, the member's row is fresh; when it ends, or is silent for
//! three intervals, the row is out of every view. Nothing of this is in memory only: views are questions to the database,
//! so that several managers show the same. Peers are answered from the [`Roster`](crate::pulse::Roster) that was read last.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use d7y_chassis::Tasks;
use d7y_identity::{Caller, Component};
use d7y_manager_db::entity::{cluster, member};
use d7y_manager_db::{DbError, Kind, NewMember, PeerRole, SeenPeer};
use d7y_proto::manager as wire;
use d7y_proto::manager::manager_server;
use d7y_proto::manager::member_message::Message;
use d7y_types::advertised;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use crate::manager::Manager;
use crate::preheat::unknown_cluster;
use crate::searcher::Whereabouts;

/// How long a new stream may take to register.
const REGISTER_TIMEOUT: Duration = Duration::from_secs(5);
/// A DNS name's limit.
const MAX_NAME_BYTES: usize = 253;
/// As many peers as a scheduler takes in.
const MAX_PEERS: usize = 131_072;
/// As much as every database keeps.
const MAX_ADDRESS_BYTES: usize = 255;

type Outbound = ReceiverStream<Result<wire::ManagerMessage, Status>>;
type Answers = mpsc::Sender<Result<wire::ManagerMessage, Status>>;

/// The gRPC service.
#[derive(Clone)]
pub(crate) struct Members {
    pub manager: Arc<Manager>,
    pub tasks: Tasks,
}

/// A scheduler's peers, which it says only when they change.
#[derive(Default)]
struct PeerRows {
    /// The time of the last heartbeat that was recorded.
    noted: Option<std::time::Instant>,
    /// Unknown at first, and after a write that failed: that may have been committed.
    written: Option<Vec<SeenPeer>>,
    unwritten: Option<Vec<SeenPeer>>,
}

#[tonic::async_trait]
impl manager_server::Manager for Members {
    type KeepAliveStream = Outbound;

    async fn keep_alive(
        &self,
        request: Request<Streaming<wire::MemberMessage>>,
    ) -> Result<Response<Outbound>, Status> {
        let caller = d7y_identity::caller(&request).cloned().unwrap_or_else(|| Caller::unknown(None));
        let (answers, outbound) = mpsc::channel(1);
        self.tasks.detach("member", self.clone().attend(request.into_inner(), caller, answers));
        Ok(Response::new(ReceiverStream::new(outbound)))
    }

    async fn discover(
        &self,
        request: Request<wire::DiscoverRequest>,
    ) -> Result<Response<wire::Discovery>, Status> {
        let caller = d7y_identity::caller(&request).cloned().unwrap_or_else(|| Caller::unknown(None));
        let seen = caller.address.map(|from| from.ip());
        let asked = request.into_inner();
        let roster = self.manager.roster().await.map_err(|error| unavailable(&error))?;
        let cluster = match asked.whereabouts.clone().filter(|_| asked.cluster.is_empty()) {
            Some(wire::Whereabouts { ip, idc, location }) => {
                let hostname = asked.peer_id.chars().take(MAX_NAME_BYTES).collect();
                let node = Whereabouts { ip: ip.parse().ok().or(seen), hostname, idc, location };
                let own = || roster.clusters().iter().find(|cluster| caller.may_join(&cluster.name));
                let best =
                    self.manager.searcher.rank(roster.clusters(), &node).first().map(|(best, _)| *best);
                best.filter(|best| caller.may_join(&best.name)).or_else(own)
            }
            None => roster.cluster(&asked.cluster),
        };
        let cluster = match cluster {
            Some(cluster) => cluster.clone(),
            None => self.cluster(&asked.cluster).await?,
        };
        admit_to(&cluster, &caller)?;
        let [schedulers, seeds] =
            [Kind::Scheduler, Kind::Seed].map(|kind| roster.addresses(cluster.id, kind));
        let refresh_ms = millis(self.manager.config.discovery.refresh.get());
        self.manager.metrics.discoveries.inc();
        let config = match asked.kind() {
            wire::Kind::Scheduler => cluster.told_to_schedulers(),
            wire::Kind::Seed | wire::Kind::Unspecified => cluster.peer_settings(),
        };
        let config = config.into_iter().collect();
        let bulletin = self.manager.issuing.bulletin(&asked.revoked_digest);
        Ok(Response::new(wire::Discovery {
            cluster: cluster.name,
            schedulers,
            seeds,
            refresh_ms,
            config,
            bulletin,
        }))
    }
}

impl Members {
    async fn attend(self, mut inbound: Streaming<wire::MemberMessage>, caller: Caller, answers: Answers) {
        let member = match self.welcome(&mut inbound, &caller).await {
            Ok(member) => member,
            Err(status) => {
                tracing::info!(?caller, "a scheduler or seed was refused: {}", status.message());
                let _ = answers.send(Err(status)).await;
                return;
            }
        };
        let interval_ms = millis(self.manager.config.keep_alive.interval.get());
        let welcome = wire::manager_message::Message::Welcome(wire::Welcome { interval_ms });
        let _ = answers.send(Ok(wire::ManagerMessage { message: Some(welcome) })).await;
        tracing::info!(name = member.name, kind = ?member.kind, address = member.address, "a scheduler or seed connected");
        let end = self.listen(&member, &mut inbound, &answers).await;
        tracing::info!(name = member.name, kind = ?member.kind, "a scheduler or seed disconnected: {end}");
        // A manager that stops says nothing about those who were with it.
        let draining = self.tasks.shutdown().has_begun();
        if !draining && let Err(error) = self.manager.db.silence(&member).await {
            tracing::warn!(
                name = member.name,
                "failed to record that a scheduler or seed disconnected: {error}"
            );
        }
        let _ = answers.try_send(Err(Status::unavailable(end)));
    }

    async fn welcome(
        &self,
        inbound: &mut Streaming<wire::MemberMessage>,
        caller: &Caller,
    ) -> Result<member::Model, Status> {
        let first = tokio::time::timeout(REGISTER_TIMEOUT, inbound.message()).await;
        let Ok(Ok(Some(wire::MemberMessage { message: Some(Message::Register(register)) }))) = first else {
            return Err(Status::invalid_argument(
                "the scheduler or seed did not register with the manager in time",
            ));
        };
        let (kind, component) = match register.kind() {
            wire::Kind::Scheduler => (Kind::Scheduler, Component::Scheduler),
            wire::Kind::Seed => (Kind::Seed, Component::Seed),
            wire::Kind::Unspecified => {
                return Err(Status::invalid_argument(
                    "the caller did not state whether it is a scheduler or a seed",
                ));
            }
        };
        if !caller.may_act_as(component) {
            return Err(component.denied());
        }
        if !caller.may_be_named(&register.name) {
            return Err(Status::permission_denied(
                "the scheduler's or seed's name does not match its certificate",
            ));
        }
        let cluster = self.cluster(&register.cluster).await?;
        admit_to(&cluster, caller)?;
        let seen = caller.address.map(|address| address.ip());
        let address = advertised(&register.address, seen).map_err(|error| {
            Status::invalid_argument(format!("the scheduler or seed registered an invalid address: {error}"))
        })?;
        let (name, version) = (name(register.name)?, register.version.chars().take(64).collect());
        let clock = &self.manager.clock;
        let new = NewMember { kind, cluster_id: cluster.id, name, address, version };
        self.manager.db.register(new, clock.wall(), clock.steady()).await.map_err(|error| unavailable(&error))
    }

    /// Until the stream ends, one way or the other; says how.
    async fn listen(
        &self,
        member: &member::Model,
        inbound: &mut Streaming<wire::MemberMessage>,
        answers: &Answers,
    ) -> String {
        let heartbeat_timeout = self.manager.heartbeat_timeout();
        let closing = self.tasks.shutdown().closing();
        let mut crowd = PeerRows::default();
        loop {
            let message = tokio::select! {
                biased;
                () = closing.cancelled() => return "the manager is shutting down".to_owned(),
                message = tokio::time::timeout(heartbeat_timeout, inbound.message()) => message,
            };
            let message = match message {
                Ok(Ok(Some(message))) => message.message,
                Ok(Ok(None)) => return "it closed its stream".to_owned(),
                Ok(Err(status)) => return format!("its stream broke: {}", status.message()),
                Err(_) => return format!("it sent no heartbeat for {heartbeat_timeout:?}"),
            };
            if let (Some(Message::Peers(seen)), Kind::Scheduler) = (message, member.kind) {
                crowd.unwritten = Some(peers(seen));
            }
            match self.note(member, &mut crowd).await {
                Ok(()) => {}
                // The pulse tells of an outage. Whether other replicas have it too only the member can find out: this has it try.
                Err(DbError::Unavailable(..)) => {
                    let unnoted = wire::manager_message::Message::Unnoted(wire::Unnoted {});
                    let _ = answers.try_send(Ok(wire::ManagerMessage { message: Some(unnoted) }));
                }
                Err(error) => {
                    tracing::warn!(
                        name = member.name,
                        "failed to record a scheduler's or seed's heartbeat in the database: {error}"
                    )
                }
            }
        }
    }

    async fn note(&self, member: &member::Model, crowd: &mut PeerRows) -> Result<(), DbError> {
        let Manager { db, clock, .. } = &*self.manager;
        let heard = clock.steady();
        // While a scheduler counts as dead, the rows of its peers that another scheduler also has are deleted.
        if crowd.noted.is_some_and(|noted| noted.elapsed() >= self.manager.heartbeat_timeout()) {
            let written = crowd.written.take();
            crowd.unwritten = crowd.unwritten.take().or(written);
        }
        let began = std::time::Instant::now();
        if let Some(peers) = &crowd.unwritten {
            let before = crowd.written.take();
            db.replace_peers(member, before.as_deref(), peers, clock.wall()).await?;
            crowd.written = crowd.unwritten.take();
        }
        db.keep_alive(member.id, heard).await?;
        crowd.noted = Some(began);
        Ok(())
    }

    async fn cluster(&self, name: &str) -> Result<cluster::Model, Status> {
        let found = match name.is_empty() {
            true => self.manager.db.default_cluster(self.manager.clock.wall()).await.map(Some),
            false => self.manager.db.cluster_named(name).await,
        };
        if let Some(found) = found.map_err(|error| unavailable(&error))? {
            return Ok(found);
        }
        let known = self.manager.db.clusters().await.map_err(|error| unavailable(&error))?;
        let unknown =
            unknown_cluster(&format!("{:?}", String::from_iter(name.chars().take(MAX_NAME_BYTES))), &known);
        Err(Status::not_found(format!(
            "{unknown}; create it with POST /api/v1/clusters, or correct manager.cluster"
        )))
    }
}

pub(crate) fn admit_to(cluster: &cluster::Model, caller: &Caller) -> Result<(), Status> {
    caller.may_join(&cluster.name).then_some(()).ok_or_else(|| {
        let name = &cluster.name;
        Status::permission_denied(format!(
            "this host has joined with a token for another cluster than {name}; \
             correct manager.cluster, or join with a token from `d7y cluster join-token --cluster {name}`"
        ))
    })
}

pub(crate) fn name(name: String) -> Result<String, Status> {
    let sound = (1..=MAX_NAME_BYTES).contains(&name.len()) && name.bytes().all(|b| b.is_ascii_graphic());
    let refuse =
        || Status::invalid_argument("a name must have 1 to 253 printable ASCII characters without spaces");
    if sound { Ok(name) } else { Err(refuse()) }
}

/// Those that are well described, by name; a scheduler of another version may know more roles.
pub(crate) fn peers(seen: wire::Peers) -> Vec<SeenPeer> {
    let mut unique = BTreeMap::new();
    for peer in seen.peers.into_iter().take(MAX_PEERS) {
        let role = match peer.role() {
            wire::Role::Node => PeerRole::Node,
            wire::Role::Seed => PeerRole::Seed,
            wire::Role::Unspecified => continue,
        };
        if let Ok(name) = name(peer.name)
            && peer.address.len() <= MAX_ADDRESS_BYTES
        {
            unique.insert(name.clone(), SeenPeer { name, role, address: peer.address });
        }
    }
    unique.into_values().collect()
}

pub(crate) fn unavailable(error: &DbError) -> Status {
    match error {
        DbError::Unavailable(outage, _) => Status::unavailable(outage.to_string()),
        other => internal(other),
    }
}

pub(crate) fn internal(error: &dyn std::error::Error) -> Status {
    tracing::error!("the database failed: {error}");
    Status::internal("a database operation failed; see the manager's log")
}

fn millis(span: Duration) -> u32 {
    u32::try_from(span.as_millis()).unwrap_or(u32::MAX)
}
