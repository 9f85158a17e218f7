use std::time::Duration;

use d7y_chassis::metrics::{Described, Labels, Registry, registry};
use d7y_chassis::spans::SpanCounts;
use d7y_proto::local::Source;
use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;

use crate::config::Rootfs;
use crate::daemon::DAEMON;

/// From a hit on the swarm's next machine to the read deadline, in seconds.
const MISS_BUCKETS: [f64; 14] =
    [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0, 60.0];

/// From a small image to one with millions of files, in seconds.
const MERGE_BUCKETS: [f64; 7] = [0.01, 0.05, 0.1, 0.2, 0.5, 2.0, 10.0];

/// The variants of [`d7y_volume::Reason`], and the three failures that the driver itself finds.
const VOLUME_FAILURES: &str = "Denied NotFound RateLimited TimedOut Endpoint Store Selection Unversioned Changed Killed Other Invalid Dead Silent";

/// What the snapshotter counts; clones count together.
#[derive(Debug, Clone)]
pub struct Metrics {
    prepares: Family<PrepareLabels, Counter>,
    reads: Family<ReadLabels, Counter>,
    miss_seconds: Family<SourceLabels, Histogram>,
    mounted_layers: Gauge,
    stranded_starts: Counter,
    denied_starts: Counter,
    unpacked_layers: Counter,
    mounts: Family<MountLabels, Counter>,
    vm_containers: Family<RootfsLabels, Counter>,
    vm_fallbacks: Family<FallbackLabels, Counter>,
    disk_merge_seconds: Histogram,
    volumes: Gauge,
    volume_mounts: Counter,
    volume_failures: Family<VolumeLabels, Counter>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct PrepareLabels {
    outcome: PrepareOutcome,
}

/// How a Prepare with `containerd.io/snapshot.ref` ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelValue)]
pub enum PrepareOutcome {
    /// The peer supplies the layer.
    Lazy,
    /// containerd downloads it: no image of the content store has it, or nothing tells its registry.
    UnknownImage,
    /// containerd downloads it: its content store did not answer.
    ContentStore,
    /// containerd downloads it: not a tar layer.
    MediaType,
    /// containerd downloads it: its image has more layers than overlayfs stacks.
    TooManyLayers,
    /// containerd downloads it: the peer does not answer.
    PeerUnavailable,
    /// containerd downloads it: the peer has no credentials for the registry.
    Unauthorized,
    /// containerd downloads it: neither the registry nor the swarm gave the peer anything of it in time.
    Unsupplied,
    /// containerd downloads it: the peer cannot supply it for another reason.
    PeerRefused,
    /// containerd downloads it: what the registry sent the peer was bad, again and again.
    BadReply,
    /// containerd downloads it, and says no if it finds the same: the content is not what manifest or config call it.
    Misnamed,
    /// containerd downloads it: d7y does not take such a layer, which breaks a limit or is an odd tar.
    NotTaken,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct SourceLabels {
    source: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ReadLabels {
    result: ReadResult,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelValue)]
pub enum ReadResult {
    /// All of it was there.
    Hit,
    /// Some of it had to be fetched.
    Miss,
    /// A miss that ended as EIO.
    Failed,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct MountLabels {
    kind: MountKind,
}

/// How the mount of a layer ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelValue)]
pub enum MountKind {
    /// On a file of the FUSE mount, or, with the FUSE driver, in it.
    Served,
    /// On the complete device in the peer's store.
    Direct,
    /// The kernel refused the complete device, and the layer is served instead.
    Refused,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RootfsLabels {
    rootfs: Rootfs,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct FallbackLabels {
    reason: FallbackReason,
}

/// Why a container got virtio-fs although its runtime is configured for a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelValue)]
pub enum FallbackReason {
    /// containerd unpacked a layer, or the image has none.
    Unpacked,
    /// The snapshot already has changes on the host.
    Written,
    /// The image exceeds the 16 TiB of an EROFS disk.
    TooLarge,
    /// The host's kernel did not mount the disk, which `layerDisk` requires.
    HostMount,
    /// The disk's metadata could not be made.
    Failed,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct VolumeLabels {
    reason: String,
}

impl Labels for VolumeLabels {
    fn sets() -> Vec<Self> {
        VOLUME_FAILURES.split(' ').map(|reason| Self { reason: reason.to_owned() }).collect()
    }
}

impl Labels for RootfsLabels {
    fn sets() -> Vec<Self> {
        [Rootfs::Share, Rootfs::Disk, Rootfs::LayerDisk].map(|rootfs| Self { rootfs }).into()
    }
}

impl Labels for FallbackLabels {
    fn sets() -> Vec<Self> {
        use FallbackReason::{Failed, HostMount, TooLarge, Unpacked, Written};
        [Unpacked, Written, TooLarge, HostMount, Failed].map(|reason| Self { reason }).into()
    }
}

impl Labels for PrepareLabels {
    fn sets() -> Vec<Self> {
        use PrepareOutcome as Outcome;
        let all = [
            Outcome::Lazy,
            Outcome::TooManyLayers,
            Outcome::UnknownImage,
            Outcome::ContentStore,
            Outcome::MediaType,
            Outcome::PeerUnavailable,
            Outcome::Unauthorized,
            Outcome::Unsupplied,
            Outcome::PeerRefused,
            Outcome::BadReply,
            Outcome::Misnamed,
            Outcome::NotTaken,
        ];
        all.map(|outcome| Self { outcome }).into()
    }
}

impl Labels for SourceLabels {
    fn sets() -> Vec<Self> {
        let all = (0..=i32::from(u8::MAX)).filter_map(|number| Source::try_from(number).ok());
        all.map(|source| Self { source: source_name(source) }).collect()
    }
}

impl Labels for ReadLabels {
    fn sets() -> Vec<Self> {
        [ReadResult::Hit, ReadResult::Miss, ReadResult::Failed].map(|result| Self { result }).into()
    }
}

impl Labels for MountLabels {
    fn sets() -> Vec<Self> {
        [MountKind::Served, MountKind::Direct, MountKind::Refused].map(|kind| Self { kind }).into()
    }
}

impl Default for Metrics {
    fn default() -> Self {
        Self {
            prepares: Family::default(),
            reads: Family::default(),
            miss_seconds: Family::new_with_constructor(|| Histogram::new(MISS_BUCKETS)),
            mounted_layers: Gauge::default(),
            stranded_starts: Counter::default(),
            denied_starts: Counter::default(),
            unpacked_layers: Counter::default(),
            mounts: Family::default(),
            vm_containers: Family::default(),
            vm_fallbacks: Family::default(),
            disk_merge_seconds: Histogram::new(MERGE_BUCKETS),
            volumes: Gauge::default(),
            volume_mounts: Counter::default(),
            volume_failures: Family::default(),
        }
    }
}

impl Metrics {
    pub fn register(&self, registry: &mut Registry) {
        registry.register_family("prepares", "Prepare calls for image layers, by outcome", &self.prepares);
        registry.register_family(
            "reads",
            "Reads of image layer data, by whether it was cached (Hit), was downloaded (Miss) or failed",
            &self.reads,
        );
        registry.register_family(
            "read_miss_seconds",
            "Time that a read waited for missing image data, by where the last of that data came from \
             (layer: another local layer; shared: another read's download)",
            &self.miss_seconds,
        );
        registry.register("mounted_layers", "Layers mounted now", self.mounted_layers.clone());
        registry.register(
            "stranded_starts",
            "Container starts that failed because a lazily pulled layer is unavailable or invalid, or can be neither mounted nor unpacked",
            self.stranded_starts.clone(),
        );
        registry.register(
            "denied_starts",
            "Container starts refused because this node has no valid proof of access to the private image",
            self.denied_starts.clone(),
        );
        registry.register(
            "unpacked_layers",
            "Layers that were first accepted as lazy, proved to be unsupported, and were then unpacked by containerd",
            self.unpacked_layers.clone(),
        );
        registry.register_family("mounts", "Layer mounts: directly from disk (Direct), through FUSE (Served), and direct mounts that the kernel refused (Refused)", &self.mounts);
        registry.register_family(
            "vm_containers",
            "Containers in virtual machines, by the form of root file system that they were given",
            &self.vm_containers,
        );
        registry.register_family(
            "vm_fallbacks",
            "Containers that got virtio-fs although their runtime is configured for a disk",
            &self.vm_fallbacks,
        );
        registry.register(
            "disk_merge_seconds",
            "Time to merge an image's layers into one disk for virtual machines",
            self.disk_merge_seconds.clone(),
        );
        registry.register("volumes", "Model volumes on this node, counted every 10 s", self.volumes.clone());
        registry.register("volume_mounts", "Successful mounts of model volumes", self.volume_mounts.clone());
        let help = "Failures of model volumes; a lasting one counts at each retry, and every 10 s once its pod has started";
        registry.register_family("volume_failures", help, &self.volume_failures);
    }

    pub fn set_volumes(&self, count: usize) {
        self.volumes.set(count as i64);
    }

    pub fn volume_mounted(&self) {
        self.volume_mounts.inc();
    }

    pub fn volume_failed(&self, reason: String) {
        self.volume_failures.get_or_create(&VolumeLabels { reason }).inc();
    }

    pub fn attached(&self, rootfs: Rootfs) {
        self.vm_containers.get_or_create(&RootfsLabels { rootfs }).inc();
    }

    pub fn fell_back(&self, reason: FallbackReason) {
        self.vm_fallbacks.get_or_create(&FallbackLabels { reason }).inc();
    }

    pub fn prepared(&self, outcome: PrepareOutcome) {
        self.prepares.get_or_create(&PrepareLabels { outcome }).inc();
    }

    pub fn read(&self, result: ReadResult) {
        self.reads.get_or_create(&ReadLabels { result }).inc();
    }

    pub fn mounted(&self, kind: MountKind) {
        self.mounts.get_or_create(&MountLabels { kind }).inc();
    }

    pub fn mount_added(&self) {
        self.mounted_layers.inc();
    }

    pub fn mount_removed(&self) {
        self.mounted_layers.dec();
    }

    pub fn start_stranded(&self) {
        self.stranded_starts.inc();
    }

    pub fn start_denied(&self) {
        self.denied_starts.inc();
    }

    pub fn layer_unpacked(&self) {
        self.unpacked_layers.inc();
    }

    pub fn disk_merged(&self, took: Duration) {
        self.disk_merge_seconds.observe(took.as_secs_f64());
    }

    pub fn missed(&self, source: &'static str, after: Duration) {
        self.miss_seconds.get_or_create(&SourceLabels { source }).observe(after.as_secs_f64());
    }
}

/// All metrics of the daemon.
pub fn described() -> Vec<Described> {
    let mut registry = registry(DAEMON.name, DAEMON.version);
    Metrics::default().register(&mut registry);
    SpanCounts::register(&mut registry);
    registry.described().to_vec()
}

/// As metrics and timelines name it.
pub fn source_name(source: Source) -> &'static str {
    match source {
        // Another read, or a prefetch, had it brought meanwhile.
        Source::Unspecified => "shared",
        Source::Origin => "origin",
        Source::Seed => "seed",
        Source::Node => "node",
        Source::Layer => "layer",
    }
}
