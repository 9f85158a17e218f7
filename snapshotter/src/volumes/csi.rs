//! The driver's gRPC services. One socket in the kubelet's directory of plugins serves both its registration and CSI.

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

use super::publish::{MAX_ERROR_CHARS, Publisher, shortened};
use super::record::Records;
use super::request::MountRequest;
use crate::daemon::DAEMON;

/// The kubelet sends the socket's escaped path as the HTTP authority. That is valid only as a user name, so the name has an `@`.
const SOCKET: &str = "plugins_registry/d7y.io@csi.sock";
/// The kubelet may create its directory later, or create it again.
const CHECK_SOCKET_EVERY: Duration = Duration::from_secs(2);

#[derive(Clone)]
struct Driver {
    publisher: Arc<Publisher>,
    socket: PathBuf,
}

/// Serves the kubelet that has one of these directories. It never returns. When it is dropped, the kubelet forgets the driver.
pub(crate) async fn serve(kubelet_directories: Vec<PathBuf>, records: Records) {
    let (publisher, mut has_warned) = (Arc::new(Publisher::new(records)), false);
    loop {
        let mut sockets = kubelet_directories.iter().map(|directory| directory.join(SOCKET));
        if let Some(socket) = sockets.find(|socket| socket.parent().is_some_and(Path::is_dir))
            && let Err(error) = listen_at(Driver { publisher: publisher.clone(), socket }).await
            && !std::mem::replace(&mut has_warned, true)
        {
            tracing::warn!("failed to offer model volumes to the kubelet: {error:#}");
        }
        tokio::time::sleep(CHECK_SOCKET_EVERY).await;
    }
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
        let request = MountRequest::parse(&volume_context, &secrets)
            .map_err(|problem| Status::invalid_argument(shortened(&problem, MAX_ERROR_CHARS)))?;
        self.publisher.publish(target, &request).await.map(|()| Response::new(Empty {}))
    }

    async fn node_unpublish_volume(
        &self,
        request: Request<UnpublishRequest>,
    ) -> Result<Response<Empty>, Status> {
        let UnpublishRequest { volume_id, target_path } = request.into_inner();
        self.publisher.unpublish(target_of(&volume_id, &target_path)?).map(|()| Response::new(Empty {}))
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
