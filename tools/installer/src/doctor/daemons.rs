//! Whether the node's daemons run, agree on their sockets, and are well.

use std::io;
use std::net::SocketAddr;
use std::path::Path;

use d7y_command::http;
use tokio::net::UnixStream;
use tokio::time::timeout;

use super::check::{Check, Fix};
use super::network::TIMEOUT;
use super::settings::Settings;

pub async fn check(settings: &Settings) -> Vec<Check> {
    let Settings { peer, snapshotter, .. } = settings;
    let mut checks = vec![socket("peer.socket", "d7y-peer", &peer.local.socket).await];
    if settings.mounts() {
        checks.push(socket("snapshotter.socket", "d7y-snapshotter", &snapshotter.socket).await);
        if snapshotter.peer.socket != peer.local.socket {
            let (looks, is) = (snapshotter.peer.socket.display(), peer.local.socket.display());
            let detail =
                format!("the snapshotter connects to the peer at {looks}, but the peer listens at {is}");
            let fix = settings.set_snapshotter(format!("peer.socket: {is}"));
            checks.push(Check::failed("peer.socket", detail, fix));
        }
    }
    if let Some(address) = peer.observability.listen.first() {
        checks.push(health("peer.health", "d7y-peer", *address).await);
    }
    if let Some(address) = snapshotter.metrics.listen.filter(|_| settings.mounts()) {
        checks.push(health("snapshotter.health", "d7y-snapshotter", address).await);
    }
    checks
}

async fn socket(name: &'static str, unit: &str, path: &Path) -> Check {
    let shown = path.display();
    let (problem, fix) = match timeout(TIMEOUT, UnixStream::connect(path)).await {
        Ok(Ok(_)) => return Check::ok(name, format!("{shown} answers")),
        Ok(Err(error)) if error.kind() == io::ErrorKind::PermissionDenied => {
            return Check::warning(
                name,
                format!("not checked: only root can connect to {shown}"),
                Fix::sudo(),
            );
        }
        Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => {
            (format!("the daemon is not listening ({error})"), start(unit))
        }
        Ok(Err(error)) => (error.to_string(), start(unit)),
        Err(_) => ("no answer".to_owned(), Fix::run(format!("systemctl restart {unit}"))),
    };
    Check::failed(name, format!("{shown}: {problem}"), fix)
}

async fn health(name: &'static str, unit: &str, address: SocketAddr) -> Check {
    let address = http::reachable(address);
    match http::get(address, "/healthy").await {
        Ok(answer) if answer.status == 200 => {
            Check::ok(name, format!("http://{address}/healthy reports no problem"))
        }
        Ok(answer) => Check::failed(
            name,
            answer.body.trim().replace('\n', "; "),
            Fix::run(format!(
                "journalctl -u {unit} -n 50  # docs/how-to/troubleshoot.md explains each problem"
            )),
        ),
        Err(error) => Check::failed(name, format!("http://{address}/healthy: {error:#}"), start(unit)),
    }
}

/// A daemon that cannot start says why in its log.
pub fn start(unit: &str) -> Fix {
    Fix::run(format!("systemctl start {unit} || journalctl -u {unit} -n 20"))
}
