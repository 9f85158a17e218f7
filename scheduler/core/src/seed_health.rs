//! Seeds that peers got nothing from, remembered across tasks.
//!
//! A task finds out by itself that its seed is sick, at the price of the time that this takes and of a second read of the origin.
//! The next task need not pay that again. Seeds and witnesses are known by their ids here: a new session neither cures a seed nor
//! makes two peers of one.

use std::collections::HashMap;
use std::time::Duration;

use d7y_types::{PeerId, TaskId};

use crate::{FAILURE_MEMORY, MAX_UNHEALTHY_SEEDS, UNHEALTHY_FIRST, UNHEALTHY_MEMORY, UNHEALTHY_MOST};

#[derive(Debug, Default)]
pub(crate) struct SeedHealth {
    seeds: HashMap<PeerId, Record>,
}

#[derive(Debug, Default)]
struct Record {
    /// The one that waits for a second.
    witness: Option<Testimony>,
    last: Option<Spell>,
}

/// Evidence against a seed; it takes two different ones.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Witness {
    /// Its complaint was believed.
    Peer(PeerId),
    /// Another peer has read it after the seed had handed it over.
    Task(TaskId),
}

#[derive(Debug)]
struct Testimony {
    by: Witness,
    at: Duration,
}

/// One time of being passed over.
#[derive(Debug, Clone, Copy)]
struct Spell {
    pause: Duration,
    until: Duration,
}

impl SeedHealth {
    pub fn is_unhealthy(&self, seed: &PeerId, now: Duration) -> bool {
        self.seeds.get(seed).and_then(|record| record.last).is_some_and(|spell| now < spell.until)
    }

    /// Notes a witness; true when the seed is sick from now on. Complaints about a seed that is
    /// sick already add nothing: one fault brings them for every layer that was under way.
    pub fn testify(&mut self, witness: Witness, seed: &PeerId, now: Duration) -> bool {
        self.seeds.retain(|_, record| record.ages(now));
        let is_full = self.seeds.len() >= MAX_UNHEALTHY_SEEDS && !self.seeds.contains_key(seed);
        if is_full || self.is_unhealthy(seed, now) {
            return false;
        }
        let record = self.seeds.entry(seed.clone()).or_default();
        if record.witness.take().is_none_or(|first| first.by == witness) {
            record.witness = Some(Testimony { by: witness, at: now });
            return false;
        }
        let pause = record.last.map_or(UNHEALTHY_FIRST, |last| (last.pause * 2).min(UNHEALTHY_MOST));
        record.last = Some(Spell { pause, until: now + pause });
        true
    }
}

impl Record {
    /// Forgets what is too old; false when nothing is left.
    fn ages(&mut self, now: Duration) -> bool {
        self.witness.take_if(|witness| now >= witness.at + FAILURE_MEMORY);
        self.last.take_if(|spell| now >= spell.until + UNHEALTHY_MEMORY);
        self.witness.is_some() || self.last.is_some()
    }
}
