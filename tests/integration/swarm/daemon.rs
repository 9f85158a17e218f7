//! Daemons in this process: the runtime that each has, the scheduler and the manager.

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use d7y_chassis::{HumanDuration, Secret, Shutdown, ShutdownConfig, Tasks};
use d7y_manager::{Clock, ListenConfig, Timestamp};
use d7y_manager_client::ManagerConfig;
use tokio::net::TcpSocket;
use tokio::runtime::{Builder, Runtime};

use crate::SOON;
use crate::rig::{any, get, in_cluster};

/// A daemon in a runtime of its own: dropping that is as sudden as kill -9.
pub struct Daemon(Option<(Runtime, Tasks)>);

impl Daemon {
    pub async fn start<F>(shutdown: ShutdownConfig, start: impl FnOnce(Tasks) -> F) -> (Self, F::Output)
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let tasks = Tasks::new(Shutdown::new(shutdown));
        let starting = runtime.spawn(start(tasks.clone()));
        (Self(Some((runtime, tasks))), starting.await.unwrap())
    }

    pub fn tasks(&self) -> &Tasks {
        &self.0.as_ref().expect("it runs").1
    }

    /// As kill -9. Its addresses and directories are free when this returns.
    pub async fn kill(&mut self) {
        if let Some((runtime, _tasks)) = self.0.take() {
            let ended = move || runtime.shutdown_timeout(SOON);
            tokio::task::spawn_blocking(ended).await.unwrap();
        }
    }

    /// As SIGTERM.
    pub async fn stop(&mut self) {
        let (runtime, tasks) = self.0.as_ref().expect("it runs");
        let tasks = tasks.clone();
        tasks.shutdown().begin("stopped by the test");
        runtime.spawn(async move { tasks.finish().await }).await.unwrap().expect("an orderly stop");
        self.kill().await;
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        if let Some((runtime, _tasks)) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// Replaces [`any`] with a port that no other test gets while its daemon is down, so that the daemon can restart on it.
pub fn reserve(listen: &mut SocketAddr) {
    if *listen == any() {
        // A bound socket that does not listen refuses connections, and shares its port with a listener.
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_reuseaddr(true).unwrap();
        socket.bind(any()).unwrap();
        *listen = socket.local_addr().unwrap();
        std::mem::forget(socket);
    }
}

pub struct Scheduler {
    pub address: SocketAddr,
    pub metrics: SocketAddr,
    pub daemon: Daemon,
}

impl Scheduler {
    pub async fn start() -> Self {
        Self::start_with(|_| {}).await
    }

    pub async fn start_with(change: impl FnOnce(&mut d7y_scheduler::Config)) -> Self {
        let mut config = d7y_scheduler::Config::default();
        (config.server.listen, config.metrics.listen) = (any(), any());
        (config.settle, config.cluster) = (HumanDuration::from_millis(0), in_cluster());
        change(&mut config);
        reserve(&mut config.server.listen);
        let (daemon, addresses) = Daemon::start(config.shutdown.clone(), |tasks| async move {
            d7y_scheduler::run(config, &tasks).await.expect("the scheduler starts")
        })
        .await;
        Self { address: addresses.server, metrics: addresses.metrics, daemon }
    }

    pub async fn metric(&self, name: &str) -> f64 {
        let value = |line: &str| line.strip_prefix("d7y_scheduler_")?.strip_prefix(name)?.trim().parse().ok();
        // A series with a host or a zone exists only after its first use.
        get(self.metrics, "/metrics").await.text().lines().find_map(value).unwrap_or(f64::NAN)
    }

    pub async fn wait_for_metric(&self, name: &str, expected: f64) {
        let deadline = Instant::now() + SOON;
        while self.metric(name).await != expected {
            assert!(Instant::now() < deadline, "{name} is {}", self.metric(name).await);
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

pub struct Manager {
    pub rest: SocketAddr,
    pub grpc: SocketAddr,
    pub metrics: SocketAddr,
    pub daemon: Daemon,
}

impl Manager {
    /// It keeps its data below `place`, and its clock is that much behind.
    pub async fn start(
        place: &Path,
        behind: Duration,
        change: impl FnOnce(&mut d7y_manager::Config),
    ) -> Self {
        let mut config = d7y_manager::Config {
            rest: ListenConfig { listen: any() }.into(),
            grpc: ListenConfig { listen: any() },
            metrics: ListenConfig { listen: any() },
            directory: place.join("manager"),
            initial_root_password: Secret::new("correct horse battery"),
            cluster: in_cluster(),
            ..d7y_manager::Config::default()
        };
        config.discovery.refresh = HumanDuration::from_millis(100);
        change(&mut config);
        reserve(&mut config.grpc.listen);
        let clock = Clock::of(move || Timestamp::now().minus(behind));
        let (daemon, running) = Daemon::start(config.shutdown.clone(), |tasks| async move {
            d7y_manager::start_by(clock, config, &tasks).await.expect("the manager starts")
        })
        .await;
        Self { rest: running.rest, grpc: running.grpc, metrics: running.metrics, daemon }
    }

    /// The section `manager` of a daemon that is to use it.
    pub fn section(&self) -> ManagerConfig {
        ManagerConfig { address: self.grpc.to_string(), ..ManagerConfig::default() }
    }
}
