//! The database is down, slow, read-only or full, and then well again.

use std::io::Read;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use d7y_chassis::Secret;
use d7y_databases::{Dbms, Server, execute};
use d7y_proto::manager::member_message::Message;
use d7y_proto::manager::{Kind, Peer, Peers, Register, Role};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UnixStream};
use tokio::sync::watch;

use crate::SOON;
use crate::manager::{INTERVAL, Manager, http};
use crate::members::{Member, discover};

/// The environment variable with the outage that lasts an hour: read-only, down, slow or full.
const LONG: &str = "D7Y_LONG_OUTAGE";

/// A manager with a scheduler, through one outage after the other.
struct Scene {
    manager: Manager,
    scheduler: Member,
    outages: usize,
    /// The number of those that it has answered for.
    clusters: usize,
}

impl Scene {
    async fn new(manager: Manager) -> Self {
        let scheduler = Member::join(manager.running.grpc, Kind::Scheduler, "s", "").await.unwrap();
        assert_eq!(discover(manager.running.grpc, "").await.unwrap().schedulers.len(), 1);
        Self { manager, scheduler, outages: 0, clusters: 1 }
    }

    async fn wait_for_health(&self, wanted: &str) {
        let began = Instant::now();
        loop {
            let said = http(self.manager.running.metrics, "GET /healthy HTTP/1.0\r\n\r\n").await;
            if said.contains(wanted) {
                return;
            }
            assert!(began.elapsed() < SOON, "not {wanted:?}: {said}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Until the scheduler would have vanished, had the time counted.
    async fn suffers(&mut self, cause: &str) {
        self.gains_a_peer().await;
        let is_long = std::env::var(LONG).is_ok_and(|long| cause.ends_with(&long));
        let end = Instant::now() + if is_long { Duration::from_secs(3600) } else { INTERVAL * 7 / 2 };
        let refused = async {
            while Instant::now() < end {
                let began = Instant::now();
                let (status, said) =
                    self.manager.ask("POST", "/api/v1/clusters", r#"{"name":"refused"}"#).await;
                assert!(status == 503 && said.contains(cause), "{status} {said}");
                assert!(began.elapsed() < Duration::from_secs(20), "after {:?}", began.elapsed());
                self.wait_for_health(cause).await;
                tokio::time::sleep_until((began + INTERVAL * 7 / 2).into()).await;
            }
        };
        let answered = async {
            while Instant::now() < end {
                assert_eq!(discover(self.manager.running.grpc, "").await.unwrap().schedulers.len(), 1);
                tokio::time::sleep(if is_long { INTERVAL } else { Duration::from_millis(100) }).await;
            }
        };
        tokio::join!(refused, answered);
    }

    async fn gains_a_peer(&mut self) {
        self.outages += 1;
        let peer =
            Peer { name: format!("n{}", self.outages), role: Role::Node.into(), address: "n:1".into() };
        self.scheduler.say(Message::Peers(Peers { peers: vec![peer] })).await;
    }

    /// The same where rows can be read.
    async fn shows(&mut self, cause: &str) {
        self.suffers(cause).await;
        let overview = self.manager.get("/api/v1/live/overview").await;
        assert!(overview["problems"].to_string().contains(cause), "{overview}");
        assert_eq!(self.manager.get("/api/v1/schedulers").await[0]["host_name"], "s");
    }

    /// With all that it had taken, and what the scheduler has said meanwhile.
    async fn recovers(&mut self) {
        self.wait_for_health(" 200 ").await;
        // Connections for reading may still wait for late answers.
        let began = Instant::now();
        while self.manager.ask("GET", "/api/v1/clusters", "").await.0 == 503 {
            assert!(began.elapsed() < SOON, "it is healthy, and reads nothing");
        }
        assert_eq!(self.manager.get("/api/v1/schedulers").await[0]["host_name"], "s");
        let peer = format!("n{}", self.outages);
        self.manager.wait("/api/v1/peers", |peers| peers[0]["host_name"] == *peer).await;
        self.manager.post("/api/v1/clusters", &json!({ "name": format!("after-{}", self.outages) })).await;
        self.clusters += 1;
        let clusters = self.manager.get("/api/v1/clusters?per_page=1000").await;
        assert_eq!(clusters.as_array().unwrap().len(), self.clusters, "{clusters}");
    }
}

/// A port that leads to the server's socket, and holds each answer back for as long as `delay` says then.
async fn relay(socket: PathBuf, delay: watch::Receiver<Duration>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(pass(client, socket.clone(), delay.clone()));
        }
    });
    address
}

async fn pass(
    mut client: TcpStream,
    socket: PathBuf,
    delay: watch::Receiver<Duration>,
) -> std::io::Result<()> {
    client.set_nodelay(true)?;
    let mut server = UnixStream::connect(socket).await?;
    let ((mut questions, mut to_client), (mut answers, mut to_server)) = (client.split(), server.split());
    let back = async {
        let mut answer = vec![0; 1 << 16];
        while let length @ 1.. = answers.read(&mut answer).await? {
            let delay = *delay.borrow();
            tokio::time::sleep(delay).await;
            to_client.write_all(&answer[..length]).await?;
        }
        Ok(())
    };
    tokio::select! {
        ended = tokio::io::copy(&mut questions, &mut to_server) => ended.map(drop),
        ended = back => ended,
    }
}

async fn set_read_only(server: &Server, dbms: Dbms, to: &str) {
    let statements = match dbms {
        Dbms::Postgres => [
            format!("ALTER SYSTEM SET default_transaction_read_only = {to}"),
            "SELECT pg_reload_conf()".into(),
        ],
        // Only new connections take it.
        Dbms::MariaDb => [format!("SET GLOBAL tx_read_only = {to}"), "KILL USER d7y".into()],
    };
    for sql in statements {
        execute(&server.url(), &sql).await.unwrap();
    }
}

async fn a_server_fails_in_three_ways(dbms: Dbms) {
    let Some(mut server) = Server::for_test(dbms) else { return };
    let delay = watch::Sender::new(Duration::ZERO);
    let address = relay(server.socket(), delay.subscribe()).await;
    let url = match dbms {
        Dbms::Postgres => format!("postgres://d7y@{address}/postgres"),
        Dbms::MariaDb => format!("mysql://d7y@{address}/d7y"),
    };
    let manager = Manager::fresh(|config| config.database.url = Secret::new(url)).await;
    let mut scene = Scene::new(manager).await;

    set_read_only(&server, dbms, "on").await;
    scene.wait_for_health("read-only").await;
    scene.shows("database is read-only").await;
    set_read_only(&server, dbms, "off").await;
    scene.recovers().await;

    server.stop().unwrap();
    scene.suffers("database is down").await;
    server.restart().unwrap();
    scene.recovers().await;

    delay.send_replace(Duration::from_secs(10));
    scene.suffers("too slow").await;
    delay.send_replace(Duration::ZERO);
    scene.recovers().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn postgresql_is_read_only_down_and_slow() {
    a_server_fails_in_three_ways(Dbms::Postgres).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mariadb_is_read_only_down_and_slow() {
    a_server_fails_in_three_ways(Dbms::MariaDb).await;
}

/// A port that leads its first connection to one address, and all later ones to the other.
async fn balancer(first: SocketAddr, later: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        let mut to = first;
        while let Ok((mut client, _)) = listener.accept().await {
            let mut server = TcpStream::connect(std::mem::replace(&mut to, later)).await.unwrap();
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut client, &mut server).await });
        }
    });
    address
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_leaves_the_replica_that_alone_has_lost_the_database() {
    let Some(server) = Server::for_test(Dbms::Postgres) else { return };
    let delay = watch::Sender::new(Duration::ZERO);
    let relayed = format!("postgres://d7y@{}/postgres", relay(server.socket(), delay.subscribe()).await);
    let at = |url: String| {
        move |config: &mut d7y_manager::Config| {
            (config.database.url, config.secrets.key) = (Secret::new(url), Secret::new("ab".repeat(32)));
        }
    };
    let (lonely, other) = (Manager::fresh(at(relayed)).await, Manager::fresh(at(server.url())).await);
    let address = balancer(lonely.running.grpc, other.running.grpc).await.to_string();
    let register =
        Register { kind: Kind::Seed.into(), name: "s".into(), address: "s:1".into(), ..Register::default() };
    tokio::spawn(d7y_manager_client::keep_alive(
        d7y_manager_client::ManagerConfig { address, ..Default::default() },
        d7y_identity::Identity::unencrypted("s"),
        d7y_manager_client::Member { register, crowd: () },
    ));
    let registered = |seeds: &Value| seeds[0]["updated_at"].as_str().map(str::to_owned);
    let first = other.wait("/api/v1/seed-peers", |seeds| seeds[0]["host_name"] == "s").await;
    delay.send_replace(Duration::from_secs(3600));
    let moved = other.wait("/api/v1/seed-peers", |seeds| registered(seeds) > registered(&first)).await;
    let beat = |seeds: &Value| seeds[0]["last_keep_alive_at"].as_str().map(|at| at[..19].to_owned());
    other.wait("/api/v1/seed-peers", |seeds| beat(seeds) > beat(&moved)).await;
}

/// A shell that has mounted a small tmpfs, and unmounts it when its input ends: however this process does.
struct SmallDisk(Child);

impl SmallDisk {
    fn mount(at: &Path) -> Option<Self> {
        let script = r#"mount -t tmpfs -o size=16m none "$0" && { echo; read -r _; umount -l "$0"; }"#;
        let mut shell = Command::new("sh");
        shell.args(["-c", script]).arg(at).stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0);
        let mut disk = Self(shell.spawn().ok()?);
        disk.0.stdout.as_mut()?.read_exact(&mut [0]).ok().map(|()| disk)
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = self.0.wait();
    }
}

fn fill(disk: &Path) {
    std::fs::write(disk.join("ballast"), vec![1; 16 << 20]).unwrap_err();
}

/// A server takes what fits into the pages that its tables have.
async fn a_server_runs_full(dbms: Dbms) {
    let disk = tempfile::tempdir().unwrap();
    let Some(_mounted) = SmallDisk::mount(disk.path()) else { return d7y_skip::test("a tmpfs") };
    let Some(server) = Server::for_test(dbms) else { return };
    let url = server.url_of_one_on(disk.path()).await.unwrap();
    let manager = Manager::fresh(|config| config.database.url = Secret::new(url)).await;
    let mut scene = Scene::new(manager).await;
    fill(disk.path());
    let (status, said) = loop {
        let cluster = json!({ "name": format!("fits-{}", scene.clusters), "bio": "b".repeat(1000) });
        match scene.manager.ask("POST", "/api/v1/clusters", &cluster.to_string()).await {
            (200, _) => scene.clusters += 1,
            refusal => break refusal,
        }
    };
    assert!(status == 503 && said.contains("database is full"), "{status} {said}");
    scene.wait_for_health("database is full").await;
    scene.gains_a_peer().await;
    assert_eq!(discover(scene.manager.running.grpc, "").await.unwrap().schedulers.len(), 1);
    std::fs::remove_file(disk.path().join("ballast")).unwrap();
    scene.recovers().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_disk_of_postgresql_is_full() {
    a_server_runs_full(Dbms::Postgres).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_disk_of_mariadb_is_full() {
    a_server_runs_full(Dbms::MariaDb).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_disk_of_sqlite_is_full() {
    let directory = tempfile::tempdir().unwrap();
    let disk = directory.path();
    let Some(_mounted) = SmallDisk::mount(disk) else { return d7y_skip::test("a tmpfs") };
    let mut scene = Scene::new(Manager::start(disk).await).await;
    fill(disk);
    scene.wait_for_health("full").await;
    scene.shows("database is full").await;
    std::fs::remove_file(disk.join("ballast")).unwrap();
    scene.recovers().await;
}
