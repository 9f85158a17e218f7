//! Hand-over of an origin lease: a holder that gets nothing from the origin, or next to nothing, offers its lease to another peer.
//!
//! It cannot tell its own sick link from an origin that is sick for all; only another peer's attempt does. That attempt begins at the
//! first byte, so the offer is made when it can lose little: after a crawl that has lasted as long as all before it, and that
//! would last several times as long again. The scheduler takes few offers for each task, and a read that has not failed is offered only
//! if plain pulls by the waiting peers would cost the origin at least as many requests (`docs/adr/0021`).

use d7y_concurrency::Meter;
use d7y_types::Moment;

use crate::policy::{
    CRAWL_BYTES_PER_SECOND, DRIP_REPORTS, OFFER_AFTER, READS_WITH_HANDOVERS, REST_TIMES, WORTH_RESUMING_BYTES,
};

/// The state of a first read of an origin, reported when it has its slot and then every [`INTAKE_EVERY`].
///
/// [`INTAKE_EVERY`]: crate::policy::INTAKE_EVERY
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Intake {
    /// That have come so far.
    pub bytes: u64,
    /// Of all of it, where that is known.
    pub total_bytes: Option<u64>,
    /// False while a rate limit, the processor or the disk holds the read back.
    pub waits_for_origin: bool,
    /// A later read on this peer goes on behind those bytes, as one of a file does.
    pub is_resumable: bool,
    /// The peers that wait for the task, including this one if it wants it.
    pub waiting_peers: u32,
}

impl Intake {
    /// True when an heir would have to read too much again of what this peer could resume.
    pub(crate) fn outweighs(self, offer: Offer) -> bool {
        let is_half = self.total_bytes.is_none_or(|total| self.bytes >= total / 2);
        self.bytes >= WORTH_RESUMING_BYTES && (offer != Offer::Drips || is_half)
    }
}

/// The reason for an offer, which decides who may get the lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Offer {
    /// Nothing of use comes, or can be kept. That ends by itself, so it is not worth a node's table, which fewer believe.
    Fruitless,
    /// Bytes come, so slowly that anybody else should try.
    Drips,
    /// Reads have failed for [`OFFER_AFTER`], or as often as sharing saves requests. The origin may refuse only this peer, so anybody else should try.
    Failing,
}

impl Offer {
    /// True when a node may inherit the lease if no seed can. The wire calls this `drips`.
    pub fn admits_nodes(self) -> bool {
        self != Self::Fruitless
    }
}

/// The pace of one read under a lease.
#[derive(Debug, Default)]
pub(crate) struct LeasedRead {
    began: Moment,
    last: Mark,
    /// The last report that showed no crawl.
    at_pace: Mark,
    /// The reports since then that showed new bytes.
    drops: u32,
    bytes_came_at: Moment,
    bytes_per_second: u64,
    offered_at: Option<Moment>,
    /// A node reads in the place of a seed, and may be the worse choice.
    is_trial: bool,
}

#[derive(Debug, Clone, Copy, Default)]
struct Mark {
    at: Moment,
    bytes: u64,
}

impl LeasedRead {
    pub fn new(now: Moment, is_trial: bool) -> Self {
        let mark = Mark { at: now, bytes: 0 };
        Self { began: now, last: mark, at_pace: mark, bytes_came_at: now, is_trial, ..Self::default() }
    }

    /// Between the last two reports.
    pub fn bytes_per_second(&self) -> u64 {
        self.bytes_per_second
    }

    /// Takes a report. `beside` is the rate of this peer's other reads: one that is slow among many shares a link that is not.
    pub fn note(&mut self, intake: Intake, beside: u64, now: Moment) -> Option<Offer> {
        let mark = Mark { at: now, bytes: intake.bytes };
        let before = std::mem::replace(&mut self.last, mark);
        let new_bytes = mark.bytes.saturating_sub(before.bytes);
        self.bytes_per_second = Meter::of(new_bytes, now.since(before.at)).bytes_per_second() as u64;
        if new_bytes > 0 {
            self.bytes_came_at = now;
            self.drops = self.drops.saturating_add(1);
        }
        let flows = new_bytes > 0 && self.bytes_per_second.saturating_add(beside) >= CRAWL_BYTES_PER_SECOND;
        if flows || !intake.waits_for_origin {
            (self.at_pace, self.drops) = (mark, 0);
        }
        let is_due = self.offered_at.is_none_or(|at| now.since(at) >= OFFER_AFTER)
            && (self.is_trial || intake.waiting_peers >= READS_WITH_HANDOVERS);
        let offer = self.offer(intake.total_bytes, now).filter(|_| is_due)?;
        self.offered_at = Some(now);
        Some(offer)
    }

    fn offer(&self, total_bytes: Option<u64>, now: Moment) -> Option<Offer> {
        let crawled = now.since(self.at_pace.at);
        if crawled < OFFER_AFTER.max(self.at_pace.at.since(self.began)) {
            return None;
        }
        if now.since(self.bytes_came_at) >= OFFER_AFTER {
            return Some(Offer::Fruitless);
        }
        let rate = Meter::of(self.last.bytes.saturating_sub(self.at_pace.bytes), crawled).bytes_per_second();
        let rest = total_bytes?.saturating_sub(self.last.bytes) as f64 / rate;
        let still_come = self.drops >= DRIP_REPORTS && now.since(self.bytes_came_at) < OFFER_AFTER / 2;
        (still_come && rest > now.since(self.began).as_secs_f64() * REST_TIMES).then_some(Offer::Drips)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::policy::INTAKE_EVERY;

    const MB: u64 = 1_000_000;

    struct Case {
        /// For so many seconds, so many bytes a second; nothing while the read is held back. The last one goes on.
        paces: &'static [(u64, Option<u64>)],
        total_bytes: Option<u64>,
        beside: u64,
        waiting_peers: u32,
    }

    /// The first offer within ten minutes, and its time in ms.
    fn first_offer(case: &Case) -> Option<(u128, Offer)> {
        let (mut read, mut bytes) = (LeasedRead::new(Moment::START, false), 0);
        let paces =
            case.paces.iter().flat_map(|(seconds, pace)| std::iter::repeat_n(*pace, *seconds as usize * 2));
        let paces = paces.chain(std::iter::repeat(case.paces.last()?.1));
        (1..1200).zip(paces).find_map(|(number, pace)| {
            bytes += pace.unwrap_or(0) / 2;
            let now = Moment::START + INTAKE_EVERY * number;
            let intake = Intake {
                bytes,
                total_bytes: case.total_bytes,
                waits_for_origin: pace.is_some(),
                is_resumable: false,
                waiting_peers: case.waiting_peers,
            };
            Some((now.since_start().as_millis(), read.note(intake, case.beside, now)?))
        })
    }

    #[test]
    fn a_lease_is_offered_when_little_is_lost_by_it() {
        use Offer::{Drips, Fruitless};
        let of = |paces, megabytes: u64| Case {
            paces,
            total_bytes: Some(megabytes * MB),
            beside: 0,
            waiting_peers: 4,
        };
        for (what, case, expected) in [
            ("no byte", of(&[(1, Some(0))], 4), Some((3000, Fruitless))),
            (
                "none beside reads that flow",
                Case { beside: 9 * MB, ..of(&[(1, Some(0))], 4) },
                Some((3000, Fruitless)),
            ),
            ("1 Mbit/s", of(&[(1, Some(125_000))], 4), Some((3000, Drips))),
            ("and too few peers wait", Case { waiting_peers: 3, ..of(&[(1, Some(125_000))], 4) }, None),
            ("no byte, and too few wait", Case { waiting_peers: 3, ..of(&[(1, Some(0))], 4) }, None),
            ("and nearly done", of(&[(1, Some(125_000))], 1), None),
            ("and one of many on a full link", Case { beside: MB, ..of(&[(1, Some(125_000))], 400) }, None),
            ("and of unknown length", Case { total_bytes: None, ..of(&[(1, Some(125_000))], 0) }, None),
            ("a slow line", of(&[(1, Some(600_000))], 4000), None),
            ("a rate limit", of(&[(1, None)], 4000), None),
            ("some bytes, and no more", of(&[(1, Some(9000)), (1, Some(0))], 4), Some((4000, Fruitless))),
            (
                "a minute of work is not lost for less",
                of(&[(60, Some(9 * MB)), (1, Some(0))], 4000),
                Some((120_000, Fruitless)),
            ),
            (
                "two stalls are no drip",
                of(
                    &[(1, Some(200_000)), (2, Some(0)), (1, Some(200_000)), (2, Some(0)), (1, Some(9 * MB))],
                    40,
                ),
                None,
            ),
            ("nor for a pause", of(&[(60, Some(MB)), (50, Some(0)), (1, Some(MB))], 4000), None),
            (
                "a link that falls ill",
                of(&[(10, Some(9 * MB)), (1, Some(125_000))], 400),
                Some((20_000, Drips)),
            ),
        ] {
            assert_eq!(first_offer(&case), expected, "{what}");
        }
    }
}
