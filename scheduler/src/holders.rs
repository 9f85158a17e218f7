//! The answer to a peer that asks for the holders of a task.

use d7y_proto::local::{TaskHolder, Whereabouts};
use d7y_proto::scheduler::TaskHolders;
use d7y_scheduler_core::Scheduler;
use d7y_types::rendezvous::{self, NameHash};
use d7y_types::{Role, TaskId};

use crate::convert;

/// Holders and seeds in one answer.
const MAX_NAMED: usize = 64;

pub(crate) fn of(core: &Scheduler, task: TaskId) -> TaskHolders {
    let mut all: Vec<_> = core.holders(&task).collect();
    all.sort_by_key(|(peer, is_whole)| (peer.role != Role::Seed, !is_whole));
    let whole = all.iter().filter(|(_, is_whole)| *is_whole).count();
    let holders = all.iter().take(MAX_NAMED).map(|(peer, is_whole)| TaskHolder {
        peer_id: peer.id.to_string(),
        is_seed: peer.role == Role::Seed,
        is_whole: *is_whole,
        address: peer.address.clone(),
    });
    let whereabouts = Whereabouts {
        task: task.0.to_vec(),
        holders: holders.collect(),
        whole: whole as u32,
        partial: (all.len() - whole) as u32,
    };
    let mut seeds: Vec<_> = core.peers().filter(|peer| peer.role == Role::Seed).collect();
    rendezvous::rank(&mut seeds, &task, |seed| (NameHash::of(seed.id.as_str()), seed.id.clone()));
    let seeds = seeds.into_iter().take(MAX_NAMED).map(convert::parent).collect();
    TaskHolders { whereabouts: Some(whereabouts), seeds, settling: false }
}
