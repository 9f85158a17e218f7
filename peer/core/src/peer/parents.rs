//! The parents of tasks: the links to them, the pieces that they are asked for, and their faults.

use std::collections::{BTreeSet, HashMap};

use d7y_types::rendezvous::NameHash;
use d7y_types::{Moment, Role, TaskId};

use super::{Core, SpanTable};
use crate::bits::Bits;
use crate::peer::action::{Action, Charge, Fault};
use crate::peer::event::LinkEvent;
use crate::pieces::spans::Supplier;
use crate::plan::{Parent, ParentId};
use crate::planner::supplied::SpanAction;
use crate::policy::{DENIES_FOR, MAP_TAKES};

/// A task at one parent that tells what it holds.
#[derive(Debug, Default)]
pub(super) struct Binding {
    /// The request for the map of a node that may have told the scheduler that it has all of the task, until the map has come.
    audited_at: Option<Moment>,
    /// The first of those maps in a row that lacked pieces.
    lacks_since: Option<Moment>,
    /// A seed was asked for a new map because it lacked a piece of its last one, and the map has not arrived yet.
    is_stale: bool,
}

impl Binding {
    /// Takes a map; true when the node keeps lacking pieces.
    fn note_map(&mut self, map: Option<&Bits>, now: Moment) -> bool {
        self.is_stale = false;
        let is_fresh = self.audited_at.take().is_some_and(|asked| now.since(asked) <= MAP_TAKES);
        let lacks = is_fresh && map.is_some_and(|map| map.count() < map.len());
        self.lacks_since = lacks.then(|| self.lacks_since.unwrap_or(now));
        self.lacks_since.is_some_and(|since| now.since(since) >= DENIES_FOR)
    }
}

impl Core {
    /// Begins with the parents that are known; the scheduler's come when they come.
    pub(super) fn seek(&mut self, id: TaskId) {
        let Some(task) = self.tasks.get_mut(&id).filter(|task| task.named.is_none()) else { return };
        task.named = Some(self.directory.assigned(id).map(|plan| plan.ask.clone()).unwrap_or_default());
        task.zoning = self.directory.assigned(id).and_then(|plan| plan.zoning.clone());
        self.agenda().ask_scheduler(id);
        self.name_parents(id);
    }

    pub(super) fn name_parents(&mut self, id: TaskId) {
        let Some(task) = self.tasks.get_mut(&id) else { return };
        let Some(named) = &task.named else { return };
        let before = std::mem::replace(&mut task.parents, self.directory.with_seeds(id, named, self.now));
        // The scheduler counts on a parent that this peer has left, for what it did with another task.
        let is_left = |parent: &&Parent| {
            self.links.is_left_alone(&parent.address, self.now) && !before.contains(parent)
        };
        self.actions
            .extend(task.parents.iter().filter(is_left).map(|parent| Action::Complain(id, parent.clone())));
        self.is_to_rewire = true;
    }

    pub(super) fn link_event(&mut self, link: ParentId, event: LinkEvent) {
        match event {
            LinkEvent::Connected(peer) => self.connected(link, &peer),
            LinkEvent::Unreachable => {
                let Some(parent) = self.dialling.remove(&link) else { return };
                self.links.unreachable(&parent, self.now);
                self.complain(&parent);
            }
            LinkEvent::Lost => self.drop_link(link),
            _ if !self.connected.contains_key(&link) => {}
            LinkEvent::Heard => self.planner.heard(link),
            LinkEvent::Received(wire_bytes) => self.planner.received(link, wire_bytes, self.now),
            LinkEvent::Connections(count) => self.planner.set_connections(link, count),
            LinkEvent::Holds(id, bits) => {
                self.planner.announced(link);
                let Some(task) = self.tasks.get_mut(&id) else { return };
                if task.bound.get_mut(&link).is_some_and(|bound| bound.note_map(bits.as_ref(), self.now)) {
                    self.actions.push(Action::Accuse(id, self.connected[&link].clone(), Charge::Incomplete));
                }
                // It may know the task when it is asked again.
                if bits.is_none() {
                    task.bound.remove(&link);
                }
                self.planner.set_holding(id, link, bits.unwrap_or_else(|| Bits::new(task.len)));
            }
            LinkEvent::Have(id, pieces) => {
                self.planner.announced(link);
                self.planner.add_holding(id, link, pieces);
            }
            LinkEvent::Missing(id, piece) => {
                self.planner.heard(link);
                if self.planner.refused(id, piece, link) {
                    let parent = self.connected[&link].clone();
                    // Once may be an eviction.
                    self.actions.push(match self.planner.is_disbelieved(id, piece, link) {
                        true => Action::Accuse(id, parent, Charge::Lies),
                        false => Action::Complain(id, parent),
                    });
                }
                self.refresh_map(id, link);
            }
        }
    }

    /// A seed does not announce an eviction. With its old map this peer would request every piece that the seed is still
    /// downloading again, and report each miss, until the scheduler gave the origin lease to a second reader.
    ///
    /// Nodes are not asked: they do not download again for others, and a lying node's new map would keep this peer from the seeds.
    fn refresh_map(&mut self, id: TaskId, link: ParentId) {
        let Some(bound) = self.tasks.get_mut(&id).and_then(|task| task.bound.get_mut(&link)) else { return };
        if self.connected[&link].seed && !std::mem::replace(&mut bound.is_stale, true) {
            self.actions.push(Action::Rebind(link, id));
        }
    }

    /// Asks parents and origins for what is wanted now.
    pub(super) fn fetch(&mut self) {
        if std::mem::take(&mut self.is_to_rewire) {
            self.rewire();
        }
        // Before anything is asked for: a piece that the disk refused may be wanted from the same parent again.
        let unwanted = self.planner.take_unwanted().into_iter();
        self.actions.extend(unwanted.map(|((link, id), pieces)| Action::Cancel(link, id, pieces)));
        self.actions.extend(self.planner.next_requests(self.now).into_iter().map(Action::Get));
        for action in self.planner.next_span_actions(self.now) {
            match action {
                SpanAction::Read(read) => self.actions.push(Action::ReadSpan(read)),
                SpanAction::Tell(wanted) => self.actions.push(Action::Tell(wanted)),
                SpanAction::Complain(id, link) => {
                    let Some(parent) = self.connected.get(&link).cloned() else { continue };
                    self.actions.extend([
                        Action::Blame(link, Fault::SuppliesNothing(id)),
                        Action::Complain(id, parent),
                    ]);
                }
            }
        }
        for link in self.planner.take_hanging() {
            self.actions.push(Action::Blame(link, Fault::Hangs));
            self.links.hangs(link, self.now);
            self.give_up(link);
        }
    }

    /// Pieces are with no parent, and this one is alive. Not for one that has broken a promise: its map would make that promise again.
    pub(super) fn audit(&mut self, id: TaskId, parent: &Parent) {
        let (Some(link), Some(task)) = (self.link_to(parent), self.tasks.get_mut(&id)) else { return };
        let is_doubtful = !parent.seed && self.directory.is_held_by_somebody(id);
        let Some(bound) = task.bound.get_mut(&link) else { return };
        if is_doubtful && !self.planner.has_broken_promise(id, link) {
            bound.audited_at.get_or_insert(self.now);
            self.actions.push(Action::Rebind(link, id));
        }
    }

    pub(super) fn link_to(&self, parent: &Parent) -> Option<ParentId> {
        self.connected.iter().find(|(_, known)| *known == parent).map(|(link, _)| *link)
    }

    pub(super) fn kept_its_word(&mut self, link: ParentId) {
        self.links.kept_its_word(link);
        self.planner.doubt(link, self.links.is_doubted(link));
    }

    /// The piece is asked of another; a parent that goes on so is left.
    pub(super) fn lied(&mut self, link: ParentId, task: TaskId, piece: u32) {
        let holds_nothing = self.planner.refused(task, piece, link);
        let is_left = self.links.lied(link, self.now);
        let is_doubted = self.links.is_doubted(link);
        self.planner.doubt(link, is_doubted);
        if let Some(parent) = self.connected.get(&link).filter(|_| holds_nothing || is_left).cloned() {
            self.actions.push(match is_left || is_doubted {
                true => Action::Accuse(task, parent, Charge::Lies),
                false => Action::Complain(task, parent),
            });
        }
        self.actions.push(Action::Blame(link, Fault::Rotten { task, piece, is_left }));
        if is_left {
            self.give_up(link);
        }
    }

    fn connected(&mut self, link: ParentId, peer: &str) {
        let dialled = self.dialling.remove(&link);
        let Some(parent) = dialled.filter(|parent| self.links.connected(link, parent, peer, self.now)) else {
            return self.actions.push(Action::Drop(link));
        };
        self.planner.add_parent(link, if parent.seed { Role::Seed } else { Role::Node }, NameHash::of(peer));
        self.directory.note_reached(&parent);
        // Its silence while it was unreachable is no reason to wait before it is asked to read an origin.
        let named = self.tasks.iter().filter(|(_, task)| task.parents.contains(&parent));
        named.for_each(|(id, _)| self.cases.ask_anew(*id, self.now));
        self.connected.insert(link, parent);
        self.is_to_rewire = true;
    }

    /// Only a new connection shows that a seed is back, so an idle one that has outlasted the outage is dropped.
    pub(super) fn drop_missed_seeds(&mut self) {
        let links: Vec<_> = self.directory.missed_seeds().filter_map(|seed| self.link_to(&seed)).collect();
        links.into_iter().for_each(|link| self.drop_link(link));
    }

    fn give_up(&mut self, link: ParentId) {
        if let Some(parent) = self.connected.get(&link).cloned() {
            self.complain(&parent);
        }
        self.drop_link(link);
        // Its pieces are asked of others with the next tick, which is not waited for.
        self.stock_at = self.now;
    }

    fn drop_link(&mut self, link: ParentId) {
        if self.connected.remove(&link).is_none() {
            return;
        }
        self.planner.remove_parent(link);
        self.links.ended(link, self.now);
        for task in self.tasks.values_mut() {
            task.bound.remove(&link);
        }
        self.actions.push(Action::Drop(link));
        self.is_to_rewire = true;
    }

    fn complain(&mut self, parent: &Parent) {
        let named = self
            .tasks
            .iter()
            .filter(|(id, task)| !self.planner.is_complete(**id) && task.parents.contains(parent));
        self.actions.extend(named.map(|(id, _)| Action::Complain(*id, parent.clone())));
    }

    /// Binds unfinished tasks at their parents, dials those that are not connected, and tells the planner whom it has.
    fn rewire(&mut self) {
        let mut named = HashMap::<Parent, u32>::new();
        for (_, task) in self.tasks.iter().filter(|(id, _)| !self.planner.is_complete(**id)) {
            task.parents.iter().for_each(|parent| *named.entry(parent.clone()).or_default() += 1);
        }
        for seed in self.directory.missed_seeds() {
            named.entry(seed).or_default();
        }
        self.links.to_drop(&named).into_iter().for_each(|link| self.drop_link(link));
        for parent in self.links.begin_dialling(&named, self.now) {
            self.last_link += 1;
            self.dialling.insert(ParentId(self.last_link), parent.clone());
            self.actions.push(Action::Dial(ParentId(self.last_link), parent));
        }
        let by_address: HashMap<&str, ParentId> =
            self.connected.iter().map(|(link, parent)| (&*parent.address, *link)).collect();
        let link_to = |parent: &Parent| by_address.get(&*parent.address).copied();
        for (id, task) in &mut self.tasks {
            let links: BTreeSet<ParentId> = task.parents.iter().filter_map(link_to).collect();
            if !self.planner.is_complete(*id) {
                for link in &links {
                    task.bound.entry(*link).or_insert_with(|| {
                        self.actions.push(Action::Bind(*link, *id));
                        Binding::default()
                    });
                }
            }
            let is_near = |parent: &&Parent| {
                task.zoning.as_ref().is_none_or(|zoning| zoning.near.contains(&parent.address))
            };
            let near: Vec<Parent> = task.parents.iter().filter(is_near).cloned().collect();
            let link_at = |address: &str| by_address.get(address).copied();
            self.planner.set_zone(*id, task.zoning.as_deref(), &links, link_at);
            self.planner.set_parents(*id, &near, links);
            if task.spans == SpanTable::Here
                && let Some(plan) = self.directory.known(*id, self.now)
            {
                self.planner.set_supplier(*id, Supplier::of(&plan, link_to));
            }
        }
    }
}
