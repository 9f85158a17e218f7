//! The few calls of the Container Runtime Interface (`runtime.v1`) that show whether pods can start.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use http::uri::PathAndQuery;
use prost::Message;
use tonic::client::Grpc;
use tonic::{Code, Status};
use tonic_prost::ProstCodec;

use super::api::{Api, unique_name};

/// `NamespaceMode.NODE`. A pod in the node's network needs no CNI plugin.
const NODE_NAMESPACE: i32 = 2;
/// runc's systemd driver needs a slice, and its cgroupfs driver accepts one.
const CGROUP_PARENT: &str = "system.slice";
/// The kubelet removes sandboxes that it does not know, which can fail one attempt.
const SANDBOX_ATTEMPTS: u32 = 2;
/// How long the plugin may take to load its containers after a restart.
const START_DEADLINE: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The ids, tags and digests of the images that the CRI plugin knows. None if the plugin is disabled.
pub async fn image_names(api: &Api) -> Result<Option<HashSet<String>>> {
    let deadline = Instant::now() + START_DEADLINE;
    loop {
        match call::<_, ImageList>(api, "/runtime.v1.ImageService/ListImages", ()).await {
            Ok(list) => {
                let names = |image: Image| [vec![image.id], image.repo_tags, image.repo_digests].concat();
                return Ok(Some(list.images.into_iter().flat_map(names).collect()));
            }
            Err(status) if status.code() == Code::Unimplemented => return Ok(None),
            Err(_) if Instant::now() < deadline => tokio::time::sleep(POLL_INTERVAL).await,
            Err(status) => return Err(anyhow!("containerd's CRI plugin is not ready: {}", status.message())),
        }
    }
}

/// Starts an empty pod in the node's network, and removes it.
pub async fn try_sandbox(api: &Api) -> Result<()> {
    let mut tried = Ok(());
    for _ in 0..SANDBOX_ATTEMPTS {
        tried = run_sandbox(api).await;
        if tried.is_ok() {
            break;
        }
    }
    tried.map_err(|status| anyhow!("a trial pod sandbox failed to start: {}", status.message()))
}

async fn run_sandbox(api: &Api) -> Result<(), Status> {
    let name = unique_name("d7y-trial");
    let namespace_options = Some(NamespaceOption { network: NODE_NAMESPACE });
    let config = SandboxConfig {
        metadata: Some(SandboxMetadata { name: name.clone(), uid: name, namespace: "d7y".into() }),
        linux: Some(LinuxSandboxConfig {
            cgroup_parent: CGROUP_PARENT.into(),
            security_context: Some(SecurityContext { namespace_options }),
        }),
    };
    let run = RunSandbox { config: Some(config) };
    let sandbox: SandboxId = call(api, "/runtime.v1.RuntimeService/RunPodSandbox", run).await?;
    for method in ["/runtime.v1.RuntimeService/StopPodSandbox", "/runtime.v1.RuntimeService/RemovePodSandbox"]
    {
        // The kubelet may have been faster.
        let _ = call::<_, ()>(api, method, sandbox.clone()).await;
    }
    Ok(())
}

async fn call<Q, A>(api: &Api, method: &'static str, message: Q) -> Result<A, Status>
where
    Q: Message + 'static,
    A: Message + Default + 'static,
{
    let mut grpc = Grpc::new(api.client().channel());
    grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
    let (path, codec) = (PathAndQuery::from_static(method), ProstCodec::<Q, A>::default());
    Ok(grpc.unary(api.request(message), path, codec).await?.into_inner())
}

#[derive(Clone, PartialEq, Message)]
struct ImageList {
    #[prost(message, repeated, tag = "1")]
    images: Vec<Image>,
}

#[derive(Clone, PartialEq, Message)]
struct Image {
    #[prost(string, tag = "1")]
    id: String,
    #[prost(string, repeated, tag = "2")]
    repo_tags: Vec<String>,
    #[prost(string, repeated, tag = "3")]
    repo_digests: Vec<String>,
}

#[derive(Clone, PartialEq, Message)]
struct RunSandbox {
    #[prost(message, optional, tag = "1")]
    config: Option<SandboxConfig>,
}

#[derive(Clone, PartialEq, Message)]
struct SandboxConfig {
    #[prost(message, optional, tag = "1")]
    metadata: Option<SandboxMetadata>,
    #[prost(message, optional, tag = "8")]
    linux: Option<LinuxSandboxConfig>,
}

#[derive(Clone, PartialEq, Message)]
struct SandboxMetadata {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    uid: String,
    #[prost(string, tag = "3")]
    namespace: String,
}

#[derive(Clone, PartialEq, Message)]
struct LinuxSandboxConfig {
    #[prost(string, tag = "1")]
    cgroup_parent: String,
    #[prost(message, optional, tag = "2")]
    security_context: Option<SecurityContext>,
}

#[derive(Clone, PartialEq, Message)]
struct SecurityContext {
    #[prost(message, optional, tag = "1")]
    namespace_options: Option<NamespaceOption>,
}

#[derive(Clone, PartialEq, Message)]
struct NamespaceOption {
    #[prost(int32, tag = "1")]
    network: i32,
}

/// The answer to RunPodSandbox, and the request of StopPodSandbox and RemovePodSandbox.
#[derive(Clone, PartialEq, Message)]
struct SandboxId {
    #[prost(string, tag = "1")]
    id: String,
}
