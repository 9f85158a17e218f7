//! Peers that two hosts have caught lying, remembered across tasks and sessions (`docs/explanation/security.md`).
//!
//! Pieces are not signed by who sends them, so a report is a word and no more. A peer does not choose the host that its session
//! comes from, nor a name that its certificate has. Reporters are told apart by both; a certified peer answers for what was done under
//! its certificate, any other for what was done from its host.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use d7y_types::{PeerId, TaskId};

use crate::event::{HoldState, PeerInfo};
use crate::{
    MAX_QUARANTINES, MAX_REPORTS, MAX_REPORTS_OF_HOST, QUARANTINE_FIRST, QUARANTINE_MEMORY, QUARANTINE_MOST,
    QUARANTINED_PART, QUARANTINES_OF_HOST, REPORT_MEMORY, UPHELD_FOR,
};

#[derive(Debug, Default)]
pub(crate) struct Quarantine {
    /// Those that wait for a second one, oldest first.
    reports: VecDeque<Report>,
    /// Those that wait for [`UPHELD_FOR`], oldest first.
    denials: VecDeque<Denial>,
    /// The last one of each peer, oldest first.
    terms: Vec<Term>,
}

/// One peer's word that another has lied to it.
#[derive(Debug)]
pub(crate) struct Report {
    pub by: Arc<PeerInfo>,
    pub about: Arc<PeerInfo>,
    pub at: Duration,
}

/// A peer's last word to the scheduler on a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Claim {
    pub state: HoldState,
    pub since: Duration,
}

/// One peer's word that another has told it the opposite of its claim.
#[derive(Debug)]
pub(crate) struct Denial {
    pub report: Report,
    pub task: TaskId,
    pub claim: Claim,
}

/// One time in quarantine.
#[derive(Debug)]
struct Term {
    of: Arc<PeerInfo>,
    reporters: [Arc<PeerInfo>; 2],
    lasts: Duration,
    until: Duration,
    /// Until [`Quarantine::release`] has seen its end.
    stands: bool,
}

impl Quarantine {
    pub fn holds(&self, peer: &PeerInfo) -> bool {
        self.standing().any(|term| answers_for(peer, &term.of))
    }

    /// Notes a report in a cluster of so many. Gives both reporters and the time, when it begins a quarantine.
    pub fn report(&mut self, report: Report, peers: usize) -> Option<([PeerId; 2], Duration)> {
        let now = report.at;
        self.reports.retain(|earlier| now < earlier.at + REPORT_MEMORY);
        self.terms.retain(|term| term.stands || now < term.until + QUARANTINE_MEMORY);
        if self.holds(&report.about) || !self.is_heard(&report.by) {
            return None;
        }
        let has_room = self.standing().count() < (peers / QUARANTINED_PART).clamp(1, MAX_QUARANTINES);
        let agrees = |earlier: &&Report| {
            is_same(&earlier.about, &report.about)
                && are_two(&earlier.by, &report.by)
                && self.is_heard(&earlier.by)
        };
        let Some(first) = self.reports.iter().find(agrees).filter(|_| has_room).map(|first| first.by.clone())
        else {
            self.keep(report);
            return None;
        };
        let names = [first.id.clone(), report.by.id.clone()];
        Some((names, self.begin(report.about, [first, report.by], now)))
    }

    pub fn note_denial(&mut self, denial: Denial) {
        let Report { by, about, .. } = &denial.report;
        let is_said = |earlier: &Denial| {
            (earlier.task, earlier.claim) == (denial.task, denial.claim)
                && earlier.report.by == *by
                && earlier.report.about == *about
        };
        // The oldest of a host stay: they would never come of age where it has more to tell.
        let own = self.denials.iter().filter(|earlier| are_one(&earlier.report.by, by));
        if self.denials.len() < MAX_REPORTS
            && own.count() < MAX_REPORTS_OF_HOST
            && !self.denials.iter().any(is_said)
        {
            self.denials.push_back(denial);
        }
    }

    /// The next denial whose claim would have been withdrawn by now, had it been honest.
    pub fn take_due_denial(&mut self, now: Duration) -> Option<Denial> {
        self.denials.pop_front_if(|denial| now >= denial.report.at + UPHELD_FOR)
    }

    /// Ends what is over; true when there was any.
    pub fn release(&mut self, now: Duration) -> bool {
        let over = self.terms.iter_mut().filter(|term| term.stands && now >= term.until);
        over.map(|term| term.stands = false).count() > 0
    }

    fn begin(&mut self, of: Arc<PeerInfo>, reporters: [Arc<PeerInfo>; 2], now: Duration) -> Duration {
        self.reports.retain(|report| !is_same(&report.about, &of));
        let last = self.terms.extract_if(.., |term| is_same(&term.of, &of)).map(|term| term.lasts).max();
        let lasts = last.map_or(QUARANTINE_FIRST, |last| (last * 2).min(QUARANTINE_MOST));
        if self.terms.len() >= MAX_QUARANTINES
            && let Some(oldest) = self.terms.iter().position(|term| !term.stands)
        {
            self.terms.remove(oldest);
        }
        self.terms.push(Term { of, reporters, lasts, until: now + lasts, stands: true });
        lasts
    }

    /// A host that reports many pushes its own reports out, and not those of others.
    fn keep(&mut self, report: Report) {
        let is_own = |earlier: &Report| are_one(&earlier.by, &report.by);
        self.reports.retain(|earlier| !(is_own(earlier) && is_same(&earlier.about, &report.about)));
        if self.reports.iter().filter(|earlier| is_own(earlier)).count() >= MAX_REPORTS_OF_HOST {
            self.reports.iter().position(is_own).and_then(|oldest| self.reports.remove(oldest));
        } else if self.reports.len() >= MAX_REPORTS {
            self.reports.pop_front();
        }
        self.reports.push_back(report);
    }

    /// False for a host on which a peer is in quarantine, and for one by whose word enough others are.
    fn is_heard(&self, reporter: &PeerInfo) -> bool {
        let is_by_it = |term: &&Term| term.reporters.iter().any(|by| are_one(by, reporter));
        self.standing().all(|term| !are_one(&term.of, reporter))
            && self.standing().filter(is_by_it).count() < QUARANTINES_OF_HOST
    }

    fn standing(&self) -> impl Iterator<Item = &Term> {
        self.terms.iter().filter(|term| term.stands)
    }
}

/// True when what `doer` has done is held against `peer`. Not by the host alone, which may have a seed beside a node, or be the gateway
/// of many.
pub(crate) fn answers_for(peer: &PeerInfo, doer: &PeerInfo) -> bool {
    match peer.is_certified {
        true => doer.is_certified && peer.id == doer.id,
        false => peer.host == doer.host && (peer.id == doer.id || peer.address == doer.address),
    }
}

fn is_same(one: &PeerInfo, other: &PeerInfo) -> bool {
    answers_for(one, other) && answers_for(other, one)
}

/// Reporters that share one host's rights. A name that anybody may take makes no two peers one.
fn are_one(one: &PeerInfo, other: &PeerInfo) -> bool {
    one.host == other.host || is_same(one, other)
}

fn are_two(one: &PeerInfo, other: &PeerInfo) -> bool {
    one.id != other.id && one.host.zip(other.host).is_some_and(|(one, other)| one != other)
}
