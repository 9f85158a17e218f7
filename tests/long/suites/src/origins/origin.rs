//! Starts the hosts and listeners of a case's origin in a lab.

use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use d7y_rig::daemon::LOOK_AGAIN;
use d7y_rig::host::{Host, Link};
use d7y_rig::lab::Lab;

use super::case::{Case, PLAIN_AT_ONCE, Route};
use super::content::{Content, FILE};
use super::ledger::{Entry, Ledger};
use super::server::{STORAGE, Server};

const HTTP_PORT: u16 = 80;
/// The registry's port behind nginx.
const UPSTREAM_PORT: u16 = 5000;
const NGINX_READY: Duration = Duration::from_secs(60);
/// The longest wait for responses to begin or end. The case goes on after it.
const LEDGER_WAIT: Duration = Duration::from_secs(10);

/// Accepts connections until it is dropped.
pub struct Origin {
    server: Arc<Server>,
    listeners: Vec<TcpListener>,
    /// The registry's address, without a port.
    pub host: String,
    pub file_url: String,
}

impl Origin {
    pub fn start(lab: &Lab, case: &Case, content: &Content) -> Result<Self> {
        let registry = lab.host("registry", Link(None))?;
        let storage = match case.route {
            Route::Redirect { is_own_host: false, .. } | Route::RedirectToCache { is_own_host: false } => {
                Some(lab.host("storage", Link(None))?)
            }
            _ => None,
        };
        let storage_host = storage.as_ref().unwrap_or(&registry).address.to_string();
        let server = Arc::new(Server::new(case.clone(), content.clone(), storage_host));
        let (host, folder) =
            (registry.address, if case.route == Route::Bucket { STORAGE } else { "/files/" });
        let file_url = format!("http://{host}{folder}{FILE}");
        let mut origin = Self { server, listeners: Vec::new(), host: host.to_string(), file_url };
        let has_nginx = matches!(case.route, Route::Nginx | Route::NginxCache);
        origin.listen(&registry, if has_nginx { UPSTREAM_PORT } else { HTTP_PORT })?;
        storage.map_or(Ok(()), |storage| origin.listen(&storage, HTTP_PORT))?;
        if has_nginx {
            origin.server.name_client(host.into(), "nginx");
            start_nginx(lab, &registry, case.route)?;
        }
        Ok(origin)
    }

    /// Lets the ledger name a client by its host's name.
    pub fn introduce(&self, client: &Host) {
        self.server.name_client(client.address.into(), &client.name);
    }

    /// Returns the ledger once the open responses have ended, so that a second download counts in full.
    pub fn drained_ledger(&self) -> Ledger {
        self.ledger_when(|entries| entries.iter().all(|entry| entry.ended.is_some()))
    }

    /// Waits until as many responses are arriving as one pull requests at once.
    pub fn wait_until_busy(&self) {
        let is_arriving = |entry: &&Entry| entry.ended.is_none() && entry.sent_bytes > 0;
        self.ledger_when(|entries| entries.iter().filter(is_arriving).count() >= PLAIN_AT_ONCE);
    }

    /// See [`Server::repair`].
    pub fn repair(&self) {
        self.server.repair();
    }

    fn ledger_when(&self, is_ready: impl Fn(&[Entry]) -> bool) -> Ledger {
        let deadline = Instant::now() + LEDGER_WAIT;
        loop {
            let ledger = self.server.ledger();
            if is_ready(&ledger.entries) || Instant::now() > deadline {
                return ledger;
            }
            std::thread::sleep(LOOK_AGAIN);
        }
    }

    fn listen(&mut self, host: &Host, port: u16) -> Result<()> {
        let listener = host.inside(|| {
            // The bytes in the send buffer of a cancelled response would count as sent.
            std::fs::write("/proc/sys/net/ipv4/tcp_notsent_lowat", "16384")?;
            Ok(TcpListener::bind((host.address, port))?)
        })?;
        self.listeners.push(listener.try_clone()?);
        let server = self.server.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let server = server.clone();
                std::thread::spawn(move || server.serve(stream));
            }
        });
        Ok(())
    }
}

impl Drop for Origin {
    fn drop(&mut self) {
        for listener in &self.listeners {
            // This makes `accept` fail, which ends the listener's thread.
            let _ = rustix::net::shutdown(listener, rustix::net::Shutdown::Read);
        }
    }
}

fn start_nginx(lab: &Lab, host: &Host, route: Route) -> Result<()> {
    let (dir, address) = (host.dir.display(), SocketAddr::from((host.address, HTTP_PORT)));
    let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
    let temporary = temporary.map(|kind| format!("{kind}_temp_path {dir}/nginx-temp;")).concat();
    let cache = if route == Route::NginxCache { "proxy_cache blobs; proxy_cache_valid 200 1d;" } else { "" };
    let pass = format!("proxy_pass http://{}:{UPSTREAM_PORT};", host.address);
    let text = format!(
        "daemon off; master_process off; user root; pid {dir}/nginx.pid; events {{}}
        http {{
            access_log off; {temporary} proxy_cache_path {dir}/nginx-cache keys_zone=blobs:1m;
            server {{
                listen {address};
                location / {{ {pass} }}
                location ~ /(blobs|files)/ {{ {pass} {cache} }}
            }}
        }}"
    );
    let config = host.dir.join("nginx.conf");
    std::fs::write(&config, text)?;
    let nginx =
        lab.start("nginx", host.command("/usr/sbin/nginx").args(["-e", "stderr", "-c"]).arg(config))?;
    nginx.wait_ready(NGINX_READY, || TcpStream::connect(address).is_ok())
}
