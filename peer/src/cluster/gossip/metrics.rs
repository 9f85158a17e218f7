//! The metrics of gossip. Only a peer that uses gossip registers them.

use d7y_chassis::metrics::{Labels, Registry};
use d7y_gossip::Rejection;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;

#[derive(Debug, Clone, Default)]
pub struct GossipMetrics {
    pub(super) members: Gauge,
    pub(super) scheduling: Gauge,
    pub(super) sent_bytes: Counter,
    pub(super) sent_datagrams: Counter,
    pub(super) received_bytes: Counter,
    dropped: Family<RejectionLabel, Counter>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RejectionLabel {
    reason: &'static str,
}

impl Labels for RejectionLabel {
    fn sets() -> Vec<Self> {
        Rejection::ALL.map(|rejection| Self { reason: rejection.label() }).into()
    }
}

impl GossipMetrics {
    pub fn register(registry: &mut Registry) -> Self {
        let metrics = Self::default();
        let Self { members, scheduling, sent_bytes, sent_datagrams, received_bytes, dropped } =
            metrics.clone();
        registry.register("gossip_members", "Live members known by gossip, including this peer", members);
        registry.register(
            "gossip_scheduling",
            "1 while gossip has chosen this peer to run a scheduler",
            scheduling,
        );
        registry.register("gossip_sent_bytes", "Bytes of gossip messages sent over UDP", sent_bytes);
        registry.register("gossip_sent_datagrams", "Gossip datagrams sent", sent_datagrams);
        registry.register(
            "gossip_received_bytes",
            "Bytes of gossip messages received over UDP",
            received_bytes,
        );
        registry.register_family(
            "gossip_dropped_datagrams",
            "Gossip datagrams received and rejected",
            &dropped,
        );
        metrics
    }

    /// Returns the number of datagrams that have been dropped for this reason.
    pub(super) fn count_dropped(&self, rejection: Rejection) -> u64 {
        self.dropped.get_or_create(&RejectionLabel { reason: rejection.label() }).inc() + 1
    }
}
