//! The rows of `bench cloud` that download a model's files.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::Result;

use super::site::{Site, compare, write_random};
use crate::bench::figures::Figure;
use d7y_rig::cluster::{Cluster, Peer};
use d7y_rig::command::{command, run};
use d7y_rig::host::Host;
use d7y_rig::lab::Lab;
use d7y_rig::places::make_dir;

/// aria2 allows at most 16 connections for a file. Four files at once can fill the link.
pub const ARIA2: &str = "--no-conf --quiet -Z -j4 -x16 -s16 -k1M --file-allocation=none -d";
const GRACE: Duration = Duration::from_secs(10);

/// A directory of files in a public bucket.
pub struct Model {
    name: &'static str,
    directory: PathBuf,
    files: Vec<String>,
    bytes: u64,
}

#[derive(Clone, Copy)]
pub enum Reader {
    Get,
    /// Reads one file after the other, as vLLM does.
    Mount,
}

impl Model {
    /// Writes `count` files of `bytes` each.
    pub fn make(stock: &Lab, name: &'static str, count: u32, bytes: u64) -> Result<Self> {
        let directory = stock.dir().join(name);
        make_dir(&directory)?;
        let files: Vec<_> =
            (1..=count).map(|number| format!("model-{number:05}-of-{count:05}.safetensors")).collect();
        for file in &files {
            // The validators of a file that changed a moment ago are too weak for sharing.
            write_random(&directory.join(file), bytes)?
                .set_modified(SystemTime::now() - Duration::from_secs(3600))?;
        }
        Ok(Self { name, directory, files, bytes: u64::from(count) * bytes })
    }

    pub fn with_aria2(&self, site: &Site<'_>) -> Result<Vec<Figure>> {
        let hosts = site.nodes("node", |name, link| site.lab.host(name, link))?;
        let fetch = |host: &Host| {
            let (output, urls) = (host.dir.join("model"), self.urls(site));
            run(host.command("aria2c").args(ARIA2.split(' ')).arg(&output).args(urls)).map(|()| output)
        };
        site.measure(&hosts, self.bytes, fetch, |output| self.check_and_remove(&output))
    }

    /// Measures nodes in a new cluster. With `again`, they then leave, and other nodes are measured too.
    pub fn with_d7y(&self, site: &Site<'_>, reader: Reader, again: bool) -> Result<Vec<Vec<Figure>>> {
        let cluster = site.cluster()?;
        let measure = |prefix| {
            let nodes = site.nodes(prefix, |name, link| cluster.peer(site.lab, name, link))?;
            nodes.iter().try_for_each(|node| site.limit(node))?;
            let fetch = |node: &Peer| self.fetch(site, node, reader);
            let figures = site.measure(&nodes, self.bytes, fetch, |output| match reader {
                Reader::Get => self.check_and_remove(&output),
                Reader::Mount => run(&mut command("umount", [output])),
            })?;
            nodes.iter().try_for_each(leave).map(|()| figures)
        };
        ["first"].into_iter().chain(again.then_some("later")).map(measure).collect()
    }

    /// Downloads the files on a node that then leaves, so that only the seed has them.
    pub fn bring_to_seed(&self, site: &Site<'_>, cluster: &Cluster<()>) -> Result<()> {
        let node = cluster.peer(site.lab, "first", site.link())?;
        site.limit(&node)?;
        self.check_and_remove(&self.fetch(site, &node, Reader::Get)?)?;
        leave(&node)
    }

    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub fn urls(&self, site: &Site<'_>) -> Vec<String> {
        self.files.iter().map(|file| self.url(site) + file).collect()
    }

    /// Returns the node's directory of the files. A mount's bytes are checked by the read that is timed.
    pub fn fetch(&self, site: &Site<'_>, node: &Peer, reader: Reader) -> Result<PathBuf> {
        let (url, output) = (self.url(site), node.host.dir.join("model"));
        match reader {
            Reader::Get => run(node.get(site.lab, &url, &output)?.arg("--recursive"))?,
            Reader::Mount => {
                run(node.d7y(site.lab, &["mount", &url])?.arg(&output))?;
                self.check(&output)?;
            }
        }
        Ok(output)
    }

    fn url(&self, site: &Site<'_>) -> String {
        format!("http://{}/{}/", site.storage(), self.name)
    }

    pub fn check(&self, output: &Path) -> Result<()> {
        self.files.iter().try_for_each(|file| compare(&output.join(file), &self.directory.join(file)))
    }

    fn check_and_remove(&self, output: &Path) -> Result<()> {
        self.check(output)?;
        Ok(std::fs::remove_dir_all(output)?)
    }
}

fn leave(node: &Peer) -> Result<()> {
    node.service.daemon.stop(GRACE)?;
    Ok(std::fs::remove_dir_all(node.store())?)
}
