//! The pieces that this peer fetches from other zones for its own (`docs/adr/0044-zones.md`).
//!
//! The scheduler names a zone's importers, and a hash of each piece's number selects the one that fetches it. Importers are each
//! other's parents. When one of them lags, the others divide its share.

use std::collections::BTreeSet;

use d7y_types::Moment;
use d7y_types::rendezvous::mix;

use crate::Bits;
use crate::plan::{ParentId, Zoning};
use crate::policy::{IMPORT_LAG, MAX_LINKS};

/// One task's view of the zones.
#[derive(Debug, Default)]
pub(crate) struct Zone {
    /// Links stay near after the scheduler has replaced them with others.
    near: BTreeSet<ParentId>,
    pub import: Option<Import>,
}

#[derive(Debug, Default)]
pub(crate) struct Import {
    place: usize,
    shares: Vec<Share>,
    pub sources: BTreeSet<ParentId>,
    /// The sources have stopped getting pieces, so all far parents are used.
    uses_reserve: bool,
    /// A source was asked for a piece since the last check.
    has_asked_source: bool,
    pub last_check: Option<ImportCheck>,
}

/// The state of an import at one moment.
#[derive(Debug)]
pub(crate) struct ImportCheck {
    pub at: Moment,
    /// The wanted pieces that the zone lacked and could have imported.
    pub lacking: Bits,
    /// The sum of the pieces that the sources held.
    pub at_sources: u64,
}

/// The progress of one share between two checks.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Progress {
    /// Its pieces in [`ImportCheck::lacking`].
    pub lacked: u32,
    /// Those that its importer has by now.
    pub at_importer: u32,
    /// Those that the zone has by now.
    pub in_zone: u32,
}

#[derive(Debug, Clone, Copy)]
struct Share {
    importer: Option<ParentId>,
    fetcher: ShareOwner,
}

/// The peer that fetches a share's pieces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ShareOwner {
    Importer,
    /// The importers that keep up divide them.
    Others,
    /// Dividing has not helped: importers may disagree on who keeps up.
    Any,
}

impl Zone {
    pub fn is_near(&self, link: ParentId) -> bool {
        self.near.contains(&link)
    }

    pub fn forget(&mut self, link: ParentId) {
        self.near.remove(&link);
    }

    /// True when this peer may fetch its share from this far parent now.
    pub fn imports_from(&self, link: ParentId) -> bool {
        self.import.as_ref().is_some_and(|import| import.uses_reserve || import.sources.contains(&link))
    }

    /// `named` are the links to all of the task's parents, and `link_at` finds the link to an address.
    pub fn update(
        &mut self,
        zoning: &Zoning,
        named: &BTreeSet<ParentId>,
        link_at: impl Fn(&str) -> Option<ParentId>,
    ) {
        self.near.retain(|link| !named.contains(link));
        self.near.extend(zoning.near.iter().filter_map(|address| link_at(address)));
        let importers = zoning.importers.iter().take(MAX_LINKS).map(|address| link_at(address));
        let place = zoning.place as usize;
        let before = self.import.take();
        if place >= importers.len() {
            return;
        }
        let same = before.filter(|import| (import.place, import.shares.len()) == (place, importers.len()));
        let import = self.import.insert(same.unwrap_or_else(|| Import::new(place, importers.len())));
        import.sources = zoning.sources.iter().filter_map(|address| link_at(address)).collect();
        for (share, importer) in import.shares.iter_mut().zip(importers) {
            if importer.is_some() && share.importer != importer {
                share.fetcher = ShareOwner::Importer;
            }
            share.importer = importer;
        }
    }
}

impl Import {
    fn new(place: usize, importers: usize) -> Self {
        let shares = vec![Share { importer: None, fetcher: ShareOwner::Importer }; importers];
        Self { place, shares, ..Self::default() }
    }

    pub fn share_count(&self) -> usize {
        self.shares.len()
    }

    /// Shares are hashed because relays fetch by the remainder of a piece's number, and one relay must not feed only one importer.
    pub fn share_of(&self, piece: u32) -> usize {
        (mix(piece.into()) % self.shares.len() as u64) as usize
    }

    /// The links to the other importers, by share. There is none for one that is not connected.
    pub fn others(&self) -> impl Iterator<Item = (usize, Option<ParentId>)> {
        self.shares.iter().map(|share| share.importer).enumerate().filter(|(share, _)| *share != self.place)
    }

    pub fn is_mine(&self, piece: u32) -> bool {
        let share = self.share_of(piece);
        match self.shares[share].fetcher {
            ShareOwner::Importer => share == self.place,
            ShareOwner::Others => {
                let able =
                    (0..self.shares.len()).filter(|at| self.shares[*at].fetcher == ShareOwner::Importer);
                let turn = (mix(piece.into()) >> 32) as usize % able.clone().count();
                able.clone().nth(turn) == Some(self.place)
            }
            ShareOwner::Any => true,
        }
    }

    pub fn note_asked(&mut self, link: ParentId) {
        self.has_asked_source |= self.sources.contains(&link);
    }

    /// Decides who fetches each share until the next check. This peer always keeps its own.
    pub fn assess_shares(&mut self, progress: &[Progress]) {
        let fastest = progress.iter().map(|share| share.in_zone).max().unwrap_or_default().max(1);
        let others = self.shares.iter_mut().zip(progress).enumerate().filter(|(at, _)| *at != self.place);
        for (_, (share, progress)) in others {
            share.fetcher = match share.fetcher {
                ShareOwner::Any if progress.lacked == 0 => ShareOwner::Others,
                fetcher if progress.lacked == 0 => fetcher,
                _ if progress.at_importer * IMPORT_LAG >= progress.lacked.min(fastest) => {
                    ShareOwner::Importer
                }
                ShareOwner::Others | ShareOwner::Any if progress.in_zone == 0 => ShareOwner::Any,
                _ => ShareOwner::Others,
            };
        }
    }

    /// Turns to the reserve when the sources have stood still, and back as soon as they have something for this peer.
    pub fn assess_sources(&mut self, have_grown: bool) {
        let has_asked = std::mem::take(&mut self.has_asked_source);
        self.uses_reserve = !has_asked && (self.uses_reserve || !have_grown);
    }
}
