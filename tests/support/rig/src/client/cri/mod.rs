//! containerd's CRI plugin, asked as the kubelet asks it: a pod of one container in the node's own network.
//!
//! The pod's pause image ([`PAUSE`]) has to be in the lab's registry, and the node must know that registry.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result};
use d7y_proto::cri::image_service_client::ImageServiceClient;
use d7y_proto::cri::runtime_service_client::RuntimeServiceClient;
use d7y_proto::cri::{
    AuthConfig, ContainerConfig, ContainerId, ContainerMetadata, CreateContainerRequest, IdMapping,
    ImageRequest, ImageSpec, LinuxContainerConfig, LinuxContainerSecurityContext, LinuxPodSandboxConfig,
    LinuxSandboxSecurityContext, Mount, NamespaceMode, NamespaceOption, PodSandboxConfig, PodSandboxId,
    PodSandboxMetadata, PullImageRequest, RunPodSandboxRequest, UserNamespace,
};
use tonic::Code;
use tonic::transport::Channel;

use super::{Client, Started, Wanted, block_on, connect, lines_of};
use crate::daemon::LOOK_AGAIN;
use crate::node::{Containerd, Node, Snapshotter};

pub use crate::config::PAUSE;
pub use d7y_proto::cri::Image as CriImage;

/// In which the CRI plugin keeps all that it makes.
pub const NAMESPACE: &str = "k8s.io";

/// How long the plugin may take to come up.
const READY: Duration = Duration::from_secs(30);

/// The driver that stands where the kubelet does. What snapshotter is used is containerd's configuration alone.
#[derive(Clone, Debug, Default)]
pub struct Cri {
    /// Pods have user namespaces (containerd 2.x): the host's user and group that their root is, the others follow.
    pub root_is: Option<u32>,
    /// An image that containers see at [`VOLUME`] (containerd 2.1 and newer).
    pub volume: Option<Wanted>,
    /// User and password of an image pull secret. The kubelet then asks d7y's image service.
    pub secret: Option<(&'static str, &'static str)>,
    /// `imagePullPolicy: IfNotPresent`, and not `Always`.
    pub if_not_present: bool,
    /// The handler of the pod's RuntimeClass. Empty for the default runtime.
    pub handler: &'static str,
    /// The time after which a call is cancelled.
    pub deadline: Option<Duration>,
}

/// Where a container has its image volume.
pub const VOLUME: &str = "/volume";

/// Where containerd has its images, as the kubelet hears it.
#[derive(Clone, Debug)]
pub struct ImageFs {
    pub mountpoint: PathBuf,
    pub used_bytes: u64,
    /// When the snapshot was counted that was counted longest ago.
    pub counted: SystemTime,
}

/// Users and groups of a pod's user namespace, as many as the kubelet gives it.
const PODS_USERS: u32 = 65_536;

impl Client for Cri {
    fn name(&self) -> &'static str {
        "CRI"
    }

    fn pull(&self, node: &Node, image: &Wanted) -> Result<()> {
        self.finish(async {
            Runtime::connect(node.socket()).await?;
            self.pull_at(node, image).await
        })
    }

    fn start(&self, node: &Node, image: &Wanted, container: &str) -> Result<Started> {
        let began = Instant::now();
        let name = format!("{container}.stdout");
        let path = node.host.dir.join(&name);
        // No fifo: a restarted containerd opens it once more, and would wait for a reader.
        File::create(&path)?;
        let pod = pod(node, container, self.namespaces());
        let (pod_id, id) = self.finish(async {
            let mut runtime = Runtime::connect(node.socket()).await?;
            for image in std::iter::once(image).chain(&self.volume) {
                self.pull_at(node, image).await?;
            }
            runtime.start(&pod, self.handler, self.container(image, name)).await
        })?;
        let log = Log { file: File::open(&path)?, ended: Arc::default() };
        let ended = log.ended.clone();
        let lines = lines_of(log, message);
        let (socket, cri) = (node.socket().to_path_buf(), self.clone());
        let end = move || {
            // Whatever refuses to go is ended with the lab.
            let _ = cri.finish(async { Runtime::connect(&socket).await?.end(pod_id).await });
            ended.store(true, Ordering::SeqCst);
        };
        let (rootfs, log) = (node.rootfs_in(NAMESPACE, &id), node.containerd.log().to_path_buf());
        Ok(Started { id, rootfs, began, lines, log, end: Some(Box::new(end)) })
    }
}

/// Before 1.6.37 and 1.7.23, a pull takes no lease on the snapshots that it reuses. If a removed image or a failed pull left
/// them, the garbage collector can delete them during the pull, with any snapshotter. The kubelet then pulls again.
fn lost_its_parent(status: &tonic::Status) -> bool {
    let parent = status.message().split_once("parent snapshot sha256:");
    parent.is_some_and(|(_, rest)| rest.ends_with(" does not exist: not found"))
}

/// What the kubelet's image collector asks.
impl Cri {
    /// # Errors
    /// The plugin's; so for all of these.
    pub fn images(&self, node: &Node) -> Result<Vec<CriImage>> {
        self.finish(async {
            let mut images = Runtime::connect(node.socket()).await?.images;
            Ok(images.list_images(()).await.context("ListImages")?.into_inner().images)
        })
    }

    /// By its id.
    pub fn remove_image(&self, node: &Node, id: &str) -> Result<()> {
        let image = Some(ImageSpec { image: id.to_owned(), ..Default::default() });
        self.finish(async {
            let mut images = Runtime::connect(node.socket()).await?.images;
            images.remove_image(ImageRequest { image, verbose: false }).await.context("RemoveImage").map(drop)
        })
    }

    pub fn image_fs(&self, node: &Node) -> Result<ImageFs> {
        let info = block_on(async {
            Runtime::connect(node.socket()).await?;
            self.image_service(node).await?.image_fs_info(()).await.context("ImageFsInfo")
        })?;
        let usage =
            info.into_inner().image_filesystems.into_iter().next().context("no file system for images")?;
        let mountpoint = usage.fs_id.context("a file system without mount point")?.mountpoint.into();
        let counted = SystemTime::UNIX_EPOCH + Duration::from_nanos(usage.timestamp.cast_unsigned());
        Ok(ImageFs { mountpoint, used_bytes: usage.used_bytes.unwrap_or_default(), counted })
    }

    /// Kills a container, and leaves its pod.
    ///
    /// # Errors
    /// The plugin's.
    pub fn stop(&self, node: &Node, id: &str) -> Result<()> {
        self.finish(async {
            let mut pods = Runtime::connect(node.socket()).await?.pods;
            pods.stop_container(ContainerId { id: id.to_owned() }).await.context("StopContainer").map(drop)
        })
    }

    fn finish<T: Send>(&self, work: impl Future<Output = Result<T>> + Send) -> Result<T> {
        let Some(limit) = self.deadline else { return block_on(work) };
        block_on(async {
            let finished = tokio::time::timeout(limit, work).await;
            finished.with_context(|| format!("the call did not finish within {limit:?}"))?
        })
    }

    async fn image_service(&self, node: &Node) -> Result<ImageServiceClient<Channel>> {
        let socket = match self.secret {
            Some(_) => node.host.dir.join("images.sock"),
            None => node.socket().to_path_buf(),
        };
        Ok(ImageServiceClient::new(connect(&socket).await?.channel()))
    }

    async fn pull_at(&self, node: &Node, image: &Wanted) -> Result<()> {
        let auth = self.secret.map(|(user, word)| AuthConfig {
            username: user.into(),
            password: word.into(),
            ..AuthConfig::default()
        });
        let mut images = match image.snapshotter {
            Snapshotter::D7y => self.image_service(node).await?,
            Snapshotter::Overlayfs | Snapshotter::Nydus => Runtime::connect(node.socket()).await?.images,
        };
        let status = ImageRequest { image: Some(spec(image)), verbose: false };
        if self.if_not_present
            && images.image_status(status).await.context("ImageStatus")?.into_inner().image.is_some()
        {
            return Ok(());
        }
        let request = PullImageRequest { image: Some(spec(image)), auth };
        let mut pulled = images.pull_image(request.clone()).await;
        if node.build == Containerd::Packaged && pulled.as_ref().is_err_and(lost_its_parent) {
            pulled = images.pull_image(request).await;
        }
        pulled.context("PullImage").map(drop)
    }

    /// As of a pod with `hostNetwork: true`: no CNI plugin is needed.
    fn namespaces(&self) -> NamespaceOption {
        let users = |_| UserNamespace {
            mode: NamespaceMode::Pod.into(),
            uids: self.mappings(),
            gids: self.mappings(),
        };
        NamespaceOption {
            network: NamespaceMode::Node.into(),
            pid: NamespaceMode::Container.into(),
            userns_options: self.root_is.map(users),
        }
    }

    fn mappings(&self) -> Vec<IdMapping> {
        let mapping = |host_id| IdMapping { host_id, container_id: 0, length: PODS_USERS };
        self.root_is.into_iter().map(mapping).collect()
    }

    fn container(&self, image: &Wanted, log_path: String) -> ContainerConfig {
        let security = LinuxContainerSecurityContext { namespace_options: Some(self.namespaces()) };
        let mount = |image| Mount {
            container_path: VOLUME.into(),
            readonly: true,
            uids: self.mappings(),
            gids: self.mappings(),
            image: Some(spec(image)),
        };
        ContainerConfig {
            metadata: Some(ContainerMetadata { name: "app".into() }),
            image: Some(spec(image)),
            mounts: self.volume.iter().map(mount).collect(),
            log_path,
            linux: Some(LinuxContainerConfig { security_context: Some(security) }),
        }
    }
}

/// A container's log, which has an end only when the container does.
struct Log {
    file: File,
    ended: Arc<AtomicBool>,
}

impl Read for Log {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let ended = self.ended.load(Ordering::SeqCst);
            let read = self.file.read(buffer)?;
            if read > 0 || ended {
                return Ok(read);
            }
            std::thread::sleep(LOOK_AGAIN);
        }
    }
}

struct Runtime {
    pods: RuntimeServiceClient<Channel>,
    images: ImageServiceClient<Channel>,
}

impl Runtime {
    /// containerd listens before its CRI plugin has found what an earlier one left: asked in vain until then, as by
    /// the kubelet.
    async fn connect(socket: &Path) -> Result<Self> {
        let channel = connect(socket).await?.channel();
        let mut pods = RuntimeServiceClient::new(channel.clone());
        let deadline = Instant::now() + READY;
        loop {
            match pods.status(()).await {
                Ok(_) => return Ok(Self { pods, images: ImageServiceClient::new(channel) }),
                // containerd 1.6 says "not initialized yet" with the code Unknown.
                Err(status)
                    if matches!(status.code(), Code::Unavailable | Code::Unknown)
                        && Instant::now() < deadline =>
                {
                    tokio::time::sleep(LOOK_AGAIN).await;
                }
                Err(status) => return Err(status).context("the CRI plugin is not ready"),
            }
        }
    }

    /// The ids of the pod and of its container.
    async fn start(
        &mut self,
        pod: &PodSandboxConfig,
        handler: &str,
        config: ContainerConfig,
    ) -> Result<(String, String)> {
        let run = RunPodSandboxRequest { config: Some(pod.clone()), runtime_handler: handler.to_owned() };
        let pod_id = self.pods.run_pod_sandbox(run).await.context("RunPodSandbox")?.into_inner().id;
        let create = CreateContainerRequest {
            pod_sandbox_id: pod_id.clone(),
            config: Some(config),
            sandbox_config: Some(pod.clone()),
        };
        let started = async {
            let container = self.pods.create_container(create).await.context("CreateContainer")?.into_inner();
            self.pods.start_container(container.clone()).await.context("StartContainer")?;
            Ok((pod_id.clone(), container.id))
        };
        let started = started.await;
        if started.is_err() {
            // The pod would keep its name from the next attempt.
            let _ = self.end(pod_id).await;
        }
        started
    }

    /// Kills and removes a pod with all that is in it.
    async fn end(&mut self, id: String) -> Result<()> {
        self.pods.stop_pod_sandbox(PodSandboxId { id: id.clone() }).await.context("StopPodSandbox")?;
        self.pods.remove_pod_sandbox(PodSandboxId { id }).await.context("RemovePodSandbox").map(drop)
    }
}

fn spec(image: &Wanted) -> ImageSpec {
    ImageSpec { image: image.reference.to_string(), ..Default::default() }
}

/// Its control group is below the lab's, so that it goes with the lab.
fn pod(node: &Node, name: &str, namespaces: NamespaceOption) -> PodSandboxConfig {
    let security = LinuxSandboxSecurityContext { namespace_options: Some(namespaces) };
    PodSandboxConfig {
        metadata: Some(PodSandboxMetadata {
            name: name.into(),
            uid: name.into(),
            namespace: "default".into(),
        }),
        log_directory: node.host.dir.display().to_string(),
        linux: Some(LinuxPodSandboxConfig {
            cgroup_parent: format!("/{}", node.namespace),
            security_context: Some(security),
        }),
    }
}

/// What the application said, of a line of a CRI log: `TIME STREAM TAG MESSAGE`.
fn message(line: &str) -> &str {
    line.splitn(4, ' ').nth(3).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_line_ends_with_what_was_said() {
        for (line, said) in [
            ("2026-01-02T03:04:05.000000006Z stdout F two words", "two words"),
            ("2026-01-02T03:04:05.000000006Z stdout F ", ""),
            ("", ""),
        ] {
            assert_eq!(message(line), said, "{line:?}");
        }
    }
}
