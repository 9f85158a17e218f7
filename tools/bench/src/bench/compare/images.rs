//! The rows of `bench compare` that start an image, and then its next release on the same nodes.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use d7y_rig::client::{Client, Cri, Ctr, Reference, Wanted};
use d7y_rig::cluster::Extra;
use d7y_rig::command::run;
use d7y_rig::host::Host;
use d7y_rig::image::Image;
use d7y_rig::node::{Containerd, Node, Snapshotter};
use serde_json::{Value, json};

use super::fleet::{Fleet, NODE, wait_idle};
use super::releases::{Release, Releases};
use super::{Seed, System};
use crate::bench::cloud::image::ten_ranges;
use crate::bench::cloud::site::REPOSITORY;
use crate::bench::dragonfly::PROXY;
use crate::bench::figures::Figure;
use crate::bench::nydus;

/// The usual 16 MiB would leave the scaled layers with only two ranges.
const RANGE_BYTES: u32 = 1 << 20;
const TIMEOUT: Duration = Duration::from_secs(1800);

/// Returns the figures of both releases.
pub fn measure(
    fleet: &Fleet<'_>,
    releases: &Releases,
    system: System,
    seed: Seed,
) -> Result<Vec<Vec<Figure>>> {
    let is_converted = !matches!(system, System::Containerd | System::Dragonfly | System::D7y);
    let rollout = Rollout {
        fleet,
        releases: if is_converted { &releases.converted } else { &releases.original },
        containerd: fleet.site.lab.places.containerd_2().context("containerd 2 is not built; it needs Go")?,
        seed,
    };
    match system {
        System::Containerd => rollout.with_containerd(),
        System::Dragonfly => rollout.with_dragonfly(Snapshotter::Overlayfs, true),
        System::Nydus => rollout.with_dragonfly(Snapshotter::Nydus, true),
        System::NydusOnDemand => rollout.with_dragonfly(Snapshotter::Nydus, false),
        System::NydusAloneWithPrefetch => rollout.with_nydus_alone(true),
        System::NydusAlone => rollout.with_nydus_alone(false),
        _ => rollout.with_d7y(),
    }
}

struct Rollout<'a> {
    fleet: &'a Fleet<'a>,
    releases: &'a [Release],
    containerd: Containerd,
    seed: Seed,
}

impl Rollout<'_> {
    fn with_containerd(&self) -> Result<Vec<Vec<Figure>>> {
        let (lab, mut nodes) = (self.fleet.site.lab, self.plain_nodes()?);
        nodes.iter_mut().try_for_each(|node| node.restart_with(lab, &ten_ranges(RANGE_BYTES)))?;
        self.start(&nodes, None, Snapshotter::Overlayfs, |_| Ok(()))
    }

    fn with_nydus_alone(&self, prefetch: bool) -> Result<Vec<Vec<Figure>>> {
        let (lab, mut nodes) = (self.fleet.site.lab, self.plain_nodes()?);
        nodes.iter_mut().try_for_each(|node| nydus::install(lab, node, &nydus_backend(""), prefetch))?;
        self.start(&nodes, None, Snapshotter::Nydus, |_| Ok(()))
    }

    /// A preheat downloads the image's blobs on the seed, as Dragonfly's manager would have it do.
    fn with_dragonfly(&self, snapshotter: Snapshotter, prefetch: bool) -> Result<Vec<Vec<Figure>>> {
        let site = self.fleet.site;
        let (seed, daemons) = self.fleet.dragonfly(prefetch)?;
        let mut nodes = Vec::new();
        for daemon in daemons {
            let mut node = self.plain_node(daemon.host)?;
            node.use_dragonfly(&site.origin(), PROXY)?;
            if snapshotter == Snapshotter::Nydus {
                nydus::install(site.lab, &mut node, &nydus_backend(PROXY), prefetch)?;
            }
            nodes.push(node);
        }
        self.start(&nodes, Some(&seed.host), snapshotter, |image| {
            let mut curl = seed.host.command("curl");
            curl.args(["--disable", "--silent", "--show-error", "--fail", "--noproxy", "*", "--parallel"]);
            for digest in image.layers.iter().map(|(digest, _)| digest).chain([&image.id()?]) {
                curl.args(["--output", "/dev/null", &format!("{PROXY}/v2/{REPOSITORY}/blobs/{digest}")]);
            }
            run(&mut curl)
        })
    }

    /// For a preheat, another node pulls the image and leaves. It does not run the program, so there is no access trace.
    fn with_d7y(&self) -> Result<Vec<Vec<Figure>>> {
        let (site, cluster) = (self.fleet.site, self.fleet.d7y()?);
        let extra = Extra { containerd: self.containerd.clone(), ..Extra::default() };
        let nodes = site.nodes(NODE, |name, link| {
            let mut node = cluster.node(site.lab, name, link, &extra)?;
            self.fleet.confine(&mut node.peer).map(|()| node.node)
        })?;
        self.start(&nodes, Some(&cluster.seed.host), Snapshotter::D7y, |image| {
            let other = cluster.node(site.lab, &image.tag, site.link(), &extra)?;
            site.limit(&other.peer)?;
            Cri::default().images(&other.node)?;
            let container = Ctr.hold(&other.node, &self.wanted(image, Snapshotter::D7y), "preheat")?;
            wait_idle(&[other.node.host.clone(), cluster.seed.host.clone()])?;
            container.end();
            other.discard()
        })
    }

    /// Times each release from the pull to the program's first output. The containers of the first release keep running.
    fn start(
        &self,
        nodes: &[Node],
        seed: Option<&Host>,
        snapshotter: Snapshotter,
        preheat: impl Fn(&Image) -> Result<()>,
    ) -> Result<Vec<Vec<Figure>>> {
        let hosts: Vec<_> = nodes.iter().map(|node| node.host.clone()).collect();
        // This call waits for a containerd that has just started.
        nodes.iter().try_for_each(|node| Cri::default().images(node).map(drop))?;
        let start = |Release { image, output }: &Release| {
            if self.seed == Seed::Preheated {
                preheat(image)?;
            }
            let wanted = self.wanted(image, snapshotter);
            self.fleet.measure(&hosts, seed, |at| {
                let container = Ctr.start(&nodes[at], &wanted, &image.tag)?;
                let line = container.first_output(TIMEOUT)?.line;
                ensure!(line == *output, "the program printed {line:?} instead of {output:?}");
                Ok(container)
            })
        };
        let started = self.releases.iter().map(start).collect::<Result<Vec<_>>>()?;
        Ok(started.into_iter().map(|(figures, _containers)| figures).collect())
    }

    fn plain_nodes(&self) -> Result<Vec<Node>> {
        let site = self.fleet.site;
        site.nodes(NODE, |name, link| self.plain_node(site.lab.host(name, link)?))
    }

    fn plain_node(&self, host: Host) -> Result<Node> {
        Node::plain(self.fleet.site.lab, host, &self.containerd, &self.fleet.site.origin())
    }

    fn wanted(&self, image: &Image, snapshotter: Snapshotter) -> Wanted {
        let (registry, tag) = (self.fleet.site.origin(), image.tag.clone());
        Wanted { reference: Reference { registry, repository: REPOSITORY.into(), tag }, snapshotter }
    }
}

/// An empty `proxy` is none. With the slowed rates, a read can take longer than the usual timeout of 5 s.
fn nydus_backend(proxy: &str) -> Value {
    let proxy = json!({"url": proxy, "fallback": false});
    json!({"scheme": "http", "timeout": 300, "connect_timeout": 5, "retry_limit": 2, "proxy": proxy})
}
