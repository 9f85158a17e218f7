//! One large file: by curl over HTTPS, through each of d7y's endpoints, and through Dragonfly.
//!
//! The seed reads the origin over HTTP. With TLS between the peers each byte then crosses one encrypted link, as it does with curl.
//! Unless its name says otherwise, a download is of a file that no peer has. Each is written to the disk and compared.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use d7y_peer_client::LocalClient;
use d7y_proto::local::{self, GetFile};

use super::Options;
use super::recorder::{Recorder, Step};
use crate::bench::dragonfly::{Dfdaemon, Dragonfly, Settings};
use d7y_rig::client::block_on;
use d7y_rig::cluster::{Cluster, MIRROR, Peer};
use d7y_rig::command::{command, run};
use d7y_rig::daemon::Daemon;
use d7y_rig::delay::add_round_trip;
use d7y_rig::host::{Host, Link};
use d7y_rig::image::noise;
use d7y_rig::lab::Lab;
use d7y_rig::places::make_dir;

const CURL: &str = "curl, HTTPS";
const COPY: &str = "cp";
const ENDPOINT: &str = "http://127.0.0.1:4001";
const READY_WITHIN: Duration = Duration::from_secs(30);
const S3_SECRET: &str = "secret-of-the-benchmark";
const EMPTY_SHA256: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

/// A way to download a file through d7y.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Way {
    Get,
    Proxy,
    Mirror,
    Mount,
    S3,
    /// `d7y get` of a file that the node has, beside `cp --reflink=auto`
    Cached,
    /// 1,000 files of 1 KiB through the peer's socket, so that the seconds are milliseconds per file
    Small,
}

struct Site<'a> {
    lab: &'a Lab,
    cluster: Cluster,
    nodes: [Peer; 2],
    web: Host,
    nginx: Daemon,
    dragonfly: Option<Dfdaemon>,
    source: PathBuf,
    output: PathBuf,
    bytes: u64,
}

pub fn round(
    lab: &Lab,
    options: &Options,
    round_trip: Option<Duration>,
    recorder: &mut Recorder,
) -> Result<()> {
    let (cluster, web) = (Cluster::start(lab, Link(None))?, lab.host("web", Link(None))?);
    let mut nodes = [cluster.peer(lab, "first", Link(None))?, cluster.peer(lab, "second", Link(None))?];
    let settings = [
        "proxy.listen=127.0.0.1:4001".to_owned(),
        MIRROR.to_owned(),
        format!("mirror.defaultRegistry={}", cluster.registry.name()),
        "s3.listen=127.0.0.1:4001".to_owned(),
        format!("s3.keys=[{{accessKeyId: bench, secretAccessKey: {S3_SECRET}, buckets: [files]}}]"),
        format!(
            "s3.stores=[{{buckets: [files], endpoint: 'http://{}', accessKeyId: bench, secretAccessKey: {S3_SECRET}}}]",
            web.address
        ),
    ];
    nodes[0].service.restart_with(lab, &settings.map(|setting| format!("--set={setting}")))?;
    nodes.iter().chain([&cluster.seed]).try_for_each(Peer::wait_connected)?;
    let start = |programs| {
        let settings =
            Settings { programs, registry: cluster.registry.name(), shared_urls: ".*", prefetch: false };
        let (dragonfly, _seed) = Dragonfly::start(lab, settings, lab.host("dfseed", Link(None))?)?;
        dragonfly.node(lab, lab.host("dfnode", Link(None))?).inspect(|_| dragonfly.wait_for_seed())
    };
    let dragonfly = options.dragonfly.clone().filter(|_| lab.is_plaintext).map(start).transpose()?;
    let mut clients = nodes.iter().map(|node| &node.host).chain(dragonfly.iter().map(|other| &other.host));
    round_trip.map_or(Ok(()), |delay| clients.try_for_each(|host| add_round_trip(host, delay)))?;
    let (nginx, source, output) = (nginx(lab, &web)?, web.dir.join("source"), lab.dir().join("output"));
    let site = Site { lab, cluster, nodes, web, nginx, dragonfly, source, output, bytes: options.mib << 20 };
    options.ways.iter().try_for_each(|way| {
        let before = site.cluster.seed.host.received_bytes()?;
        site.measure(*way, recorder)?;
        let received = site.cluster.seed.host.received_bytes()? - before;
        ensure!(
            *way == Way::Small || received >= site.bytes / 2,
            "{way:?} bypassed the cluster: the seed received {received} bytes"
        );
        Ok(())
    })
}

impl Site<'_> {
    fn measure(&self, way: Way, recorder: &mut Recorder) -> Result<()> {
        let path = self.publish(way)?;
        let (first, url) = (&self.nodes[0], format!("http://{}/{path}", self.web.address));
        let mut time = |name, download: &mut Command| self.time(name, CURL, download, recorder);
        time(CURL, &mut self.curl(&first.host, &["-k", &format!("https://{}/{path}", self.web.address)]))?;
        let mut both = |names: [&'static str; 2], args: &[&str]| {
            time(names[0], &mut self.curl(&first.host, args))?;
            self.dragonfly.iter().try_for_each(|other| time(names[1], &mut self.curl(&other.host, args)))
        };
        match way {
            Way::Get => self.get(&url, recorder),
            Way::Cached => self.cached(&url, recorder),
            Way::Small => self.small(recorder),
            Way::Proxy => both(["d7y proxy", "Dragonfly's proxy"], &["-x", ENDPOINT, &url]),
            Way::Mirror => {
                let blob = self.cluster.registry.put(&self.source, "files")?;
                let path = blob.find("/v2/").map_or("", |at| &blob[at..]);
                both(["d7y mirror", "Dragonfly's mirror"], &[&format!("{ENDPOINT}{path}")])
            }
            Way::S3 => {
                let (user, hash) =
                    (format!("bench:{S3_SECRET}"), format!("x-amz-content-sha256: {EMPTY_SHA256}"));
                let args = [
                    "--aws-sigv4",
                    "aws:amz:us-east-1:s3",
                    "--user",
                    &user,
                    "-H",
                    &hash,
                    &format!("{ENDPOINT}/{path}"),
                ];
                time("d7y S3 gateway", &mut self.curl(&first.host, &args))
            }
            Way::Mount => {
                let directory = first.host.dir.join("mounted");
                make_dir(&directory)?;
                run(first.d7y(self.lab, &["mount", &url])?.arg(&directory))?;
                let mut copy = command("dd", ["bs=1M", "status=none"]);
                copy.args(
                    [("if", &directory.join("Mount.bin")), ("of", &self.output)]
                        .map(|(name, path)| format!("{name}={}", path.display())),
                );
                time("d7y mount", &mut copy).and(run(&mut command("umount", [&directory])))
            }
        }
    }

    fn get(&self, url: &str, recorder: &mut Recorder) -> Result<()> {
        for (name, node) in ["d7y get, no peer has it", "d7y get, peers have it"].into_iter().zip(&self.nodes)
        {
            self.time(name, CURL, &mut node.get(self.lab, url, &self.output)?, recorder)?;
        }
        let Some(other) = &self.dragonfly else { return Ok(()) };
        self.time("Dragonfly's dfget", CURL, other.dfget().args([url, "-O"]).arg(&self.output), recorder)
    }

    fn cached(&self, url: &str, recorder: &mut Recorder) -> Result<()> {
        let mut get = self.nodes[0].get(self.lab, url, &self.output)?;
        run(&mut get)?;
        std::fs::remove_file(&self.output)?;
        self.time(
            COPY,
            COPY,
            command("cp", ["--reflink=auto"]).args([&self.source, &self.output]),
            recorder,
        )?;
        self.time("d7y get, the node has it", COPY, &mut get, recorder)
    }

    fn small(&self, recorder: &mut Recorder) -> Result<()> {
        let publish = |number| {
            let content = noise(number, 1024);
            std::fs::write(self.lab.dir().join("small"), &content)?;
            Ok((self.cluster.registry.put(&self.lab.dir().join("small"), "files")?, content))
        };
        let files = (0..1000).map(publish).collect::<Result<Vec<_>>>()?;
        for (name, node) in
            [("1 KiB, no peer has it", 0), ("1 KiB, peers have it", 1), ("1 KiB, the node has it", 0)]
        {
            let (node, step) = (&self.nodes[node], Step { name, baseline: None, bytes: 1000 << 10 });
            recorder.time(step, &[&node.service.daemon], || block_on(read_each(node, &files)))?;
        }
        Ok(())
    }

    /// Writes a new file, because peers would reuse the pieces of an earlier one. Returns its path at the web server.
    fn publish(&self, way: Way) -> Result<String> {
        // The proxy's default rule selects files by their extension.
        let path = format!("files/{way:?}.bin");
        let published = self.web.dir.join(&path);
        make_dir(published.parent().unwrap_or(Path::new(".")))?;
        let mut file = File::create(&published)?;
        std::io::copy(&mut File::open("/dev/urandom")?.take(self.bytes), &mut file)?;
        // The validators of a file that changed a moment ago are too weak for sharing.
        file.set_modified(SystemTime::now() - Duration::from_secs(3600))?;
        run(command("ln", ["-f"]).arg(&published).arg(&self.source))?;
        Ok(path)
    }

    fn time(
        &self,
        name: &'static str,
        baseline: &'static str,
        download: &mut Command,
        recorder: &mut Recorder,
    ) -> Result<()> {
        let peers = self.nodes.iter().chain([&self.cluster.seed]).map(|peer| &peer.service.daemon);
        let daemons = peers.chain([&self.nginx]).chain(self.dragonfly.iter().map(|other| &other.daemon));
        let step = Step { name, baseline: (name != baseline).then_some(baseline), bytes: self.bytes };
        recorder.time(step, &daemons.collect::<Vec<_>>(), || run(download))?;
        run(&mut command("cmp", [&self.source, &self.output]))?;
        Ok(std::fs::remove_file(&self.output)?)
    }

    fn curl(&self, host: &Host, args: &[&str]) -> Command {
        let mut curl = host.command("curl");
        curl.arg("-fsS").args(args).arg("-o").arg(&self.output);
        curl
    }
}

/// `files` has the URL and the content of each.
async fn read_each(peer: &Peer, files: &[(String, Vec<u8>)]) -> Result<()> {
    let client = LocalClient::new(peer.socket());
    for (url, content) in files {
        let file = Some(local::File { url: url.clone(), ..local::File::default() });
        let (progress, whole) =
            client.get_file(GetFile { file, ..GetFile::default() }, READY_WITHIN, READY_WITHIN).await?;
        let mut bytes = Vec::new();
        whole.context("a small file did not arrive")?.take(progress.bytes_total).read_to_end(&mut bytes)?;
        ensure!(bytes == *content, "{url} arrived with other bytes");
    }
    Ok(())
}

fn nginx(lab: &Lab, host: &Host) -> Result<Daemon> {
    let certificate = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=web -keyout key.pem -out web.pem";
    run(command("openssl", certificate.split(' ')).current_dir(&host.dir))?;
    // Small files are shared only if their ETag is no date.
    let config = "daemon off; master_process off; pid nginx.pid; events {}
        http { access_log off; sendfile on; expires 1h; add_header Last-Modified '';
        server { listen 80; listen 443 ssl; root .; ssl_protocols TLSv1.3;
        ssl_conf_command Ciphersuites TLS_AES_128_GCM_SHA256; ssl_certificate web.pem; ssl_certificate_key key.pem; } }";
    std::fs::write(host.dir.join("nginx.conf"), config)?;
    let mut nginx = host.command("nginx");
    let nginx = lab.start("nginx", nginx.args(["-e", "stderr", "-c", "nginx.conf", "-p"]).arg(&host.dir))?;
    nginx.wait_ready(READY_WITHIN, || std::net::TcpStream::connect((host.address, 443)).is_ok())?;
    Ok(nginx)
}
