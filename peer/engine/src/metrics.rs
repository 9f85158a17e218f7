use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use d7y_chassis::metrics::{Labels, Registry};
use d7y_origin::{HostStats, OriginStats};
use d7y_store::{DiskState, Usage};
use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};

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

#[derive(Debug, Default)]
pub struct Metrics {
    pub received_bytes: Family<BySource, Counter>,
    pub received_chunks: Family<BySource, Counter>,
    pub uploaded_bytes: Counter,
    pub cross_zone_bytes: Counter,
    pub plain_pull_bytes: Counter,
    pub rejected_chunks: Family<BySource, Counter>,
    pub hedged_chunks: Counter,
    pub hedged_downloads: Counter,
    pub proxied_requests: Family<ByWay, Counter>,
    pub mirror_requests: Counter,
    pub mirror_served_requests: Counter,
    pub offline_answers: Counter,
    pub reused_bytes: Counter,
    pub damaged_chunks: Counter,
    pub scrubbed_bytes: Counter,
    pub scrub_finished: Gauge<u64, AtomicU64>,
    pub layers_opened: Family<ByOutcome, Counter>,
    pub store_full: Counter,
    pub evicted_layers: Counter,
    pub origin_refills: Counter,
    pub cold_bytes: Counter,
    buffered_bytes: Gauge<u64, AtomicU64>,
    discarded_bytes: Counter,
    disk_behind: Counter<f64, AtomicU64>,
    upload_disk_wait: Counter<f64, AtomicU64>,
    pub bad_replies: Counter,
    pub lease_handovers: Counter,
    pub refused_tickets: Counter,
    pub origin_requests: Family<ByHost, Counter>,
    pub origin_bytes: Family<ByHost, Counter>,
    pub origin_budget_wait: Counter<f64, AtomicU64>,
    pub shed_priorities: Gauge,
    pub waiting_reads: Gauge,
    pub incomplete_image_layers: Gauge,
    pub image_layers_at_risk: Gauge,
    pub store_limit_bytes: Gauge<u64, AtomicU64>,
    pub connected_parents: Gauge,
    pub scheduler_connected: Gauge,
    pub standalone: Gauge,
    pub snapshotter_connected: Gauge,
    pub snapshotter_down: Gauge,
    pub parked_descriptors: Gauge,
    pub store_bytes: Gauge<u64, AtomicU64>,
    /// The same by layer, for `d7y status`.
    pub tally: Tally,
    demand_wait: Option<Histogram>,
}

impl Metrics {
    pub fn register(registry: &mut Registry) -> Self {
        // 0.5 ms to about 16 s.
        let demand_wait = Histogram::new(exponential_buckets(0.0005, 2.0, 16));
        let metrics = Self { demand_wait: Some(demand_wait.clone()), ..Self::default() };
        let m = &metrics;
        m.register_traffic(registry);
        registry.register(
            "refused_tickets",
            "Requests from other peers for a private layer that were refused for lack of a valid proof of registry access",
            m.refused_tickets.clone(),
        );
        registry.register_family(
            "rejected_chunks",
            "Downloaded chunks that did not match their hash, by source",
            &m.rejected_chunks,
        );
        registry.register(
            "hedged_chunks",
            "Chunks that a container waited for and that were requested from a second peer because the first stalled",
            m.hedged_chunks.clone(),
        );
        m.register_disk(registry);
        m.register_slow_disk(registry);
        registry.register_family(
            "layers_opened",
            "Layers whose index was built from the origin (ingested), received from a peer, or failed. Of the ingested ones, \
             published had an index in the registry, and without_toc an unusable table of contents",
            &m.layers_opened,
        );
        registry.register(
            "store_full",
            "Chunks served without being cached because the store is full",
            m.store_full.clone(),
        );
        m.register_origins(registry);
        registry.register(
            "waiting_reads",
            "Reads that are currently waiting for chunks",
            m.waiting_reads.clone(),
        );
        registry.register(
            "store_limit_bytes",
            "Size limit of the store in bytes (store.limit)",
            m.store_limit_bytes.clone(),
        );
        registry.register(
            "connected_parents",
            "Connected peers from which this peer downloads",
            m.connected_parents.clone(),
        );
        m.register_links(registry);
        registry.register(
            "parked_descriptors",
            "FUSE descriptors held for the snapshotter, so that mounts survive its restart",
            m.parked_descriptors.clone(),
        );
        registry.register("store_bytes", "Bytes that the store uses on disk", m.store_bytes.clone());
        registry.register("demand_wait_seconds", "Time that reads waited for missing data", demand_wait);
        metrics
    }

    fn register_links(&self, registry: &mut Registry) {
        for (name, help, gauge) in [
            (
                "scheduler_connected",
                "1 while the peer is connected to a scheduler",
                &self.scheduler_connected,
            ),
            ("standalone", "1 if the peer is configured to work without a scheduler", &self.standalone),
            ("snapshotter_connected", "1 while a snapshotter answers the peer", &self.snapshotter_connected),
            (
                "snapshotter_down",
                "1 while a node that has had a snapshotter has none that is running and healthy",
                &self.snapshotter_down,
            ),
        ] {
            registry.register(name, help, gauge.clone());
        }
    }

    fn register_traffic(&self, registry: &mut Registry) {
        registry.register_family(
            "received_bytes",
            "Bytes received, as transferred, by source. Bytes that an origin sends twice for ranges are not counted",
            &self.received_bytes,
        );
        registry.register_family(
            "received_chunks",
            "Verified chunks received, by source",
            &self.received_chunks,
        );
        registry.register("uploaded_bytes", "Chunk bytes sent to other peers", self.uploaded_bytes.clone());
        registry.register(
            "cross_zone_bytes",
            "Chunk bytes received from peers in other zones",
            self.cross_zone_bytes.clone(),
        );
        registry.register(
            "plain_pull_bytes",
            "Bytes that this node would have downloaded without d7y: the size at the origin of each new layer and file",
            self.plain_pull_bytes.clone(),
        );
    }

    fn register_origins(&self, registry: &mut Registry) {
        registry.register_family(
            "proxied_requests",
            "Requests to the proxy and the hub endpoint, by outcome",
            &self.proxied_requests,
        );
        registry.register(
            "mirror_requests",
            "Manifest and blob requests to the registry mirror",
            self.mirror_requests.clone(),
        );
        registry.register(
            "mirror_served_requests",
            "Manifest and blob requests that the registry mirror answered with success",
            self.mirror_served_requests.clone(),
        );
        registry.register(
            "offline_answers",
            "Manifest and blob requests that the mirror answered from its cache because the registry was unreachable",
            self.offline_answers.clone(),
        );
        registry.register(
            "hedged_downloads",
            "Proxied downloads that requested the rest of the file from the origin because other peers stalled, failed or were too slow",
            self.hedged_downloads.clone(),
        );
        registry.register(
            "origin_budget_wait_seconds",
            "Total time that origin requests waited for the scheduler's originBudgets",
            self.origin_budget_wait.clone(),
        );
        registry.register(
            "shed_priorities",
            "Priorities for which new file downloads are paused (shedding.delay): 0 for none, 1 for low, 2 for low and normal",
            self.shed_priorities.clone(),
        );
        registry.register(
            "origin_refills",
            "Layers read again from the origin because no other peer had the data",
            self.origin_refills.clone(),
        );
        registry.register(
            "bad_replies",
            "Origin responses that were too long, truncated or did not match the digest, and caused a retry",
            self.bad_replies.clone(),
        );
        registry.register(
            "lease_handovers",
            "Origin downloads that this peer handed to another peer because of a stalled, slow or bad response, or a full store",
            self.lease_handovers.clone(),
        );
        registry.register_family(
            "origin_requests",
            "Requests sent to registries, including token requests",
            &self.origin_requests,
        );
        registry.register_family(
            "origin_bytes",
            "Bytes received from registries, including discarded bytes",
            &self.origin_bytes,
        );
    }

    fn register_slow_disk(&self, registry: &mut Registry) {
        registry.register(
            "buffered_bytes",
            "Verified bytes that wait in memory for the disk",
            self.buffered_bytes.clone(),
        );
        registry.register(
            "discarded_bytes",
            "Bytes that readers got from memory and that the disk could not take in time",
            self.discarded_bytes.clone(),
        );
        registry.register(
            "disk_behind_seconds",
            "Time during which downloads were faster than the disk",
            self.disk_behind.clone(),
        );
        registry.register(
            "upload_disk_wait_seconds",
            "Time during which a seed's uploads waited for its disk",
            self.upload_disk_wait.clone(),
        );
        registry.register(
            "cold_origin_bytes",
            "Bytes that a seed read from an origin again because its disk held up a reader",
            self.cold_bytes.clone(),
        );
    }

    fn register_disk(&self, registry: &mut Registry) {
        registry.register(
            "incomplete_image_layers",
            "Layers of this node's images that are not fully downloaded yet",
            self.incomplete_image_layers.clone(),
        );
        registry.register(
            "image_layers_at_risk",
            "Incomplete layers of this node's images whose download is stuck. `d7y status` names the cause",
            self.image_layers_at_risk.clone(),
        );
        registry.register(
            "evicted_layers",
            "Layers evicted from the store to free space",
            self.evicted_layers.clone(),
        );
        registry.register(
            "reused_bytes",
            "Bytes that were not downloaded because another layer on this node has the same chunks",
            self.reused_bytes.clone(),
        );
        registry.register(
            "damaged_chunks",
            "Corrupt chunks and files found in this node's cache. They are repaired or not served",
            self.damaged_chunks.clone(),
        );
        registry.register(
            "scrubbed_bytes",
            "Bytes of the cache that were read from disk to check for corruption",
            self.scrubbed_bytes.clone(),
        );
        registry.register(
            "scrub_finished_timestamp_seconds",
            "Unix time at which the last corruption check of the cache finished, or 0 before the first",
            self.scrub_finished.clone(),
        );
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
        for (counter, time) in [(&self.disk_behind, disk.behind_for), (&self.upload_disk_wait, upload_wait)] {
            counter.inner().store(time.as_secs_f64().to_bits(), Ordering::Relaxed);
        }
    }

    pub fn asked_of_origins(&self, stats: &OriginStats, budget_wait: Duration) {
        self.origin_budget_wait.inner().store(budget_wait.as_secs_f64().to_bits(), Ordering::Relaxed);
        for HostStats { host, requests, bytes } in &stats.hosts {
            let by = ByHost { host: host.clone() };
            self.origin_requests.get_or_create(&by).inner().store(*requests, Ordering::Relaxed);
            self.origin_bytes.get_or_create(&by).inner().store(*bytes, Ordering::Relaxed);
        }
    }

    pub fn received(&self, source: Source, bytes: u64) {
        self.received_bytes.get_or_create(&BySource { source }).inc_by(bytes);
    }

    pub fn received_chunk(&self, source: Source, bytes: u64) {
        self.received(source, bytes);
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
