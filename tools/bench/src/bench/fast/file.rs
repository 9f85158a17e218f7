//! One large file or many small ones: by curl over HTTPS, in each of d7y's ways, and through Dragonfly.
//!
//! The seed reads the origin over HTTP. With TLS between the peers each byte then crosses one encrypted link, as it does with curl.
//! Unless its name or group says otherwise, a download is of files that no peer has. Each is written to the disk and compared.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::Options;
use super::origin::{COMMIT, Origin, Published};
use super::recorder::{Recorder, Step};
use crate::bench::dragonfly::{Dfdaemon, Dragonfly, Settings};
use d7y_rig::cluster::{Cluster, MIRROR, Peer};
use d7y_rig::command::{command, output_within, run};
use d7y_rig::delay::add_round_trip;
use d7y_rig::host::{Host, Link};
use d7y_rig::lab::Lab;
use d7y_rig::places::make_dir;

const CURL: &str = "curl, HTTPS";
const COPY: &str = "cp";
const ENDPOINT: &str = "http://127.0.0.1:4001";
/// Every client reads this many files at once. It is the default of `d7y get`.
const TRANSFERS: usize = 8;
/// A download that hangs fails after this time, so that the other ways are still measured.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(600);
const S3_SECRET: &str = "secret-of-the-benchmark";
const EMPTY_SHA256: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

/// A way to read files through d7y.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Way {
    Get,
    Mount,
    /// The mount that the CSI driver starts for a pod, with a model of the hub
    Volume,
    Proxy,
    Mirror,
    Hub,
    S3,
    /// `d7y get` of files that the node has, beside `cp --reflink=auto`
    Cached,
}

struct Site<'a> {
    lab: &'a Lab,
    cluster: Cluster<()>,
    nodes: [Peer; 2],
    origin: Origin,
    dragonfly: Option<Dfdaemon>,
    output: PathBuf,
}

/// One read of the published files in one way.
struct Reading<'a> {
    site: &'a Site<'a>,
    files: &'a Published,
    is_first: bool,
    recorder: &'a mut Recorder,
}

/// Measures each way with files of these sizes. The recorder gets the errors of the ways that fail.
pub fn round(
    lab: &Lab,
    options: &Options,
    sizes: &[u64],
    round_trip: Option<Duration>,
    recorder: &mut Recorder,
) -> Result<()> {
    let origin = Origin::start(lab, lab.host("web", Link(None))?, sizes.len() == 1)?;
    let web = origin.host.address.to_string();
    let cluster = Cluster::around(lab, ((), web.clone()), None, Link(None))?;
    let mut nodes = [cluster.peer(lab, "first", Link(None))?, cluster.peer(lab, "second", Link(None))?];
    let settings = [
        "proxy.listen=127.0.0.1:4001".to_owned(),
        MIRROR.to_owned(),
        format!("mirror.defaultRegistry={web}"),
        "hub.listen=127.0.0.1:4001".to_owned(),
        format!("hub.endpoint=http://{web}"),
        "s3.listen=127.0.0.1:4001".to_owned(),
        format!("s3.keys=[{{accessKeyId: bench, secretAccessKey: {S3_SECRET}, buckets: [files]}}]"),
        format!(
            "s3.stores=[{{buckets: [files], endpoint: 'http://{web}', accessKeyId: bench, secretAccessKey: {S3_SECRET}}}]"
        ),
    ];
    nodes[0].service.restart_with(lab, &settings.map(|setting| format!("--set={setting}")))?;
    nodes.iter().chain([&cluster.seed]).try_for_each(Peer::wait_connected)?;
    let start = |programs| {
        let settings = Settings { programs, registry: web.clone(), shared_urls: ".*", prefetch: false };
        let (dragonfly, _seed) = Dragonfly::start(lab, settings, lab.host("dfseed", Link(None))?)?;
        dragonfly.node(lab, lab.host("dfnode", Link(None))?).inspect(|_| dragonfly.wait_for_seed())
    };
    let dragonfly = options.dragonfly.clone().filter(|_| lab.is_plaintext).map(start).transpose()?;
    let mut clients = nodes.iter().map(|node| &node.host).chain(dragonfly.iter().map(|other| &other.host));
    round_trip.map_or(Ok(()), |delay| clients.try_for_each(|host| add_round_trip(host, delay)))?;
    let site = Site { lab, cluster, nodes, origin, dragonfly, output: lab.dir().join("output") };
    let group = recorder.group.clone();
    for &way in &options.ways {
        let measured = site.measure(way, sizes, recorder).with_context(|| format!("{group}: {way:?}"));
        recorder.group.clone_from(&group);
        if let Err(error) = measured {
            d7y_rig::interrupt::wait_if_interrupted();
            eprintln!("error: {error:#}");
            recorder.failures.push(format!("{error:#}; logs are kept in {}", lab.save_logs().display()));
        }
    }
    Ok(())
}

impl Site<'_> {
    fn measure(&self, way: Way, sizes: &[u64], recorder: &mut Recorder) -> Result<()> {
        let files = &self.origin.publish(format!("{way:?}").to_lowercase(), sizes)?;
        let before = self.cluster.seed.host.received_bytes()?;
        Reading { site: self, files, is_first: true, recorder }.measure(way)?;
        let received = self.cluster.seed.host.received_bytes()? - before;
        if sizes.len() == 1 {
            // Small files are exempt, because an endpoint may read them from the origin itself.
            ensure!(
                received >= files.bytes / 2,
                "it bypassed the cluster: the seed received {received} bytes"
            );
        } else if way != Way::Cached {
            recorder.group += ", second read";
            Reading { site: self, files, is_first: false, recorder }.measure(way)?;
        }
        Ok(std::fs::remove_dir_all(&files.directory)?)
    }
}

impl Reading<'_> {
    fn measure(&mut self, way: Way) -> Result<()> {
        let Self { site, files: Published { name, .. }, .. } = *self;
        let (node, web) = (&site.nodes[0].host, site.origin.host.address);
        let url = format!("http://{web}/files/{name}/");
        self.curl(CURL, node, &["-k"], &format!("https://{web}/files/{name}/*.bin"))?;
        let mut both = |names: [&'static str; 2], args: &[&str], urls: &str| {
            self.curl(names[0], node, args, urls)?;
            site.dragonfly.iter().try_for_each(|other| self.curl(names[1], &other.host, args, urls))
        };
        match way {
            Way::Get => self.get(&url),
            Way::Cached => self.cached(&url),
            Way::Mount => self.mounted("d7y mount", |directory| {
                download(site.nodes[0].d7y(site.lab, &["mount", "--recursive", &url])?.arg(directory))
            }),
            Way::Volume => self.mounted("d7y volume", |directory| publish_volume(site, name, directory)),
            Way::Proxy => both(["d7y proxy", "Dragonfly's proxy"], &["-x", ENDPOINT], &format!("{url}*.bin")),
            Way::Mirror => both(
                ["d7y mirror", "Dragonfly's mirror"],
                &[],
                &format!("{ENDPOINT}/v2/{name}/blobs/sha256:*"),
            ),
            Way::Hub => {
                let urls = format!("{ENDPOINT}/bench/{name}/resolve/{COMMIT}/*.bin");
                self.curl("d7y hub endpoint", node, &["--location"], &urls)
            }
            Way::S3 => {
                let (user, hash) =
                    (format!("bench:{S3_SECRET}"), format!("x-amz-content-sha256: {EMPTY_SHA256}"));
                let args = ["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", &user, "-H", &hash];
                self.curl("d7y S3 gateway", node, &args, &format!("{ENDPOINT}/files/{name}/*.bin"))
            }
        }
    }

    fn get(&mut self, url: &str) -> Result<()> {
        let Self { site, files, .. } = *self;
        let get = |node: &Peer| download(node.get(site.lab, url, &site.output)?.arg("--recursive"));
        self.time("d7y get", CURL, || get(&site.nodes[0]))?;
        if self.is_first {
            self.time("d7y get, peers have it", CURL, || get(&site.nodes[1]))?;
        }
        // dfget cannot list a directory of a web server.
        let (Some(other), [digest]) = (&site.dragonfly, &files.digests[..]) else { return Ok(()) };
        let (file, mut dfget) = (format!("{digest}.bin"), other.dfget());
        dfget.arg(format!("{url}{file}")).arg("-O").arg(site.output.join(&file));
        self.time("Dragonfly's dfget", CURL, || run(&mut dfget))
    }

    fn cached(&mut self, url: &str) -> Result<()> {
        let Self { site, files, .. } = *self;
        let get = || download(site.nodes[0].get(site.lab, url, &site.output)?.arg("--recursive"));
        empty(&site.output).and_then(|()| get())?;
        let mut copy = command("cp", ["--reflink=auto", "-rT"]);
        self.time(COPY, COPY, || download(copy.args([&files.directory, &site.output])))?;
        self.time("d7y get, the node has it", COPY, get)
    }

    /// Times a new mount together with a copy of its files, because a user waits for both.
    fn mounted(&mut self, name: &'static str, mount: impl FnOnce(&Path) -> Result<()>) -> Result<()> {
        let Self { site, files, is_first, .. } = *self;
        let directory = site.nodes[0].host.dir.join(format!("{}-{is_first}", files.name));
        make_dir(&directory)?;
        let each = files.digests.len().div_ceil(TRANSFERS);
        let script = format!(r#"cd "$0" && ls | xargs -P {TRANSFERS} -n {each} cp -t "$1""#);
        let mut copy = command("sh", ["-c", &script]);
        copy.args([&directory, &site.output]);
        let copied = self.time(name, CURL, || mount(&directory).and_then(|()| download(&copy)));
        copied.and(run(command("umount", ["--lazy"]).arg(&directory)))
    }

    /// One curl downloads all files. In `urls`, `*` stands for a file's sha256.
    fn curl(&mut self, name: &'static str, host: &Host, args: &[&str], urls: &str) -> Result<()> {
        let (list, output) = (self.site.lab.dir().join("urls"), self.site.output.display());
        let entry =
            |hex: &String| format!("url = \"{}\"\noutput = \"{output}/{hex}.bin\"\n", urls.replace('*', hex));
        std::fs::write(&list, self.files.digests.iter().map(entry).collect::<String>())?;
        let mut curl = host.command("curl");
        curl.args(["-fsS", "--fail-early", "--parallel", "--parallel-immediate", "--parallel-max"]);
        curl.arg(TRANSFERS.to_string()).args(args).args(["--no-progress-meter", "--config"]).arg(list);
        self.time(name, CURL, || download(&curl))
    }

    /// `work` puts the files into the output directory. Its time counts only if every byte is right.
    fn time(
        &mut self,
        name: &'static str,
        baseline: &'static str,
        work: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        let Site { cluster, nodes, origin, dragonfly, output, .. } = self.site;
        let peers = nodes.iter().chain([&cluster.seed]).map(|peer| &peer.service.daemon);
        let others = [&cluster.scheduler.daemon, &origin.nginx];
        let daemons: Vec<_> =
            peers.chain(others).chain(dragonfly.iter().map(|other| &other.daemon)).collect();
        let step = Step { name, baseline: (name != baseline).then_some(baseline), bytes: self.files.bytes };
        empty(output)?;
        self.recorder.time(step, &daemons, Some(&nodes[0]), work)?;
        let compared = run(command("diff", ["-rq"]).args([&self.files.directory, output]));
        compared
            .inspect_err(|_| self.recorder.discard_last())
            .with_context(|| format!("{name}: the files differ"))
    }
}

/// Runs the command that the CSI driver runs for a pod. It gives up when its input is closed.
fn publish_volume(site: &Site<'_>, name: &str, directory: &Path) -> Result<()> {
    let (source, endpoint) = (format!("hf://bench/{name}"), format!("http://{}", site.origin.host.address));
    let (input, mut request) = std::io::pipe()?;
    writeln!(request, "{}", json!({"access": {"location": {"source": source, "endpoint": endpoint}}}))?;
    let mut mount = site.nodes[0].d7y(site.lab, &["mount", "--volume", "-"])?;
    let ended = mount.arg(directory).stdin(input).output()?;
    ensure!(ended.status.success(), "{}", String::from_utf8_lossy(&[ended.stdout, ended.stderr].concat()));
    Ok(())
}

fn download(client: &Command) -> Result<()> {
    output_within(client, DOWNLOAD_TIMEOUT).map(drop)
}

fn empty(directory: &Path) -> Result<()> {
    if directory.exists() {
        std::fs::remove_dir_all(directory)?;
    }
    make_dir(directory)
}
