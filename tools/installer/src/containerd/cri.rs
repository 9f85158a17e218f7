//! The few calls of the Container Runtime Interface (`runtime.v1`) that show whether pods can start.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use d7y_proto::cri::image_service_client::ImageServiceClient;
use d7y_proto::cri::runtime_service_client::RuntimeServiceClient;
use d7y_proto::cri::{
    Image, LinuxPodSandboxConfig, LinuxSandboxSecurityContext, NamespaceMode, NamespaceOption,
    PodSandboxConfig, PodSandboxMetadata, RunPodSandboxRequest,
};
use tonic::{Code, Status};

use super::api::{Api, unique_name};

/// runc's systemd driver needs a slice, and its cgroupfs driver accepts one.
const CGROUP_PARENT: &str = "system.slice";
/// The kubelet removes sandboxes that it does not know, which can fail one attempt.
const SANDBOX_ATTEMPTS: u32 = 2;
/// containerd waits up to 3 s before it connects again to a snapshotter that was down.
const RECONNECT_DEADLINE: Duration = Duration::from_secs(10);
/// How long the plugin may take to load its containers after a restart.
const START_DEADLINE: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// The ids, tags and digests of the images that the CRI plugin knows. None if the plugin is disabled.
pub async fn image_names(api: &Api) -> Result<Option<HashSet<String>>> {
    let deadline = Instant::now() + START_DEADLINE;
    loop {
        match ImageServiceClient::new(api.client().channel()).list_images(api.request(())).await {
            Ok(list) => {
                let names = |image: Image| [vec![image.id], image.repo_tags, image.repo_digests].concat();
                return Ok(Some(list.into_inner().images.into_iter().flat_map(names).collect()));
            }
            Err(status) if status.code() == Code::Unimplemented => return Ok(None),
            Err(_) if Instant::now() < deadline => tokio::time::sleep(POLL_INTERVAL).await,
            Err(status) => return Err(anyhow!("containerd's CRI plugin is not ready: {}", status.message())),
        }
    }
}

/// Starts an empty pod in the node's network, and removes it.
pub async fn try_sandbox(api: &Api) -> Result<()> {
    let (deadline, mut attempts) = (Instant::now() + RECONNECT_DEADLINE, 1);
    loop {
        match run_sandbox(api).await {
            Ok(()) => return Ok(()),
            Err(status) if status.code() == Code::Unavailable && Instant::now() < deadline => {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            Err(_) if attempts < SANDBOX_ATTEMPTS => attempts += 1,
            Err(status) => return Err(anyhow!("a trial pod sandbox failed to start: {}", status.message())),
        }
    }
}

async fn run_sandbox(api: &Api) -> Result<(), Status> {
    let name = unique_name("d7y-trial");
    // A pod in the node's network needs no CNI plugin.
    let namespace_options =
        Some(NamespaceOption { network: NamespaceMode::Node.into(), ..Default::default() });
    let config = PodSandboxConfig {
        metadata: Some(PodSandboxMetadata { name: name.clone(), uid: name, namespace: "d7y".into() }),
        linux: Some(LinuxPodSandboxConfig {
            cgroup_parent: CGROUP_PARENT.into(),
            security_context: Some(LinuxSandboxSecurityContext { namespace_options }),
        }),
        ..Default::default()
    };
    let mut runtime = RuntimeServiceClient::new(api.client().channel());
    let run = RunPodSandboxRequest { config: Some(config), ..Default::default() };
    let sandbox = runtime.run_pod_sandbox(api.request(run)).await?.into_inner();
    // The kubelet may have been faster.
    let _ = runtime.stop_pod_sandbox(api.request(sandbox.clone())).await;
    let _ = runtime.remove_pod_sandbox(api.request(sandbox)).await;
    Ok(())
}
