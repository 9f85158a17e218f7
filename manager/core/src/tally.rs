//! The count of one job's peers in one cluster, and the words for its result.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::node::Agent;
use crate::target::{Cluster, PeerKey, Target};

/// Peers that one sentence names.
const NAMED: usize = 10;
/// Different failures that one note gives.
const REASONS: usize = 3;
const WITHOUT_D7Y: &str = "install d7y on the Nodes that lack it, or leave them out with a selector or with `d7y preheat --allow-nodes-without-d7y`";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Success,
    Failure,
    TimedOut,
}

/// The end of one job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome {
    pub verdict: Verdict,
    /// Names the peers that lack the content, with the reasons. Empty if all chosen peers have it and none was missed.
    pub note: String,
    pub holders: Holders,
    /// The chosen peers that lack this job's own content, each with the reason. That is empty for one that is still downloading.
    pub lacking: Vec<(PeerKey, String)>,
    /// The offline peers that the job would have chosen too.
    pub missed: Vec<PeerKey>,
}

/// The numbers of peers that had the content when the job ended. For a removal, those that carried it out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "JobHolders")]
pub struct Holders {
    pub seeds: usize,
    pub nodes: usize,
    /// Those of them that were not checked again. It is 0, except in jobs that ended before release 0.6.0.
    #[serde(default)]
    pub unchecked: usize,
}

/// Whether a chosen peer has the content.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum State {
    Warm,
    /// It may still get the content. The reason is empty during an ordinary download.
    Pending(String),
    Failed(String),
}

pub(crate) struct Tally<'a> {
    target: &'a Target,
    cluster: &'a Cluster,
    chosen: BTreeMap<&'a str, State>,
    missed: Vec<&'a str>,
}

impl State {
    pub fn fault(why: &str, is_final: bool) -> Self {
        if is_final { Self::Failed(why.to_owned()) } else { Self::Pending(why.to_owned()) }
    }

    pub fn worsen(&mut self, other: Self) {
        let rank = |state: &Self| match state {
            Self::Warm => 0,
            Self::Pending(why) => 1 + u8::from(!why.is_empty()),
            Self::Failed(_) => 3,
        };
        if rank(&other) > rank(self) {
            *self = other;
        }
    }

    pub fn is_failed(&self) -> bool {
        matches!(self, Self::Failed(_))
    }

    /// None for a peer that has the content.
    pub fn reason(&self) -> Option<&str> {
        match self {
            Self::Warm => None,
            Self::Pending(why) | Self::Failed(why) => Some(why),
        }
    }

    fn has_content(&self) -> bool {
        self.reason().is_none()
    }
}

impl<'a> Tally<'a> {
    pub fn new(target: &'a Target, cluster: &'a Cluster, chosen: BTreeMap<&'a str, State>) -> Self {
        let missed = target.missed(cluster, &chosen.keys().copied().collect());
        Self { target, cluster, chosen, missed }
    }

    pub fn is_met(&self) -> bool {
        self.obstacle().is_none() && self.would_meet(State::has_content)
    }

    /// True if the job fails even if every pending peer gets the content. `has_waited` says that peers have had time to connect.
    pub fn is_hopeless(&self, has_waited: bool) -> bool {
        match self.chosen.is_empty() {
            true => has_waited,
            false => self.obstacle().is_none() && !self.would_meet(|state| !state.is_failed()),
        }
    }

    /// The reason why nothing can be decided in this cluster now.
    pub fn obstacle(&self) -> Option<String> {
        let (name, target) = (&self.cluster.name, self.target);
        if self.cluster.outage.is_some() {
            self.cluster.outage.clone()
        } else if self.chosen.is_empty() {
            let advice = self.unmatched().unwrap_or_else(|| target.scope.advice_without_peers().to_owned());
            Some(format!("in cluster {name} {advice}"))
        } else {
            let may_grow = self.cluster.is_settling && !target.has_named_in(self.cluster);
            may_grow.then(|| {
                format!("a scheduler of cluster {name} has just started, and peers may still connect")
            })
        }
    }

    /// Names the Nodes whose peers will connect soon.
    pub fn awaited(&self) -> Option<String> {
        name_some(self.starting()).map(|names| format!("d7y is still starting on {names}"))
    }

    fn starting(&self) -> impl Iterator<Item = &str> {
        self.missed.iter().copied().filter(|name| self.cluster.peers[*name].has_agent(Agent::Starting))
    }

    fn would_meet(&self, holds: impl Fn(&State) -> bool) -> bool {
        let (mut reached, expected) = self.count(&holds);
        reached += if holds(&State::Pending(String::new())) { self.starting().count() } else { 0 };
        match self.target.min_share {
            // The pool may be scaled to zero. Its first node then gets the content from a seed.
            _ if expected == 0 && self.target.pod.as_ref().is_some_and(|pod| pod.allow_no_nodes) => {
                self.chosen.values().all(holds)
            }
            Some(percent) => reached > 0 && reached * 100 >= expected * percent as usize,
            // A cluster may have only seeds, but a selector asks for nodes.
            None => {
                self.chosen.values().all(holds)
                    && (reached > 0 || (expected == 0 && self.target.selector.is_empty()))
            }
        }
    }

    /// Of the peers that count towards the share: those for which `holds` is true, and all.
    fn count(&self, holds: impl Fn(&State) -> bool) -> (usize, usize) {
        let counts = |name: &str| self.target.counts(self.cluster, name);
        let counted = || self.chosen.iter().filter(|(name, _)| counts(name));
        let missed = self.missed.iter().filter(|name| counts(name)).count();
        (counted().filter(|(_, state)| holds(state)).count(), counted().count() + missed)
    }

    fn unmatched(&self) -> Option<String> {
        let Target { selector, scope, .. } = self.target;
        let is_unmatched = !selector.is_empty() && !scope.is_of_seeds() && self.count(|_| true).1 == 0;
        is_unmatched.then(|| self.target.why_no_node(self.cluster))
    }

    /// Why the requirement is not met, unless the failures of single peers say it all.
    fn shortfall(&self) -> Option<String> {
        let ((reached, expected), name) = (self.count(State::has_content), &self.cluster.name);
        let unmatched = || Some(format!("in cluster {name} {}", self.unmatched()?));
        self.obstacle().or_else(unmatched).or_else(|| match self.target.min_share {
            _ if self.is_met() => None,
            Some(percent) => Some(format!(
                "reached {reached} of {expected} peers in cluster {name}, and {percent}% are required"
            )),
            None => (self.count(|_| true).0 == 0 && expected > 0)
                .then(|| format!("reached 0 of {expected} nodes in cluster {name}")),
        })
    }
}

impl Outcome {
    /// `tallies` have led to the verdict, and `own` count only this job's content.
    pub(crate) fn of(verdict: Verdict, tallies: &[Tally<'_>], own: &[Tally<'_>]) -> Self {
        let chosen = || {
            tallies
                .iter()
                .flat_map(|tally| tally.chosen.iter().map(|(name, state)| (tally.cluster, *name, state)))
        };
        let missed =
            || tallies.iter().flat_map(|tally| tally.missed.iter().map(|name| (tally.cluster, *name)));
        let holders = || chosen().filter(|(.., state)| state.has_content());
        let seeds = holders().filter(|(cluster, name, _)| cluster.is_seed(name)).count();
        let states: Vec<_> = chosen().map(|(_, name, state)| (name, state)).collect();
        let has_no_node = |it: &Tally<'_>| it.count(|_| true).1 == 0 && it.target.pod.is_none();
        let only_seeds = verdict == Verdict::Success && tallies.iter().all(has_no_node);
        let mut parts: Vec<_> = failures(&states).into_iter().collect();
        parts.extend(tallies.iter().filter_map(Tally::shortfall));
        parts.extend(pending(&states));
        let absent = |(cluster, name): (&Cluster, &str)| {
            format!(
                "{name} ({})",
                cluster.unknown_state().or(cluster.peers[name].absence()).unwrap_or_default()
            )
        };
        parts.extend(name_some(missed().map(absent)).map(|it| format!("not reached: {it}")));
        let is_short = tallies.iter().any(|tally| tally.shortfall().is_some());
        let lacks_d7y = missed().any(|(cluster, name)| cluster.peers[name].has_agent(Agent::Absent));
        parts.extend((lacks_d7y && verdict != Verdict::Success && is_short).then(|| WITHOUT_D7Y.to_owned()));
        let left_out = tallies.iter().flat_map(|tally| tally.target.left_out(tally.cluster));
        parts.extend(name_some(left_out).map(|it| format!("left out, because they do not run d7y: {it}")));
        let too_small = tallies.iter().flat_map(|tally| tally.target.too_small(tally.cluster));
        parts.extend(
            name_some(too_small)
                .map(|it| format!("left out, because they have too little of a resource: {it}")),
        );
        parts.extend(only_seeds.then(|| "no node is known, so only seeds were preheated".to_owned()));
        let lacking = own.iter().flat_map(|tally| {
            let peers = tally.chosen.iter().filter_map(|(name, state)| Some((name, state.reason()?)));
            peers.map(|(name, why)| ((tally.cluster.id, (*name).to_owned()), why.to_owned()))
        });
        Self {
            verdict,
            note: parts.join("; "),
            holders: Holders { seeds, nodes: holders().count() - seeds, unchecked: 0 },
            lacking: lacking.collect(),
            missed: missed().map(|(cluster, name)| (cluster.id, name.to_owned())).collect(),
        }
    }
}

fn failures(states: &[(&str, &State)]) -> Option<String> {
    let count = states.iter().filter(|(_, state)| state.is_failed()).count();
    let reasons = by_reason(states, State::is_failed).map(|(_, names, why)| format!("; {names}: {why}"));
    (count > 0).then(|| format!("{count} of {} peers failed{}", states.len(), reasons.collect::<String>()))
}

fn pending(states: &[(&str, &State)]) -> impl Iterator<Item = String> {
    by_reason(states, |state| matches!(state, State::Pending(_))).map(|(count, names, why)| {
        match (count, why) {
            (1, "") => format!("peer {names} is still downloading, or offline"),
            (_, "") => format!("peers {names} are still downloading, or offline"),
            (1, why) => format!("peer {names}: {why}"),
            (_, why) => format!("peers {names}: {why}"),
        }
    })
}

/// The most frequent reasons, each with the number and the names of its peers.
fn by_reason<'a>(
    states: &[(&'a str, &'a State)],
    is_wanted: fn(&State) -> bool,
) -> std::vec::IntoIter<(usize, String, &'a str)> {
    let mut names: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (name, state) in states.iter().filter(|(_, state)| is_wanted(state)) {
        names.entry(state.reason().unwrap_or_default()).or_default().push(name);
    }
    let row = |(why, names): (&'a str, Vec<&str>)| {
        (names.len(), name_some(names.into_iter()).unwrap_or_default(), why)
    };
    let mut rows: Vec<_> = names.into_iter().map(row).collect();
    rows.sort_by_key(|(count, ..)| std::cmp::Reverse(*count));
    // Reasons often differ only in a digest or a size, so the remaining peers are still named.
    let others = rows.split_off(rows.len().min(REASONS));
    let count = others.iter().map(|(count, ..)| count).sum();
    let others = name_some(others.into_iter().map(|(_, names, _)| names));
    rows.extend(others.map(|names| (count, names, "other reasons, which `d7y job get` shows")));
    rows.into_iter()
}

/// Lists the first ten names, and counts the others. None if there is none.
pub fn name_some(names: impl Iterator<Item: Into<String>>) -> Option<String> {
    let mut names: Vec<String> = names.map(Into::into).collect();
    let more = names.split_off(names.len().min(NAMED)).len();
    names.extend((more > 0).then(|| format!("and {more} more")));
    (!names.is_empty()).then(|| names.join(", "))
}
