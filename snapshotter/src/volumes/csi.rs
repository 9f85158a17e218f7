//! The driver's gRPC services. One socket in the kubelet's directory of plugins serves both its registration and CSI.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use d7y_chassis::listen;
use d7y_proto::csi::identity_server::{Identity, IdentityServer};
use d7y_proto::csi::node_server::{Node, NodeServer};
use d7y_proto::csi::{Empty, NodeInfo, PluginInfo, PublishRequest, UnpublishRequest};
use d7y_proto::registration::registration_server::{Registration, RegistrationServer};
use d7y_proto::registration::{self, Outcome, Plugin};
use d7y_types::volume::DRIVER;
use tokio_stream::wrappers::UnixListenerStream;
use tonic::transport::Server;
use tonic::{Request, Response, Status};

use super::converge::FAILURE_CODE;
use super::publish::Publisher;
use super::record::{Pins, Records};
use super::request::MountRequest;
use crate::config::Config;
use crate::daemon::DAEMON;
use crate::metrics::Metrics;

/// The kubelet sends the socket's escaped path as the HTTP authority. That is valid only as a user name, so the name has an `@`.
const SOCKET: &str = "plugins_registry/d7y.io@csi.sock";
/// The transient unit in which the node's agent runs [`stand_in`].
pub const STAND_IN_UNIT: &str = "d7y-volumes.service";
/// Two files in the run directory. A running snapshotter locks the first, and the process that serves the driver locks the second.
const CLAIM_LOCK: &str = "volumes.claim";
const DRIVER_LOCK: &str = "volumes.lock";
/// The kubelet may create its directory later, or create it again.
const CHECK_SOCKET_EVERY: Duration = Duration::from_secs(2);

#[derive(Clone)]
struct Driver {
    publisher: Arc<Publisher>,
    identity_agent: String,
    socket: PathBuf,
}

/// Serves the kubelet, and checks the volumes. It never returns. When it is dropped, the kubelet forgets the driver.
pub(crate) async fn serve(config: Config, metrics: Metrics) {
    let _claim = lock(&config.run_directory.join(CLAIM_LOCK)).await;
    drive(&config, metrics).await;
}

/// Does the same in place of a snapshotter that does not start, because the kubelet cannot delete a pod without the driver.
/// Returns when the snapshotter runs, or when this program is replaced: after a rollback, the snapshotter would not claim the driver.
pub async fn stand_in(config: &Config) {
    let claimed = async {
        let is_installed = || std::env::current_exe().is_ok_and(|program| program.exists());
        while is_installed() && try_lock(&config.run_directory.join(CLAIM_LOCK)).is_some() {
            tokio::time::sleep(CHECK_SOCKET_EVERY).await;
        }
    };
    tokio::select! {
        biased;
        () = claimed => {}
        () = drive(config, Metrics::default()) => {}
    }
}

async fn drive(config: &Config, metrics: Metrics) {
    let _lock = lock(&config.run_directory.join(DRIVER_LOCK)).await;
    let (records, pins) = (Records::new(&config.run_directory), Pins::new(&config.root_directory));
    let publisher = Arc::new(Publisher::new(records, pins, metrics));
    let driver = |socket| Driver {
        publisher: publisher.clone(),
        identity_agent: config.volumes.pod_identity_agent.clone(),
        socket,
    };
    let listening = async {
        let mut has_warned = false;
        loop {
            let mut sockets =
                config.volumes.kubelet_directories.iter().map(|directory| directory.join(SOCKET));
            if let Some(socket) = sockets.find(|socket| socket.parent().is_some_and(Path::is_dir))
                && let Err(error) = listen_at(driver(socket)).await
                && !std::mem::replace(&mut has_warned, true)
            {
                tracing::warn!("failed to offer model volumes to the kubelet: {error:#}");
            }
            tokio::time::sleep(CHECK_SOCKET_EVERY).await;
        }
    };
    tokio::join!(listening, publisher.keep_checking());
}

async fn lock(path: &Path) -> File {
    loop {
        if let Some(file) = try_lock(path) {
            return file;
        }
        tokio::time::sleep(CHECK_SOCKET_EVERY).await;
    }
}

fn try_lock(path: &Path) -> Option<File> {
    std::fs::create_dir_all(path.parent()?).ok()?;
    File::create(path).ok().filter(|file| file.try_lock().is_ok())
}

/// Returns when the socket has been deleted.
async fn listen_at(driver: Driver) -> anyhow::Result<()> {
    let listener = listen::bind_unix(&driver.socket, "volumes.kubeletDirectories")?;
    let socket = SocketFile(driver.socket.clone());
    let serving = Server::builder()
        .add_service(RegistrationServer::new(driver.clone()))
        .add_service(IdentityServer::new(driver.clone()))
        .add_service(NodeServer::new(driver))
        .serve_with_incoming(UnixListenerStream::new(listener));
    let deleted = async {
        while socket.0.exists() {
            tokio::time::sleep(CHECK_SOCKET_EVERY).await;
        }
    };
    tokio::select! {
        served = serving => Ok(served?),
        () = deleted => Ok(()),
    }
}

struct SocketFile(PathBuf);

impl Drop for SocketFile {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}

#[tonic::async_trait]
impl Registration for Driver {
    async fn get_info(&self, _: Request<registration::Empty>) -> Result<Response<Plugin>, Status> {
        Ok(Response::new(Plugin {
            r#type: "CSIPlugin".to_owned(),
            name: DRIVER.to_owned(),
            endpoint: self.socket.display().to_string(),
            supported_versions: vec!["1.0.0".to_owned()],
        }))
    }

    async fn notify_registration_status(
        &self,
        outcome: Request<Outcome>,
    ) -> Result<Response<registration::Empty>, Status> {
        match outcome.into_inner() {
            Outcome { plugin_registered: true, .. } => {
                tracing::info!("the kubelet has registered the driver of model volumes")
            }
            Outcome { error, .. } => {
                tracing::warn!(error, "the kubelet failed to register the driver of model volumes")
            }
        }
        Ok(Response::new(registration::Empty {}))
    }
}

#[tonic::async_trait]
impl Identity for Driver {
    async fn get_plugin_info(&self, _: Request<Empty>) -> Result<Response<PluginInfo>, Status> {
        Ok(Response::new(PluginInfo { name: DRIVER.to_owned(), vendor_version: DAEMON.version.to_owned() }))
    }

    async fn get_plugin_capabilities(&self, _: Request<Empty>) -> Result<Response<Empty>, Status> {
        Ok(Response::new(Empty {}))
    }

    async fn probe(&self, _: Request<Empty>) -> Result<Response<Empty>, Status> {
        Ok(Response::new(Empty {}))
    }
}

#[tonic::async_trait]
impl Node for Driver {
    async fn node_publish_volume(&self, request: Request<PublishRequest>) -> Result<Response<Empty>, Status> {
        let PublishRequest { volume_id, target_path, volume_capability, secrets, volume_context } =
            request.into_inner();
        let target = target_of(&volume_id, &target_path)?;
        if volume_capability.is_none_or(|capability| capability.block.is_some()) {
            return Err(Status::invalid_argument("a model volume needs the capability of a file system"));
        }
        let request = MountRequest::parse(&volume_context, &secrets, &self.identity_agent);
        self.publisher
            .publish(target, request)
            .await
            .map_err(|problem| Status::new(FAILURE_CODE, problem))?;
        Ok(Response::new(Empty {}))
    }

    async fn node_unpublish_volume(
        &self,
        request: Request<UnpublishRequest>,
    ) -> Result<Response<Empty>, Status> {
        let UnpublishRequest { volume_id, target_path } = request.into_inner();
        let removed = self.publisher.unpublish(target_of(&volume_id, &target_path)?).await;
        removed.map_err(|error| Status::new(FAILURE_CODE, format!("cannot remove the volume: {error}")))?;
        Ok(Response::new(Empty {}))
    }

    async fn node_get_capabilities(&self, _: Request<Empty>) -> Result<Response<Empty>, Status> {
        Ok(Response::new(Empty {}))
    }

    async fn node_get_info(&self, _: Request<Empty>) -> Result<Response<NodeInfo>, Status> {
        let name = nix::unistd::gethostname().map_err(std::io::Error::from)?;
        Ok(Response::new(NodeInfo { node_id: name.to_string_lossy().into_owned() }))
    }
}

fn target_of<'a>(volume_id: &str, target_path: &'a str) -> Result<&'a Path, Status> {
    let target = Some(Path::new(target_path)).filter(|target| target.is_absolute() && !volume_id.is_empty());
    target
        .ok_or_else(|| Status::invalid_argument("the request needs a volume id and an absolute target path"))
}
