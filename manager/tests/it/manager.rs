use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use d7y_chassis::{HumanDuration, Secret, Shutdown, Tasks};
use d7y_manager::{Clock, Config, ListenConfig, Running};
use d7y_origin::RegistryConfig;
use d7y_origin::testing::FakeRegistry;
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::SOON;

pub const PASSWORD: &str = "correct horse battery";
/// Three of them are longer than a loaded machine keeps a task waiting that has to beat.
pub const INTERVAL: Duration = Duration::from_secs(2);

/// A manager that can be killed and started again on the same directory and ports.
pub struct Manager {
    pub running: Running,
    client: Client,
    tasks: Tasks,
    runtime: Option<tokio::runtime::Runtime>,
    _directory: Option<tempfile::TempDir>,
}

/// Root, at a manager's REST.
pub struct Client {
    rest: SocketAddr,
    /// For the Authorization header.
    login: String,
}

impl std::ops::Deref for Manager {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.client
    }
}

impl Manager {
    /// In a directory of its own, which goes with it.
    pub async fn fresh(change: impl FnOnce(&mut Config)) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut manager = Self::start_with(directory.path(), change).await;
        manager._directory = Some(directory);
        manager
    }

    pub async fn start(directory: &Path) -> Self {
        Self::start_with(directory, |_| {}).await
    }

    pub async fn start_with(directory: &Path, change: impl FnOnce(&mut Config)) -> Self {
        Self::start_by(Clock::system, directory, change).await
    }

    /// On the ports that it had, by the clock that `clock` makes.
    pub async fn again(self, clock: impl FnOnce() -> Clock, directory: &Path) -> Self {
        let Running { rest, grpc, .. } = self.running;
        self.kill().await;
        Self::start_by(clock, directory, |config| (config.rest.listen, config.grpc.listen) = (rest, grpc))
            .await
    }

    pub async fn start_by(
        clock: impl FnOnce() -> Clock,
        directory: &Path,
        change: impl FnOnce(&mut Config),
    ) -> Self {
        let (any, clock) = (ListenConfig { listen: (Ipv4Addr::LOCALHOST, 0).into() }, clock());
        let mut config = Config {
            rest: any.clone().into(),
            grpc: any.clone(),
            metrics: any,
            directory: directory.to_owned(),
            initial_root_password: Secret::new(PASSWORD),
            ..Config::default()
        };
        config.keep_alive.interval = INTERVAL.into();
        config.discovery.refresh = HumanDuration::from_millis(100);
        // The registries of these tests are there; strangers' ones may not be.
        config.origin.registries = vec![RegistryConfig::new("127.0.0.1")];
        config.origin.docker_config = Some("/nonexistent".into());
        config.origin.retry.attempts = 2.try_into().unwrap();
        change(&mut config);
        let tasks = Tasks::new(Shutdown::new(config.shutdown.clone()));
        // A runtime of its own: dropping it is as sudden as kill -9.
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let starting = tasks.clone();
        let running = runtime.spawn(async move { d7y_manager::start_by(clock, config, &starting).await });
        let running = running.await.unwrap().expect("the manager starts");
        let client = Client::log_in(running.rest).await;
        Self { client, running, tasks, runtime: Some(runtime), _directory: None }
    }

    pub async fn kill(mut self) {
        let runtime = self.runtime.take().expect("killed once");
        let ended = move || runtime.shutdown_timeout(Duration::from_secs(5));
        tokio::task::spawn_blocking(ended).await.unwrap();
    }

    pub async fn stop(mut self) {
        self.tasks.shutdown().begin("stopped by the test");
        let (runtime, tasks) = (self.runtime.take().expect("stopped once"), self.tasks.clone());
        runtime.spawn(async move { tasks.finish().await }).await.unwrap().expect("an orderly stop");
        runtime.shutdown_background();
    }
}

impl Client {
    pub async fn log_in(rest: SocketAddr) -> Self {
        let password = BASE64_STANDARD.encode(format!("root:{PASSWORD}"));
        let by_password = Self { rest, login: format!("Basic {password}") };
        // Passwords are slow on purpose.
        let name = serde_json::json!({ "name": "test" });
        let made = by_password.post("/api/v1/personal-access-tokens", &name).await;
        Self { rest, login: format!("Bearer {}", made["token"].as_str().expect("a token")) }
    }

    /// At another replica.
    pub fn at(self, rest: SocketAddr) -> Self {
        Self { rest, ..self }
    }

    pub async fn get(&self, path: &str) -> Value {
        let (status, body) = self.ask("GET", path, "").await;
        assert_eq!(status, 200, "{path}: {body}");
        serde_json::from_str(&body).unwrap()
    }

    pub async fn post(&self, path: &str, body: &Value) -> Value {
        let (status, answer) = self.ask("POST", path, &body.to_string()).await;
        assert_eq!(status, 200, "{path}: {answer}");
        serde_json::from_str(&answer).unwrap_or_default()
    }

    /// Creates a preheat job, and returns its path.
    pub async fn preheat(&self, args: Value) -> String {
        let job = self.post("/api/v1/jobs", &serde_json::json!({ "type": "preheat", "args": args })).await;
        format!("/api/v1/jobs/{}", job["id"])
    }

    pub async fn ask(&self, method: &str, path: &str, body: &str) -> (u16, String) {
        let login = &self.login;
        let head = format!(
            "{method} {path} HTTP/1.1\r\nHost: d7y\r\nConnection: close\r\nAuthorization: {login}\r\n"
        );
        let length = body.len();
        let request =
            format!("{head}Content-Type: application/json\r\nContent-Length: {length}\r\n\r\n{body}");
        let answer = http(self.rest, &request).await;
        let status = answer.split(' ').nth(1).and_then(|code| code.parse().ok()).expect("a status");
        let body = answer.split_once("\r\n\r\n").map(|(_, body)| body.to_owned()).unwrap_or_default();
        (status, body)
    }

    /// Asks until the answer is as wanted.
    pub async fn wait(&self, path: &str, wanted: impl Fn(&Value) -> bool) -> Value {
        self.wait_for(SOON, path, wanted).await
    }

    pub async fn wait_for(&self, most: Duration, path: &str, wanted: impl Fn(&Value) -> bool) -> Value {
        let deadline = Instant::now() + most;
        loop {
            let answer = self.get(path).await;
            if wanted(&answer) {
                return answer;
            }
            assert!(Instant::now() < deadline, "{path} is still {answer}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

impl Drop for Manager {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// Gives the registry the image `app:1`.
pub fn with_image(registry: FakeRegistry) -> FakeRegistry {
    registry.add_image("app", "1", &[registry.add_blob("app", &b"layer"[..])]);
    registry
}

pub async fn http(address: SocketAddr, request: &str) -> String {
    let mut socket = tokio::net::TcpStream::connect(address).await.unwrap();
    socket.write_all(request.as_bytes()).await.unwrap();
    let mut answer = String::new();
    socket.read_to_string(&mut answer).await.unwrap();
    answer
}
