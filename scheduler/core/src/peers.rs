use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use d7y_types::rendezvous::NameHash;
use d7y_types::{PeerId, Role, Sha256Digest};

use crate::MAX_PEERS;
use crate::event::PeerInfo;
use crate::quarantine::{Claim, Quarantine, answers_for};
use crate::seed_health::SeedHealth;
pub(crate) use crate::slot::Slot;
use crate::topology::Topology;

#[derive(Debug)]
pub(crate) struct Peer {
    pub info: Arc<PeerInfo>,
    pub name_hash: NameHash,
    /// Bytes sent to others since its start, as it said last.
    pub uploaded_bytes: u64,
    /// What of that came since the heartbeat before.
    pub recent_upload_bytes: u64,
    /// Openers that have this peer as a parent now.
    pub links: u32,
    /// Tasks that the peer reported on.
    pub known: BTreeMap<Sha256Digest, Claim>,
    pub open: BTreeSet<Sha256Digest>,
    /// Tasks whose origin lease the peer holds.
    pub leases: BTreeSet<Sha256Digest>,
}

#[derive(Debug, Default)]
pub(crate) struct Peers {
    by_id: HashMap<PeerId, Slot>,
    places: Vec<Place>,
    free: Vec<u32>,
    seeds: BTreeSet<Slot>,
    /// Both outlive sessions.
    pub seed_health: SeedHealth,
    pub quarantine: Quarantine,
    /// The connected peers that it holds.
    pub quarantined: BTreeSet<Slot>,
    pub topology: Topology,
}

#[derive(Debug, Default)]
struct Place {
    generation: u32,
    peer: Option<Peer>,
}

impl Peers {
    /// None when the cluster is full.
    pub fn insert(&mut self, info: PeerInfo) -> Option<Slot> {
        if self.by_id.len() >= MAX_PEERS {
            return None;
        }
        let index = self.free.pop().unwrap_or_else(|| {
            self.places.push(Place::default());
            self.places.len() as u32 - 1
        });
        let place = &mut self.places[index as usize];
        let slot = Slot { index, generation: place.generation };
        if info.role == Role::Seed {
            self.seeds.insert(slot);
        }
        if self.quarantine.holds(&info) {
            self.quarantined.insert(slot);
        }
        self.by_id.insert(info.id.clone(), slot);
        place.peer = Some(Peer {
            name_hash: NameHash::of(info.id.as_str()),
            info: Arc::new(info),
            uploaded_bytes: 0,
            recent_upload_bytes: 0,
            links: 0,
            known: BTreeMap::new(),
            open: BTreeSet::new(),
            leases: BTreeSet::new(),
        });
        Some(slot)
    }

    pub fn remove(&mut self, slot: Slot) -> Option<Peer> {
        let place = self.places.get_mut(slot.index as usize).filter(|p| p.generation == slot.generation)?;
        let peer = place.peer.take()?;
        place.generation = place.generation.wrapping_add(1);
        self.free.push(slot.index);
        self.seeds.remove(&slot);
        self.topology.remove(slot);
        self.quarantined.remove(&slot);
        self.by_id.remove(&peer.info.id);
        Some(peer)
    }

    pub fn find(&self, id: &PeerId) -> Option<Slot> {
        self.by_id.get(id).copied()
    }

    pub fn get(&self, slot: Slot) -> Option<&Peer> {
        let place = self.places.get(slot.index as usize)?;
        if place.generation == slot.generation { place.peer.as_ref() } else { None }
    }

    pub fn get_mut(&mut self, slot: Slot) -> Option<&mut Peer> {
        let place = self.places.get_mut(slot.index as usize)?;
        if place.generation == slot.generation { place.peer.as_mut() } else { None }
    }

    pub fn is_quarantined(&self, slot: Slot) -> bool {
        self.quarantined.contains(&slot)
    }

    /// The sessions of a peer, of which it may have several.
    pub fn sessions_of(&self, info: &PeerInfo) -> Vec<Slot> {
        let is_its = |slot: &Slot| self.get(*slot).is_some_and(|peer| answers_for(&peer.info, info));
        let mut slots: Vec<_> = self.by_id.values().copied().filter(is_its).collect();
        slots.sort_unstable();
        slots
    }

    pub fn seeds(&self) -> impl Iterator<Item = (Slot, &Peer)> {
        self.seeds.iter().filter_map(|slot| Some((*slot, self.get(*slot)?)))
    }

    pub fn iter(&self) -> impl Iterator<Item = &Peer> {
        self.places.iter().filter_map(|place| place.peer.as_ref())
    }

    pub fn count(&self, role: Role) -> usize {
        match role {
            Role::Seed => self.seeds.len(),
            Role::Node => self.by_id.len() - self.seeds.len(),
        }
    }
}
