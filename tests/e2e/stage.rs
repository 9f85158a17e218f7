//! What every test stands on: a lab of its own, daemons as built from this tree, and waiting.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use d7y_rig::client::{Client, Ctr, Nerdctl, Started, Wanted};
use d7y_rig::cluster::{Cluster, D7yNode, Extra, Peer};
use d7y_rig::command::tail;
use d7y_rig::dice::Dice;
use d7y_rig::host::Link;
use d7y_rig::image::{Data, Image};
use d7y_rig::lab::Lab;
use d7y_rig::leftovers::mounts_below;
use d7y_rig::metrics::Samples;
use d7y_rig::service::Service;

/// Everything that a test waits for comes much sooner on an idle machine.
pub const SOON: Duration = Duration::from_secs(60);

/// Between two looks at something that is waited for.
const LOOK_AGAIN: Duration = Duration::from_millis(20);

/// Runs a test in a lab. Afterwards nothing of the lab may be left, also when the test failed; then
/// the ends of all its logs are shown.
pub fn in_lab(test: impl FnOnce(&Lab) -> Result<()>) -> Result<()> {
    if !nix::unistd::geteuid().is_root() || std::env::var_os("D7Y_TEST_UNPRIVILEGED").is_some() {
        return skipped("root: an end-to-end test makes namespaces and mounts");
    }
    let places = d7y_tests::built().clone();
    let began = Instant::now();
    let lab = Lab::open(places)?;
    let dir = lab.dir().to_path_buf();
    let ended = catch_unwind(AssertUnwindSafe(|| test(&lab)));
    if !matches!(ended, Ok(Ok(()))) {
        show_logs(&dir);
    }
    drop(lab);
    eprintln!("    in the lab for {:.1} s", began.elapsed().as_secs_f64());
    ended.unwrap_or_else(|panic| resume_unwind(panic))?;
    ensure!(mounts_below(&dir).is_empty(), "mounts are left: {:?}", mounts_below(&dir));
    ensure!(!dir.exists(), "{} is left", dir.display());
    Ok(())
}

/// The same orders in each run, so that a failure is of what was changed; `D7Y_ORDER_SEED` asks for others.
pub fn dice() -> Result<Dice> {
    const SEED: &str = "D7Y_ORDER_SEED";
    let seed = match std::env::var(SEED) {
        Ok(seed) => seed.parse().with_context(|| format!("{SEED} is not a number"))?,
        Err(_) => 20261122,
    };
    eprintln!("    {SEED}={seed} gives these orders");
    Ok(Dice::new(seed))
}

/// As [`in_lab`], with the client that people use.
pub fn with_nerdctl(test: impl FnOnce(&Lab, &dyn Client) -> Result<()>) -> Result<()> {
    in_lab(|lab| match lab.places.nerdctl() {
        Some(program) => test(lab, &Nerdctl::new(program)),
        None => skipped("nerdctl, which needs Go"),
    })
}

/// Reports a test as skipped for lack of `what`, and is that test's result.
pub fn skipped(what: &str) -> Result<()> {
    d7y_skip::test(what);
    Ok(())
}

fn show_logs(dir: &Path) {
    for file in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = file.path();
        if path.extension().is_some_and(|extension| extension == "log") {
            let text = std::fs::read(&path).unwrap_or_default();
            eprintln!("--- {}\n{}", path.display(), tail(&String::from_utf8_lossy(&text)));
        }
    }
}

/// Links as fast as the machine is.
pub const UNLIMITED: Link = Link(None);

/// A node named `name` with its daemons' options changed: `KEY=VALUE` each.
///
/// Like a node that only runs pods, it fetches no blobs for containerd. They would add to the bytes that tests count.
pub fn node(
    cluster: &Cluster,
    lab: &Lab,
    name: &str,
    peer: &[&str],
    snapshotter: &[&str],
) -> Result<D7yNode> {
    let snapshotter = options(&[&["containerd.fetchLayersIn=[]"], snapshotter].concat());
    cluster.node(lab, name, UNLIMITED, &Extra { peer: options(peer), snapshotter, ..Extra::default() })
}

/// `KEY=VALUE` as a daemon's command line has it.
pub fn options(settings: &[&str]) -> Vec<String> {
    settings.iter().flat_map(|setting| ["--set".to_owned(), (*setting).to_owned()]).collect()
}

/// Pushes an image, and says how to ask for it through d7y.
pub fn push(cluster: &Cluster, image: &Image) -> Result<Wanted> {
    cluster.registry.offer(image, "app")
}

/// A cluster on unlimited links whose registry has the image.
pub fn serving(lab: &Lab, image: &Image) -> Result<(Cluster, Wanted)> {
    let cluster = Cluster::start(lab, UNLIMITED)?;
    push(&cluster, image).map(|wanted| (cluster, wanted))
}

/// As [`serving`], with an image whose container prints the sum of its `count` files.
pub fn serving_data(lab: &Lab, count: u32, bytes: usize) -> Result<(Data, Cluster, Wanted)> {
    let data = Data::summing(lab, "data", count, bytes)?;
    serving(lab, &data.image).map(|(cluster, wanted)| (data, cluster, wanted))
}

/// Starts a container of an image that the CRI plugin pulls, and returns it with the first line that it prints.
pub fn start(node: &D7yNode, wanted: &Wanted, container: &str) -> Result<(Started, String)> {
    start_with(&Ctr, node, wanted, container)
}

/// As [`start`], with another client.
pub fn start_with(
    client: &dyn Client,
    node: &D7yNode,
    wanted: &Wanted,
    container: &str,
) -> Result<(Started, String)> {
    let started = client.start(&node.node, wanted, container).context(client.name())?;
    let line = started.first_output(SOON).context(client.name())?.line;
    Ok((started, line))
}

/// Checks the first line of a container that [`start`] or [`start_with`] has started.
pub fn printed((started, line): (Started, String), expected: &str) -> Result<Started> {
    ensure!(line == expected, "{} printed {line:?} instead of {expected:?}", started.id);
    Ok(started)
}

/// As [`printed`], for a container whose first line has not been read yet.
pub fn prints(started: &Started, expected: &str) -> Result<()> {
    let line = started.first_output(SOON)?.line;
    ensure!(line == expected, "{} printed {line:?} instead of {expected:?}", started.id);
    Ok(())
}

/// Checks that something has failed, with these words in its message.
pub fn fails_with<T>(result: Result<T>, expected: &str) -> Result<()> {
    let Err(error) = result else { bail!("expected an error with {expected:?}") };
    ensure!(format!("{error:#}").contains(expected), "expected {expected:?}: {error:#}");
    Ok(())
}

/// Stops containerd as systemd does, and starts it with its current configuration.
pub fn restart_containerd(lab: &Lab, node: &mut D7yNode) -> Result<()> {
    node.node.containerd.stop(SOON)?;
    node.node.restart(lab)
}

/// Waits until the node's peer holds the FUSE descriptor: from then on the snapshotter may die.
pub fn wait_parked(node: &D7yNode) -> Result<()> {
    wait_until("the FUSE descriptor is parked", || {
        Ok(metric(&node.peer.service, "d7y_peer_parked_descriptors", &[])? > 0)
    })
}

/// Waits until a look says yes.
pub fn wait_until(what: &str, mut look: impl FnMut() -> Result<bool>) -> Result<()> {
    let deadline = Instant::now() + SOON;
    while !look().with_context(|| what.to_owned())? {
        ensure!(Instant::now() < deadline, "not within {SOON:?}: {what}");
        std::thread::sleep(LOOK_AGAIN);
    }
    Ok(())
}

/// Waits until all data of an image is on a node.
pub fn wait_complete(peer: &Peer, image: &Image) -> Result<()> {
    peer.wait_complete(image, SOON)
}

/// The sum of a metric of a daemon.
pub fn metric(service: &Service, name: &str, labels: &[(&str, &str)]) -> Result<u64> {
    Ok(Samples::of(service.address())?.sum(name, labels) as u64)
}

/// The number of layers that the seed has opened with this outcome.
pub fn opened(cluster: &Cluster, outcome: &str) -> Result<u64> {
    metric(&cluster.seed.service, "d7y_peer_layers_opened_total", &[("outcome", outcome)])
}

/// Bytes of an image's layers that the registry has sent to anybody.
pub fn layer_bytes(cluster: &Cluster, image: &Image) -> u64 {
    let blobs = cluster.registry.counter.total().blobs;
    image.layers.iter().filter_map(|(digest, _)| blobs.get(digest)).map(|blob| blob.body_bytes).sum()
}

/// A cluster whose seed has the image, as a node that is named `warm` left it: other nodes find the
/// indexes at once and miss all data.
pub fn warm(lab: &Lab, image: &Image) -> Result<(Cluster, Wanted, D7yNode)> {
    warm_with(lab, image, &[])
}

/// As [`warm`], with these settings of the node's snapshotter.
pub fn warm_with(lab: &Lab, image: &Image, snapshotter: &[&str]) -> Result<(Cluster, Wanted, D7yNode)> {
    let (cluster, wanted) = serving(lab, image)?;
    let warm = node(&cluster, lab, "warm", &[], snapshotter)?;
    start(&warm, &wanted, "warm").context("on the node that warms the cluster")?.0.end();
    wait_complete(&warm.peer, image)?;
    Ok((cluster, wanted, warm))
}

/// containerd's own client, in the namespace of the containers of [`start`].
pub fn ctr(node: &D7yNode, words: &[&str]) -> Command {
    node.node.of_pods().ctr(words)
}
