//! The rows of `bench compare` that start an image: for the first time, and then its next release or on new nodes.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use d7y_rig::client::{Client, Cri, Ctr, Reference, Started, Wanted};
use d7y_rig::cluster::Extra;
use d7y_rig::command::run;
use d7y_rig::host::{Host, Link};
use d7y_rig::image::Image;
use d7y_rig::node::{Containerd, Node, Snapshotter};
use serde_json::{Value, json};

use super::fleet::{Fleet, NODE, wait_idle};
use super::releases::Release;
use super::systems::{Seed, System, Work};
use crate::bench::cloud::image::ten_ranges;
use crate::bench::cloud::origin::{Blobs, LOGIN, REPOSITORY, encoded_login, token};
use crate::bench::dragonfly::PROXY;
use crate::bench::figures::Figure;
use crate::bench::nydus::{self, Prefetch};
use crate::bench::rollout::cache_blobs;

/// containerd's ranges at the cloud's full rates. Scaled layers have shorter ones, down to 1 MiB.
const RANGE_BYTES: u32 = 16 << 20;
const TIMEOUT: Duration = Duration::from_secs(1800);

/// Returns the figures of each work.
pub fn measure(
    fleet: &Fleet<'_>,
    releases: &[Release],
    (system, seed): (System, Seed),
    works: &[Work],
) -> Result<Vec<Vec<Figure>>> {
    let containerd =
        fleet.site.lab.places.containerd_2().context("containerd 2 is not built; it needs Go")?;
    let rollout = Rollout { fleet, releases, containerd, seed, works };
    let tuned = ten_ranges((RANGE_BYTES / fleet.slowdown).max(1 << 20)) + "  max_concurrent_unpacks = 4\n";
    match system {
        System::Warm => rollout.with_containerd(&tuned, |node| {
            rollout.run(node, &releases[0], Snapshotter::Overlayfs, "earlier").map(Started::end)
        }),
        System::ContainerdDefault => rollout.with_containerd("", |_| Ok(())),
        System::Containerd => rollout.with_containerd(&tuned, |_| Ok(())),
        System::Dragonfly => rollout.with_dragonfly(None),
        System::Nydus => rollout.with_dragonfly(Some(Prefetch::All)),
        System::NydusOnDemand => rollout.with_dragonfly(Some(Prefetch::Off)),
        System::NydusListedShared => rollout.with_dragonfly(Some(Prefetch::Listed)),
        System::NydusAloneWithPrefetch => rollout.with_nydus_alone(Prefetch::All),
        System::NydusAlone => rollout.with_nydus_alone(Prefetch::Off),
        System::NydusListed => rollout.with_nydus_alone(Prefetch::Listed),
        _ => rollout.with_d7y(),
    }
}

struct Rollout<'a> {
    fleet: &'a Fleet<'a>,
    releases: &'a [Release],
    containerd: Containerd,
    seed: Seed,
    works: &'a [Work],
}

impl Rollout<'_> {
    fn with_containerd(
        &self,
        settings: &str,
        prepare: impl Fn(&Node) -> Result<()>,
    ) -> Result<Vec<Vec<Figure>>> {
        let lab = self.fleet.site.lab;
        let node = |name: &str, link| {
            let mut node = self.plain_node(lab.host(name, link)?)?;
            node.restart_with(lab, settings)?;
            prepare(&node).map(|()| node)
        };
        self.start(node, None, Snapshotter::Overlayfs, |_| Ok(()))
    }

    fn with_nydus_alone(&self, prefetch: Prefetch) -> Result<Vec<Vec<Figure>>> {
        let lab = self.fleet.site.lab;
        let node = |name: &str, link| {
            let mut node = self.plain_node(lab.host(name, link)?)?;
            nydus::install(lab, &mut node, &self.nydus_backend(""), prefetch).map(|()| node)
        };
        self.start(node, None, Snapshotter::Nydus, |_| Ok(()))
    }

    /// Without `nydus`, containerd pulls. A preheat downloads the image's blobs on the seed, as Dragonfly's manager would have it do.
    fn with_dragonfly(&self, nydus: Option<Prefetch>) -> Result<Vec<Vec<Figure>>> {
        let site = self.fleet.site;
        let (dragonfly, seed) = self.fleet.dragonfly(nydus != Some(Prefetch::Off))?;
        let node = |name: &str, link| {
            let mut node = self.plain_node(self.fleet.dfdaemon(&dragonfly, name, link)?.host)?;
            node.use_dragonfly(&site.origin(), PROXY)?;
            if let Some(prefetch) = nydus {
                nydus::install(site.lab, &mut node, &self.nydus_backend(PROXY), prefetch)?;
            }
            Ok(node)
        };
        self.start(
            node,
            Some(&seed.host),
            nydus.map_or(Snapshotter::Overlayfs, |_| Snapshotter::Nydus),
            |image| {
                let mut curl = seed.host.command("curl");
                curl.args([
                    "--disable",
                    "--silent",
                    "--show-error",
                    "--fail",
                    "--noproxy",
                    "*",
                    "--parallel",
                ]);
                if self.is_private() {
                    curl.args(["--oauth2-bearer", &token()]);
                }
                for digest in image.layers.iter().map(|(digest, _)| digest).chain([&image.id()?]) {
                    curl.args(["--output", "/dev/null", &format!("{PROXY}/v2/{REPOSITORY}/blobs/{digest}")]);
                }
                run(&mut curl)
            },
        )
    }

    /// For a preheat, another node pulls the image and leaves. It does not run the program, so there is no access trace.
    fn with_d7y(&self) -> Result<Vec<Vec<Figure>>> {
        let site = self.fleet.site;
        let trust = self.releases[0].prepared.trust(&site.origin());
        let cluster = self.fleet.d7y(trust.as_ref().map_or(&[], |trust| trust))?;
        let extra = Extra { containerd: self.containerd.clone(), ..Extra::default() };
        let node = |name: &str, link| {
            let mut node = cluster.node(site.lab, name, link, &extra)?;
            self.fleet.confine(&mut node.peer).map(|()| node.node)
        };
        self.start(node, Some(&cluster.seed.host), Snapshotter::D7y, |image| {
            let other = cluster.node(site.lab, &image.tag, site.link(), &extra)?;
            site.limit(&other.peer)?;
            let container =
                Ctr.hold(&other.node, &self.pull(&other.node, image, Snapshotter::D7y)?, "preheat")?;
            wait_idle(&[other.node.host.clone(), cluster.seed.host.clone()])?;
            container.end();
            other.discard()
        })
    }

    /// Times each work from the pull to the program's first output. Earlier containers keep running.
    fn start(
        &self,
        node: impl Fn(&str, Link) -> Result<Node>,
        seed: Option<&Host>,
        snapshotter: Snapshotter,
        preheat: impl Fn(&Image) -> Result<()>,
    ) -> Result<Vec<Vec<Figure>>> {
        let (mut nodes, mut results, mut containers) = (Vec::new(), Vec::new(), Vec::new());
        for &work in self.works {
            if work != Work::NextRelease {
                nodes = self.fleet.nodes(if work == Work::Image { NODE } else { "new" }, &node)?;
                // This call waits for a containerd that has just started.
                nodes.iter().try_for_each(|node| Cri::default().images(node).map(drop))?;
            }
            let release = &self.releases[usize::from(work == Work::NextRelease)];
            let image = &release.prepared.image;
            if self.seed == Seed::Preheated && work != Work::NewNode {
                preheat(image)?;
            }
            if work != Work::NewNode {
                release.tags().try_for_each(cache_blobs)?;
            }
            let hosts: Vec<_> = nodes.iter().map(|node| node.host.clone()).collect();
            let (figures, started) = self
                .fleet
                .measure(&hosts, seed, |at| self.run(&nodes[at], release, snapshotter, &image.tag))?;
            results.push(figures);
            containers.extend(started);
        }
        Ok(results)
    }

    /// Returns at the program's first output.
    fn run(&self, node: &Node, release: &Release, snapshotter: Snapshotter, name: &str) -> Result<Started> {
        let container = Ctr.start(node, &self.pull(node, &release.prepared.image, snapshotter)?, name)?;
        let (line, output) = (container.first_output(TIMEOUT)?.line, &release.output);
        ensure!(line.starts_with(output), "the program printed {line:?} instead of {output:?}");
        Ok(container)
    }

    fn plain_node(&self, host: Host) -> Result<Node> {
        Node::plain(self.fleet.site.lab, host, &self.containerd, &self.fleet.site.origin())
    }

    /// Pulls the image if the node lacks it, with an image pull secret if it is private.
    fn pull(&self, node: &Node, image: &Image, snapshotter: Snapshotter) -> Result<Wanted> {
        let (registry, tag) = (self.fleet.site.origin(), image.tag.clone());
        let wanted =
            Wanted { reference: Reference { registry, repository: REPOSITORY.into(), tag }, snapshotter };
        let cri = Cri { secret: self.is_private().then_some(LOGIN), if_not_present: true, ..Cri::default() };
        cri.pull(node, &wanted).map(|()| wanted)
    }

    fn is_private(&self) -> bool {
        self.fleet.site.blobs == Blobs::Private
    }

    /// An empty `proxy` is none. With the slowed rates, a read can take longer than the usual timeout of 5 s.
    fn nydus_backend(&self, proxy: &str) -> Value {
        let (proxy, auth) = (json!({"url": proxy, "fallback": false}), self.is_private().then(encoded_login));
        json!({"scheme": "http", "auth": auth, "timeout": 300, "connect_timeout": 5, "retry_limit": 2, "proxy": proxy})
    }
}
