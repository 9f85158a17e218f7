//! Processes of the manager on one database server.

use std::collections::HashMap;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use d7y_databases::{Dbms, Server};
use d7y_origin::testing::FakeRegistry;
use d7y_proto::manager::Kind;
use d7y_proto::observe;
use d7y_proto::observe::observation_server::{Observation, ObservationServer};
use d7y_proto::scheduler as wire;
use d7y_proto::scheduler::placement_server::{Placement, PlacementServer};
use serde_json::json;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status};

use crate::SOON;
use crate::manager::{Client, Manager, PASSWORD};
use crate::members::{Member, discover};
use crate::process::{Killed, manager, text};

/// The program, killed when this is dropped.
struct Replica {
    _child: Killed,
    rest: SocketAddr,
    grpc: SocketAddr,
}

fn command(directory: &Path, url: &str, key: &str) -> Command {
    std::fs::create_dir_all(directory).unwrap();
    let file = directory.join("url");
    std::fs::write(&file, format!("{}\n", url.replacen('@', ":hunter2@", 1))).unwrap();
    let config = json!({
        "database": { "urlFile": file },
        "secrets": { "key": key.repeat(32) },
        "initialRootPassword": PASSWORD,
        "origin": { "registries": [{ "host": "127.0.0.1" }] },
    });
    let file = directory.join("manager.yaml");
    std::fs::write(&file, config.to_string()).unwrap();
    manager(directory, &["--config", file.to_str().unwrap()])
}

impl Replica {
    fn start(directory: &Path, url: &str) -> Self {
        let mut child = Killed(command(directory, url, "ab").stderr(Stdio::piped()).spawn().unwrap());
        let mut lines = BufReader::new(child.0.stderr.take().unwrap()).lines().map_while(Result::ok);
        let log: Vec<_> = lines.by_ref().take_while(|line| !line.contains("is ready")).collect();
        std::thread::spawn(move || lines.count());
        let fields: HashMap<_, _> =
            log.iter().flat_map(|line| line.split(' ')).filter_map(|word| word.split_once('=')).collect();
        let address = |name| fields.get(name).unwrap_or_else(|| panic!("{log:?}")).parse().unwrap();
        assert!(!log.concat().contains("hunter2"), "{log:?}");
        Self { rest: address("rest"), grpc: address("grpc"), _child: child }
    }
}

/// A scheduler whose one peer fetches until it is let go. It stands in because a real one's peers cannot be held.
#[derive(Clone, Default)]
struct Holding {
    is_let_go: Arc<AtomicBool>,
    questions: watch::Sender<u32>,
}

impl Holding {
    /// With its address.
    async fn start() -> (Self, String) {
        let (holding, listener) = (Self::default(), TcpListener::bind("127.0.0.1:0").await.unwrap());
        let address = listener.local_addr().unwrap().to_string();
        let serving = tonic::transport::Server::builder().add_service(PlacementServer::new(holding.clone()));
        let serving = serving.add_service(ObservationServer::new(holding.clone()));
        tokio::spawn(serving.serve_with_incoming(TcpIncoming::from(listener)));
        (holding, address)
    }
}

/// The path of a job that is placed on the one peer.
async fn placed_job(client: &Client, registry: &FakeRegistry) -> String {
    registry.add_image("app", "1", &[registry.add_blob("app", &b"layer"[..])]);
    let args = json!({ "type": "image", "url": format!("{}/app:1", registry.host()), "scope": "all-peers" });
    let job = client.preheat(args).await;
    client.wait(&job, |job| job.to_string().contains("\"node\"")).await;
    job
}

#[tonic::async_trait]
impl Placement for Holding {
    async fn preheat(
        &self,
        _: Request<wire::PreheatRequest>,
    ) -> Result<Response<wire::PreheatReport>, Status> {
        self.questions.send_modify(|count| *count += 1);
        let state = if self.is_let_go.load(Ordering::Relaxed) {
            wire::PreheatState::Done
        } else {
            wire::PreheatState::Fetching
        };
        let progress = wire::LayerProgress { peer: "node".into(), state: state.into(), ..Default::default() };
        Ok(Response::new(wire::PreheatReport {
            peers: vec!["node".into()],
            changed: vec![progress],
            ..Default::default()
        }))
    }

    async fn end_preheat(
        &self,
        _: Request<wire::EndPreheatRequest>,
    ) -> Result<Response<wire::EndPreheatResponse>, Status> {
        Ok(Response::new(Default::default()))
    }

    async fn query_peers(
        &self,
        _: Request<wire::QueryRequest>,
    ) -> Result<Response<wire::QueryReport>, Status> {
        let delivery = wire::answer::Delivery::Answered.into();
        let answer = wire::Answer { peer: "node".into(), delivery, ..Default::default() };
        Ok(Response::new(wire::QueryReport { answers: vec![answer] }))
    }
}

#[tonic::async_trait]
impl Observation for Holding {
    async fn survey(&self, _: Request<observe::SurveyRequest>) -> Result<Response<observe::Census>, Status> {
        let vitals = Some(observe::Vitals { platform: "linux/amd64".into(), ..Default::default() });
        let node = observe::Peer { name: "node".into(), vitals, ..Default::default() };
        Ok(Response::new(observe::Census { peers: vec![node], ..Default::default() }))
    }

    async fn inspect(
        &self,
        _: Request<observe::InspectRequest>,
    ) -> Result<Response<observe::Report>, Status> {
        Ok(Response::new(Default::default()))
    }

    async fn locate(&self, _: Request<observe::LocateRequest>) -> Result<Response<observe::Holders>, Status> {
        Ok(Response::new(Default::default()))
    }
}

async fn another_replica_finishes_the_job_of_a_killed_one(dbms: Dbms) {
    let Some(server) = Server::for_test(dbms) else { return };
    let (place, url) = (tempfile::tempdir().unwrap(), server.url());
    let start = |name: &str| Replica::start(&place.path().join(name), &url);
    // Together on an empty database; then one alone, so that it is the one at work.
    let first = std::thread::scope(|scope| {
        let other = scope.spawn(|| start("other"));
        let first = start("first");
        other.join().unwrap();
        first
    });
    let refused = command(&place.path().join("stranger"), &url, "cd").output().unwrap();
    assert!(!refused.status.success() && text(&refused).contains("secrets.keyFile"), "{}", text(&refused));

    let registry = FakeRegistry::start().await;
    let (holding, address) = Holding::start().await;
    let at_first = Member::join_at(first.grpc, Kind::Scheduler, "s", "", &address).await.unwrap();
    let client = Client::log_in(first.rest).await;
    assert_eq!(client.get("/api/v1/users").await.as_array().unwrap().len(), 1);
    let job = placed_job(&client, &registry).await;

    let second = start("second");
    let client = client.at(second.rest);
    assert_eq!(discover(second.grpc, "").await.unwrap().schedulers, [address.as_str()], "the other's member");
    let _at_second = Member::join_at(second.grpc, Kind::Scheduler, "s", "", &address).await.unwrap();
    drop((first, at_first));
    holding.is_let_go.store(true, Ordering::Relaxed);
    let ended = client.wait(&job, |job| job["state"] == "SUCCESS" || job["state"] == "FAILURE").await;
    assert_eq!(ended["state"], "SUCCESS", "{ended}");

    let third = start("third");
    client.post("/api/v1/clusters", &json!({ "name": "late" })).await;
    let _seed = Member::join(second.grpc, Kind::Seed, "seed", "late").await.unwrap();
    let began = Instant::now();
    while discover(third.grpc, "late").await.unwrap().seeds.is_empty() {
        assert!(began.elapsed() < SOON, "the other replica does not learn of it");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_outlives_its_replica_on_postgresql() {
    another_replica_finishes_the_job_of_a_killed_one(Dbms::Postgres).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_outlives_its_replica_on_mariadb() {
    another_replica_finishes_the_job_of_a_killed_one(Dbms::MariaDb).await;
}

#[test]
fn a_server_without_the_tls_that_the_url_demands_is_refused_and_the_url_is_not_shown() {
    for (dbms, tls) in [(Dbms::Postgres, "sslmode=verify-full"), (Dbms::MariaDb, "ssl-mode=verify_identity")]
    {
        let Some(server) = Server::for_test(dbms) else { continue };
        let place = tempfile::tempdir().unwrap();
        let refused = command(place.path(), &format!("{}&{tls}", server.url()), "ab").output().unwrap();
        let said = text(&refused);
        assert!(said.contains("database.url") && said.contains("TLS") && !said.contains("hunter2"), "{said}");
    }
}

/// A driver that read its rows would find one other than the scheduler says, and write it.
#[tokio::test(flavor = "multi_thread")]
async fn a_step_without_news_reads_no_placement() {
    let directory = tempfile::tempdir().unwrap();
    let (manager, registry) = (Manager::start(directory.path()).await, FakeRegistry::start().await);
    let (holding, address) = Holding::start().await;
    let _scheduler = Member::join_at(manager.running.grpc, Kind::Scheduler, "s", "", &address).await.unwrap();
    let job = placed_job(&manager, &registry).await;
    let file = d7y_manager_db::Location::File(directory.path().join("manager.db"));
    let db = d7y_manager_db::Database::at(&file).await.unwrap();
    // The job shows the node before the scheduler's first report is stored, and that report would replace the mark.
    let mut questions = holding.questions.subscribe();
    tokio::time::timeout(SOON, questions.wait_for(|count| *count >= 3)).await.unwrap().unwrap();
    let mut marked = db.placements(1).await.unwrap();
    marked[0].bytes_done = 1;
    db.keep_placements(marked.clone()).await.unwrap();
    let so_far = *questions.borrow();
    tokio::time::timeout(SOON, questions.wait_for(|count| *count >= so_far + 3)).await.unwrap().unwrap();
    assert_eq!(db.placements(1).await.unwrap(), marked);
    holding.is_let_go.store(true, Ordering::Relaxed);
    manager.wait(&job, |job| job["state"] == "SUCCESS").await;
}
