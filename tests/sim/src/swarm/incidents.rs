//! What befalls peers and scheduler.

use d7y_peer_core::{Event, LinkEvent, Refusal, Seeds};
use d7y_types::Role;

use super::following::unavailable;
use super::{DRIP, LATENCY, Swarm};
use crate::incident::{Condition, What};
use crate::peer::Process;
use crate::settings::Spread;
use crate::task::Task;

impl Swarm {
    pub(super) fn befall(&mut self, number: usize) {
        self.incidents_left -= 1;
        match self.settings.incidents[number].what.clone() {
            What::SchedulerRestarts => self.restart_schedulers(),
            What::SchedulerJoins => self.add_scheduler(),
            What::SchedulerDies => {
                let owner = *self.route().first().expect("a script kills a scheduler that lives");
                match self.schedulers[owner].host {
                    Some(host) => self.fall_ill(host, Condition::Dead),
                    None => self.kill_scheduler(owner),
                }
            }
            What::Becomes { peer, condition } if peer == "origin" => self.origin.becomes(condition, self.now),
            What::Becomes { peer, condition } => {
                let peer = self.peers.iter().position(|known| known.info.id.as_str() == peer);
                let peer = peer.expect("a script names peers of its cluster");
                match condition {
                    Condition::Well => self.become_well(peer),
                    _ => self.fall_ill(peer, condition),
                }
            }
        }
        self.count_unfinished();
        self.last_progress = self.now;
    }

    pub(super) fn count_unfinished(&mut self) {
        self.unfinished = self.peers.iter().filter(|peer| peer.is_at_work()).count();
    }

    fn fall_ill(&mut self, number: usize, condition: Condition) {
        if !self.peers[number].is_there() {
            return;
        }
        self.recover(number);
        (self.peers[number].condition, self.peers[number].condition_since) = (condition, self.now);
        match condition {
            Condition::Dead | Condition::Absent => self.die(number),
            Condition::Stopped | Condition::CutOff => {
                self.network.set_up_rate(number, 0.0, self.now);
                self.expect_silence(number);
            }
            Condition::Apart => {
                self.part(number);
                self.expect_silence(number);
            }
            Condition::Dripping => self.network.set_up_rate(number, DRIP, self.now),
            Condition::Boasting => self.say_state(number),
            Condition::Failing | Condition::Throttling => panic!("only the origin is {condition:?}"),
            Condition::Well | Condition::Lying | Condition::Withholding | Condition::Denying => {}
        }
        self.expect_parts();
    }

    /// What was on its way across does not come; both ends keep their connections.
    fn part(&mut self, number: usize) {
        for child in 0..self.peers.len() {
            let uplinks = self.peers[child].process.uplinks.values();
            let across = uplinks.filter(|uplink| {
                (child == number || uplink.parent == number)
                    && !self.peers[child].is_near(&self.peers[uplink.parent])
            });
            for uplink in across {
                self.network.cut(uplink.pipe);
            }
        }
    }

    fn die(&mut self, number: usize) {
        self.close_joined(number);
        for (child, id) in self.peers[number].process.children.clone() {
            self.hang_up(child, id);
            self.to(child, LATENCY, Task::feed(Event::Link(id, LinkEvent::Lost)));
        }
        let uplinks: Vec<_> = self.peers[number].process.uplinks.keys().copied().collect();
        uplinks.into_iter().for_each(|id| self.hang_up(number, id));
        let askers = self.peers[number].process.opening.take().unwrap_or_default().askers;
        askers.into_iter().for_each(|asker| self.answer(asker, LATENCY, Refusal::Broken(unavailable())));
        self.peers[number].held_back.clear();
        self.end_session(number);
        if let Some(hosted) = self.schedulers.iter().position(|instance| instance.host == Some(number)) {
            self.kill_scheduler(hosted);
        }
    }

    /// Also the beginning of every peer.
    pub(super) fn become_well(&mut self, number: usize) {
        if self.peers[number].is_there() {
            return self.recover(number);
        }
        let process = Process::new(&self.peers[number].info, self.policy());
        let peer = &mut self.peers[number];
        (peer.condition, peer.condition_since) = (Condition::Well, self.now);
        peer.life += 1;
        peer.process = process;
        self.feed(number, Event::Seeds(Seeds { are_asked: true, ..Seeds::default() }));
        self.announce(number);
        if self.now >= self.begins {
            self.begin(number);
        }
    }

    /// A node wants the task.
    pub(super) fn begin(&mut self, number: usize) {
        if !self.peers[number].is_there() {
            return;
        }
        self.last_progress = self.last_progress.max(self.begins);
        match (self.peers[number].has_table, self.peers[number].info.role) {
            (true, Role::Node) => self.engage(number),
            (false, Role::Node) => self.open(number),
            (_, Role::Seed) if self.settings.spread == Spread::Swarm => self.engage(number),
            (_, Role::Seed) => {}
        }
        self.tick(number);
    }

    /// Back to what it was before something befell it, with the same process.
    fn recover(&mut self, number: usize) {
        let rate = self.settings.rate_of(number);
        self.network.set_up_rate(number, rate, self.now);
        self.expect_parts();
        let peer = &mut self.peers[number];
        let (was_heard, has_boasted) = (peer.is_in_touch(), peer.condition == Condition::Boasting);
        (peer.condition, peer.condition_since) = (Condition::Well, self.now);
        let held_back = std::mem::take(&mut peer.held_back);
        held_back.into_iter().for_each(|task| self.hand(number, task));
        if !was_heard {
            self.announce(number);
            self.spread_haves(number);
            self.tick(number);
        } else if has_boasted {
            self.say_state(number);
        }
    }
}
