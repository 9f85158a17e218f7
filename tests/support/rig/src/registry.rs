//! Debian's docker-registry on the lab's own address, which the lab's hosts are told of nowhere: they ask the counter.

use std::fs::File;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::client::Wanted;
use super::command::{command, output, run};
use super::counter::Counter;
use super::daemon::Daemon;
use super::host::{Host, Link};
use super::image::Image;
use super::lab::Lab;
use super::node::Snapshotter;
use super::places::make_dir;

/// HTTP's own: containerd drops the port from `containerd.io/distribution.source.HOST`, so that a
/// snapshotter that is told nothing else cannot know another one.
const PORT: u16 = 80;

/// docker-registry's own, on an address that no other lab has.
const BEHIND: u16 = 5000;

const READY: Duration = Duration::from_secs(20);

/// A registry that starts empty and ends with the lab.
pub struct Registry {
    pub counter: Counter,
    pub daemon: Daemon,
    pub machine: Host,
    host: String,
    port: u16,
    behind: SocketAddr,
    config: PathBuf,
}

impl Registry {
    /// # Errors
    /// docker-registry cannot be started.
    pub fn start(lab: &Lab) -> Result<Self> {
        Self::start_at(lab, PORT)
    }

    /// At another port than HTTP's own.
    ///
    /// # Errors
    /// As [`Registry::start`].
    pub fn start_at(lab: &Lab, port: u16) -> Result<Self> {
        let behind = SocketAddr::new(lab.address().into(), BEHIND);
        let config = configure(&lab.dir().join("registry"), behind)?;
        let daemon = launch(lab, &config, behind)?;
        let machine = lab.host("registry", Link(None))?;
        let address = (machine.address, port);
        let listener =
            machine.inside(|| TcpListener::bind(address).context("cannot listen as the registry"))?;
        let counter = Counter::start(listener, behind)?;
        let host = machine.address.to_string();
        Ok(Self { counter, daemon, machine, host, port, behind, config })
    }

    /// The `host:port` of docker-registry itself, past the counter.
    pub fn uncounted(&self) -> String {
        self.behind.to_string()
    }

    /// Starts docker-registry again, with all that it stored, after it has ended. The counter stays: while nothing is
    /// behind it, it answers with 502, and bodies that were under way break off.
    ///
    /// # Errors
    /// As [`Registry::start`].
    pub fn restart(&mut self, lab: &Lab) -> Result<()> {
        self.daemon = launch(lab, &self.config, self.behind)?;
        Ok(())
    }

    /// Its host, as containerd notes it: without the port.
    pub fn host(&self) -> &str {
        &self.host
    }

    /// Its host and port, as image references have them.
    pub fn name(&self) -> String {
        match self.port {
            PORT => self.host.clone(),
            port => format!("{}:{port}", self.host),
        }
    }

    /// The argument that makes a peer use plain HTTP at this registry's port.
    pub fn peer_setting(&self) -> String {
        format!("--set=origin.registries=[{{host: \"{}\", scheme: http}}]", self.name())
    }

    /// The argument that makes a seed use this registry's published indexes.
    pub fn index_setting(&self) -> String {
        format!("--set=indexTrust.publishedAt=[{}]", self.name())
    }

    /// Copies an image from an OCI layout, past the counter. Returns the reference for the lab's hosts.
    ///
    /// # Errors
    /// skopeo's.
    pub fn push(&self, layout: &Path, tag: &str, repository: &str) -> Result<String> {
        self.copy(&format!("oci:{}:{tag}", layout.display()), repository, tag)
    }

    /// Pushes an image, and says how to ask for it through d7y.
    ///
    /// # Errors
    /// skopeo's.
    pub fn offer(&self, image: &Image, repository: &str) -> Result<Wanted> {
        let reference = self.push_as(image, repository, &image.tag)?.parse()?;
        Ok(Wanted { reference, snapshotter: Snapshotter::D7y })
    }

    /// As [`Registry::push`], under another tag than the image has in its layout.
    ///
    /// # Errors
    /// skopeo's.
    pub fn push_as(&self, image: &Image, repository: &str, tag: &str) -> Result<String> {
        self.copy(&format!("oci:{}:{}", image.layout.display(), image.tag), repository, tag)
    }

    /// Stores a file as a blob, past the counter. Returns its URL for the lab's hosts.
    ///
    /// # Errors
    /// The registry does not take it.
    pub fn put(&self, file: &Path, repository: &str) -> Result<String> {
        let hash = output(&mut command("sha256sum", [file]))?;
        let digest = format!("sha256:{}", hash.split(' ').next().unwrap_or_default());
        let begun = self.send(&format!("POST /v2/{repository}/blobs/uploads/"), None)?;
        let place = begun.lines().find_map(|line| line.strip_prefix("Location: "));
        let place = place.context("the registry says nowhere to put a blob")?.trim();
        let path = place.splitn(4, '/').nth(3).context("a location without a path")?;
        let joint = if path.contains('?') { '&' } else { '?' };
        let stored = self.send(&format!("PUT /{path}{joint}digest={digest}"), Some(file))?;
        ensure!(stored.contains(" 201 "), "the registry does not take a blob: {stored}");
        Ok(format!("http://{}/v2/{repository}/blobs/{digest}", self.name()))
    }

    /// The head of the answer (distribution specification, "Pushing blobs").
    fn send(&self, what: &str, file: Option<&Path>) -> Result<String> {
        let mut stream = TcpStream::connect(self.behind)?;
        let length = file.map_or(Ok(0), |file| file.metadata().map(|file| file.len()))?;
        let host = self.behind;
        write!(
            stream,
            "{what} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n"
        )?;
        if let Some(file) = file {
            std::io::copy(&mut File::open(file)?, &mut stream)?;
        }
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        Ok(answer)
    }

    fn copy(&self, from: &str, repository: &str, tag: &str) -> Result<String> {
        let to = format!("docker://{}/{repository}:{tag}", self.behind);
        run(&mut command("skopeo", ["copy", "--quiet", "--dest-tls-verify=false", from, &to]))?;
        Ok(format!("{}/{repository}:{tag}", self.name()))
    }
}

/// Another registry, which counts nothing.
pub struct Second {
    pub address: SocketAddr,
    storage: PathBuf,
}

impl Second {
    /// # Errors
    /// As [`Registry::start`].
    pub fn start(lab: &Lab) -> Result<Self> {
        let (address, storage) =
            (SocketAddr::new(lab.address().into(), BEHIND + 1), lab.dir().join("second-registry"));
        launch(lab, &configure(&storage, address)?, address)?;
        Ok(Self { address, storage })
    }

    /// A blob or manifest as it lies on its disk.
    ///
    /// # Errors
    /// It has none of this digest.
    pub fn blob(&self, digest: &str) -> Result<Vec<u8>> {
        std::fs::read(self.blob_file(digest)).with_context(|| format!("the second registry has no {digest}"))
    }

    pub fn blob_file(&self, digest: &str) -> PathBuf {
        let hex = digest.trim_start_matches("sha256:");
        self.storage.join(format!("data/docker/registry/v2/blobs/sha256/{hex:.2}/{hex}/data"))
    }

    /// The digest of the manifest that a tag names.
    ///
    /// # Errors
    /// The registry has no such tag.
    pub fn tagged(&self, repository: &str, tag: &str) -> Result<String> {
        let link =
            format!("data/docker/registry/v2/repositories/{repository}/_manifests/tags/{tag}/current/link");
        std::fs::read_to_string(self.storage.join(link))
            .with_context(|| format!("the second registry has no {repository}:{tag}"))
    }
}

fn configure(storage: &Path, behind: SocketAddr) -> Result<PathBuf> {
    make_dir(storage)?;
    let config = storage.join("config.yml");
    // JSON is YAML; Debian's own configuration switches basic authentication on.
    let text = serde_json::json!({
        "version": 0.1,
        "log": {"level": "warn", "accesslog": {"disabled": true}},
        "storage": {"filesystem": {"rootdirectory": storage.join("data")}, "delete": {"enabled": true}},
        "http": {"addr": behind.to_string()},
    });
    std::fs::write(&config, text.to_string()).context("cannot write the registry's configuration")?;
    Ok(config)
}

fn launch(lab: &Lab, config: &Path, behind: SocketAddr) -> Result<Daemon> {
    let daemon = lab.start("registry", command("docker-registry", ["serve"]).arg(config))?;
    daemon.wait_ready(READY, || TcpStream::connect(behind).is_ok())?;
    Ok(daemon)
}
