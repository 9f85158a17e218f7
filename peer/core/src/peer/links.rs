//! A peer's connections to its parents, and the parents that it leaves alone for a time.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use d7y_types::Moment;

use crate::plan::{Parent, ParentId};
use crate::policy::{FORGET, GOOD_FOR_A_LIE, HANGS, LIAR, LIES, MAX_LINKS, MOST_HANGS, QUARANTINE, REDIAL};

#[derive(Debug, Default)]
pub struct Links {
    links: BTreeMap<ParentId, Link>,
    /// The start of each dial, by address.
    dialling: HashMap<Arc<str>, Moment>,
    /// Until when a peer is left alone, by address and by id.
    left_alone: HashMap<Arc<str>, Moment>,
    /// Peers that have sent corrupt pieces, by id.
    doubts: HashMap<Arc<str>, Doubt>,
    /// The number of times in a row that a peer greeted and then sent nothing, and the last such time, by address.
    hung: HashMap<Arc<str>, (u32, Moment)>,
}

#[derive(Debug)]
struct Link {
    address: Arc<str>,
    /// As the peer says.
    peer: Arc<str>,
    since: Moment,
}

#[derive(Debug)]
struct Doubt {
    /// The address from which the last rotten piece came.
    address: Arc<str>,
    /// Good pieces that the peer owes for the rotten ones.
    good_pieces_due: u32,
    /// Rotten ones since the last good one.
    in_a_row: u32,
    last: Moment,
}

impl Links {
    /// The parents to dial now. `named` has the parents of unfinished tasks, each with the number of tasks that name it: those that serve
    /// most tasks come first, up to [`MAX_LINKS`] links in all.
    pub fn begin_dialling(&mut self, named: &HashMap<Parent, u32>, now: Moment) -> Vec<Parent> {
        self.left_alone.retain(|_, until| *until > now);
        let linked: HashSet<&str> = self.links.values().map(|link| &*link.address).collect();
        let is_free = |address: &Arc<str>| {
            !linked.contains(&**address)
                && !self.dialling.contains_key(address)
                && !self.left_alone.contains_key(address)
        };
        let mut free: Vec<_> = named.iter().filter(|(parent, _)| is_free(&parent.address)).collect();
        free.sort_by_key(|(parent, tasks)| (Reverse(**tasks), parent.address.clone(), !parent.seed));
        let mut seen = HashSet::new();
        // One task may know as a seed whom another one knows as a node.
        free.retain(|(parent, _)| seen.insert(&parent.address));
        let room = MAX_LINKS.saturating_sub(self.links.len() + self.dialling.len());
        let chosen: Vec<_> = free.into_iter().take(room).map(|(parent, _)| parent.clone()).collect();
        self.dialling.extend(chosen.iter().map(|parent| (parent.address.clone(), now)));
        chosen
    }

    /// Links that no unfinished task needs, when there is no room for others.
    pub fn to_drop(&self, named: &HashMap<Parent, u32>) -> Vec<ParentId> {
        if self.links.len() < MAX_LINKS {
            return Vec::new();
        }
        let needed: HashSet<&str> = named.keys().map(|parent| &*parent.address).collect();
        let idle = self.links.iter().filter(|(_, link)| !needed.contains(&*link.address));
        idle.map(|(id, _)| *id).collect()
    }

    /// The parent could not be reached, however often it was dialled.
    pub fn unreachable(&mut self, parent: &Parent, now: Moment) {
        // A dial that has waited for timeouts needs no further pause.
        let began = self.dialling.remove(&parent.address).unwrap_or(now);
        self.left_alone.insert(parent.address.clone(), (now + REDIAL).min(began + REDIAL * 2));
        // Its silence was an outage, and not a peer that greets and hangs.
        self.hung.remove(&parent.address);
    }

    /// A connection stands. False when it is to be dropped: the peer is left alone, and was reached under another address.
    pub fn connected(&mut self, id: ParentId, parent: &Parent, peer: &str, now: Moment) -> bool {
        self.dialling.remove(&parent.address);
        if let Some(until) = self.left_alone.get(peer).copied().filter(|until| *until > now) {
            self.left_alone.insert(parent.address.clone(), until);
            return false;
        }
        let (address, peer) = (parent.address.clone(), peer.into());
        self.links.insert(id, Link { address, peer, since: now });
        true
    }

    /// A connection has ended. It may be dialled again at once, unless it always ends at once.
    pub fn ended(&mut self, id: ParentId, now: Moment) {
        if let Some(link) = self.links.remove(&id)
            && now.since(link.since) < REDIAL
        {
            self.left_alone.entry(link.address).or_insert(now + REDIAL);
        }
    }

    /// A parent does not answer, though its connection stands. When it greets again and goes on so, it is left alone for longer:
    /// what it says that it has, nobody else is asked for.
    pub fn hangs(&mut self, id: ParentId, now: Moment) {
        let Some(link) = self.links.get(&id) else { return };
        self.hung.retain(|_, (_, last)| now.since(*last) < FORGET);
        let (times, last) = self.hung.entry(link.address.clone()).or_insert((0, now));
        let pause = (HANGS * 2_u32.saturating_pow(*times)).min(MOST_HANGS);
        (*times, *last) = (*times + 1, now);
        self.left_alone.insert(link.address.clone(), now + pause);
    }

    /// A parent sent a piece that is what it should be.
    pub fn kept_its_word(&mut self, id: ParentId) {
        if !self.hung.is_empty()
            && let Some(link) = self.links.get(&id)
        {
            self.hung.remove(&link.address);
        }
        if !self.doubts.is_empty()
            && let Some(doubt) = self.links.get(&id).and_then(|link| self.doubts.get_mut(&link.peer))
        {
            (doubt.good_pieces_due, doubt.in_a_row) = (doubt.good_pieces_due.saturating_sub(1), 0);
        }
    }

    /// A parent sent a piece that is not what it should be. True when it sends nothing else and is to be dropped: never the
    /// last one.
    pub fn lied(&mut self, id: ParentId, now: Moment) -> bool {
        let is_last = self.links.len() == 1;
        self.doubts.retain(|_, doubt| now.since(doubt.last) < QUARANTINE);
        let Some(link) = self.links.get(&id) else { return false };
        let first = || Doubt { address: link.address.clone(), good_pieces_due: 0, in_a_row: 0, last: now };
        let doubt = self.doubts.entry(link.peer.clone()).or_insert_with(first);
        (doubt.address, doubt.last) = (link.address.clone(), now);
        doubt.good_pieces_due = doubt.good_pieces_due.saturating_add(GOOD_FOR_A_LIE);
        doubt.in_a_row = doubt.in_a_row.saturating_add(1);
        if doubt.in_a_row < LIAR || is_last {
            return false;
        }
        // It pays by being left alone.
        doubt.good_pieces_due = 0;
        let names = [link.address.clone(), link.peer.clone()];
        self.left_alone.extend(names.map(|name| (name, now + QUARANTINE)));
        true
    }

    /// True when the last piece from this address was corrupt, whatever became of the link.
    pub fn is_lying(&self, address: &str, now: Moment) -> bool {
        let is_fresh = |doubt: &Doubt| doubt.in_a_row > 0 && now.since(doubt.last) < QUARANTINE;
        self.doubts.values().any(|doubt| *doubt.address == *address && is_fresh(doubt))
    }

    /// The id that the peer at the other end has said.
    pub fn peer_of(&self, id: ParentId) -> Option<&str> {
        self.links.get(&id).map(|link| &*link.peer)
    }

    /// True when a parent is to be asked only for pieces that no other has: its disk is corrupt in several places, or it lies.
    pub fn is_doubted(&self, id: ParentId) -> bool {
        let doubt = self.links.get(&id).and_then(|link| self.doubts.get(&link.peer));
        doubt.is_some_and(|doubt| doubt.good_pieces_due > (LIES - 1) * GOOD_FOR_A_LIE)
    }

    /// True when a peer will not be dialled for longer than a restart takes, so that its pieces cannot be counted on.
    pub fn is_left_alone(&self, address: &str, now: Moment) -> bool {
        self.is_left_beyond(address, now + REDIAL)
    }

    /// True when a peer will not be dialled again by this time.
    pub fn is_left_beyond(&self, address: &str, time: Moment) -> bool {
        self.left_alone.get(address).is_some_and(|until| *until > time)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const START: Moment = Moment::START;

    fn parent(address: &str) -> Parent {
        Parent { address: address.into(), seed: false }
    }

    fn named(addresses: &[&str]) -> HashMap<Parent, u32> {
        addresses.iter().map(|address| (parent(address), 1)).collect()
    }

    /// Links to peers that have the names of their addresses.
    fn linked(addresses: &[&str]) -> Links {
        let mut links = Links::default();
        links.begin_dialling(&named(addresses), START);
        for (id, address) in (0..).map(ParentId).zip(addresses) {
            assert!(links.connected(id, &parent(address), address, START));
        }
        links
    }

    #[test]
    fn each_is_dialled_once_and_again_when_it_ends() {
        let mut links = linked(&["a"]);
        assert_eq!(links.begin_dialling(&named(&["a", "b"]), START), [parent("b")]);
        assert_eq!(links.begin_dialling(&named(&["a", "b"]), START), []);
        links.unreachable(&parent("b"), START);
        assert_eq!(links.begin_dialling(&named(&["b"]), START), []);
        let later = START + REDIAL;
        assert_eq!(links.begin_dialling(&named(&["b"]), later), [parent("b")]);
        links.ended(ParentId(0), later);
        assert_eq!(links.begin_dialling(&named(&["a"]), later), [parent("a")], "it stood for long enough");
        assert!(links.connected(ParentId(7), &parent("a"), "a", later));
        links.ended(ParentId(7), later);
        assert_eq!(links.begin_dialling(&named(&["a"]), later), [], "it ends at once");
    }

    #[test]
    fn links_are_few_and_serve_most() {
        let addresses: Vec<String> = (0..MAX_LINKS * 2).map(|number| format!("{number:03}")).collect();
        let all: HashMap<_, _> = (1..).zip(&addresses).map(|(tasks, name)| (parent(name), tasks)).collect();
        let mut links = Links::default();
        let dialled = links.begin_dialling(&all, START);
        assert_eq!(dialled.len(), MAX_LINKS);
        assert_eq!(*dialled[0].address, addresses[MAX_LINKS * 2 - 1]);
        for (id, parent) in (0..).map(ParentId).zip(&dialled) {
            links.connected(id, parent, &parent.address, START);
        }
        assert_eq!(links.to_drop(&all), []);
        let one = named(&["new", &dialled[0].address]);
        assert_eq!(links.to_drop(&one).len(), MAX_LINKS - 1, "room for the new one");
    }

    #[test]
    fn who_only_lies_is_left_alone_under_every_address_but_not_the_last_parent() {
        let mut links = linked(&["a", "b"]);
        let lies: Vec<bool> = (0..LIAR).map(|_| links.lied(ParentId(0), START)).collect();
        assert_eq!(lies.iter().filter(|dropped| **dropped).count(), 1);
        assert!(lies[LIAR as usize - 1]);
        links.ended(ParentId(0), START + Duration::from_secs(9));
        let later = START + QUARANTINE / 2;
        assert!(links.is_left_alone("a", later) && !links.is_left_alone("a", START + QUARANTINE));
        assert!(links.is_lying("a", later) && !links.is_lying("a", START + QUARANTINE));
        assert_eq!(links.begin_dialling(&named(&["a"]), later), []);
        assert_eq!(links.begin_dialling(&named(&["nat"]), later), [parent("nat")]);
        assert!(!links.connected(ParentId(5), &parent("nat"), "a", later), "the same peer");
        assert!((0..LIAR * 3).all(|_| !links.lied(ParentId(1), later)), "there is nobody else");
    }

    /// Its disk had rotted in three places: nobody took anything from it for ten minutes, and it alone had the rest.
    #[test]
    fn whose_disk_has_rotted_in_places_is_doubted_and_stays() {
        let mut links = linked(&["a", "b"]);
        for lie in 1..=LIAR * 2 {
            assert!(!links.lied(ParentId(0), START));
            assert_eq!(links.is_doubted(ParentId(0)), lie >= LIES, "after {lie}");
            assert!(links.is_lying("a", START) && !links.is_lying("b", START));
            links.kept_its_word(ParentId(0));
            assert!(!links.is_lying("a", START));
        }
        (0..GOOD_FOR_A_LIE * LIAR * 2).for_each(|_| links.kept_its_word(ParentId(0)));
        assert!(!links.is_doubted(ParentId(0)));
        assert!((0..LIES * 2).all(|n| !links.lied(ParentId(0), START + QUARANTINE * n)));
        assert!(!links.is_doubted(ParentId(0)), "the others are forgotten");
    }

    #[test]
    fn who_hangs_is_tried_again_soon() {
        let mut links = linked(&["a"]);
        links.hangs(ParentId(0), START + REDIAL);
        links.ended(ParentId(0), START + REDIAL);
        assert_eq!(links.begin_dialling(&named(&["a"]), START + REDIAL), []);
        assert_eq!(links.begin_dialling(&named(&["a"]), START + REDIAL + HANGS), [parent("a")]);
    }

    #[test]
    fn who_greets_and_hangs_again_and_again_is_left_alone_for_longer() {
        let (mut links, mut now, mut pauses) = (linked(&["a"]), START + REDIAL, Vec::new());
        for id in (0..7).map(ParentId) {
            links.connected(id, &parent("a"), "a", now);
            let hung = now + REDIAL;
            links.hangs(id, hung);
            links.ended(id, hung);
            now = hung;
            while links.begin_dialling(&named(&["a"]), now).is_empty() {
                now += HANGS;
            }
            pauses.push(now.since(hung).as_secs());
        }
        assert_eq!(pauses, [2, 4, 8, 16, 32, 60, 60]);
    }
}
