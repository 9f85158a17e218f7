//! One lab of `bench cloud`: its origin, its limited hosts, and the measurement of one row.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read};
use std::net::TcpStream;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::limits::Limits;
use super::origin::{Blobs, REGISTRY_PORT, REPOSITORY, STORAGE_PORT, nginx_config};
use crate::bench::figures::Figure;
use d7y_rig::cluster::{Cluster, Peer};
use d7y_rig::config::TRANSFER_PORT;
use d7y_rig::daemon::Daemon;
use d7y_rig::flows;
use d7y_rig::host::{Host, Link};
use d7y_rig::image::Image;
use d7y_rig::lab::Lab;
use d7y_rig::places::make_dir;
use d7y_rig::usage::Ticks;

/// The size of the content.
pub const MEGABYTES: &str = "MB";
/// The time of the last node.
pub const SECONDS: &str = "s";
/// The content's bytes in that time, divided by the rate of one link.
pub const SHARE: &str = "share of the link";
/// The bytes that have left the origin's host, with headers and repeated packets, divided by the content's.
pub const COPIES: &str = "copies from the origin";
/// The share of the time in which the machine's cores were busy.
pub const CPU_BUSY: &str = "CPU busy";

/// The default of the usual cloud images. BBR would also stay below a pacing limit.
const CONGESTION_CONTROL: &str = "cubic";
const READY: Duration = Duration::from_secs(30);
/// The size of a read, as model loaders and `dd` use it.
const READ_BYTES: usize = 1 << 20;

pub struct Site<'a> {
    pub lab: &'a Lab,
    limits: Limits,
    pub origin: Host,
    pub blobs: Blobs,
    nodes: u8,
}

impl<'a> Site<'a> {
    /// Starts nginx as a registry and as an object store, both with the files below `root`. Its own link has no limit.
    pub fn start(lab: &'a Lab, root: &Path, limits: Limits, blobs: Blobs, nodes: u8) -> Result<Self> {
        let origin = lab.host("origin", Link(None))?;
        origin.use_congestion_control(CONGESTION_CONTROL)?;
        let config = nginx_config(root, origin.address, limits.first_byte(), blobs);
        fs::write(origin.dir.join("nginx.conf"), config)?;
        let mut nginx = origin.command("nginx");
        let nginx =
            lab.start("origin", nginx.args(["-e", "stderr", "-c", "nginx.conf", "-p"]).arg(&origin.dir))?;
        for (port, rate) in [(REGISTRY_PORT, limits.flow()), (STORAGE_PORT, limits.origin_connection())] {
            nginx.wait_ready(READY, || TcpStream::connect((origin.address, port)).is_ok())?;
            flows::limit_each(nginx.pid(), port, rate)?;
        }
        Ok(Self { lab, limits, origin, blobs, nodes })
    }

    /// The registry's host, as image references have it.
    pub fn origin(&self) -> String {
        self.origin.address.to_string()
    }

    /// The object store's host and port, as the URLs of files have them.
    pub fn storage(&self) -> String {
        format!("{}:{STORAGE_PORT}", self.origin.address)
    }

    /// Starts a scheduler and a seed.
    pub fn cluster(&self) -> Result<Cluster<()>> {
        let cluster = Cluster::around(self.lab, ((), self.origin()), None, self.limits.link())?;
        self.limit(&cluster.seed).map(|()| cluster)
    }

    /// Limits each connection to the peer, and waits until the scheduler knows it.
    pub fn limit(&self, peer: &Peer) -> Result<()> {
        self.limit_flows(&peer.host, &peer.service.daemon, TRANSFER_PORT)?;
        peer.wait_connected()
    }

    /// Limits each connection to a daemon's port.
    pub fn limit_flows(&self, host: &Host, daemon: &Daemon, port: u16) -> Result<()> {
        host.use_congestion_control(CONGESTION_CONTROL)?;
        flows::limit_each(daemon.pid(), port, self.limits.flow())
    }

    /// Calls `start` with the name and the link of each node that fetches at once.
    pub fn nodes<N>(&self, prefix: &str, start: impl Fn(&str, Link) -> Result<N>) -> Result<Vec<N>> {
        (1..=self.nodes).map(|number| start(&format!("{prefix}{number}"), self.limits.link())).collect()
    }

    pub fn link(&self) -> Link {
        self.limits.link()
    }

    /// Times `fetch` on all nodes at once, and then passes each result to `check`. The content has `bytes`.
    pub fn measure<N: Sync, T: Send>(
        &self,
        nodes: &[N],
        bytes: u64,
        fetch: impl Fn(&N) -> Result<T> + Sync,
        mut check: impl FnMut(T) -> Result<()>,
    ) -> Result<Vec<Figure>> {
        nix::unistd::sync();
        let (sent, requests) = (self.origin.sent_bytes()?, self.requests()?);
        let (ticks, began, fetch) = (Ticks::now()?, Instant::now(), &fetch);
        let fetched = std::thread::scope(|scope| {
            let threads: Vec<_> = nodes.iter().map(|node| scope.spawn(move || fetch(node))).collect();
            threads
                .into_iter()
                .map(|thread| thread.join().expect("it does not panic"))
                .collect::<Result<Vec<_>>>()
        })?;
        let (seconds, cpu_busy) = (began.elapsed().as_secs_f64(), Ticks::now()?.busy_since(ticks));
        fetched.into_iter().try_for_each(&mut check)?;
        let rate = bytes as f64 / seconds;
        Ok(vec![
            (MEGABYTES, bytes as f64 / 1e6),
            (SECONDS, seconds),
            ("MB/s", rate / 1e6),
            (SHARE, rate / self.limits.link_rate()),
            (COPIES, (self.origin.sent_bytes()? - sent) as f64 / bytes as f64),
            ("requests", (self.requests()? - requests) as f64),
            (CPU_BUSY, cpu_busy),
        ])
    }

    /// The bytes that the origin has sent, with headers.
    pub fn origin_bytes(&self) -> Result<u64> {
        self.origin.sent_bytes()
    }

    /// The number of requests that the registry and the object store have answered.
    pub fn requests(&self) -> Result<usize> {
        Ok(fs::read_to_string(self.origin.dir.join("access.log"))?.lines().count())
    }
}

/// Lays an image out below the stock's `v2`, so that a web server is its registry. It replaces an earlier image with its tag.
pub fn publish(stock: &Lab, image: &Image) -> Result<()> {
    let (repository, config) = (stock.dir().join("v2").join(REPOSITORY), image.id()?);
    let manifests = [&image.tag, &image.digest].map(|name| ("manifests", name, &image.digest));
    let blobs = image.layers.iter().map(|(digest, _)| digest).chain([&config]);
    for (kind, name, digest) in manifests.into_iter().chain(blobs.map(|digest| ("blobs", digest, digest))) {
        make_dir(repository.join(kind))?;
        let link = repository.join(kind).join(name);
        // Releases share layers, and all indexes of a layer have one tag.
        let _ = fs::remove_file(&link);
        symlink(image.blob(digest), link)?;
    }
    Ok(())
}

/// Writes bytes that neither compress nor repeat.
pub fn write_random(path: &Path, bytes: u64) -> Result<File> {
    let mut file = File::create(path).with_context(|| format!("failed to create {}", path.display()))?;
    std::io::copy(&mut File::open("/dev/urandom")?.take(bytes), &mut file)?;
    Ok(file)
}

/// Reads `copy` from its beginning to its end, and fails unless it has the bytes of `original`.
pub fn compare(copy: &Path, original: &Path) -> Result<()> {
    let open = |path: &Path| File::open(path).with_context(|| format!("failed to open {}", path.display()));
    let (mut reader, mut expected) = (BufReader::with_capacity(READ_BYTES, open(copy)?), open(original)?);
    let mut buffer = vec![0; READ_BYTES];
    loop {
        let bytes = reader.fill_buf().with_context(|| format!("failed to read {}", copy.display()))?;
        let length = bytes.len();
        let is_same = match length {
            0 => expected.read(&mut buffer)? == 0,
            _ => expected.read_exact(&mut buffer[..length]).is_ok() && buffer[..length] == *bytes,
        };
        ensure!(is_same, "{} differs from {}", copy.display(), original.display());
        if length == 0 {
            return Ok(());
        }
        reader.consume(length);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    mod privileged {
        use d7y_rig::command::output;
        use d7y_rig::places::Places;

        use super::*;
        use crate::bench::cloud::origin::LOGIN;

        #[test]
        fn a_private_registry_serves_only_the_token_that_it_issues_for_its_login() -> Result<()> {
            let lab = Lab::open(Places::find()?)?;
            for file in ["manifests/v1", "blobs/sha256:1"].map(|name| lab.dir().join("v2/app").join(name)) {
                make_dir(file.parent().context("no parent")?)?;
                fs::write(file, "content")?;
            }
            let limits = Limits::slowed(1, Duration::from_millis(1));
            let site = Site::start(&lab, lab.dir(), limits, Blobs::Private, 1)?;
            let get = |path: &str, options: &[&str]| {
                let mut curl = site.origin.command("curl");
                curl.args(["--disable", "--silent", "--location", "--noproxy", "*"]).args(options);
                output(curl.arg(format!("http://{}/{path}", site.origin())))
            };
            assert!(get("token", &["--include", "--user", "robot:wrong"])?.starts_with("HTTP/1.1 401"));
            let grant = get("token", &["--user", &format!("{}:{}", LOGIN.0, LOGIN.1)])?;
            let grant: serde_json::Value = serde_json::from_str(&grant)?;
            let token = grant["token"].as_str().context("no token")?;
            for path in ["v2/app/manifests/v1", "v2/app/blobs/sha256:1"] {
                let refusal = get(path, &["--include", "--oauth2-bearer", "wrong"])?;
                assert!(
                    refusal.starts_with("HTTP/1.1 401") && refusal.contains("Bearer realm="),
                    "{refusal}"
                );
                assert_eq!(get(path, &["--oauth2-bearer", token])?, "content");
            }
            Ok(())
        }
    }

    #[test]
    fn compare_rejects_changed_short_and_long_copies() -> Result<()> {
        let directory = tempfile::tempdir()?;
        let [original, copy] = ["original", "copy"].map(|name| directory.path().join(name));
        write_random(&original, READ_BYTES as u64 + 2)?;
        let bytes = fs::read(&original)?;
        let mut changed = bytes.clone();
        changed[READ_BYTES + 1] ^= 1;
        let (short, long) = (bytes[..READ_BYTES].to_vec(), [&bytes[..], &[0]].concat());
        for (content, is_same) in [(bytes, true), (changed, false), (short, false), (long, false)] {
            fs::write(&copy, content)?;
            assert_eq!(compare(&copy, &original).is_ok(), is_same);
        }
        Ok(())
    }
}
