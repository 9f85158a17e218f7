//! Seeded histories of requests, evictions, removals, deaths, taints, Nodes without peers and losses of state. After each success, the peers' stores are checked.
//!
//! `D7Y_SEED=N` runs one history, and `D7Y_HISTORY_MINUTES=20` runs new ones for that long.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use d7y_manager_core::{Pod, Scope, Target};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::site::{Host, Image, KEEP, Request, Rules, Site, TIMEOUT, layers};

const SECONDS: u64 = 600;
const IMAGES: Image = 6;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Finding {
    /// A success without any fault, whose images have evicted each other.
    EvictedEachOther,
    /// A success that counts a peer which has died, lost its content, or cannot start containers.
    CountedLostPeer,
    /// Preheated content has gone within its keep time, because another image was removed.
    TakenByRemoval,
    TakenByPreheat,
    FailedWithoutFault,
    /// A request has lasted until its time limit, long after the last fault.
    Held,
}

struct History {
    site: Site,
    random: StdRng,
    /// The images that hosts must still have, with the end of that promise.
    promised: BTreeMap<(usize, Image), u64>,
    /// The end of the last fault.
    faulty_until: u64,
}

impl History {
    fn run(seed: u64, rules: Rules) -> Result<usize, (Finding, u64)> {
        let mut random = StdRng::seed_from_u64(seed);
        let hosts = (0..random.random_range(3..9)).map(|number| Host {
            is_seed: number == 0,
            has_peer: number < 3 || random.random_ratio(5, 6),
            tainted_until: 0,
            capacity: if number > 0 && random.random_ratio(1, 8) { 3 } else { 8 },
            seconds_per_layer: if random.random_ratio(1, 4) { 9 } else { 1 },
            store: Vec::new(),
            kept_until: BTreeMap::new(),
            up_from: 0,
            snapshotter_from: 0,
            frozen_until: 0,
            orders: BTreeMap::new(),
        });
        let (hosts, known) = (hosts.collect(), BTreeSet::new());
        let site = Site { rules, now: 10, hosts, scheduler_from: 0, manager_from: 0, known, request: None };
        let (mut history, mut successes) =
            (Self { site, random, promised: BTreeMap::new(), faulty_until: 0 }, 0);
        let pace = history.random.random_range(5..80);
        while history.site.now < SECONDS || history.site.request.is_some() {
            let now = history.site.now;
            if now < SECONDS && history.random.random_ratio(1, pace) {
                history.disturb();
            }
            history.verify_promises(Finding::TakenByRemoval).map_err(|finding| (finding, now))?;
            if history.site.request.is_none() && history.random.random_ratio(1, 20) {
                history.request();
            }
            successes += history.tick().map_err(|finding| (finding, now))?;
        }
        Ok(successes)
    }

    fn request(&mut self) {
        let images = BTreeSet::from_iter(
            (0..self.random.random_range(1..4)).map(|_| self.random.random_range(0..IMAGES)),
        );
        let scopes = [Scope::AllPeers, Scope::AllPeers, Scope::SingleSeed, Scope::Share(50), Scope::Nodes(2)];
        let scope = scopes[self.random.random_range(0..scopes.len())];
        let min_share =
            [None, Some(50), Some(100)][self.random.random_range(0..3)].filter(|_| scope == Scope::AllPeers);
        let selector = if self.random.random_ratio(1, 4) { "pool=1" } else { "" }.parse().unwrap();
        let pod = (scope == Scope::AllPeers && self.random.random())
            .then(|| Pod { allow_no_nodes: true, ..Pod::default() });
        let allows_absent = self.random.random();
        let target = Target { selector, min_share, pod, allows_absent, ..Target::new(vec![1], scope) };
        self.site.begin(images.into_iter().collect(), target);
    }

    fn disturb(&mut self) {
        let (number, image) =
            (self.random.random_range(0..self.site.hosts.len()), self.random.random_range(0..IMAGES));
        let (now, rules) = (self.site.now, self.site.rules);
        let (end, host) = (now + [2, 20, 70][self.random.random_range(0..3)], &mut self.site.hosts[number]);
        let mut loses_content = false;
        match self.random.random_range(0..12) {
            // containerd removes an image, or a user removes it from the cache.
            kind @ 0..=2 => {
                if kind == 2 {
                    host.kept_until.remove(&image);
                    self.promised.remove(&(number, image));
                }
                let goes = |layer: &u8| {
                    layers(image).contains(layer) && (rules == Rules::Old || !host.protects(*layer, now))
                };
                host.store = host.store.iter().copied().filter(|layer| !goes(layer)).collect();
                return self.faulty_until = self.faulty_until.max(now);
            }
            // Containers need the disk.
            3 => loses_content = host.store.pop().is_some(),
            kind @ (4 | 5) => {
                (host.up_from, loses_content) = (end, kind == 5);
                host.orders.clear();
                host.store.retain(|_| !loses_content);
                host.kept_until.retain(|_, _| !loses_content);
            }
            6 if !host.is_seed => host.snapshotter_from = end,
            7 => host.frozen_until = end,
            8 => self.site.scheduler_from = end,
            9 => self.site.manager_from = end,
            10 => host.tainted_until = end,
            // The manager loses its database, and the waiting command fails.
            _ => {
                (self.site.manager_from, self.site.request, self.site.known) = (end, None, BTreeSet::new());
                self.site.hosts.iter_mut().for_each(|host| host.orders.clear());
            }
        }
        self.promised.retain(|(of, _), _| *of != number || !loses_content);
        self.faulty_until = self.faulty_until.max(end + 5);
    }

    /// Returns 1 if a request has succeeded.
    fn tick(&mut self) -> Result<usize, Finding> {
        let ended = self.site.tick();
        self.verify_promises(Finding::TakenByPreheat)?;
        let Some((request, is_success)) = ended else { return Ok(0) };
        let (site, was_calm) = (&self.site, self.faulty_until < request.began);
        let is_warm = |number: &usize| {
            let host = &site.hosts[*number];
            site.is_connected(*number)
                && site.now >= host.snapshotter_from
                && request.images.iter().all(|it| host.has(*it))
        };
        let (selected, required) = self.requirement(&request);
        let has_peers = selected.iter().all(|host| site.hosts[*host].has_peer);
        let warm: Vec<_> = selected.into_iter().filter(is_warm).collect();
        match is_success {
            true if warm.len() < required && was_calm => return Err(Finding::EvictedEachOther),
            true if warm.len() < required => return Err(Finding::CountedLostPeer),
            false
                if was_calm
                    && (has_peers || request.target.min_share.is_none())
                    && site.hosts.iter().all(|host| host.capacity == 8) =>
            {
                return Err(Finding::FailedWithoutFault);
            }
            false if site.rules == Rules::New && site.now >= request.began + TIMEOUT => {
                return Err(Finding::Held);
            }
            _ => {}
        }
        // With a smaller scope or share, a peer may have the images without being one of those that the request counted.
        if is_success && request.target.scope == Scope::AllPeers && warm.len() == required {
            let pairs = warm.iter().flat_map(|host| request.images.iter().map(move |image| (*host, *image)));
            self.promised.extend(pairs.map(|pair| (pair, site.now + KEEP)));
        }
        Ok(is_success.into())
    }

    /// The hosts that the request selects, and how many of them must be warm. This does not use the gate's rules.
    fn requirement(&self, Request { target, .. }: &Request) -> (Vec<usize>, usize) {
        let is_selected = |number: &usize| {
            let host = &self.site.hosts[*number];
            *number > 0
                && (target.selector.is_empty() || number % 2 == 1)
                && (target.pod.is_none() || self.site.now >= host.tainted_until)
                && (host.has_peer || !target.allows_absent)
        };
        let nodes: Vec<_> = self.site.known.iter().copied().filter(is_selected).collect();
        let connected = nodes.iter().filter(|host| self.site.is_connected(**host)).count();
        let required = match (target.scope, target.min_share) {
            (Scope::SingleSeed, _) => return (vec![0], 1),
            _ if nodes.is_empty() && target.pod.is_some() => return (vec![0], 1),
            (_, Some(percent)) => (nodes.len() * percent as usize).div_ceil(100).max(1),
            (Scope::Share(percent), _) => (connected * percent as usize).div_ceil(100),
            (Scope::Nodes(count), _) => connected.min(count as usize),
            _ => connected,
        };
        (nodes, required)
    }

    fn verify_promises(&mut self, finding: Finding) -> Result<(), Finding> {
        let site = &self.site;
        let broken = self
            .promised
            .extract_if(.., |(host, image), until| site.now < *until && !site.hosts[*host].has(*image));
        // The old rules never promised that a later preheat leaves the content alone.
        let is_fault = broken.count() > 0 && (site.rules == Rules::New || finding == Finding::TakenByRemoval);
        if is_fault { Err(finding) } else { Ok(()) }
    }
}

fn variable(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap())
}

#[test]
fn success_means_that_the_peers_have_the_content() {
    let end = Instant::now() + Duration::from_secs(60 * variable("D7Y_HISTORY_MINUTES").unwrap_or(0));
    let seeds = variable("D7Y_SEED").map_or(0..u64::MAX, |seed| seed..seed + 1);
    let (mut histories, mut successes) = (0, 0);
    for seed in seeds {
        if histories >= 100 && Instant::now() > end {
            break;
        }
        match History::run(seed, Rules::New) {
            Ok(count) => (histories, successes) = (histories + 1, successes + count),
            Err((finding, second)) => panic!("{finding:?} at {second} s; repeat it with D7Y_SEED={seed}"),
        }
    }
    println!("{histories} histories with {successes} successful requests");
    assert!(histories == 1 || successes > 5 * histories);
}

#[test]
fn the_old_rules_report_false_successes_and_lose_content() {
    let found: BTreeSet<_> =
        (0..100).filter_map(|seed| Some(History::run(seed, Rules::Old).err()?.0)).collect();
    let expected = [Finding::EvictedEachOther, Finding::CountedLostPeer, Finding::TakenByRemoval];
    assert!(expected.iter().all(|finding| found.contains(finding)), "{found:?}");
}
