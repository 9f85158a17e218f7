//! Several schedulers. A peer has a session with each of them, opens the task at its owner by rendezvous hash, and tells the owner, the
//! next in rank and every joining scheduler what it holds.

use std::time::Duration;

use d7y_scheduler_core::{self as core, Event, Scheduler};
use d7y_types::Moment;
use d7y_types::rendezvous::{self, NameHash};

use super::{Happening, LATENCY, Swarm, TASK};
use crate::task::Task;

/// `settle` of a scheduler that starts beside peers.
const SETTLE: Duration = Duration::from_secs(3);
/// Peers notice a change of the schedulers at different moments within this time.
const NOTICE: Duration = Duration::from_millis(100);
/// `joinDelay`, shortened so that a scheduler takes over during a rollout of seconds.
const JOIN_DELAY: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub(super) struct Instance {
    pub core: Scheduler,
    pub since: Moment,
    pub state: State,
    name: String,
    /// The node that it runs on, in a cluster without scheduler processes.
    pub host: Option<usize>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    Ready,
    Joining,
    Dead,
}

impl Instance {
    /// One that has been running for a while.
    pub fn settled(name: String, host: Option<usize>) -> Self {
        let core = Scheduler::new(core::Settings { settle: Duration::ZERO });
        Self { core, since: Moment::START, state: State::Ready, name, host }
    }

    pub fn restart(&mut self, now: Moment) {
        (self.core, self.since) = (Scheduler::new(core::Settings { settle: SETTLE }), now);
    }
}

impl Swarm {
    /// The schedulers that hear what a peer holds, the task's owner first.
    pub(super) fn route(&self) -> Vec<usize> {
        let in_state =
            |state| (0..self.schedulers.len()).filter(move |at| self.schedulers[*at].state == state);
        let mut route: Vec<usize> = in_state(State::Ready).collect();
        rendezvous::rank(&mut route, &TASK, |at| (NameHash::of(&self.schedulers[*at].name), *at));
        route.truncate(2);
        route.extend(in_state(State::Joining));
        route
    }

    pub(super) fn kill_scheduler(&mut self, number: usize) {
        self.schedulers[number].state = State::Dead;
        self.notify_peers(NOTICE);
    }

    /// Starts a scheduler that will own the task.
    pub(super) fn add_scheduler(&mut self) {
        let score = |name: &str| NameHash::of(name).score(&TASK);
        let best = self.schedulers.iter().map(|instance| score(&instance.name)).max();
        let name = (0..).map(|number| format!("added-{number}")).find(|name| Some(score(name)) > best);
        let mut instance = Instance::settled(name.expect("some name ranks higher"), None);
        instance.restart(self.now);
        self.schedulers.push(Instance { state: State::Joining, ..instance });
        self.notify_peers(NOTICE);
        self.after(JOIN_DELAY, Happening::Joined(self.schedulers.len() - 1));
    }

    pub(super) fn end_joining(&mut self, number: usize) {
        if self.schedulers[number].state == State::Joining {
            self.schedulers[number].state = State::Ready;
            self.notify_peers(LATENCY * 20);
        }
    }

    /// A peer follows a change of the schedulers: it says what it holds first, and then moves its open task.
    pub(super) fn reroute(&mut self, number: usize) {
        if !(self.peers[number].in_session && self.peers[number].is_in_touch()) {
            return;
        }
        let known = std::mem::replace(&mut self.peers[number].sessions, self.schedulers.len());
        (known..self.schedulers.len()).for_each(|new| self.introduce(number, new));
        let route = self.route();
        let before = std::mem::replace(&mut self.peers[number].route, route.clone());
        self.say_state(number);
        if self.peers[number].process.wants && before.first() != route.first() {
            self.want(number, true);
            let closed = Event::TaskClosed { peer: self.peers[number].info.id.clone(), task: TASK };
            before.first().into_iter().for_each(|old| self.tell_scheduler(*old, closed.clone()));
        }
    }

    fn notify_peers(&mut self, within: Duration) {
        for number in 0..self.peers.len() {
            let delay = within * (rendezvous::mix(number as u64 + self.agenda.added()) >> 54) as u32 / 1024;
            self.to(number, LATENCY + delay, Task::Reroute);
        }
    }
}
