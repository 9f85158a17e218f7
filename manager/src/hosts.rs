//! Hosts that join with a token: their certificates, their tokens and their revocation (`docs/adr/0010`).

use std::net::IpAddr;
use std::ops::Range;
use std::time::Duration;

use d7y_identity::{Admission, Application, Component, IdentityError, JoinToken, Registrar, is_host_name};
use d7y_manager_db::entity::{audit, host, join_token};
use d7y_manager_db::{DbError, NewHost, Timestamp, Unadmitted};
use d7y_proto::manager as wire;
use d7y_proto::manager::hosts_server;
use futures_util::future::BoxFuture;
use serde_json::{Value, json};
use tonic::{Request, Response, Status};

use crate::identity::token_hash;
use crate::kubernetes::{Kubernetes, ReviewError};
use crate::manager::{App, KEEP_AUDITS};
use crate::members::internal;
use crate::metrics::ByOutcome;

/// What a token can make of a host, the most telling first. Nobody is made a manager.
const ROLES: [(&str, &[Component]); 3] = [
    ("seed", &[Component::Seed, Component::Peer]),
    ("node", &[Component::Peer]),
    ("scheduler", &[Component::Scheduler]),
];
/// The longest life of a token.
const MAX_TOKEN_LIFE: Duration = Duration::from_secs(366 * 24 * 3600);
const ALL_CLUSTERS: &str = "*";
const NAMES: &str = "a host name must have 1 to 253 letters, digits, dots, dashes or underscores";

/// The door for hosts, and the gRPC service for their operator.
#[derive(Clone)]
pub(crate) struct Hosts(pub App);

#[derive(Debug, thiserror::Error)]
enum Refusal {
    #[error(transparent)]
    Unadmitted(#[from] Unadmitted),
    #[error("{NAMES}")]
    Name,
    #[error("service account tokens are not accepted; set hosts.kubernetesServiceAccount")]
    NoKubernetes,
    #[error(transparent)]
    Review(#[from] ReviewError),
    #[error("a database operation failed; see the manager's log")]
    Database(#[from] DbError),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error("the manager is shutting down")]
    Stopped(#[from] tokio::task::JoinError),
}

/// The terms of a new join token.
#[derive(Debug)]
pub(crate) struct TokenTerms {
    pub roles: Vec<String>,
    /// A cluster's name, or [`ALL_CLUSTERS`].
    pub cluster: Option<String>,
    pub name: Option<String>,
    pub uses: u32,
    pub life: Duration,
}

/// The reason why no token was made.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unissued {
    #[error("{0}")]
    Terms(&'static str),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Database(#[from] DbError),
}

impl Registrar for Hosts {
    fn decide(&self, application: Application, from: IpAddr) -> BoxFuture<'_, Result<Admission, String>> {
        Box::pin(async move {
            // To its end, whoever hangs up: a host that was replaced is revoked.
            let (turn, certifying) =
                (self.0.issuing.turns.clone().acquire_owned().await, self.clone().certify(application, from));
            let decided = tokio::spawn(async move {
                let _turn = turn;
                certifying.await
            });
            let decided = decided.await;
            decided.map_err(Refusal::from).flatten().map_err(|refusal| {
                self.count("refused");
                match &refusal {
                    Refusal::Database(error) => drop(internal(error)),
                    _ => tracing::debug!(%from, "refused to issue a host certificate: {refusal}"),
                }
                refusal.to_string()
            })
        })
    }
}

impl Hosts {
    /// The audit record is the caller's to write.
    pub async fn issue_token(&self, terms: TokenTerms) -> Result<(join_token::Model, JoinToken), Unissued> {
        let TokenTerms { roles, cluster, name, uses, life } = terms;
        if let Some(fault) = fault_of_token(&roles, name.as_deref(), uses, life) {
            return Err(Unissued::Terms(fault));
        }
        let cluster = self.cluster_of_token(cluster).await?;
        let authority = self.0.identity.authorities().first().copied().ok_or(IdentityError::NoAuthority)?;
        let (token, now) = (JoinToken::generate(authority), self.0.clock.wall());
        let roles: Vec<_> =
            ROLES.iter().map(|role| role.0).filter(|role| roles.iter().any(|asked| asked == role)).collect();
        let row = join_token::Model {
            id: 0,
            hash: token_hash(&token.secret()),
            roles: roles.join(","),
            cluster,
            name,
            uses_left: uses.into(),
            created_at: now.0,
            expires_at: now.plus(life).0,
        };
        Ok((self.0.db.add_join_token(row).await?, token))
    }

    /// A host that chooses its cluster gets that cluster's private preheats, so a token allows that only if it is asked to.
    async fn cluster_of_token(&self, asked: Option<String>) -> Result<Option<String>, Unissued> {
        self.0.db.default_cluster(self.0.clock.wall()).await?;
        let clusters = self.0.db.clusters().await?;
        match (asked, &clusters[..]) {
            (Some(name), _) if name == ALL_CLUSTERS => Ok(None),
            (Some(name), _) if clusters.iter().any(|cluster| cluster.name == name) => Ok(Some(name)),
            (Some(_), _) => {
                Err(Unissued::Terms("there is no such cluster; choose one from the list of clusters"))
            }
            (None, [only]) => Ok(Some(only.name.clone())),
            (None, _) => Err(Unissued::Terms(
                "the manager has several clusters; name the token's cluster, or * to let its hosts join any",
            )),
        }
    }

    /// None when no host of this name is left to revoke. The audit record is the caller's to write.
    pub async fn revoke_named(&self, name: &str) -> Result<Option<host::Model>, DbError> {
        if !is_host_name(name) {
            return Ok(None);
        }
        let found = self.0.db.revoke_host(name, self.0.clock.wall()).await?;
        // Also without one: the attempt before may have failed just here.
        self.0.issuing.list_revoked(&self.0.db).await?;
        Ok(found.inspect(|_| tracing::info!(name, "revoked a host")))
    }

    /// Revokes each Kubernetes Node that is deleted, for as long as it is polled.
    pub async fn keep_revoking_deleted_nodes(self) {
        let Some(kubernetes) = &self.0.kubernetes else { return std::future::pending().await };
        let mut is_failing = false;
        loop {
            let result = self.revoke_deleted_nodes(kubernetes).await;
            if let (Err(error), false) = (&result, is_failing) {
                tracing::warn!("cannot revoke the hosts of deleted Nodes: {error:#}");
            }
            is_failing = result.is_err();
            tokio::time::sleep(self.0.config.discovery.refresh.get()).await;
        }
    }

    async fn revoke_deleted_nodes(&self, kubernetes: &Kubernetes) -> anyhow::Result<()> {
        // In this order, a Node that joins meanwhile is not taken for a deleted one.
        let joined = self.0.db.kubernetes_nodes().await?;
        let existing = kubernetes.node_names().await?;
        for host in joined.iter().filter(|host| !existing.contains(&host.name)) {
            if self.0.db.revoke_host_by_id(host.id, self.0.clock.wall()).await? {
                self.0.issuing.list_revoked(&self.0.db).await?;
                tracing::info!(name = host.name, "revoked a host whose Node was deleted");
                let by = Actor { name: "Kubernetes", credential: "deleted Node".to_owned(), address: None };
                self.record(by, "Revoke", json!({ "before": audited_host(host) })).await?;
            }
        }
        Ok(())
    }

    async fn certify(self, application: Application, from: IpAddr) -> Result<Admission, Refusal> {
        let (manager, key) = (&self.0, application.key.to_string());
        let now = manager.clock.wall();
        let life = now..now.plus(manager.issuing.life);
        let host = match (manager.db.renew_host(&key, life.end).await?, &application.token) {
            (Err(Unadmitted::Unknown), Some(token)) => {
                self.admit(token, &application, from, life.clone()).await?
            }
            (known, _) => known.inspect(|_| self.count("renewed"))?,
        };
        let is_given = |role: &&(&str, _)| host.roles.split(',').any(|given| given == role.0);
        let components: Vec<_> = ROLES.iter().filter(is_given).flat_map(|role| role.1).copied().collect();
        Ok(manager.identity.issue(
            application.key,
            d7y_identity::HostTerms {
                name: &host.name,
                components: &components,
                cluster: host.cluster.as_deref(),
            },
            millis(life.start.0)..millis(life.end.0),
        )?)
    }

    async fn admit(
        &self,
        token: &str,
        application: &Application,
        from: IpAddr,
        life: Range<Timestamp>,
    ) -> Result<host::Model, Refusal> {
        let Application { key, name, .. } = application;
        if !is_host_name(name) {
            return Err(Refusal::Name);
        }
        let key = &key.to_string();
        let (host, credential) = if let Some(token) = application.service_account_token() {
            self.0.kubernetes.as_ref().ok_or(Refusal::NoKubernetes)?.review(token, name).await?;
            (self.0.db.admit_node(key, name, life).await??, "service account token".to_owned())
        } else {
            let gone_before = self.0.issuing.gone_before();
            let new = NewHost { token_hash: &token_hash(token), key, name, life, gone_before };
            let host = self.0.db.admit_host(new).await??;
            let credential = format!("join token {}", host.token_id);
            (host, credential)
        };
        self.0.issuing.list_revoked(&self.0.db).await?;
        self.count("joined");
        tracing::info!(name = host.name, roles = host.roles, %from, "a host has joined the cluster");
        let by = Actor { name: &host.name, credential, address: Some(from) };
        self.record(by, "Join", json!({ "after": audited_host(&host) })).await?;
        Ok(host)
    }

    async fn record(&self, by: Actor<'_>, what: &str, change: Value) -> Result<(), DbError> {
        let record = audit::Model {
            created_at: self.0.clock.wall().0,
            actor: by.name.to_owned(),
            credential: by.credential,
            address: by.address.map(|address| address.to_canonical().to_string()).unwrap_or_default(),
            method: "POST".to_owned(),
            path: format!("/d7y.manager.v1.Hosts/{what}"),
            status: 200,
            change: change.to_string(),
            ..Default::default()
        };
        self.0.db.add_audit(record, KEEP_AUDITS).await.map(drop)
    }

    fn count(&self, outcome: &'static str) {
        self.0.metrics.certificates.get_or_create(&ByOutcome { outcome }).inc();
    }

    async fn revoke_host(self, name: String, by: Actor<'_>) -> Result<bool, DbError> {
        let Some(host) = self.revoke_named(&name).await? else { return Ok(false) };
        self.record(by, "Revoke", json!({ "before": audited_host(&host) })).await?;
        Ok(true)
    }
}

struct Actor<'a> {
    name: &'a str,
    credential: String,
    address: Option<IpAddr>,
}

/// Whoever shows a manager's certificate. Never in plaintext: what is granted here outlasts `cluster.plaintext`.
fn operator<T>(request: &Request<T>) -> Result<Actor<'static>, Status> {
    let caller = d7y_identity::caller(request).filter(|caller| caller.has_shown(Component::Manager));
    let address = caller.ok_or_else(|| Component::Manager.denied())?.address.map(|address| address.ip());
    Ok(Actor { name: "d7y cluster", credential: "cluster secret".to_owned(), address })
}

#[tonic::async_trait]
impl hosts_server::Hosts for Hosts {
    async fn make_token(
        &self,
        request: Request<wire::TokenRequest>,
    ) -> Result<Response<wire::Token>, Status> {
        let by = operator(&request)?;
        let wire::TokenRequest { roles, cluster, name, uses, life_ms } = request.into_inner();
        let terms = TokenTerms { roles, cluster, name, uses, life: Duration::from_millis(life_ms) };
        let (row, token) = self.issue_token(terms).await.map_err(|error| match error {
            Unissued::Terms(fault) => Status::invalid_argument(fault),
            Unissued::Identity(error) => Status::failed_precondition(error.to_string()),
            Unissued::Database(error) => internal(&error),
        })?;
        let made = audited_token(&row);
        self.record(by, "MakeToken", json!({ "after": made })).await.map_err(|error| internal(&error))?;
        Ok(Response::new(wire::Token { token: token.expose(), ..token_view(row) }))
    }

    async fn list(&self, request: Request<wire::ListRequest>) -> Result<Response<wire::HostList>, Status> {
        operator(&request)?;
        let now = self.0.clock.wall();
        let hosts = self.0.db.hosts().await.map_err(|error| internal(&error))?;
        let tokens = self.0.db.join_tokens(now).await.map_err(|error| internal(&error))?;
        Ok(Response::new(wire::HostList {
            hosts: hosts.into_iter().map(host_view).collect(),
            tokens: tokens.into_iter().map(token_view).collect(),
            now_ms: millis(now.0),
        }))
    }

    async fn revoke(&self, request: Request<wire::RevokeRequest>) -> Result<Response<wire::Done>, Status> {
        let by = operator(&request)?;
        let was_there = match request.into_inner().what {
            // To its end, whoever hangs up.
            Some(wire::revoke_request::What::Host(name)) => {
                tokio::spawn(self.clone().revoke_host(name, by)).await.map_err(|panic| internal(&panic))?
            }
            Some(wire::revoke_request::What::Token(id)) => match self.0.db.remove_join_token(id).await {
                Ok(true) => {
                    self.record(by, "Revoke", json!({ "before": { "token": id } })).await.map(|()| true)
                }
                other => other,
            },
            None => return Err(Status::invalid_argument("specify a host or a token to revoke")),
        };
        match was_there.map_err(|error| internal(&error))? {
            true => Ok(Response::new(wire::Done {})),
            false => Err(Status::not_found(
                "there is no such host or token, or it is already revoked; `d7y cluster hosts` lists them. \
                 To remove a host that has the cluster secret, change the secret",
            )),
        }
    }
}

pub(crate) fn audited_host(host: &host::Model) -> Value {
    json!({ "name": host.name, "roles": host.roles, "key": host.key })
}

pub(crate) fn audited_token(row: &join_token::Model) -> Value {
    let life_ms = row.expires_at - row.created_at;
    json!({ "id": row.id, "roles": row.roles, "cluster": row.cluster, "name": row.name, "uses": row.uses_left, "life_ms": life_ms })
}

fn fault_of_token(roles: &[String], name: Option<&str>, uses: u32, life: Duration) -> Option<&'static str> {
    if roles.is_empty() || !roles.iter().all(|asked| ROLES.iter().any(|role| role.0 == asked)) {
        Some("a token's roles must be one or more of node, seed and scheduler")
    } else if name.is_some_and(|name| !is_host_name(name)) {
        Some(NAMES)
    } else if uses == 0 || (name.is_some() && uses > 1) {
        Some("a token must allow at least one use, and exactly one if it has a host name")
    } else {
        (life.is_zero() || life > MAX_TOKEN_LIFE)
            .then_some("a token's lifetime must be more than 0 and at most 366 days")
    }
}

fn token_view(row: join_token::Model) -> wire::Token {
    wire::Token {
        id: row.id,
        token: String::new(),
        roles: row.roles.split(',').map(str::to_owned).collect(),
        cluster: row.cluster,
        name: row.name,
        uses_left: u32::try_from(row.uses_left).unwrap_or_default(),
        expires_ms: millis(row.expires_at),
    }
}

fn host_view(row: host::Model) -> wire::Host {
    wire::Host {
        name: row.name,
        roles: row.roles.split(',').map(str::to_owned).collect(),
        cluster: row.cluster,
        token_id: row.token_id,
        joined_ms: millis(row.created_at),
        expires_ms: millis(row.expires_at),
        revoked_ms: row.revoked_at.map(millis),
    }
}

fn millis(since_1970: i64) -> u64 {
    u64::try_from(since_1970).unwrap_or_default()
}
