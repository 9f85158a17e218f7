//! Hosts that join with tokens: only the manager has the cluster's secret.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use d7y_chassis::{HumanDuration, Secret};
use d7y_identity::{
    ClusterConfig, ClusterSecret, Component, HostKey, Identity, IndexKey, JoinError, channel,
};
use d7y_manager_client::{Asking, Discovered};
use d7y_origin::testing::FakeRegistry;
use d7y_peer::Role;
use d7y_proto::manager::hosts_client::HostsClient;
use d7y_proto::manager::revoke_request::What;
use d7y_proto::manager::{Kind, RevokeRequest, TokenRequest};
use d7y_proto::scheduler as wire;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tonic::Code;
use tonic::transport::{Channel, Endpoint};

use crate::SOON;
use crate::daemon::{Manager, Scheduler};
use crate::endpoints::scripted;
use crate::layer::TestLayer;
use crate::liars::{Session, announce};
use crate::managed::LOGIN;
use crate::rig::{Cluster, Peer, SEED_KEY, any, until, wait_for_metric_at};
use crate::rights::{register, session};

const HOUR: Duration = Duration::from_secs(3600);
const MONTH: Duration = Duration::from_secs(31 * 24 * 3600);

struct Site {
    cluster: Cluster,
    manager: Manager,
    life: Duration,
}

fn config(secret_file: PathBuf) -> ClusterConfig {
    ClusterConfig { secret_file, ..ClusterConfig::default() }
}

fn write_secrets(directory: &Path, secrets: &[&ClusterSecret]) {
    let lines: Vec<_> = secrets.iter().map(|secret| secret.expose()).collect();
    let text = format!("{}\n{}", lines.join("\n"), IndexKey::parse(SEED_KEY).unwrap().line());
    std::fs::write(directory.join("manager.secret"), text).unwrap();
}

/// A manager whose clock is that much behind.
async fn manager(directory: &Path, grpc: SocketAddr, life: Duration, behind: Duration) -> Manager {
    let set = |manager: &mut d7y_manager::Config| {
        (manager.grpc.listen, manager.cluster) = (grpc, config(directory.join("manager.secret")));
        manager.hosts.certificate_life = life.into();
    };
    Manager::start(directory, behind, set).await
}

pub async fn to(address: SocketAddr, me: &Identity, component: Component) -> Channel {
    channel(&Endpoint::from_shared(format!("http://{address}")).unwrap(), me, component).await.unwrap()
}

pub fn token_for(role: &str) -> TokenRequest {
    TokenRequest { roles: vec![role.to_owned()], cluster: None, name: None, uses: 1, life_ms: 3_600_000 }
}

impl Site {
    async fn new(life: Duration, behind: Duration) -> Self {
        let cluster = Cluster::new();
        write_secrets(cluster.directory.path(), &[&ClusterSecret::generate()]);
        let manager = manager(cluster.directory.path(), any(), life, behind).await;
        Self { cluster, manager, life }
    }

    /// With a right clock.
    async fn restart_manager(&mut self) {
        self.manager.daemon.kill().await;
        self.manager =
            manager(self.cluster.directory.path(), self.manager.grpc, self.life, Duration::ZERO).await;
    }

    fn config(&self, host: &str) -> ClusterConfig {
        config(self.cluster.directory.path().join(format!("{host}.secret")))
    }

    fn identity(&self, host: &str, components: &[Component]) -> Identity {
        Identity::open(&self.config(host), host, components, any().ip()).unwrap()
    }

    async fn operator(&self) -> HostsClient<Channel> {
        HostsClient::new(
            to(self.manager.grpc, &self.identity("manager", &[Component::Manager]), Component::Manager).await,
        )
    }

    async fn token(&self, request: TokenRequest) -> String {
        self.operator().await.make_token(request).await.unwrap().into_inner().token
    }

    async fn revoke(&self, what: What) {
        self.operator().await.revoke(RevokeRequest { what: Some(what) }).await.unwrap();
    }

    /// The name that it is given, or the refusal.
    async fn join_with(&self, token: &str, name: &str, key: HostKey) -> Result<String, String> {
        let joined =
            d7y_identity::join(&self.manager.grpc.to_string(), &token.parse().unwrap(), name, key).await;
        let file = joined.map_err(|error| error.to_string())?;
        let name = file.host.as_ref().unwrap().membership.name.clone();
        std::fs::write(self.config(&name).secret_file, file.expose()).unwrap();
        Ok(name)
    }

    async fn join(&self, name: &str, role: &str) {
        self.join_with(&self.token(token_for(role)).await, name, HostKey::generate()).await.unwrap();
    }

    async fn scheduler(&self) -> Scheduler {
        let joined = (self.config("scheduler"), self.manager.section());
        Scheduler::start_with(|config| (config.cluster, config.manager) = joined).await
    }

    /// Its configuration has no name, and no key of seeds.
    async fn peer(&self, host: &str, role: Role, scheduler: &Scheduler) -> Peer {
        let joined = |config: &mut d7y_peer::Config| {
            (config.standalone, config.role, config.manager) = (false, role, self.manager.section());
            (config.peer_id, config.cluster) = (String::new(), self.config(host));
            config.scheduler.address = scheduler.address.to_string();
            config.fetch.origin_fallback_after = HumanDuration::from_secs(60);
            if role == Role::Seed {
                config.index_trust.signing_key = Secret::new(SEED_KEY);
            }
        };
        let peer = self.cluster.start_with(host, &[], joined).await;
        peer.wait_for_scheduler().await;
        peer
    }

    /// A node that does nothing but keep its certificate.
    fn idle(&self, host: &str, running: &mut JoinSet<()>) -> Identity {
        let identity = self.identity(host, &[Component::Peer]);
        let asking = Asking::new(&self.manager.section(), &identity, "");
        running.spawn(d7y_manager_client::discover(
            asking,
            tokio::sync::watch::Sender::new(Discovered::default()),
        ));
        identity
    }

    async fn is_heard(&self, host: &Identity) -> bool {
        d7y_manager_client::ask(&Asking::new(&self.manager.section(), host, "")).await.is_ok()
    }
}

/// A new layer, which has to come through the seed.
async fn assert_reads_through(node: &Peer, seed: &Peer, number: u32) {
    let (registry, layer) = (FakeRegistry::start().await, TestLayer::numbered([number], 100_000));
    let from = async |peer: &Peer, source| {
        peer.metric(&format!("d7y_peer_received_bytes_total{{source=\"{source}\"}}")).await
    };
    let before = from(seed, "origin").await;
    node.assert_reads(&layer.push(&registry), &layer).await;
    until("the seed has read it", async || from(seed, "origin").await > before).await;
    assert!(from(node, "origin").await < 1.0, "the node has read the registry");
}

async fn is_served(peer: &Peer, me: &Identity) -> bool {
    d7y_transfer::identify(peer.running.transfer, me, SOON).await.is_ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn hosts_that_were_off_for_a_month_work_without_the_manager_and_renew_when_it_is_back() {
    let mut site = Site::new(24 * HOUR, MONTH).await;
    for role in ["scheduler", "seed", "node"] {
        site.join(role, role).await;
    }
    site.manager.daemon.kill().await;
    let scheduler = site.scheduler().await;
    let seed = site.peer("seed", Role::Seed, &scheduler).await;
    let node = site.peer("node", Role::Node, &scheduler).await;
    assert_reads_through(&node, &seed, 1).await;

    let stale = site.identity("node", &[Component::Peer]);
    site.restart_manager().await;
    assert!(!site.is_heard(&stale).await, "its certificate has expired");
    wait_for_metric_at(site.manager.metrics, "d7y_manager_certificates_total{outcome=\"renewed\"}", 3.0)
        .await;
    let kept = ClusterConfig { state_file: node.store.join("cluster.json"), ..site.config("node") };
    let restarted = || Identity::open(&kept, "", &[Component::Peer], any().ip()).unwrap();
    until("the new certificate is on disk", async || site.is_heard(&restarted()).await).await;
    assert_eq!(&**restarted().name(), "node");
    assert_reads_through(&node, &seed, 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_is_renewed_again_and_again_and_one_that_is_not_ends() {
    let (site, mut running) = (Site::new(Duration::from_secs(3), Duration::ZERO).await, JoinSet::new());
    site.join("node", "node").await;
    let (stale, node) = (site.identity("node", &[Component::Peer]), site.idle("node", &mut running));
    let seed = |config: &mut d7y_peer::Config| {
        (config.standalone, config.role, config.manager) = (false, Role::Seed, site.manager.section());
        config.cluster = site.config("manager");
    };
    let seed = site.cluster.start_with("seed", &[], seed).await;
    until("the first certificate has ended", async || !is_served(&seed, &stale).await).await;
    let second_ends = SystemTime::now() + Duration::from_secs(3);
    until("a later one is shown", async || {
        node.membership().unwrap().expires() > second_ends && is_served(&seed, &node).await
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_that_has_slept_through_the_end_of_its_certificate_renews_when_it_is_refused() {
    let (mut site, mut running) = (Site::new(24 * HOUR, MONTH).await, JoinSet::new());
    site.join("node", "node").await;
    let first = site.identity("node", &[Component::Peer]).membership();
    let node = site.idle("node", &mut running);
    until("it has renewed at its start", async || node.membership() != first).await;
    site.restart_manager().await;
    until("it is heard", async || site.is_heard(&node).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_host_is_cut_off_everywhere_and_stays_so_after_restarts() {
    let mut site = Site::new(24 * HOUR, Duration::ZERO).await;
    for (name, role) in [("scheduler", "scheduler"), ("seed", "seed"), ("good", "node"), ("bad", "node")] {
        site.join(name, role).await;
    }
    let scheduler = site.scheduler().await;
    let seed = site.peer("seed", Role::Seed, &scheduler).await;
    let bad = site.peer("bad", Role::Node, &scheduler).await;
    assert_reads_through(&bad, &seed, 3).await;
    let [good, stolen] = ["good", "bad"].map(|host| site.identity(host, &[Component::Peer]));
    assert!(is_served(&seed, &stolen).await);

    site.revoke(What::Host("bad".into())).await;
    assert!(!site.is_heard(&stolen).await);
    until("the seed refuses it", async || !is_served(&seed, &stolen).await).await;
    until("its session has ended", async || !bad.client.status(SOON).await.unwrap().scheduler_connected)
        .await;
    let renewed = stolen.renew(&site.manager.grpc.to_string()).await;
    assert!(matches!(&renewed, Err(JoinError::Refused(why)) if why.contains("revoked")), "{renewed:?}");

    let kept = ClusterConfig { state_file: seed.store.join("cluster.json"), ..site.config("seed") };
    until("the list is on disk", async || {
        !Identity::open(&kept, "", &[], any().ip()).unwrap().revoked().is_empty()
    })
    .await;
    site.manager.daemon.kill().await;
    seed.crash().await;
    let seed = site.peer("seed", Role::Seed, &scheduler).await;
    assert!(is_served(&seed, &good).await && !is_served(&seed, &stolen).await);
    site.restart_manager().await;
    assert!(site.is_heard(&good).await && !site.is_heard(&stolen).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn cve_2025_59353_a_token_gives_what_it_was_made_for_and_no_more() {
    let mut site = Site::new(24 * HOUR, MONTH).await;
    let (old, key) = (site.token(token_for("node")).await, HostKey::generate);
    site.join("gone", "node").await;
    site.restart_manager().await;
    let twice = site.token(TokenRequest { uses: 2, ..token_for("node") }).await;
    let many = site.token(TokenRequest { uses: 100, ..token_for("node") }).await;
    let named = site.token(TokenRequest { name: Some("one".into()), ..token_for("node") }).await;
    let withdrawn = site.operator().await.make_token(token_for("node")).await.unwrap().into_inner();
    site.revoke(What::Token(withdrawn.id)).await;
    let first_host = site.identity("manager", &[Component::Seed]);
    register(to(site.manager.grpc, &first_host, Component::Manager).await, "first-host", Kind::Seed)
        .await
        .unwrap();
    let (ones, forged) = (key(), format!("{}{}", &many[..69], "0".repeat(32)));
    let table = [
        (&old, "late", key(), Err("expired")),
        (&withdrawn.token, "late", key(), Err("expired or revoked")),
        (&forged, "forger", key(), Err("unknown")),
        (&twice, "one", ones.clone(), Ok("one")),
        // Its answer was lost.
        (&twice, "one", ones.clone(), Ok("one")),
        (&twice, "one", key(), Err("another host has the name")),
        (&twice, "a/../b", key(), Err("letters, digits")),
        (&twice, "two", key(), Ok("two")),
        (&twice, "three", key(), Err("used up")),
        (&many, "first-host", key(), Err("another host has the name")),
        // It has had no time to renew.
        (&many, "gone", key(), Err("another host has the name")),
        (&named, "other", key(), Ok("one")),
        (&many, "one", ones, Err("revoked")),
    ];
    for (row, (token, name, key, expected)) in table.into_iter().enumerate() {
        match (site.join_with(token, name, key).await, expected) {
            (Ok(given), Ok(name)) => assert_eq!(given, name, "row {row}"),
            (Err(why), Err(word)) => assert!(why.contains(word), "row {row}: {why}"),
            (found, _) => panic!("row {row}: {found:?}"),
        }
    }
    for wrong in [
        token_for("manager"),
        TokenRequest { uses: 0, ..token_for("node") },
        TokenRequest { life_ms: u64::MAX, ..token_for("node") },
    ] {
        assert_eq!(site.operator().await.make_token(wrong).await.unwrap_err().code(), Code::InvalidArgument);
    }
    let as_seed = Identity::open(&site.config("two"), "two", &[Component::Seed], any().ip());
    assert!(as_seed.unwrap_err().to_string().contains("another role"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_is_heard_under_its_own_name_alone() {
    let site = Site::new(24 * HOUR, Duration::ZERO).await;
    for (name, role) in [("scheduler", "scheduler"), ("seed", "seed"), ("other", "seed")] {
        site.join(name, role).await;
    }
    let scheduler = site.scheduler().await;
    let seed = site.peer("seed", Role::Seed, &scheduler).await;
    let me = site.identity("other", &[Component::Seed]);
    for (name, is_heard) in [("seed", false), ("other", true)] {
        let expected = (!is_heard).then_some(Code::PermissionDenied);
        let answer =
            session(to(scheduler.address, &me, Component::Scheduler).await, name, wire::Role::Seed).await;
        assert_eq!(answer.err().map(|status| status.code()), expected);
        let answer = register(to(site.manager.grpc, &me, Component::Manager).await, name, Kind::Seed).await;
        assert_eq!(answer.err().map(|status| status.code()), expected);
        assert_eq!(is_greeted(&seed, &me, name).await, is_heard);
        assert_eq!(is_believed(&site.identity("seed", &[Component::Peer]), &me, name).await, is_heard);
    }
}

/// Under the same address, the impostor ended the host's session; having come first, it kept the host out.
#[tokio::test(flavor = "multi_thread")]
async fn who_only_says_the_name_of_a_joined_host_has_no_session_beside_it() {
    let site = Site::new(HOUR, Duration::ZERO).await;
    site.join("scheduler", "scheduler").await;
    site.join("node", "node").await;
    let scheduler = site.scheduler().await;
    let open = async |host, address: &str| {
        let me = site.identity(host, &[Component::Peer]);
        let channel = to(scheduler.address, &me, Component::Scheduler).await;
        let announce =
            wire::Announce { incarnation: host.into(), ..announce("node", wire::Role::Node, address) };
        Session::open(channel, announce).await
    };
    let _impostor = open("manager", "127.0.0.1:1").await.unwrap();
    let _host = open("node", "127.0.0.1:2").await.unwrap();
    let refusal = open("manager", "127.0.0.1:2").await.err().map(|status| status.code());
    assert_eq!(refusal, Some(Code::AlreadyExists));
}

/// A Hello of the piece protocol under any name.
fn hello(name: &str) -> Vec<u8> {
    [&[1, 0, 3, name.len() as u32].map(u32::to_le_bytes).concat(), name.as_bytes()].concat()
}

async fn is_greeted(peer: &Peer, me: &Identity, name: &str) -> bool {
    let dial = || TcpStream::connect(peer.running.transfer);
    let mut stream = me.connect(Component::Peer, dial).await.unwrap();
    stream.write_all(&hello(name)).await.unwrap();
    stream.flush().await.unwrap();
    stream.read_u8().await.is_ok()
}

/// By a client that has dialled it.
async fn is_believed(client: &Identity, me: &Identity, name: &str) -> bool {
    let listener = TcpListener::bind(any()).await.unwrap();
    let answering = async {
        let mut stream = me.accept(listener.accept().await.unwrap().0).await.unwrap().0;
        stream.write_all(&hello(name)).await.unwrap();
        stream.flush().await.unwrap();
        stream
    };
    tokio::join!(d7y_transfer::identify(listener.local_addr().unwrap(), client, SOON), answering).0.is_ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_secret_is_changed_on_the_managers_host_and_the_others_follow() {
    let (mut site, mut running) = (Site::new(24 * HOUR, Duration::ZERO).await, JoinSet::new());
    let (old, new) = (ClusterSecret::generate(), ClusterSecret::generate());
    write_secrets(site.cluster.directory.path(), &[&old]);
    site.restart_manager().await;
    site.join("node", "node").await;
    let (stale, node) = (site.identity("node", &[Component::Peer]), site.idle("node", &mut running));
    for secrets in [&[&old, &new][..], &[&new, &old], &[&new]] {
        write_secrets(site.cluster.directory.path(), secrets);
        site.restart_manager().await;
        let authorities = site.identity("manager", &[Component::Manager]).authorities();
        let has_followed =
            |own: d7y_identity::Membership| own.authorities == authorities && own.issuer == authorities[0];
        until("the node has followed", async || node.membership().is_some_and(has_followed)).await;
        assert!(site.is_heard(&node).await);
    }
    assert!(!site.is_heard(&stale).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_stays_in_the_cluster_of_its_token() {
    let site = Site::new(HOUR, Duration::ZERO).await;
    site.join("scheduler", "scheduler").await;
    site.join("first", "node").await;
    let headers = format!("Host: d7y\nAuthorization: Basic {LOGIN}\nContent-Type: application/json");
    let create = format!("POST /api/v1/clusters\n{headers}\n\n{}", r#"{"name": "east"}"#);
    assert_eq!(scripted::ask(site.manager.rest, &create).await.status(), 200);
    let for_cluster = |name: &str| TokenRequest { cluster: Some(name.into()), ..token_for("node") };
    for refused in [token_for("node"), for_cluster("west")] {
        assert!(site.operator().await.make_token(refused).await.is_err());
    }
    for (host, cluster) in [("eastern", "east"), ("any", "*")] {
        site.join_with(&site.token(for_cluster(cluster)).await, host, HostKey::generate()).await.unwrap();
    }
    let scheduler = site.scheduler().await;
    for (host, expected) in [("first", [true, false]), ("eastern", [false, true]), ("any", [true, true])] {
        let me = site.identity(host, &[Component::Peer]);
        for (cluster, is_admitted) in ["default", "east"].into_iter().zip(expected) {
            let manager =
                d7y_manager_client::ManagerConfig { cluster: cluster.into(), ..site.manager.section() };
            let told = d7y_manager_client::ask(&Asking::new(&manager, &me, "")).await;
            assert_eq!(told.is_ok(), is_admitted, "{host} asks for {cluster}");
        }
        let channel = to(scheduler.address, &me, Component::Scheduler).await;
        let opened = session(channel, host, wire::Role::Node).await;
        assert_eq!(opened.is_ok(), expected[0], "{host} at the scheduler of the default cluster");
    }
}
