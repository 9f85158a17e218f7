//! A seeded simulation of members that exchange datagrams in virtual time.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use d7y_gossip::{Keyring, Membership};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

const FIRST_IP: u32 = 0x0a00_0001;
/// The IPv4 and UDP headers.
const HEADER_BYTES: usize = 28;
/// The resolution of [`Network::run_until`].
const STEP: Duration = Duration::from_millis(100);

/// A member's number, with a datagram for it or `None` for its deadline.
type Delivery = (usize, Option<Vec<u8>>);

pub struct Network {
    pub now: Duration,
    /// The share of datagrams that are lost.
    pub loss: f64,
    /// Members below this number cannot exchange datagrams with the others.
    pub cut: usize,
    hosts: BTreeMap<usize, SimulatedHost>,
    events: BTreeMap<(Duration, u64), Delivery>,
    events_added: u64,
    random: SmallRng,
}

struct SimulatedHost {
    member: Membership,
    started: Duration,
    wakes_at: Option<Duration>,
    /// Sent and received.
    bytes: usize,
}

pub fn address(number: usize) -> SocketAddr {
    (Ipv4Addr::from_bits(FIRST_IP + number as u32), 4007).into()
}

pub fn number(address: SocketAddr) -> usize {
    let SocketAddr::V4(address) = address else { panic!("{address} is not simulated") };
    (address.ip().to_bits() - FIRST_IP) as usize
}

impl Network {
    pub fn new(seed: u64) -> Self {
        let (hosts, events, random) = (BTreeMap::new(), BTreeMap::new(), SmallRng::seed_from_u64(seed));
        Self { now: Duration::ZERO, loss: 0.01, cut: 0, hosts, events, events_added: 0, random }
    }

    /// Starts `count` members within 100 ms. Each has the first `contacts` of them as its contacts.
    pub fn start_all(&mut self, count: usize, contacts: usize) {
        for number in 0..count {
            self.start(number, 1000, (0..contacts).map(address).collect());
            self.run(STEP / count as u32);
        }
    }

    pub fn start(&mut self, number: usize, generation: u64, contacts: Vec<SocketAddr>) {
        let keyring = Keyring::new(vec![[1; 32]]);
        let mut member = Membership::new(address(number), generation, keyring, self.random.random());
        member.set_contacts(contacts);
        self.hosts.insert(number, SimulatedHost { member, started: self.now, wakes_at: None, bytes: 0 });
        self.dispatch(number);
    }

    /// Stops a member. Unless it `leaves`, it sends nothing more.
    pub fn stop(&mut self, number: usize, leaves: bool) {
        if let Some(host) = self.hosts.get_mut(&number).filter(|_| leaves) {
            host.member.leave(self.now - host.started);
            self.dispatch(number);
        }
        self.hosts.remove(&number);
    }

    pub fn members(&self) -> impl Iterator<Item = &Membership> {
        self.hosts.values().map(|host| &host.member)
    }

    /// The different lists of schedulers that members have.
    pub fn choices(&self) -> BTreeSet<Vec<SocketAddr>> {
        self.members().map(|member| member.schedulers().to_vec()).collect()
    }

    /// The schedulers, if all members have the same list and it names only running members.
    pub fn agreed(&self) -> Option<Vec<SocketAddr>> {
        let choices = self.choices();
        let is_valid = |chosen: &&Vec<SocketAddr>| {
            chosen.len() == self.hosts.len().min(d7y_gossip::SCHEDULERS)
                && chosen.iter().all(|address| self.hosts.contains_key(&number(*address)))
        };
        choices.first().filter(|_| choices.len() == 1).filter(is_valid).cloned()
    }

    pub fn is_complete(&self) -> bool {
        self.members().all(|member| member.member_count() == self.hosts.len()) && self.agreed().is_some()
    }

    /// Returns the time until `is_done` holds, or `None` if that takes more than `seconds`.
    pub fn run_until(&mut self, seconds: u64, mut is_done: impl FnMut(&Self) -> bool) -> Option<Duration> {
        let began = self.now;
        while !is_done(self) {
            if self.now - began >= Duration::from_secs(seconds) {
                return None;
            }
            self.run(STEP);
        }
        Some(self.now - began)
    }

    /// Runs for `seconds`, and returns the bytes per second that the busiest member sent and received, with headers.
    pub fn busiest_rate(&mut self, seconds: u64) -> u64 {
        self.hosts.values_mut().for_each(|host| host.bytes = 0);
        self.run(Duration::from_secs(seconds));
        self.hosts.values().map(|host| host.bytes as u64 / seconds).max().unwrap_or(0)
    }

    pub fn run(&mut self, duration: Duration) {
        let end = self.now + duration;
        while let Some(event) = self.events.first_entry().filter(|event| event.key().0 <= end) {
            let ((time, _), (number, datagram)) = event.remove_entry();
            self.now = time;
            let Some(host) = self.hosts.get_mut(&number) else { continue };
            match datagram {
                Some(datagram) => {
                    host.bytes += datagram.len() + HEADER_BYTES;
                    // Reordering can exceed the replay window while a member answers a crowd.
                    let received = host.member.receive(&datagram, time - host.started);
                    assert!(
                        matches!(received, Ok(()) | Err(d7y_gossip::Rejection::Replayed)),
                        "{received:?}"
                    );
                }
                None if host.wakes_at.take_if(|at| *at == time).is_some() => {
                    host.member.advance(time - host.started);
                }
                None => continue,
            }
            self.dispatch(number);
        }
        self.now = end;
    }

    /// Sends a member's datagrams with a delay of 0.2 to 2 ms, and sets its timer.
    fn dispatch(&mut self, from: usize) {
        let Some(host) = self.hosts.get_mut(&from) else { return };
        let mut events = Vec::new();
        while let Some((to, datagram)) = host.member.next_datagram() {
            host.bytes += datagram.len() + HEADER_BYTES;
            let to = number(to);
            if (from < self.cut) == (to < self.cut) && !self.random.random_bool(self.loss) {
                let delay = Duration::from_micros(self.random.random_range(200..2000));
                events.push((self.now + delay, (to, Some(datagram))));
            }
        }
        let deadline = (host.started + host.member.deadline()).max(self.now);
        if host.wakes_at.is_none_or(|at| deadline < at) {
            host.wakes_at = Some(deadline);
            events.push((deadline, (from, None)));
        }
        for (time, event) in events {
            self.events_added += 1;
            self.events.insert((time, self.events_added), event);
        }
    }
}
