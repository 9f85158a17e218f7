//! The seed peers that the configuration or the manager names, and the owner of a task when no scheduler names one.

use std::cmp::Reverse;
use std::sync::Arc;

use d7y_types::rendezvous::{self, NameHash};
use d7y_types::{Moment, TaskId};

use crate::plan::Parent;

/// The seeds as one peer knows them. They are named by address and ranked by peer id (`d7y_types::rendezvous`).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Seeds {
    /// Without this peer.
    pub others: Vec<Seed>,
    /// Each has been asked for its id once: before that two seeds may both take a task for theirs, and a node may ask the wrong one.
    pub are_asked: bool,
    /// Until then a task may belong to a seed that has not said its id: to be asked for it, it has to say so.
    pub new_until: Moment,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Seed {
    pub address: Arc<str>,
    /// Until it has answered once, its address stands in.
    pub id: Option<Arc<str>>,
}

impl Seeds {
    /// All but this peer, the task's owner first.
    pub fn of(&self, task: TaskId, now: Moment) -> Vec<Parent> {
        let ranked = self.ranked(task, self.others.clone(), now);
        ranked.into_iter().map(|seed| Parent { address: seed.address, seed: true }).collect()
    }

    /// The number of those in [`Self::of`] that come before the seed of this id.
    pub fn before(&self, id: &Arc<str>, task: TaskId, now: Moment) -> usize {
        let me = Seed { address: Arc::default(), id: Some(id.clone()) };
        let all = self.others.iter().cloned().chain([me.clone()]).collect();
        self.ranked(task, all, now).iter().take_while(|seed| **seed != me).count()
    }

    /// True when this peer id belongs to one of the other seeds.
    pub(crate) fn has(&self, id: &str) -> bool {
        self.others.iter().any(|seed| seed.id.as_deref() == Some(id))
    }

    /// True when each has said its id.
    pub fn are_known(&self) -> bool {
        self.others.iter().all(|seed| seed.id.is_some())
    }

    fn ranked(&self, task: TaskId, mut seeds: Vec<Seed>, now: Moment) -> Vec<Seed> {
        rendezvous::rank(&mut seeds, &task, |seed| {
            let name = seed.id.as_ref().unwrap_or(&seed.address);
            (NameHash::of(name), name.clone())
        });
        seeds.sort_by_key(|seed| seed.id.is_some() || now >= self.new_until);
        seeds
    }
}

/// True when a task belongs to one peer rather than to the other, by their ids.
pub(crate) fn outranks(one: &str, other: &str, task: TaskId) -> bool {
    (NameHash::of(one).score(&task), Reverse(one)) > (NameHash::of(other).score(&task), Reverse(other))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use d7y_types::Sha256Digest;

    use super::*;

    const IDS: [&str; 3] = ["seed-a", "seed-b", "seed-c"];

    fn task(number: u64) -> TaskId {
        let mut raw = [0; 32];
        raw[..8].copy_from_slice(&rendezvous::mix(number).to_le_bytes());
        Sha256Digest(raw)
    }

    /// The view of a peer that reaches each seed under its id and this suffix.
    fn seen_by(me: &str, suffix: &str) -> Seeds {
        let seed = |id: &&str| Seed { address: format!("{id}{suffix}").into(), id: Some((*id).into()) };
        Seeds { others: IDS.iter().filter(|id| **id != me).map(seed).collect(), ..Seeds::default() }
    }

    #[test]
    fn seeds_and_nodes_agree_on_the_owner_of_every_task_wherever_they_see_the_seeds() {
        let now = Moment::START;
        for task in (0..10_000).map(task) {
            let owns = |id: &&str| seen_by(id, ".nat").before(&(*id).into(), task, now) == 0;
            let owners: Vec<_> = IDS.into_iter().filter(owns).collect();
            assert_eq!(owners, [&*seen_by("node", "").of(task, now)[0].address]);
            assert!(IDS.iter().all(|other| !outranks(other, owners[0], task)));
        }
    }

    #[test]
    fn a_seed_that_never_answered_comes_first_while_this_peer_is_new_and_is_asked_all_the_same() {
        let mut seeds = Seeds { new_until: Moment::START + Duration::from_secs(3), ..seen_by("node", "") };
        seeds.others[1].id = None;
        let firsts = |now| {
            let first = |number| seeds.of(task(number), now).remove(0).address;
            (0..100).filter(|number| &*first(*number) == "seed-b").count()
        };
        assert_eq!(firsts(Moment::START), 100);
        assert!((10..60).contains(&firsts(seeds.new_until)));
        assert!(!seeds.are_known());
    }
}
