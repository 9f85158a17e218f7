//! The planner's side of zones: pieces that no reader waits for enter a zone through its importers (`import`).

use std::collections::{BTreeMap, BTreeSet};

use d7y_types::{Lane, Moment, Role, TaskId};

use super::{ParentId, Planner};
use crate::Bits;
use crate::pieces::import::{Import, ImportCheck, Progress};
use crate::pieces::parent::Parent;
use crate::pieces::state::{PieceState, Pieces};
use crate::pieces::tasks::TaskNumber;
use crate::plan::Zoning;
use crate::policy::{ALONE, BEHIND_RELAYS, GATHERING};

/// The holders in this peer's zone that the count of a piece's copies does not describe.
struct Nearby {
    seeds: Vec<ParentId>,
    /// Nodes that are late or have sent corrupt pieces. The zone cannot count on their copies.
    failing: Vec<ParentId>,
}

impl Planner {
    pub fn is_far(&self, task: TaskId, parent: ParentId) -> bool {
        self.tasks.get(task).is_some_and(|state| state.is_far(parent))
    }

    /// Sets the zones of a task's parents. Without any, all of them are near.
    pub(crate) fn set_zone(
        &mut self,
        task: TaskId,
        zoning: Option<&Zoning>,
        named: &BTreeSet<ParentId>,
        link_at: impl Fn(&str) -> Option<ParentId>,
    ) {
        let Some((_, state)) = self.tasks.get_mut(task) else { return };
        if zoning.is_none() && state.zone.is_none() {
            return;
        }
        let before: Vec<_> = state.holders.keys().map(|id| (*id, state.is_far(*id))).collect();
        match zoning {
            Some(zoning) => state.zone.get_or_insert_default().update(zoning, named, link_at),
            None => state.zone = None,
        }
        for (id, was_far) in before {
            if was_far != state.is_far(id)
                && let Some(parent) = self.parents.get(&id)
            {
                state.set_holder(id, parent.role, state.holders[&id].clone());
            }
        }
    }

    /// A piece to ask a parent in another zone for. A peer that is no importer asks only after its zone has long brought nothing.
    pub(super) fn next_of_far(
        &mut self,
        task: TaskNumber,
        parent: ParentId,
        lane: Lane,
        now: Moment,
    ) -> Option<u32> {
        let (_, state) = self.tasks.by_id(task)?;
        let zone = state.zone.as_ref()?;
        let Some(import) = &zone.import else {
            if now.since(self.busy_until) < BEHIND_RELAYS {
                return None;
            }
            let nearby = Nearby::of(state, &self.parents);
            return state.next_of(parent, lane, |state, piece| nearby.lacks(state, piece));
        };
        // The scheduler is about to name more importers, and their maps say what the zone has already.
        let knows_all = import.others().all(|(_, id)| id.is_some_and(|id| state.holders.contains_key(&id)));
        let wait = match import.share_count() {
            1 => ALONE,
            _ if knows_all => Default::default(),
            _ => GATHERING,
        };
        let begins = state.planned_since.unwrap_or(now) + wait;
        if now < begins {
            self.alone_until = Some(begins);
            return None;
        }
        if !zone.imports_from(parent) {
            return None;
        }
        let nearby = Nearby::of(state, &self.parents);
        let piece = state.next_of(parent, lane, |state, piece| {
            nearby.lacks(state, piece) && import_of(state).is_some_and(|import| import.is_mine(piece))
        })?;
        state.zone.as_mut()?.import.as_mut()?.note_asked(parent);
        Some(piece)
    }

    /// Compares an import with its last check, if the next one is due.
    pub(super) fn check_import(&mut self, task: TaskNumber, now: Moment) {
        let interval = super::trade::slow_after(self.flight_time);
        let Some((_, state)) = self.tasks.by_id(task) else { return };
        let Some(import) = import_of(state) else { return };
        if import.last_check.as_ref().is_some_and(|check| now.since(check.at) < interval) {
            return;
        }
        let nearby = Nearby::of(state, &self.parents);
        let is_sound = |id: &&ParentId| self.parents.get(*id).is_some_and(|parent| !is_failing(parent));
        let sources = import.sources.iter().filter(is_sound).filter_map(|id| state.holders.get(id));
        let at_sources = sources.map(|bits| u64::from(bits.count())).sum();
        let verdict = import
            .last_check
            .as_ref()
            .map(|check| (nearby.progress(state, import, &check.lacking), at_sources > check.at_sources));
        let check = ImportCheck { at: now, lacking: nearby.importable(state), at_sources };
        let Some(import) = state.zone.as_mut().and_then(|zone| zone.import.as_mut()) else { return };
        if let Some((progress, have_grown)) = verdict {
            import.assess_shares(&progress);
            import.assess_sources(have_grown);
        }
        import.last_check = Some(check);
    }
}

impl Nearby {
    fn of(state: &Pieces, parents: &BTreeMap<ParentId, Parent>) -> Self {
        let (mut seeds, mut failing) = (Vec::new(), Vec::new());
        for id in state.holders.keys() {
            match parents.get(id).map(|parent| (parent.role, is_failing(parent))) {
                Some((Role::Seed, false)) if !state.is_far(*id) => seeds.push(*id),
                Some((Role::Node, true)) if !state.is_far(*id) => failing.push(*id),
                _ => {}
            }
        }
        Self { seeds, failing }
    }

    /// True when no working parent in this zone holds the piece.
    fn lacks(&self, state: &Pieces, piece: u32) -> bool {
        let holds = |id: &&ParentId| state.holders[*id].get(piece);
        state.copies(piece) <= self.failing.iter().filter(holds).count()
            && !self.seeds.iter().any(|id| holds(&id))
    }

    /// The wanted pieces that the zone lacks and this peer could import. Of a download, only the next ones count.
    fn importable(&self, state: &Pieces) -> Bits {
        let is_used =
            |id: ParentId| state.is_far(id) && state.zone.as_ref().is_some_and(|zone| zone.imports_from(id));
        let sources: Vec<&Bits> =
            state.holders.iter().filter(|(id, _)| is_used(**id)).map(|(_, bits)| bits).collect();
        let mut pieces = Bits::new(state.len());
        let note = |piece: u32| {
            let is_wanted =
                matches!(state.pieces[piece as usize], PieceState::Wanted(_) | PieceState::InFlight);
            if is_wanted && self.lacks(state, piece) && sources.iter().any(|bits| bits.get(piece)) {
                pieces.set(piece);
            }
        };
        match state.streams.is_empty() {
            true => (0..state.len()).for_each(note),
            false => state.streams.windows().for_each(note),
        }
        pieces
    }

    fn progress(&self, state: &Pieces, import: &Import, lacked: &Bits) -> Vec<Progress> {
        let mut maps = vec![None; import.share_count()];
        for (share, id) in import.others() {
            maps[share] = id.filter(|id| !self.failing.contains(id)).and_then(|id| state.holders.get(&id));
        }
        let mut progress = vec![Progress::default(); import.share_count()];
        for piece in lacked.iter() {
            let share = import.share_of(piece);
            let is_here = state.pieces[piece as usize] == PieceState::Present;
            progress[share].lacked += 1;
            progress[share].at_importer += u32::from(maps[share].is_some_and(|bits| bits.get(piece)));
            progress[share].in_zone += u32::from(is_here || !self.lacks(state, piece));
        }
        progress
    }
}

fn import_of(state: &Pieces) -> Option<&Import> {
    state.zone.as_ref()?.import.as_ref()
}

fn is_failing(parent: &Parent) -> bool {
    parent.doubted || parent.is_overdue
}
