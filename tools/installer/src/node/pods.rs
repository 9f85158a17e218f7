//! Answers the snapshotter's questions about pods and a volume's about Services, and records its reports of slow reads as Events (`docs/adr/0059`).

use std::cell::RefCell;
use std::collections::HashMap;
use std::fs;
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use d7y_kubernetes::{Client, is_node_name};
use d7y_snapshotter::agent::{self, COMPLETE_IMAGES, Needs, Request, SOCKET, SlowContainer, VolumeEvent};
use futures_util::stream::{self, StreamExt};
use serde_json::{Value, json};
use tokio::net::{UnixListener, UnixStream};

use super::admission::items;
use super::host::on_host;
use super::status::Status;

/// The least interval between two equal Events of a container.
const EVENT_EVERY: Duration = Duration::from_secs(600);
const MAX_REQUESTS: usize = 32;
/// The pause after the socket has failed.
const RETRY: Duration = Duration::from_secs(5);

pub struct Pods<'a> {
    client: &'a Client,
    status: &'a Status<'a>,
    /// The times of the recent Events, by their subject and reason.
    recorded: RefCell<HashMap<(String, &'static str), Instant>>,
}

impl<'a> Pods<'a> {
    pub fn new(client: &'a Client, status: &'a Status<'a>) -> Self {
        Self { client, status, recorded: RefCell::default() }
    }

    /// Never returns.
    pub async fn serve(&self) {
        let answer = async |stream| {
            if let Err(error) = self.answer(stream).await {
                eprintln!("d7y: cannot answer the snapshotter: {error:#}");
            }
        };
        loop {
            match bind() {
                Ok(listener) => {
                    let accept =
                        async |listener: UnixListener| Some((listener.accept().await.ok()?.0, listener));
                    stream::unfold(listener, accept).for_each_concurrent(MAX_REQUESTS, answer).await;
                }
                Err(error) => {
                    eprintln!("d7y: cannot listen for the snapshotter, so pods get no Events: {error}")
                }
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    async fn answer(&self, mut stream: UnixStream) -> Result<()> {
        let needs = match agent::receive(&mut stream).await? {
            Request::Needs { namespace, pod, image } => {
                ensure!(is_node_name(&namespace) && is_node_name(&pod), "{namespace}/{pod} is no pod's name");
                let namespace = format!("/api/v1/namespaces/{namespace}");
                let pod = format!("{namespace}/pods/{pod}");
                let (namespace, pod) = tokio::try_join!(self.client.get(&namespace), self.client.find(&pod))?;
                let pod = pod.unwrap_or_default();
                self.explain(&namespace, &pod, &image).await;
                needs(&namespace, &pod, &image)
            }
            Request::Report(containers) => self.record(&containers).await.map(|()| Needs::default())?,
            Request::Volume(VolumeEvent { namespace, name, uid, message, reason, is_normal, topic }) => {
                ensure!(is_node_name(&namespace), "{namespace} is no namespace's name");
                let key = (format!("{uid} {topic}"), "Volume");
                if self.is_new(&key) {
                    self.recorded.borrow_mut().insert(key, Instant::now());
                    let pod = json!({ "metadata": { "namespace": namespace, "name": name, "uid": uid } });
                    let kind = if is_normal { "Normal" } else { "Warning" };
                    self.status.event_of(reference(&pod), kind, &reason, &message).await;
                }
                Needs::default()
            }
            Request::VolumeNeeds { namespace, pod, volume } => {
                let mounts_it =
                    |container: &Value| items(&container["volumeMounts"]).any(|it| it["name"] == *volume);
                let pod = self.find("pods", &namespace, &pod).await?;
                Needs { probe_seconds: probe_seconds(&pod, mounts_it), ..Needs::default() }
            }
            Request::Service { namespace, name } => {
                let service = self.find("services", &namespace, &name).await?;
                return Ok(agent::send(&mut stream, &address_of(&service)).await?);
            }
        };
        Ok(agent::send(&mut stream, &needs).await?)
    }

    /// Null if there is no such object.
    async fn find(&self, kind: &str, namespace: &str, name: &str) -> Result<Value> {
        ensure!(is_node_name(namespace) && is_node_name(name), "{namespace}/{name} is not a valid name");
        Ok(self
            .client
            .find(&format!("/api/v1/namespaces/{namespace}/{kind}/{name}"))
            .await?
            .unwrap_or_default())
    }

    /// The snapshotter asks only about an incomplete image, so a pod that wants a complete one is about to wait.
    async fn explain(&self, namespace: &Value, pod: &Value, image: &str) {
        let value = annotation(pod).or(annotation(namespace));
        let (kind, reason, message) = match value {
            None | Some("false") => return,
            Some("true") => (
                "Normal",
                "WaitingForImage",
                format!("Waiting for all of {image}, because of {COMPLETE_IMAGES}."),
            ),
            Some(other) => (
                "Warning",
                "InvalidAnnotation",
                format!("Ignoring {COMPLETE_IMAGES}={other:?}; its value must be true or false."),
            ),
        };
        let Some(uid) = pod["metadata"]["uid"].as_str() else { return };
        let key = (format!("{uid} {image}"), reason);
        if self.is_new(&key) {
            self.recorded.borrow_mut().insert(key, Instant::now());
            self.status.event_of(reference(pod), kind, reason, &message).await;
        }
    }

    fn is_new(&self, key: &(String, &'static str)) -> bool {
        let mut recorded = self.recorded.borrow_mut();
        recorded.retain(|_, at| at.elapsed() < EVENT_EVERY);
        !recorded.contains_key(key)
    }

    async fn record(&self, containers: &[SlowContainer]) -> Result<()> {
        let key = |slow: &SlowContainer| (slow.id.clone(), event(slow).0);
        let new: Vec<_> = containers.iter().filter(|it| self.is_new(&key(it))).collect();
        if new.is_empty() {
            return Ok(());
        }
        let pods = self.status.pods().await.context("cannot list this node's pods")?;
        for slow in new {
            self.recorded.borrow_mut().insert(key(slow), Instant::now());
            if let Some(object) = items(&pods["items"]).find_map(|pod| container_of(pod, &slow.id)) {
                let (reason, message) = event(slow);
                self.status.event_of(object, "Warning", reason, &message).await;
            }
        }
        Ok(())
    }
}

impl Drop for Pods<'_> {
    fn drop(&mut self) {
        let _ = fs::remove_file(on_host(SOCKET));
    }
}

fn bind() -> std::io::Result<UnixListener> {
    let path = on_host(SOCKET);
    // An agent that was killed leaves its socket.
    let _ = fs::remove_file(&path);
    let listener = UnixListener::bind(&path)?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o600)).map(|()| listener)
}

/// The kubelet adds `:latest` to an image without a tag.
fn needs(namespace: &Value, pod: &Value, image: &str) -> Needs {
    let has_image = |container: &Value| {
        container["image"] == image
            || image.strip_suffix(":latest").is_some_and(|name| container["image"] == name)
    };
    Needs {
        complete_images: annotation(namespace) == Some("true"),
        probe_seconds: probe_seconds(pod, has_image),
    }
}

/// The least time after its start at which a probe can kill one of these containers.
fn probe_seconds(pod: &Value, is_meant: impl Fn(&Value) -> bool) -> Option<u64> {
    let containers = ["initContainers", "containers"].into_iter().flat_map(|kind| items(&pod["spec"][kind]));
    let seconds = containers.filter(|container| is_meant(container)).filter_map(|container| {
        // A liveness probe begins only after the startup probe has succeeded.
        let probe = container.get("startupProbe").or(container.get("livenessProbe"))?;
        let [delay, period, failures] = ["initialDelaySeconds", "periodSeconds", "failureThreshold"]
            .map(|key| probe[key].as_u64().unwrap_or(0));
        Some(delay + period * failures.saturating_sub(1))
    });
    seconds.min()
}

/// Only the TCP ports count, because with IPVS all others lead to the node itself.
fn address_of(service: &Value) -> Value {
    let address = service["spec"]["clusterIP"].as_str().and_then(|text| text.parse::<IpAddr>().ok());
    let ports =
        items(&service["spec"]["ports"]).filter(|port| port["protocol"] == "TCP").map(|port| &port["port"]);
    json!({ "address": address, "ports": Vec::from_iter(ports) })
}

fn annotation(object: &Value) -> Option<&str> {
    object["metadata"]["annotations"][COMPLETE_IMAGES].as_str()
}

/// An Event's reference to the container with this id, if the pod has it.
fn container_of(pod: &Value, id: &str) -> Option<Value> {
    let id = format!("containerd://{id}");
    let kinds = [("initContainerStatuses", "initContainers"), ("containerStatuses", "containers")];
    kinds.iter().find_map(|(statuses, kind)| {
        let status = items(&pod["status"][statuses]).find(|status| status["containerID"] == *id)?;
        let mut object = reference(pod);
        object["fieldPath"] = format!("spec.{kind}{{{}}}", status["name"].as_str()?).into();
        Some(object)
    })
}

fn reference(pod: &Value) -> Value {
    let [namespace, name, uid] = ["namespace", "name", "uid"].map(|key| &pod["metadata"][key]);
    json!({ "apiVersion": "v1", "kind": "Pod", "namespace": namespace, "name": name, "uid": uid })
}

fn event(slow: &SlowContainer) -> (&'static str, String) {
    let SlowContainer { waited_seconds, period_seconds, failed_reads, .. } = slow;
    match failed_reads {
        0 => (
            "SlowReads",
            format!(
                "Reads of the container's image waited {waited_seconds} of the last {period_seconds} s for downloads, and its probes count that time. \
                 To download the image before the start, annotate the pod or its namespace with {COMPLETE_IMAGES}=true."
            ),
        ),
        _ => (
            "ReadsFailed",
            format!(
                "{failed_reads} reads of the container's image failed with an I/O error, because their data could not be downloaded. \
                 Run `d7y status` in the node's d7y-node pod."
            ),
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_has_its_cluster_ip_and_tcp_ports() {
        let ports = json!([{ "port": 9000, "protocol": "TCP" }, { "port": 22, "protocol": "UDP" }]);
        for (ip, address) in [("10.96.0.7", json!("10.96.0.7")), ("None", Value::Null)] {
            let service = json!({ "spec": { "clusterIP": ip, "ports": ports } });
            assert_eq!(address_of(&service), json!({ "address": address, "ports": [9000] }));
        }
    }

    #[test]
    fn the_tightest_probe_of_the_images_containers_counts() {
        let probe = |delay, failures| json!({ "initialDelaySeconds": delay, "periodSeconds": 10, "failureThreshold": failures });
        let pod = json!({ "spec": { "containers": [
            { "image": "app:1", "livenessProbe": probe(5, 3) },
            { "image": "app:1", "livenessProbe": probe(60, 3) },
            { "image": "model", "livenessProbe": probe(0, 1), "startupProbe": probe(0, 31) },
            { "image": "job:1", "readinessProbe": probe(0, 1) },
        ] } });
        for (image, expected) in
            [("app:1", Some(25)), ("model:latest", Some(300)), ("job:1", None), ("app:10", None)]
        {
            assert_eq!(
                needs(&Value::Null, &pod, image),
                Needs { complete_images: false, probe_seconds: expected },
                "{image}"
            );
        }
    }
}
