//! The peers that hold a task, by what they are good for.

use std::collections::HashMap;

use d7y_types::Role;

use crate::event::HoldState;
use crate::peers::Slot;

/// What a holder is good for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Class {
    CompleteNode,
    PartialNode,
    CompleteSeed,
    PartialSeed,
    Ingesting,
}

impl Class {
    const COUNT: usize = 5;

    pub fn of(state: HoldState, role: Role) -> Option<Self> {
        match (state, role) {
            (HoldState::Complete, Role::Node) => Some(Self::CompleteNode),
            (HoldState::Partial, Role::Node) => Some(Self::PartialNode),
            (HoldState::Complete, Role::Seed) => Some(Self::CompleteSeed),
            (HoldState::Partial, Role::Seed) => Some(Self::PartialSeed),
            (HoldState::Ingesting, _) => Some(Self::Ingesting),
            (HoldState::None | HoldState::Failed, _) => None,
        }
    }

    pub fn is_seed(self) -> bool {
        matches!(self, Self::CompleteSeed | Self::PartialSeed)
    }

    pub fn is_complete(self) -> bool {
        matches!(self, Self::CompleteNode | Self::CompleteSeed)
    }
}

/// Holders by class, each class a vector to draw from.
#[derive(Debug, Default)]
pub(crate) struct Holders {
    places: HashMap<Slot, (Class, usize)>,
    classes: [Vec<Slot>; Class::COUNT],
}

impl Holders {
    pub fn class(&self, slot: Slot) -> Option<Class> {
        self.places.get(&slot).map(|(class, _)| *class)
    }

    pub fn of(&self, class: Class) -> &[Slot] {
        &self.classes[class as usize]
    }

    /// True when something changed.
    pub fn set(&mut self, slot: Slot, class: Option<Class>) -> bool {
        if self.class(slot) == class {
            return false;
        }
        if let Some((old, place)) = self.places.remove(&slot) {
            let members = &mut self.classes[old as usize];
            members.swap_remove(place);
            if let Some(moved) = members.get(place) {
                self.places.insert(*moved, (old, place));
            }
        }
        if let Some(class) = class {
            let members = &mut self.classes[class as usize];
            self.places.insert(slot, (class, members.len()));
            members.push(slot);
        }
        true
    }

    pub fn iter(&self) -> impl Iterator<Item = (Slot, Class)> {
        self.places.iter().map(|(slot, (class, _))| (*slot, *class))
    }

    pub fn any_complete(&self) -> bool {
        !self.of(Class::CompleteNode).is_empty() || !self.of(Class::CompleteSeed).is_empty()
    }

    pub fn any_index(&self) -> bool {
        !self.of(Class::PartialNode).is_empty()
            || !self.of(Class::PartialSeed).is_empty()
            || self.any_complete()
    }

    pub fn is_empty(&self) -> bool {
        self.places.is_empty()
    }
}
