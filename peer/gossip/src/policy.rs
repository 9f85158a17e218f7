//! Every wait and limit of the gossip protocol, with its reason.

use std::num::{NonZeroU8, NonZeroUsize};
use std::time::Duration;

use foca::{Config, PeriodicParams};

/// The number of members that run a scheduler. When one dies, two thirds of the tasks keep their scheduler.
pub const SCHEDULERS: usize = 3;
/// The time after its start during which an embedded scheduler sends no node to an origin. It is longer than a member stays chosen by
/// mistake while a cluster starts.
pub const SCHEDULER_SETTLE: Duration = Duration::from_secs(2);
/// The UDP payload that fits the smallest MTU of IPv6, so that no datagram is fragmented.
pub const MAX_DATAGRAM_BYTES: usize = 1232;

/// A starting member that has found no other member waits this long before it appoints itself.
pub(crate) const SEARCH: Duration = Duration::from_secs(2);
/// A new choice of schedulers takes effect when it has not changed for this long. News crosses a cluster in about this time.
pub(crate) const STABLE: Duration = Duration::from_millis(500);
/// A choice that keeps changing takes effect after this long anyway.
pub(crate) const MOST_UNSTABLE: Duration = Duration::from_secs(3);

/// The pause between greetings during the search.
pub(crate) const GREET_SEARCHING: Duration = Duration::from_millis(250);
/// Later, the whole cluster sends about one greeting in this time, so a `join` address does not get more traffic in a larger cluster.
pub(crate) const GREET_PER_MEMBER: Duration = Duration::from_millis(100);
/// The shortest pause between one member's greetings after the search.
pub(crate) const GREET_LEAST: Duration = Duration::from_secs(1);
/// The number of addresses that a member without any other member greets at once. Some of a name's addresses may be dead.
pub(crate) const GREETED_ALONE: usize = 3;

/// The most records of live and dead members. Each message costs time in proportion to this number. The sequence numbers of as
/// many senders are remembered, and the sender that has been silent for longest is forgotten first.
pub(crate) const MAX_RECORDS: usize = 16_384;
/// The most records in an envelope: the schedulers, as many dead members that would outrank them, and the receiver.
pub(crate) const ENVELOPE_RECORDS: usize = 2 * SCHEDULERS + 1;
/// The room that an envelope with IPv6 addresses leaves for a SWIM message.
pub(crate) const MAX_PAYLOAD_BYTES: usize = 920;

/// A dead member is probed after about 0.5 s, is suspected 0.5 s later, and is declared dead after 4 s more. The news then needs up to
/// 2 s to reach 1,000 members.
pub(crate) fn swim() -> Config {
    let count = |count| NonZeroUsize::new(count).expect("the constants below are not zero");
    let every = |millis, members| {
        Some(PeriodicParams { frequency: Duration::from_millis(millis), num_members: count(members) })
    };
    Config {
        probe_period: Duration::from_millis(500),
        probe_rtt: Duration::from_millis(200),
        num_indirect_probes: count(3),
        // A member misses an update with a probability of e^-15.
        max_transmissions: NonZeroU8::new(15).expect("15 is not zero"),
        suspect_to_down_after: Duration::from_secs(4),
        // Longer than one member needs to probe 1,000 others, so that a member that missed the death cannot revive the record.
        remove_down_after: Some(Duration::from_secs(15 * 60)),
        max_packet_size: count(MAX_PAYLOAD_BYTES),
        notify_down_members: true,
        // Fetches about 50 random records, which completes the list of a member that joined late.
        periodic_announce: every(5000, 1),
        // Heals a partition after each side has declared the other dead.
        periodic_announce_to_down_members: every(2000, 1),
        // Runs only while there is news.
        periodic_gossip: every(200, 3),
    }
}
