//! One manager under a large cluster and many people.
//!
//! Peers ask as real ones do, by the real client: each over a new TLS connection. Their scheduler is a stand-in that speaks the
//! real protocols: it keeps alive, loses and gains a peer every second, and answers the manager's survey.

mod final_check;

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use d7y_databases::{Commits, Dbms, Server};
use d7y_identity::{ClusterConfig, Component, Identity};
use d7y_manager_client::{Asking, Crowd, ManagerConfig, Member, ask, keep_alive};
use d7y_proto::manager as wire;
use d7y_proto::observe::observation_server::{Observation, ObservationServer};
use d7y_proto::observe::{
    self, Census, Holders, InspectRequest, LocateRequest, Report, SurveyRequest, Vitals,
};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use tonic::{Request, Response, Status};

use super::{Figures, percentile};
use d7y_rig::command::{self, command};
use d7y_rig::daemon::Daemon;
use d7y_rig::lab::Lab;
use d7y_rig::places::Places;
use d7y_rig::{http, usage};

const PASSWORD: &str = "of the bench";
const SOON: Duration = Duration::from_secs(60);
/// The manager's `discovery.refresh`, and the console's.
const PEERS_EVERY: Duration = Duration::from_secs(30);
const USERS_EVERY: Duration = Duration::from_secs(3);
/// Every user has all of these pages open.
const POLLED: [&str; 5] =
    ["live/overview", "live/throughput", "live/peers?per_page=50", "jobs?per_page=50", "peers?per_page=50"];

/// Measure a manager's answers and memory while peers ask for their cluster and people watch
#[derive(clap::Args, Debug)]
pub struct Options {
    #[arg(long, default_value_t = 10_000)]
    peers: u32,
    /// People at the console
    #[arg(long, default_value_t = 50)]
    users: u32,
    /// Of each measurement
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    #[arg(long, value_enum, value_delimiter = ',', num_args = 0.., default_value = "sqlite,postgresql")]
    databases: Vec<Kept>,
    /// Number of nodes in the preheat whose final check is measured; 0 leaves it out
    #[arg(long, value_name = "N", default_value_t = 1000)]
    preheat_nodes: u32,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Kept {
    Sqlite,
    Postgresql,
    Mariadb,
}

/// A question, and after how many milliseconds it was answered, if it was.
type Timing = (&'static str, Result<f64>);

/// Runs the bench.
///
/// # Errors
/// The manager or a database does not come up.
pub fn run(options: &Options) -> Result<()> {
    let mut figures = Figures::new("manager", &Places::find()?)?;
    for database in &options.databases {
        Lab::run(|lab| measure(lab, options, *database, &mut figures))?;
    }
    if options.preheat_nodes > 0 {
        Lab::run(|lab| final_check::measure(lab, options.preheat_nodes, &mut figures))?;
    }
    figures.print();
    println!(
        "The targets are no failure, a p99 of 50 ms, 200 MiB, and 5 s for the final check of 1,000 nodes."
    );
    Ok(())
}

fn measure(lab: &Lab, options: &Options, database: Kept, figures: &mut Figures) -> Result<()> {
    let dbms = match database {
        Kept::Sqlite => None,
        Kept::Postgresql => Some(Dbms::Postgres),
        Kept::Mariadb => Some(Dbms::MariaDb),
    };
    let server = dbms.map(|dbms| Server::start(dbms, Commits::Synced)).transpose()?;
    let secret_file = lab.dir().join("cluster.secret");
    command::run(command(lab.places.daemon("d7y")?, ["cluster", "init", "--file"]).arg(&secret_file))?;
    let cluster = ClusterConfig { secret_file, ..ClusterConfig::default() };
    let (daemon, rest, grpc) = start(lab, &cluster, server.as_ref())?;
    let root = format!("Basic {}", BASE64_STANDARD.encode(format!("root:{PASSWORD}")));
    let made = http::post(rest, "/api/v1/personal-access-tokens", &root, r#"{"name":"bench"}"#)?;
    let made: Value = serde_json::from_str(&made)?;
    let login = format!("Bearer {}", made["token"].as_str().context("the manager's answer has no token")?);

    let runtime = tokio::runtime::Runtime::new()?;
    let identity = |component| Identity::open(&cluster, "bench", &[component], Ipv4Addr::LOCALHOST.into());
    let config = ManagerConfig { address: grpc.to_string(), ..ManagerConfig::default() };
    runtime.spawn(StandIn(0..options.peers).run(config.clone(), identity(Component::Scheduler)?));
    let has_peers = |path| http::get_as(rest, path, &login).is_ok_and(|peers| peers.contains("node-"));
    daemon.wait_ready(SOON, || has_peers("/api/v1/peers") && has_peers("/api/v1/live/peers"))?;
    let mut asking = Asking::new(&config, &identity(Component::Peer)?, "bench");
    asking.whereabouts = Some(wire::Whereabouts::default());
    let before = usage::of([&daemon]);
    let timings = runtime.block_on(load(options, Arc::new(asking), rest, login.into()));
    let after = usage::of([&daemon]);
    if let Some(error) = timings.iter().find_map(|(_, took)| took.as_ref().err()) {
        eprintln!("The first failure on {database:?}: {error:#}");
    }
    for question in POLLED.into_iter().chain(["Discover"]) {
        let all = || timings.iter().filter(move |(asked, _)| *asked == question).map(|(_, took)| took);
        let answered = || all().flatten().copied();
        let sample = [
            ("answers", answered().count() as f64),
            ("failed", (all().count() - answered().count()) as f64),
            ("p50 ms", percentile(answered(), 50)),
            ("p99 ms", percentile(answered(), 99)),
            ("peak MiB", (after.peak_memory_bytes >> 20) as f64),
            ("cores", (after.cpu_seconds - before.cpu_seconds) / options.seconds as f64),
        ];
        figures.add(format!("{database:?}, {question}"), &sample)?;
    }
    Ok(())
}

/// The manager, and its addresses for people and for daemons.
fn start(
    lab: &Lab,
    cluster: &ClusterConfig,
    server: Option<&Server>,
) -> Result<(Daemon, SocketAddr, SocketAddr)> {
    let any = json!({ "listen": "127.0.0.1:0" });
    let config = json!({
        "rest": any, "grpc": any, "metrics": any,
        "directory": lab.dir().join("manager"),
        "cluster": { "secretFile": cluster.secret_file },
        "database": { "url": server.map(Server::url).unwrap_or_default() },
        "initialRootPassword": PASSWORD,
    });
    let file = lab.dir().join("manager.yaml");
    std::fs::write(&file, config.to_string())?;
    let daemon =
        lab.start("manager", Command::new(lab.places.daemon("d7y-manager")?).arg("--config").arg(file))?;
    let log = daemon.log();
    daemon.wait_ready(SOON, || std::fs::read_to_string(log).is_ok_and(|log| log.contains("is ready")))?;
    let log = std::fs::read_to_string(log)?;
    let address = |field| {
        let found = log.split_whitespace().find_map(|word| word.strip_prefix(field)?.parse().ok());
        found.with_context(|| format!("the manager's log has no {field}"))
    };
    Ok((daemon, address("rest=")?, address("grpc=")?))
}

/// Each question comes at its time, and counts from then, however long others take.
async fn load(options: &Options, asking: Arc<Asking>, rest: SocketAddr, login: Arc<str>) -> Vec<Timing> {
    let (began, lasts) = (Instant::now(), Duration::from_secs(options.seconds));
    let times = |askers: u32, every: Duration| {
        (0..).map(move |n| every * n / askers.max(1)).take_while(move |at| askers > 0 && *at < lasts)
    };
    let peers = times(options.peers, PEERS_EVERY).map(|at| (at, None));
    let users =
        times(options.users * POLLED.len() as u32, USERS_EVERY).zip(POLLED.into_iter().cycle().map(Some));
    let mut questions: Vec<_> = peers.chain(users).collect();
    questions.sort();
    let mut asked = JoinSet::new();
    for (at, page) in questions {
        sleep_until(began + at).await;
        let (asking, login) = (asking.clone(), login.clone());
        asked.spawn(async move {
            let answered = match page {
                Some(page) => poll(rest, page, login).await,
                None => discover(&asking).await,
            };
            (page.unwrap_or("Discover"), answered.map(|()| (began + at).elapsed().as_secs_f64() * 1e3))
        });
    }
    asked.join_all().await
}

async fn poll(rest: SocketAddr, page: &'static str, login: Arc<str>) -> Result<()> {
    tokio::task::spawn_blocking(move || http::get_as(rest, &format!("/api/v1/{page}"), &login).map(drop))
        .await?
}

async fn discover(asking: &Asking) -> Result<()> {
    let found = ask(asking).await.map_err(anyhow::Error::msg)?;
    ensure!(found.schedulers.len() == 1, "a peer is told of no scheduler");
    Ok(())
}

/// A scheduler with the peers of these numbers.
#[derive(Clone)]
struct StandIn(std::ops::Range<u32>);

impl StandIn {
    async fn run(self, config: ManagerConfig, identity: Identity) -> Result<()> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        listener.set_nonblocking(true)?;
        let register = wire::Register {
            kind: wire::Kind::Scheduler.into(),
            name: "bench".into(),
            address: listener.local_addr()?.to_string(),
            ..Default::default()
        };
        let incoming = d7y_identity::incoming(listener.try_into()?, identity.clone());
        let serving = tonic::transport::Server::builder().add_service(ObservationServer::new(self.clone()));
        let member = keep_alive(config, identity, Member { register, crowd: self });
        Ok(tokio::join!(serving.serve_with_incoming(incoming), member).0?)
    }

    fn names_and_addresses(&self) -> impl Iterator<Item = (String, String)> {
        self.0.clone().map(|n| {
            (format!("node-{n}.rack-{}.example", n / 40), format!("{}:4000", Ipv4Addr::from(10 << 24 | n)))
        })
    }
}

impl Crowd for StandIn {
    fn peers(&mut self, _fresh: bool) -> Option<Vec<wire::Peer>> {
        self.0 = self.0.start + 1..self.0.end + 1;
        let peer = |(name, address)| wire::Peer { name, role: wire::Role::Node.into(), address };
        Some(self.names_and_addresses().map(peer).collect())
    }
}

#[tonic::async_trait]
impl Observation for StandIn {
    async fn survey(&self, _: Request<SurveyRequest>) -> Result<Response<Census>, Status> {
        let traffic = Some(observe::Traffic {
            origin_bytes: 1,
            seed_bytes: 1 << 30,
            node_bytes: 1 << 32,
            uploaded_bytes: 1 << 32,
            cross_zone_bytes: 1 << 30,
            plain_pull_bytes: 1 << 32,
        });
        let vitals =
            Some(Vitals { version: "0.1.0".into(), traffic, store_bytes: 1 << 33, ..Vitals::default() });
        let peer = |(name, address)| observe::Peer {
            name,
            address,
            is_seed: false,
            vitals: vitals.clone(),
            per_second: traffic,
            zone: "a".into(),
        };
        Ok(Response::new(Census {
            peers: self.names_and_addresses().map(peer).collect(),
            ..Census::default()
        }))
    }

    async fn inspect(&self, _: Request<InspectRequest>) -> Result<Response<Report>, Status> {
        Err(Status::unimplemented("its peers are only names"))
    }

    async fn locate(&self, _: Request<LocateRequest>) -> Result<Response<Holders>, Status> {
        Ok(Response::new(Holders::default()))
    }
}
