//! The addresses of Kubernetes Services. A node does not use the cluster's DNS, so d7y's agent on it asks the API server.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use http::Uri;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::time::{Instant, timeout};

use crate::net::MAX_RECORD_BYTES;

/// Only root can create or use it.
const AGENT_SOCKET: &str = "/run/d7y-agent.sock";
const AGENT_TIMEOUT: Duration = Duration::from_secs(3);
/// As long as the cluster's DNS lets clients keep an answer. An older one is used only while the agent does not answer, and never a local one.
const FRESH_FOR: Duration = Duration::from_secs(30);
const MAX_KNOWN: usize = 1024;

/// By name and namespace.
static KNOWN: Mutex<BTreeMap<(String, String), SharedLookup>> = Mutex::new(BTreeMap::new());

/// Its lock lets parallel connections share one request.
type SharedLookup = Arc<tokio::sync::Mutex<ServiceLookup>>;

#[derive(Default)]
struct ServiceLookup {
    service: Service,
    asked: Option<Instant>,
}

/// It has no address if the Service is missing or headless.
#[derive(Default, Deserialize)]
struct Service {
    address: Option<IpAddr>,
    ports: Vec<u16>,
}

pub(in crate::net) fn is_service(host: &str) -> bool {
    name_and_namespace(host).is_some()
}

/// `None` unless the URL names a Service with a cluster IP, and one of its TCP ports.
pub(super) async fn address_of(uri: &Uri) -> Option<SocketAddr> {
    let key = name_and_namespace(uri.host()?)?;
    let port = uri.port_u16().unwrap_or(if uri.scheme_str() == Some("http") { 80 } else { 443 });
    let entry = {
        let mut all = KNOWN.lock();
        if all.len() >= MAX_KNOWN {
            all.pop_first();
        }
        all.entry(key.clone()).or_default().clone()
    };
    let mut known = entry.lock().await;
    if known.service.address.is_none() || known.asked.is_none_or(|at| at.elapsed() >= FRESH_FOR) {
        if let Ok(Ok(service)) = timeout(AGENT_TIMEOUT, ask_agent(&key.0, &key.1)).await {
            known.service = service;
        } else {
            // With IPVS, a port that the Service has dropped would lead to this machine.
            known.service.address.take_if(|address| !matches!(super::is_local(*address), Ok(false)));
        }
        known.asked = Some(Instant::now());
    }
    known.service.ports.contains(&port).then_some(SocketAddr::new(known.service.address?, port))
}

/// Other cluster domains are left out, because they cannot be told from public names.
fn name_and_namespace(host: &str) -> Option<(String, String)> {
    let host = host.trim_end_matches('.').to_ascii_lowercase();
    let labels = host.strip_suffix(".cluster.local").unwrap_or(&host).strip_suffix(".svc")?;
    let (name, namespace) = labels.split_once('.').filter(|(_, namespace)| !namespace.contains('.'))?;
    Some((name.to_owned(), namespace.to_owned()))
}

async fn ask_agent(name: &str, namespace: &str) -> io::Result<Service> {
    let (mut stream, mut answer) = (UnixStream::connect(AGENT_SOCKET).await?, Vec::new());
    let request = json!({ "service": { "namespace": namespace, "name": name } });
    stream.write_all(request.to_string().as_bytes()).await?;
    stream.shutdown().await?;
    stream.take(MAX_RECORD_BYTES as u64).read_to_end(&mut answer).await?;
    Ok(serde_json::from_slice(&answer)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_of_services_go_to_the_agent() {
        for host in ["minio.team.svc", "MinIO.team.svc.cluster.local."] {
            assert_eq!(name_and_namespace(host), Some(("minio".into(), "team".into())));
        }
        for host in ["team.svc", "pod.minio.team.svc", "minio.team.svc.example.com", "minio.team"] {
            assert!(!is_service(host), "{host}");
        }
    }
}
