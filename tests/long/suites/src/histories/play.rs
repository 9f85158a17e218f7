//! Plays one history on both nodes, and checks each step.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::model::{Expected, Faults, Model, Namespace, Promise};
use super::operator::{Operator, Shared, poll};
use super::site::Site;
use super::step::{Extent, Name, PROBE, Step, Tool};
use super::stock::Stock;
use d7y_rig::client::Nerdctl;
use d7y_rig::daemon::LOOK_AGAIN;
use d7y_rig::lab::Lab;
use d7y_rig::leftovers::mounts_below;
use d7y_rig::node::{Containerd, Snapshotter};
use d7y_rig::registry::Second;

/// After this time, the faults are suspended for an operation that may wait for their end.
const SUSPEND_AFTER: Duration = Duration::from_secs(4);
/// The time from the start of an operation to a restart during it.
const RESTART_AFTER: Duration = Duration::from_millis(100);
const IDLE: Duration = Duration::from_secs(2);

/// A failure names its cause if its message has one of these. A read can only return EIO.
const CAUSES: [&str; 14] = [
    "registry",
    "unavailable",
    "unauthorized",
    "not found",
    "seed",
    "peer",
    "snapshotter.sock",
    "images.sock",
    "no space",
    "disk",
    "input/output error",
    // A container cannot be paused while a read waits.
    "unable to freeze",
    // gRPC clients report a killed daemon with these.
    "error reading from server",
    "transport error",
];

/// The nodes on which a history is played.
pub struct Setting {
    pub containerd: Containerd,
    pub driver: &'static str,
    /// The images have published indexes, so that the seed reads them in ranges.
    pub has_indexes: bool,
    /// The limit for one command, and for the downloads after the faults have ended.
    pub deadline: Duration,
    pub prints_steps: bool,
}

/// The first step at which the d7y node broke a promise.
#[derive(Debug)]
pub struct Difference {
    pub at: usize,
    pub kind: Kind,
    pub details: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    OtherResult,
    Failure,
    UnnamedCause,
    FalseStatus,
    Incomplete,
    Leftovers,
    /// An event or the plain node failed, so the test itself may be at fault.
    Unplayable,
}

impl std::fmt::Display for Kind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::OtherResult => "the nodes give different results",
            Self::Failure => "the step fails only on the d7y node",
            Self::UnnamedCause => "the step fails on the d7y node without naming the cause",
            Self::FalseStatus => "d7y calls an image complete that is not",
            Self::Incomplete => "a download does not finish after the faults have ended",
            Self::Leftovers => "the d7y node keeps more than the plain node",
            Self::Unplayable => "the step could not be played",
        })
    }
}

/// Fails only if the cluster does not start. All steps must be possible.
pub fn play(lab: &Lab, setting: &Setting, history: &[Step]) -> Result<Option<Difference>> {
    let nerdctl = Nerdctl::new(lab.places.nerdctl().context("nerdctl is missing; run cargo xtask setup")?);
    let stock = Stock::build(lab)?;
    let site = Site::start(lab, &stock, &setting.containerd, setting.driver, setting.has_indexes)?;
    let (registry, second) = (site.cluster.registry.name(), Second::start(lab)?);
    let shared = Shared { lab, stock: &stock, nerdctl, registry, second, deadline: setting.deadline };
    let mut player = Player {
        own_mounts: mounts_below(&site.lazy.node.host.dir),
        lazy: Operator::new(&shared, &site.lazy.node, Snapshotter::D7y)?,
        plain: Operator::new(&shared, &site.plain, Snapshotter::Overlayfs)?,
        model: Model::default(),
        shared: &shared,
        overdue: None,
        at: 0,
        site,
    };
    for (at, step) in history.iter().enumerate() {
        let began = Instant::now();
        player.at = at;
        let result = player.take(*step);
        if setting.prints_steps {
            eprintln!("{:>4} {step:<30} {:>5.1} s", at + 1, began.elapsed().as_secs_f64());
        }
        if let Err(error) = result {
            let kind = error.downcast_ref().copied().unwrap_or(Kind::Unplayable);
            let earlier =
                player.overdue.as_ref().map(|it| format!("\nAt step {}, {}", it.at + 1, it.details));
            let details = format!("{error:#}{}", earlier.unwrap_or_default());
            // Pods cannot be removed while they wait for data.
            let _ = player.suspend_faults();
            return Ok(Some(Difference { at, kind, details }));
        }
    }
    Ok(player.overdue.take())
}

struct Player<'a> {
    lazy: Operator<'a>,
    plain: Operator<'a>,
    site: Site<'a>,
    shared: &'a Shared<'a>,
    model: Model,
    /// The mounts that the d7y node has without any image.
    own_mounts: Vec<PathBuf>,
    /// A download that did not finish. The history goes on, because a later step may show what that means for a user.
    overdue: Option<Difference>,
    at: usize,
}

impl Player<'_> {
    fn take(&mut self, step: Step) -> Result<()> {
        let before = self.model.clone();
        let expected = self.model.take(step).context("the step is impossible here")?;
        match step {
            Step::MoveTag(name) => self.site.publish(self.shared.stock, &self.model, name)?,
            Step::WipeSeed => self.site.wipe_seed()?,
            Step::Restart(process) => self.site.restart(process)?,
            Step::Idle => std::thread::sleep(IDLE),
            Step::Settle => self.finish_downloads(&before)?,
            Step::Status(tool, name) => self.check_status(tool, name)?,
            Step::DeleteTag(_) | Step::Registry(_) | Step::Disk(_) => {}
            Step::StopSeed | Step::StartSeed | Step::RestartDuring(_) => {}
            _ => self.compare(step, &before, expected)?,
        }
        self.site.impose(self.model.faults, &self.model.deleted)
    }

    fn compare(&mut self, step: Step, before: &Model, expected: Expected) -> Result<()> {
        if step == Step::Switch {
            self.site.reconfigure(self.model.is_switched)?;
        }
        match (expected.promise, self.perform_on_both(step, before, expected)?) {
            (Promise::Fails, (Err(_), Err(_))) => {}
            (Promise::Fails, (plain, lazy)) => {
                equal(&format!("succeeds: {}", plain.is_ok()), &format!("succeeds: {}", lazy.is_ok()))?;
                anyhow::bail!("the step succeeds on the plain node, and the model says that it fails");
            }
            (_, (Err(error), _)) => return Err(error.context("on the plain node")),
            (Promise::MayFail, (Ok(plain), Err(error))) => {
                let message = format!("{error:#}").to_lowercase();
                if !CAUSES.iter().any(|cause| message.contains(cause)) {
                    return Err(error.context(Kind::UnnamedCause));
                }
                self.finish_downloads(before)?;
                let again = poll(self.shared.deadline, || self.lazy.perform(step, before));
                equal(&plain, &again.context("also after the faults have ended").context(Kind::Failure)?)?;
            }
            (_, (Ok(plain), lazy)) => equal(&plain, &lazy.context(Kind::Failure)?)?,
        }
        if let (Step::Pull(tool, name) | Step::Cancel(tool, name, _), false) =
            (step, expected.promise == Promise::Fails)
        {
            self.add_skipped_blobs(tool.namespace(), name)?;
        }
        match step {
            Step::Read(..) | Step::Write(_) => Ok(()),
            Step::Clear => poll(self.shared.deadline, || self.check_leftovers()).context(Kind::Leftovers),
            _ => {
                let (plain, lazy) = std::thread::scope(|scope| {
                    let plain = &mut self.plain;
                    let plain = scope.spawn(move || plain.inventory());
                    let lazy = self.lazy.inventory();
                    (joined(plain), lazy)
                });
                equal(&plain?, &lazy?)
            }
        }
    }

    /// Plain containerd skips the blob of a layer that it has unpacked, also if it has deleted that blob with an earlier image. It then
    /// cannot save or push the new image. Both nodes are given exactly those blobs, so that later steps have a result to compare.
    fn add_skipped_blobs(&self, namespace: Namespace, name: Name) -> Result<()> {
        let image = self.shared.stock.image(self.model.published(name));
        let present = self.plain.ctr(namespace, &["content", "ls", "-q"])?;
        for (digest, _) in image.layers.iter().filter(|(digest, _)| !present.contains(digest)) {
            [&self.plain, &self.lazy]
                .iter()
                .try_for_each(|node| node.add_blob(namespace, digest, &image.blob(digest)))?;
        }
        Ok(())
    }

    /// Returns the results of the plain node and of the d7y node.
    fn perform_on_both(&mut self, step: Step, before: &Model, expected: Expected) -> Result<Results> {
        let Self { lazy, plain, site, .. } = self;
        std::thread::scope(|scope| {
            let suspend_at = Instant::now() + SUSPEND_AFTER;
            let plain = scope.spawn(|| plain.perform(step, before));
            let lazy = scope.spawn(|| lazy.perform(step, before));
            if let Some(process) = expected.restart {
                std::thread::sleep(RESTART_AFTER);
                site.restart(process)?;
            }
            let plain = joined(plain);
            while matches!(expected.promise, Promise::MayWait | Promise::MayFail) && !lazy.is_finished() {
                if Instant::now() >= suspend_at {
                    site.impose(Faults::default(), &before.deleted)?;
                    break;
                }
                std::thread::sleep(LOOK_AGAIN);
            }
            Ok((plain, joined(lazy)))
        })
    }

    fn suspend_faults(&mut self) -> Result<()> {
        self.site.impose(Faults::default(), &self.model.deleted)
    }

    /// Suspends the faults. Waits until d7y calls all images complete, and containerd has the blobs outside Kubernetes.
    fn finish_downloads(&mut self, model: &Model) -> Result<()> {
        self.suspend_faults()?;
        [&self.plain, &self.lazy].into_iter().try_for_each(Operator::collect_garbage)?;
        let finished = poll(self.shared.deadline, || {
            for image in self.lazy_images()? {
                ensure!(image["present"] == 1.0, "{} is present to {}", image["reference"], image["present"]);
            }
            let blobs = self.lazy.ctr(Namespace::User, &["content", "ls", "-q"])?;
            // containerd also lists the links that stand for blobs which have not arrived.
            let store = self.site.lazy.node.host.dir.join("containerd/root/io.containerd.content.v1.content");
            let is_link = |digest: &str| store.join("blobs").join(digest.replace(':', "/")).is_symlink();
            for ((_, name), held) in
                model.images.iter().filter(|((namespace, _), _)| *namespace == Namespace::User)
            {
                let mut layers = self.shared.stock.image(held.version).layers.iter();
                ensure!(
                    layers.all(|(digest, _)| blobs.contains(digest) && !is_link(digest)),
                    "containerd lacks blobs of {name:?}"
                );
            }
            Ok(())
        });
        if let Err(error) = finished {
            let (kind, details) = (Kind::Incomplete, format!("{:#}", error.context(Kind::Incomplete)));
            self.overdue.get_or_insert(Difference { at: self.at, kind, details });
        }
        Ok(())
    }

    fn lazy_images(&self) -> Result<Vec<Value>> {
        let status: Value = serde_json::from_str(&self.lazy.d7y(&["status", "-o", "json"])?)?;
        status["images"].as_array().cloned().context("d7y status has no list of images")
    }

    fn check_status(&mut self, tool: Tool, name: Name) -> Result<()> {
        let version = self.model.image(tool, name).context("the model has no such image")?.version;
        // The command fails for an image that containerd has unpacked itself.
        let status =
            self.lazy.d7y(&["image", "status", "-o", "json", &self.shared.stock.image(version).digest]);
        if !status.is_ok_and(|text| serde_json::from_str(&text).is_ok_and(|it: Value| it["present"] == 1.0)) {
            return Ok(());
        }
        let claimed = self.model.with_claim(tool, name);
        self.site.impose(claimed.faults, &claimed.deleted)?;
        let model = std::mem::replace(&mut self.model, claimed);
        let probe = [Step::Run(tool, name, PROBE), Step::Read(PROBE, Extent::All), Step::Remove(PROBE)];
        let result = probe.into_iter().try_for_each(|step| self.take(step));
        self.model = model;
        result.map_err(|error| match error.downcast_ref() {
            Some(Kind::Failure) => error.context(Kind::FalseStatus),
            _ => error,
        })
    }

    fn check_leftovers(&self) -> Result<()> {
        for namespace in [Namespace::User, Namespace::Kubernetes] {
            for list in ["containers ls -q", "images ls -q", "content ls -q", "leases ls -q", "snapshots ls"]
            {
                let words: Vec<_> = list.split(' ').collect();
                let (plain, lazy) = (self.plain.ctr(namespace, &words)?, self.lazy.ctr(namespace, &words)?);
                ensure!(
                    lazy.lines().count() <= plain.lines().count(),
                    "ctr {list} in {namespace:?}:\n{lazy}"
                );
            }
            let snapshots = self.lazy.ctr(namespace, &["snapshots", "--snapshotter", "d7y", "ls"])?;
            ensure!(snapshots.lines().count() <= 1, "snapshots in {namespace:?}:\n{snapshots}");
        }
        let (dir, images) = (&self.site.lazy.node.host.dir, self.lazy_images()?);
        ensure!(images.is_empty(), "d7y status lists {images:?}");
        ensure!(mounts_below(dir) == self.own_mounts, "mounts: {:?}", mounts_below(dir));
        let snapshots: Vec<_> = std::fs::read_dir(dir.join("snapshotter/s"))?.flatten().collect();
        ensure!(snapshots.is_empty(), "the snapshotter keeps {snapshots:?}");
        for part in ["layers", "staging"] {
            let kept: Vec<_> = std::fs::read_dir(self.site.lazy.peer.store().join(part))?.flatten().collect();
            ensure!(kept.is_empty(), "the peer keeps {kept:?}");
        }
        Ok(())
    }
}

type Results = (Result<String>, Result<String>);

fn joined<T>(thread: std::thread::ScopedJoinHandle<'_, T>) -> T {
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

fn equal(plain: &str, lazy: &str) -> Result<()> {
    let only_in = |one: &str, other: &str| {
        let lines = one.lines().filter(|line| other.lines().all(|known| known != *line));
        lines.take(4).collect::<Vec<_>>().join("; ")
    };
    if plain == lazy {
        return Ok(());
    }
    let details = anyhow::anyhow!("\n  plain: {}\n  d7y:   {}", only_in(plain, lazy), only_in(lazy, plain));
    Err(details.context(Kind::OtherResult))
}
