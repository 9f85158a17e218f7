//! Registries with quotas, with a storage, or behind nginx. Plain containerd and d7y each pull a large image and then a small one.
//!
//! Each connection to the registry is so slow that d7y has a reason to use ranges. Requests and bytes are counted at the origin.

use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use d7y_rig::client::{Client, Wanted};
use d7y_rig::cluster::Cluster;
use d7y_rig::command::command;
use d7y_rig::counter::{Answer, Asked, BlobTraffic, Counter};
use d7y_rig::image::{Content, assemble, busybox};
use d7y_rig::lab::Lab;
use d7y_rig::node::{Node, Snapshotter};
use http::StatusCode;
use http::header::{LOCATION, RETRY_AFTER};
use tokio::sync::Semaphore;

use crate::images::{STAY, noise};
use crate::stage::{SOON, UNLIMITED, node, push, wait_complete, with_nerdctl};
use crate::tar::Tar;

const LAYER_BYTES: usize = 64 << 20;
/// One connection needs 21 s for the layer.
const BYTES_PER_SECOND: u64 = 3 << 20;
const WINDOW: Duration = Duration::from_secs(60);
const MAX_COPIES: f64 = 1.05;

#[derive(Clone, Copy)]
enum Setup {
    /// The registry redirects requests for blobs to another server.
    Storage,
    /// It sends this many blobs at once, and answers further requests for blobs with the status.
    Connections(usize, StatusCode),
    /// It answers this many requests in each [`WINDOW`], and the others with 429 and `Retry-After`.
    Requests(usize),
    /// nginx stands before it, with these directives for blobs.
    Nginx(&'static str),
}

/// The server that clients ask, and what it has seen.
struct Front {
    setup: Setup,
    behind: SocketAddr,
    connections: Arc<Semaphore>,
    most_connections: AtomicUsize,
    /// The start of the window, and its requests.
    window: Mutex<(Instant, usize)>,
}

#[test]
fn a_registry_that_redirects_sees_one_request_for_a_blob() -> Result<()> {
    compare(Setup::Storage)
}

#[test]
fn four_connections_are_enough() -> Result<()> {
    compare(Setup::Connections(4, StatusCode::TOO_MANY_REQUESTS))
}

mod nightly {
    use super::*;

    #[test]
    fn a_cold_nginx_cache_costs_one_copy() -> Result<()> {
        compare(Setup::Nginx("proxy_cache blobs; proxy_cache_valid 200 1d;"))
    }

    #[test]
    fn an_nginx_proxy_costs_one_copy() -> Result<()> {
        compare(Setup::Nginx(""))
    }

    #[test]
    fn a_quota_of_requests_is_enough() -> Result<()> {
        compare(Setup::Requests(60))
    }

    #[test]
    fn other_limits_on_connections_are_enough() -> Result<()> {
        compare(Setup::Connections(4, StatusCode::SERVICE_UNAVAILABLE))?;
        compare(Setup::Connections(2, StatusCode::TOO_MANY_REQUESTS))
    }
}

fn compare(setup: Setup) -> Result<()> {
    with_nerdctl(|lab, client| {
        let cluster = Cluster::start(lab, UNLIMITED)?;
        let (registry, behind) = (&cluster.registry.counter, start_behind(lab, &cluster, setup)?);
        let origin = if matches!(setup, Setup::Storage | Setup::Nginx(_)) { &behind } else { registry };
        let base = crate::images::tar(&busybox(lab, "base")?, ".")?;
        let plain = Node::start(lab, lab.host("plain", UNLIMITED)?, None)?;
        let lazy = node(&cluster, lab, "node", &[], &[])?;
        lazy.peer.wait_connected()?;
        cluster.seed.wait_connected()?;
        // Each has its own layer, so that a cache is cold for both.
        for (seed, snapshotter, node) in
            [(1, Snapshotter::Overlayfs, &plain), (2, Snapshotter::D7y, &lazy.node)]
        {
            let tar = Tar::default().file(b"noise", &noise(seed, LAYER_BYTES)).end();
            let layers = [Content::Tar(&base), Content::Tar(&tar)];
            let large = assemble(lab, &format!("large{seed}"), &STAY, &layers)?;
            let small = assemble(lab, &format!("small{seed}"), &STAY, &layers[..1])?;
            let is_lazy = matches!(snapshotter, Snapshotter::D7y);
            let front = Arc::new(Front::new(setup, behind.address));
            let (rule, rate) = (front.clone(), if is_lazy { BYTES_PER_SECOND } else { 8 * BYTES_PER_SECOND });
            registry.set_rule(Some(Arc::new(move |asked| rule.answer(asked, rate))));
            if matches!(setup, Setup::Storage) {
                behind.set_rule(Some(Arc::new(move |_| Answer::Paced(rate, None))));
            }
            for image in [&large, &small] {
                let wanted = Wanted { snapshotter, ..push(&cluster, image)? };
                run(client, node, &wanted).with_context(|| format!("{} on {}", image.tag, node.host.name))?;
            }
            if is_lazy {
                wait_complete(&lazy.peer, &large)?;
            }
            let (layer, bytes) = &large.layers[1];
            let [asked, sent] =
                [registry, origin].map(|it| it.total().blobs.get(layer).copied().unwrap_or_default());
            front.check(asked, sent, *bytes, is_lazy)?;
        }
        Ok(())
    })
}

fn run(client: &dyn Client, node: &Node, wanted: &Wanted) -> Result<()> {
    client.pull(node, wanted)?;
    client.start(node, wanted, &wanted.reference.tag)?.first_output(SOON).map(drop)
}

/// Starts the counter that is the storage, or that nginx reads from.
fn start_behind(lab: &Lab, cluster: &Cluster, setup: Setup) -> Result<Counter> {
    let machine = &cluster.registry.machine;
    let listener = machine.inside(|| {
        // The bytes in the send buffer of a cancelled response would count as sent.
        std::fs::write("/proc/sys/net/ipv4/tcp_notsent_lowat", "16384")?;
        Ok(TcpListener::bind((machine.address, 0))?)
    })?;
    // A busy machine reads in bursts, for which the kernel would grow a receive buffer far beyond what this rate needs.
    cluster.seed.host.inside(|| Ok(std::fs::write("/proc/sys/net/ipv4/tcp_rmem", "4096 131072 262144")?))?;
    let behind = Counter::start(listener, cluster.registry.uncounted().parse()?)?;
    let Setup::Nginx(directives) = setup else { return Ok(behind) };
    let (dir, to, address) = (lab.dir().display(), behind.address, SocketAddr::from((lab.address(), 5080)));
    let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
    let temporary = temporary.map(|kind| format!("{kind}_temp_path {dir}/nginx-temp;")).concat();
    let config = lab.dir().join("nginx.conf");
    let text = format!(
        "daemon off; master_process off; user root; pid {dir}/nginx.pid; events {{}}
        http {{
            access_log off; {temporary} proxy_cache_path {dir}/nginx-cache keys_zone=blobs:1m;
            server {{
                listen {address};
                location / {{ proxy_pass http://{to}; }}
                location ~ /blobs/ {{ proxy_pass http://{to}; {directives} }}
            }}
        }}"
    );
    std::fs::write(&config, text)?;
    let nginx = lab.start("nginx", command("/usr/sbin/nginx", ["-e", "stderr", "-c"]).arg(config))?;
    nginx.wait_ready(SOON, || TcpStream::connect(address).is_ok())?;
    cluster.registry.counter.forward_to(address);
    Ok(behind)
}

impl Front {
    fn new(setup: Setup, behind: SocketAddr) -> Self {
        let connections = Arc::new(Semaphore::new(Self::limit(setup)));
        let (most_connections, window) = (AtomicUsize::new(0), Mutex::new((Instant::now(), 0)));
        Self { setup, behind, connections, most_connections, window }
    }

    fn limit(setup: Setup) -> usize {
        if let Setup::Connections(count, _) = setup { count } else { 1000 }
    }

    fn answer(&self, asked: &Asked, rate: u64) -> Answer {
        if let Setup::Requests(most) = self.setup {
            let mut window = self.window.lock().expect("no holder panics");
            *window =
                if window.0.elapsed() < WINDOW { (window.0, window.1 + 1) } else { (Instant::now(), 1) };
            if window.1 > most {
                let seconds = WINDOW.saturating_sub(window.0.elapsed()).as_secs() + 1;
                return Answer::Refuse(StatusCode::TOO_MANY_REQUESTS, vec![(RETRY_AFTER, seconds.into())]);
            }
        }
        match (self.setup, self.connections.clone().try_acquire_owned()) {
            _ if asked.blob.is_none() => Answer::Pass,
            (Setup::Storage, _) => {
                let to = format!("http://{}{}?signed", self.behind, asked.path).parse().expect("it is ASCII");
                Answer::Refuse(StatusCode::TEMPORARY_REDIRECT, vec![(LOCATION, to)])
            }
            (Setup::Connections(_, status), Err(_)) => Answer::Refuse(status, Vec::new()),
            (_, permit) => {
                let open = Self::limit(self.setup) - self.connections.available_permits();
                self.most_connections.fetch_max(open, Ordering::Relaxed);
                Answer::Paced(rate, permit.ok().map(Arc::new))
            }
        }
    }

    /// `asked` is the large layer's traffic at the registry's address, and `sent` that at the server which has its bytes.
    fn check(&self, asked: BlobTraffic, sent: BlobTraffic, bytes: u64, is_lazy: bool) -> Result<()> {
        let copies = sent.body_bytes as f64 / bytes as f64;
        let row = format!(
            "{}: {copies:.3} copies in {} requests, {} at the registry's address, {} at once",
            if is_lazy { "d7y" } else { "containerd" },
            sent.requests,
            asked.requests,
            self.most_connections.load(Ordering::Relaxed)
        );
        eprintln!("    {row}");
        let has_right_requests = match self.setup {
            Setup::Nginx(_) => sent.requests == 1,
            _ if !is_lazy => true,
            Setup::Storage => asked.requests == 1 && sent.requests > 1,
            Setup::Connections(..) | Setup::Requests(_) => sent.requests > 1,
        };
        ensure!((1.0..=MAX_COPIES).contains(&copies) && has_right_requests, row);
        Ok(())
    }
}
