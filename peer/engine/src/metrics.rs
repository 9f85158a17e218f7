use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use d7y_chassis::metrics::{Labels, Registry};
use d7y_origin::HostStats;
use d7y_store::{DiskState, Usage};
use d7y_types::TaskId;
use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Metric;

pub use crate::tally::Source;
use crate::tally::Tally;

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct BySource {
    pub source: Source,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct ByHost {
    pub host: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct ByOutcome {
    pub outcome: &'static str,
}

impl Labels for BySource {
    fn sets() -> Vec<Self> {
        [Source::origin, Source::seed, Source::node].map(|source| Self { source }).into()
    }
}

impl Labels for ByHost {
    const ARE_ALL: bool = false;

    fn sets() -> Vec<Self> {
        vec![Self { host: "registry.example".to_owned() }]
    }
}

/// The fate of a request to the proxy or the hub's endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelValue)]
#[expect(non_camel_case_types, reason = "label values are lower case")]
pub enum Way {
    hit,
    swarm,
    passed,
    tunnelled,
    refused,
    failed,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct ByWay {
    pub way: Way,
}

impl Labels for ByWay {
    fn sets() -> Vec<Self> {
        [Way::hit, Way::swarm, Way::passed, Way::tunnelled, Way::refused, Way::failed]
            .map(|way| Self { way })
            .into()
    }
}

/// The outcomes of opening a layer: the way in which its index became known, or the failure.
pub mod opened {
    pub const FAILED: &str = "failed";
    pub const INGESTED: &str = "ingested";
    pub const RECEIVED: &str = "received";
    /// These two count beside one of the others.
    pub const PUBLISHED: &str = "published";
    pub const WITHOUT_TOC: &str = "without_toc";
}

impl Labels for ByOutcome {
    fn sets() -> Vec<Self> {
        [opened::FAILED, opened::INGESTED, opened::PUBLISHED, opened::RECEIVED, opened::WITHOUT_TOC]
            .map(|outcome| Self { outcome })
            .into()
    }
}

trait Register: Metric + Clone {
    fn register(&self, registry: &mut Registry, name: &'static str, help: &'static str) {
        registry.register(name, help, self.clone());
    }
}

impl<N, A> Register for Counter<N, A> where Self: Metric + Clone {}
impl<N, A> Register for Gauge<N, A> where Self: Metric + Clone {}

impl<S: Labels> Register for Family<S, Counter> {
    fn register(&self, registry: &mut Registry, name: &'static str, help: &'static str) {
        registry.register_family(name, help, self);
    }
}

/// Declares [`Metrics`]. Each field's name is the metric's public name, and its comment is the help text.
macro_rules! metrics {
    ($($(#[doc = $help:literal])+ $visibility:vis $name:ident: $kind:ty,)*) => {
        #[derive(Debug, Default)]
        pub struct Metrics {
            $($visibility $name: $kind,)*
            /// The received bytes by layer, for `d7y status`.
            pub tally: Tally,
            demand_wait: Option<Histogram>,
        }

        fn register_fields(metrics: &Metrics, registry: &mut Registry) {
            $(metrics.$name.register(registry, stringify!($name), concat!($($help),+).trim_start());)*
        }
    };
}

metrics! {
    /// Bytes received, as transferred, by source. Bytes that an origin sends twice for ranges are not counted
    pub received_bytes: Family<BySource, Counter>,
    /// Verified chunks received, by source
    pub received_chunks: Family<BySource, Counter>,
    /// Chunk bytes sent to other peers
    pub uploaded_bytes: Counter,
    /// Chunk bytes received from peers in other zones
    pub cross_zone_bytes: Counter,
    /// Bytes that this node would have downloaded without d7y: the size at the origin of each new layer and file
    pub plain_pull_bytes: Counter,
    /// Requests from other peers for a private layer that were refused for lack of a valid proof of registry access
    pub refused_tickets: Counter,
    /// Downloaded chunks that did not match their hash, by source
    pub rejected_chunks: Family<BySource, Counter>,
    /// Chunks that a container waited for and that were requested from a second peer because the first stalled
    pub hedged_chunks: Counter,
    /// Layers of this node's images, or on this seed, that are not fully downloaded yet
    pub incomplete_image_layers: Gauge,
    /// Incomplete layers of this node's images whose download is stuck. `d7y status` names the cause
    pub image_layers_at_risk: Gauge,
    /// Layers evicted from the store to free space
    pub evicted_layers: Counter,
    /// Bytes that were not downloaded because another layer on this node has the same chunks
    pub reused_bytes: Counter,
    /// Corrupt chunks and files found in this node's cache. They are repaired or not served
    pub damaged_chunks: Counter,
    /// Bytes of the cache that were read from disk to check for corruption
    pub scrubbed_bytes: Counter,
    /// Unix time at which the last corruption check of the cache finished, or 0 before the first
    pub scrub_finished_timestamp_seconds: Gauge<u64, AtomicU64>,
    /// Verified bytes that wait in memory for the disk
    buffered_bytes: Gauge<u64, AtomicU64>,
    /// Bytes that readers got from memory and that the disk could not take in time
    discarded_bytes: Counter,
    /// Time during which downloads were faster than the disk
    disk_behind_seconds: Counter<f64, AtomicU64>,
    /// Time during which a seed's uploads waited for its disk
    upload_disk_wait_seconds: Counter<f64, AtomicU64>,
    /// Bytes that a seed read from an origin again because its disk held up a reader
    pub cold_origin_bytes: Counter,
    /// Layers whose index was built from the origin (ingested), received from a peer, or failed. Of the ingested ones, published had an
    /// index in the registry, and without_toc an unusable table of contents
    pub layers_opened: Family<ByOutcome, Counter>,
    /// Chunks served without being cached because the store is full
    pub store_full: Counter,
    /// Requests to the proxy and the hub endpoint, by outcome
    pub proxied_requests: Family<ByWay, Counter>,
    /// Manifest and blob requests to the registry mirror
    pub mirror_requests: Counter,
    /// Manifest and blob requests that the registry mirror answered with success
    pub mirror_served_requests: Counter,
    /// Manifest and blob requests that the mirror answered from its cache because the registry was unreachable
    pub offline_answers: Counter,
    /// Proxied downloads that requested the rest of the file from the origin because other peers stalled, failed or were too slow
    pub hedged_downloads: Counter,
    /// Total time that origin requests waited for the scheduler's originBudgets
    pub origin_budget_wait_seconds: Counter<f64, AtomicU64>,
    /// Priorities for which new file downloads are paused (shedding.delay): 0 for none, 1 for low, 2 for low and normal
    pub shed_priorities: Gauge,
    /// Layers read again from the origin because no other peer had the data
    pub origin_refills: Counter,
    /// Origin responses that were too long, truncated or did not match the digest, and caused a retry
    pub bad_replies: Counter,
    /// Origin downloads that this peer handed to another peer because of a stalled, slow or bad response, or a full store
    pub lease_handovers: Counter,
    /// Requests sent to registries, including token requests
    pub origin_requests: Family<ByHost, Counter>,
    /// Bytes received from registries, including discarded bytes
    pub origin_bytes: Family<ByHost, Counter>,
    /// Reads that are currently waiting for chunks
    pub waiting_reads: Gauge,
    /// Size limit of the store in bytes (store.limit)
    pub store_limit_bytes: Gauge<u64, AtomicU64>,
    /// Connected peers from which this peer downloads
    pub connected_parents: Gauge,
    /// 1 while the peer is connected to a scheduler
    pub scheduler_connected: Gauge,
    /// 1 if the peer is configured to work without a scheduler
    pub standalone: Gauge,
    /// 1 while a snapshotter answers the peer
    pub snapshotter_connected: Gauge,
    /// 1 while a node that has had a snapshotter has none that is running and healthy
    pub snapshotter_down: Gauge,
    /// FUSE descriptors held for the snapshotter, so that mounts survive its restart
    pub parked_descriptors: Gauge,
    /// Bytes that the store uses on disk
    pub store_bytes: Gauge<u64, AtomicU64>,
}

impl Metrics {
    pub fn register(registry: &mut Registry) -> Self {
        // 0.5 ms to about 16 s.
        let demand_wait = Histogram::new(exponential_buckets(0.0005, 2.0, 16));
        let metrics = Self { demand_wait: Some(demand_wait.clone()), ..Self::default() };
        register_fields(&metrics, registry);
        registry.register("demand_wait_seconds", "Time that reads waited for missing data", demand_wait);
        metrics
    }

    pub fn kept(&self, usage: &Usage) {
        self.store_bytes.set(usage.kept_bytes);
        self.store_limit_bytes.set(usage.limit_bytes);
        self.evicted_layers.inner().store(usage.evicted_layers, Ordering::Relaxed);
        self.reused_bytes.inner().store(usage.reused_bytes, Ordering::Relaxed);
        self.damaged_chunks.inner().store(usage.damaged_chunks, Ordering::Relaxed);
    }

    pub fn note_disk(&self, disk: &DiskState, upload_wait: Duration) {
        self.buffered_bytes.set(disk.buffered_bytes);
        self.discarded_bytes.inner().store(disk.discarded_bytes, Ordering::Relaxed);
        for (counter, time) in
            [(&self.disk_behind_seconds, disk.behind_for), (&self.upload_disk_wait_seconds, upload_wait)]
        {
            counter.inner().store(time.as_secs_f64().to_bits(), Ordering::Relaxed);
        }
    }

    pub fn asked_of_origins(&self, hosts: &[HostStats], budget_wait: Duration) {
        self.origin_budget_wait_seconds.inner().store(budget_wait.as_secs_f64().to_bits(), Ordering::Relaxed);
        for HostStats { host, requests, bytes } in hosts {
            let by = ByHost { host: host.clone() };
            self.origin_requests.get_or_create(&by).inner().store(*requests, Ordering::Relaxed);
            self.origin_bytes.get_or_create(&by).inner().store(*bytes, Ordering::Relaxed);
        }
    }

    pub fn received(&self, source: Source, bytes: u64) {
        self.received_bytes.get_or_create(&BySource { source }).inc_by(bytes);
    }

    /// Also counts the bytes in the task's tally.
    pub fn received_of(&self, task: TaskId, source: Source, bytes: u64) {
        self.received(source, bytes);
        self.tally.received(task, source, bytes);
    }

    pub fn received_chunk(&self, task: TaskId, source: Source, bytes: u64) {
        self.received_of(task, source, bytes);
        self.received_chunks.get_or_create(&BySource { source }).inc();
    }

    pub fn rejected(&self, source: Source) {
        self.rejected_chunks.get_or_create(&BySource { source }).inc();
    }

    pub fn opened(&self, outcome: &'static str) {
        self.layers_opened.get_or_create(&ByOutcome { outcome }).inc();
    }

    pub fn waited(&self, seconds: f64) {
        if let Some(histogram) = &self.demand_wait {
            histogram.observe(seconds);
        }
    }
}
