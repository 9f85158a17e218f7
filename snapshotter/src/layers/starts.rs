//! Why the last starts took as long as they did: what was waited for between the first Prepare of an image and the
//! reads of its containers.
//!
//! In memory only and bounded: the last [`MAX_IMAGES`] images and [`MAX_STARTS`] containers; of each container the reads
//! of its first [`WINDOW`], counted, and the [`MAX_WAITS`] slowest one by one. Reads that the kernel or the disk answers
//! are not seen: nobody waited for them.

use std::collections::{HashSet, VecDeque};
use std::mem::discriminant;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant, SystemTime};

use d7y_proto::local::Source;
use d7y_proto::observe::Vitals;
use d7y_types::{ByteRange, RequestId, Sha256Digest};
use parking_lot::Mutex;

use crate::config::Rootfs;
use crate::layers::Backing;

/// Images whose pulls are remembered.
const MAX_IMAGES: usize = 64;
/// Prepares of an image this long after the one before belong to another pull.
const PULL_PAUSE: Duration = Duration::from_secs(60);
/// Containers whose starts are remembered.
const MAX_STARTS: usize = 64;
/// Reads of a start that are remembered one by one.
pub const MAX_WAITS: usize = 16;
/// Reads this long after the container's Prepare still belong to its start.
const WINDOW: Duration = Duration::from_secs(120);

/// What is remembered. Cheap where nothing was missing.
#[derive(Debug, Default)]
pub struct Starts {
    images: Mutex<VecDeque<Pull>>,
    starts: Mutex<VecDeque<Start>>,
    /// Starts that may still be within their window. While it is 0, a read takes no lock.
    open: AtomicUsize,
    /// The cold starts that are remembered no more. Taken after `starts`.
    earlier: Mutex<ColdCounts>,
}

/// The numbers of cold starts by their time, as `Vitals` has them.
pub type ColdCounts = [u64; Vitals::COLD_START_CLASSES];

/// The Prepares of an image's layers, until containerd had them all.
#[derive(Debug, Clone)]
pub struct Pull {
    manifest: Sha256Digest,
    pub began: Instant,
    pub steps: Vec<Step>,
    /// Its time, until a container has started from it.
    unspent: Option<Duration>,
}

/// The start of one container.
#[derive(Debug, Clone)]
pub struct Start {
    /// containerd's key of the container's snapshot: `namespace/number/name`.
    pub container: String,
    pub reference: String,
    pub manifest: Sha256Digest,
    pub layers: HashSet<Sha256Digest>,
    pub at: SystemTime,
    pub began: Instant,
    pub steps: Vec<Step>,
    pub reads: Reads,
    /// The time of the pull, for a cold start: the first one that was mounted after it. Set when the start is noted.
    pub pulled_in: Option<Duration>,
    /// The form of its root file system, if it runs in a virtual machine.
    pub rootfs: Option<Rootfs>,
}

#[derive(Debug, Clone)]
pub struct Step {
    pub what: What,
    pub layer: Option<Sha256Digest>,
    pub began: Instant,
    pub took: Duration,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum What {
    /// Which image a layer belongs to was asked of containerd's content store.
    Resolve,
    /// The peer was told of the image; whether the cluster knows its access trace.
    Announce {
        has_trace: bool,
    },
    /// A layer's index was waited for.
    Index,
    /// The kubelet waited for more of the image.
    Download,
    Mount {
        backing: Backing,
    },
    Failed(String),
}

/// Reads that had to wait for the peer.
#[derive(Debug, Clone, Default)]
pub struct Reads {
    pub missed: u64,
    pub failed: u64,
    pub waited: Duration,
    pub first: Option<Instant>,
    pub last: Option<Instant>,
    pub by_source: Vec<BySource>,
    /// The slowest first.
    pub slowest: Vec<Wait>,
}

#[derive(Debug, Clone)]
pub struct BySource {
    pub source: Source,
    pub reads: u64,
    pub bytes: u64,
    pub waited: Duration,
}

/// A read that waited.
#[derive(Debug, Clone)]
pub struct Wait {
    pub request: RequestId,
    pub layer: Sha256Digest,
    pub range: ByteRange,
    pub began: Instant,
    pub took: Duration,
    pub source: Source,
    /// The peer that gave the last part, `host:port`; empty when none did.
    pub parent: String,
    pub failed: bool,
}

impl Starts {
    /// Notes a step of an image's pull.
    pub fn pulling(&self, manifest: Sha256Digest, step: Step) {
        let mut images = self.images.lock();
        let known = images.iter().position(|pull| pull.manifest == manifest);
        if let Some(at) = known {
            let pull = &mut images[at];
            if pull.steps.last().is_some_and(|last| step.began < last.began + last.took + PULL_PAUSE) {
                pull.note(step);
                return;
            }
            images.remove(at);
        }
        if images.len() == MAX_IMAGES {
            images.pop_front();
        }
        let began = step.began;
        images.push_back(Pull { manifest, began, unspent: Some(step.took), steps: vec![step] });
    }

    /// Notes a container that starts.
    pub fn starting(&self, mut start: Start) {
        if !start.steps.iter().any(|step| matches!(step.what, What::Failed(_))) {
            let mut images = self.images.lock();
            let pull = images.iter_mut().find(|pull| pull.manifest == start.manifest);
            start.pulled_in = pull.and_then(|pull| pull.unspent.take());
        }
        let mut starts = self.starts.lock();
        if starts.len() == MAX_STARTS
            && let Some(oldest) = starts.pop_front()
        {
            oldest.count_in(&mut self.earlier.lock());
        }
        starts.push_back(start);
        self.open.store(starts.len(), Ordering::Release);
    }

    /// Notes the form that a container in a virtual machine was given. It is decided after the start has been noted.
    pub fn attached(&self, container: &str, rootfs: Rootfs) {
        if let Some(start) = self.starts.lock().iter_mut().rfind(|start| start.container == container) {
            start.rootfs = Some(rootfs);
        }
    }

    /// Notes a read that had to wait, with every container that may have asked for it.
    pub fn waited(&self, wait: &Wait) {
        if self.open.load(Ordering::Acquire) == 0 {
            return;
        }
        let mut starts = self.starts.lock();
        let open = starts.iter_mut().filter(|start| start.began.elapsed() < WINDOW);
        let mut any = false;
        for start in open {
            any = true;
            if start.layers.contains(&wait.layer) {
                start.reads.note(wait);
            }
        }
        if !any {
            self.open.store(0, Ordering::Release);
        }
    }

    /// The starts that are remembered, the last first, each with the pull of its image.
    pub fn all(&self) -> Vec<(Start, Option<Pull>)> {
        let starts = self.starts.lock().clone();
        let images = self.images.lock();
        let with_pull = |start: Start| {
            let pull = images.iter().find(|pull| pull.manifest == start.manifest).cloned();
            (start, pull)
        };
        starts.into_iter().rev().map(with_pull).collect()
    }

    /// All cold starts so far. One whose reads still wait may move to a later class.
    pub fn cold(&self) -> ColdCounts {
        let starts = self.starts.lock();
        let mut counts = *self.earlier.lock();
        starts.iter().for_each(|start| start.count_in(&mut counts));
        counts
    }
}

impl Start {
    /// With the time of pull, mount and reads that waited; without that between them, which is the runtime's and the application's.
    fn count_in(&self, counts: &mut ColdCounts) {
        let Some(pulled_in) = self.pulled_in else { return };
        let mounted_in = self.steps.iter().map(|step| step.end_since(self.began)).max().unwrap_or_default();
        counts[Vitals::cold_start_class(pulled_in + mounted_in + self.reads.waited)] += 1;
    }
}

impl Step {
    fn end_since(&self, zero: Instant) -> Duration {
        (self.began + self.took).saturating_duration_since(zero)
    }
}

impl Pull {
    /// Some is asked again for each layer: what the first one waited for is what was waited for.
    fn note(&mut self, step: Step) {
        let same =
            |known: &Step| known.layer == step.layer && discriminant(&known.what) == discriminant(&step.what);
        if !self.steps.iter().any(same) {
            self.unspent = self.unspent.map(|took| took.max(step.end_since(self.began)));
            self.steps.push(step);
        }
    }
}

impl Reads {
    fn note(&mut self, wait: &Wait) {
        self.missed += 1;
        self.failed += u64::from(wait.failed);
        self.waited += wait.took;
        self.first.get_or_insert(wait.began);
        self.last = Some(wait.began + wait.took);
        let at = self.by_source.iter().position(|by| by.source == wait.source).unwrap_or_else(|| {
            self.by_source.push(BySource { source: wait.source, reads: 0, bytes: 0, waited: Duration::ZERO });
            self.by_source.len() - 1
        });
        let by = &mut self.by_source[at];
        by.reads += 1;
        by.bytes += wait.range.length;
        by.waited += wait.took;
        let place = self.slowest.partition_point(|known| known.took >= wait.took);
        if place < MAX_WAITS {
            self.slowest.insert(place, wait.clone());
            self.slowest.truncate(MAX_WAITS);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LAYER: Sha256Digest = Sha256Digest([1; 32]);

    fn start(began: Instant, layer: Sha256Digest) -> Start {
        Start {
            container: "default/1/c".into(),
            reference: "registry.example/app:1".into(),
            manifest: Sha256Digest([9; 32]),
            layers: HashSet::from([layer]),
            at: SystemTime::now(),
            began,
            steps: Vec::new(),
            reads: Reads::default(),
            pulled_in: None,
            rootfs: None,
        }
    }

    fn wait(ms: u64) -> Wait {
        Wait {
            request: RequestId::from_raw(ms).unwrap(),
            layer: LAYER,
            range: ByteRange::new(ms * 4096, 4096),
            began: Instant::now(),
            took: Duration::from_millis(ms),
            source: Source::Seed,
            parent: "10.0.0.1:4000".into(),
            failed: false,
        }
    }

    #[test]
    fn the_slowest_reads_are_kept_and_all_are_counted() {
        let starts = Starts::default();
        starts.waited(&wait(1));
        starts.starting(start(Instant::now(), LAYER));
        starts.starting(start(Instant::now(), Sha256Digest([2; 32])));
        for ms in (1..=40).rev().chain(41..=60) {
            starts.waited(&wait(ms));
        }
        let all = starts.all();
        let (other, reads) = (&all[0].0.reads, &all[1].0.reads);
        assert_eq!((other.missed, reads.missed), (0, 60));
        let slowest: Vec<_> = reads.slowest.iter().map(|wait| wait.took.as_millis() as u64).collect();
        assert_eq!(slowest, (45..=60).rev().collect::<Vec<_>>());
        assert_eq!((reads.by_source.len(), reads.by_source[0].bytes), (1, 60 * 4096));
        assert_eq!(reads.waited, Duration::from_millis((1..=60).sum()));
    }

    #[test]
    fn reads_long_after_the_start_are_the_applications_own() {
        let Some(long_ago) = Instant::now().checked_sub(WINDOW) else { return };
        let starts = Starts::default();
        starts.starting(start(long_ago, LAYER));
        starts.waited(&wait(5));
        assert_eq!(starts.all()[0].0.reads.missed, 0);
    }

    #[test]
    fn a_cold_start_is_the_first_after_a_pull_and_stays_counted() {
        let (starts, began) = (Starts::default(), Instant::now());
        let step = |what, ms| Step { what, layer: None, began, took: Duration::from_millis(ms) };
        starts.pulling(Sha256Digest([9; 32]), step(What::Resolve, 10));
        starts.pulling(Sha256Digest([9; 32]), step(What::Index, 200));
        starts.starting(Start { steps: vec![step(What::Failed(String::new()), 1)], ..start(began, LAYER) });
        assert_eq!(starts.cold(), ColdCounts::default());
        starts.starting(Start { steps: vec![step(What::Index, 200)], ..start(began, LAYER) });
        assert_eq!(starts.cold(), [0, 0, 1, 0, 0, 0, 0, 0, 0, 0]);
        starts.waited(&wait(200));
        (0..2 * MAX_STARTS).for_each(|_| starts.starting(start(began, LAYER)));
        assert_eq!(starts.cold(), [0, 0, 0, 1, 0, 0, 0, 0, 0, 0]);
    }

    #[test]
    fn memory_is_bounded_and_a_step_is_told_once() {
        let starts = Starts::default();
        let step =
            Step { what: What::Index, layer: Some(LAYER), began: Instant::now(), took: Duration::ZERO };
        for n in 0..=u8::MAX {
            starts.starting(start(Instant::now(), LAYER));
            starts.pulling(Sha256Digest([n; 32]), step.clone());
            starts.pulling(Sha256Digest([n; 32]), step.clone());
        }
        assert_eq!((starts.all().len(), starts.images.lock().len()), (MAX_STARTS, MAX_IMAGES));
        assert!(starts.images.lock().iter().all(|pull| pull.steps.len() == 1));
    }
}
