//! A scheduler with a clock, which remembers what peers were told. Each test executable adds its own steps.
#![allow(dead_code, reason = "each test executable uses its part")]

use std::time::Duration;

use d7y_scheduler_core::{
    Action, Assignment, Event, Grievance, HoldState, Lease, PeerInfo, Scheduler, Settings,
};
use d7y_types::{PeerId, Role, TaskId};

pub struct Cluster {
    pub scheduler: Scheduler,
    /// The number of tasks that [`Self::next_task`] has made up.
    tasks: u64,
    now: Duration,
    /// All assignments, in order.
    pub told: Vec<(PeerId, Assignment)>,
    /// The peer and the duration of each that has begun.
    pub quarantines: Vec<(String, Duration)>,
    /// Without liars, a quarantine fails the test.
    pub has_liars: bool,
}

impl Cluster {
    pub fn settling(settle: Duration) -> Self {
        let (tasks, now, told, quarantines) = Default::default();
        Self {
            scheduler: Scheduler::new(Settings { settle }),
            tasks,
            now,
            told,
            quarantines,
            has_liars: false,
        }
    }

    pub fn next_task(&mut self) -> TaskId {
        self.tasks += 1;
        TaskId::of_fields([self.tasks.to_string()])
    }

    pub fn join(&mut self, info: PeerInfo) {
        self.apply(Event::PeerAnnounced(info));
    }

    pub fn hold(&mut self, name: &str, task: TaskId, state: HoldState) {
        self.apply(Event::Inventory { peer: id(name), task, state });
    }

    pub fn complain(&mut self, by: &str, of: &str, task: TaskId, grievance: Grievance) {
        self.apply(Event::Complained {
            peer: id(by),
            task,
            address: peer(of, Role::Node).address,
            grievance,
        });
    }

    /// With a tick at its end.
    pub fn wait(&mut self, time: Duration) {
        self.now += time;
        self.apply(Event::Tick);
    }

    pub fn apply(&mut self, event: Event) {
        for action in self.scheduler.apply(event, self.now) {
            match action {
                Action::Assign { to, assignment } => self.told.push((to, assignment)),
                Action::Quarantined { peer, lasts, .. } if self.has_liars => {
                    self.quarantines.push((peer.to_string(), lasts));
                }
                other => panic!("{other:?}"),
            }
        }
    }

    /// What this peer was told last about the task.
    pub fn last(&self, name: &str, task: TaskId) -> &Assignment {
        &self.told.iter().rfind(|(to, told)| to.as_str() == name && told.task == task).unwrap().1
    }
}

pub fn id(name: &str) -> PeerId {
    PeerId::new(name).unwrap()
}

pub fn peer(name: &str, role: Role) -> PeerInfo {
    PeerInfo { id: id(name), role, address: format!("{name}:4000"), host: None, is_certified: false }
}

/// The name of the lease's holder, or why there is none.
pub fn holder(assignment: &Assignment) -> String {
    match &assignment.lease {
        Lease::Yourself(peer) | Lease::Peer(peer) => peer.id.to_string(),
        other => format!("{other:?}"),
    }
}

/// The names of the parents, sorted.
pub fn parents(assignment: &Assignment) -> String {
    let mut parents: Vec<_> = assignment.parents.iter().map(|parent| parent.id.as_str()).collect();
    parents.sort_unstable();
    parents.join(" ")
}
