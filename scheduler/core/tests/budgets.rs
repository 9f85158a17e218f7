//! The budget at an origin, with peers that do as they are granted.
#![allow(clippy::unwrap_used, reason = "a test may stop where it stands")]

use std::num::NonZeroU64;
use std::time::Duration;

use d7y_scheduler_core::{Budgets, Granted, TICK};
use d7y_types::Expense::{Byte, Download, Request};
use d7y_types::{BudgetDemand, Expense, Expenses, OriginBudget, PeerId};

const HOST: &str = "registry.example";
const SECOND: Duration = Duration::from_secs(1);
const MIB: u64 = 1 << 20;

struct Stage {
    budgets: Budgets,
    peers: Vec<BudgetDemand>,
    now: Duration,
    /// Time, peer, expense and count.
    granted: Vec<(Duration, usize, Expense, u64)>,
}

fn budget(requests: u64, bytes: u64, connections: u64) -> Vec<OriginBudget> {
    let [requests_per_second, bytes_per_second, connections] =
        [requests, bytes, connections].map(NonZeroU64::new);
    vec![OriginBudget { host: HOST.into(), requests_per_second, bytes_per_second, connections }]
}

fn id(peer: usize) -> PeerId {
    PeerId::new(&peer.to_string()).unwrap()
}

impl Stage {
    fn new(budget: Vec<OriginBudget>, peers: usize) -> Self {
        let mut budgets = Budgets::default();
        budgets.set(budget);
        Self { budgets, peers: vec![BudgetDemand::default(); peers], now: 10 * SECOND, granted: Vec::new() }
    }

    fn want(&mut self, peer: usize, expense: Expense, count: u64) {
        self.peers[peer].waiting[expense] += count;
        self.say(peer);
    }

    fn end_download(&mut self, peer: usize) {
        self.peers[peer].connections -= 1;
        self.say(peer);
    }

    fn say(&mut self, peer: usize) {
        let grants = self.budgets.demand(&id(peer), HOST, self.peers[peer], self.now);
        self.hear(grants);
    }

    fn hear(&mut self, grants: Vec<Granted>) {
        let mut told = Vec::new();
        for Granted { to, total, .. } in grants {
            let peer: usize = to.as_str().parse().unwrap();
            let state = &mut self.peers[peer];
            for expense in Expense::ALL {
                let count = total[expense] - state.taken[expense];
                state.waiting[expense] -= count;
                state.connections += if expense == Download { count } else { 0 };
                self.granted.push((self.now, peer, expense, count));
            }
            state.taken = total;
            told.push(peer);
        }
        told.into_iter().for_each(|peer| self.say(peer));
    }

    fn wait(&mut self, time: Duration) {
        for _ in 0..time.as_millis() / TICK.as_millis() {
            self.now += TICK;
            let grants = self.budgets.tick(self.now);
            self.hear(grants);
        }
    }

    fn taken(&self, expense: Expense) -> Vec<u64> {
        self.peers.iter().map(|peer| peer.taken[expense]).collect()
    }

    fn connections(&self) -> Vec<u64> {
        self.peers.iter().map(|peer| peer.connections).collect()
    }

    fn most_in_a_second(&self, expense: Expense) -> u64 {
        let from = |start: Duration| {
            let within = self
                .granted
                .iter()
                .filter(|(at, _, of, _)| *of == expense && (start..start + SECOND).contains(at));
            within.map(|(.., count)| count).sum()
        };
        (0..400).map(|tick| from(10 * SECOND + TICK * tick)).max().unwrap()
    }
}

#[test]
fn however_many_peers_ask_the_origin_sees_the_rate() {
    for peers in [1, 7, 1000] {
        for (expense, rate, turn) in
            [(Request, 1, 1), (Request, 200, 1), (Download, 30, 1), (Byte, 100 * MIB, MIB)]
        {
            let limit = if expense == Byte { budget(0, rate, 0) } else { budget(rate, 0, 0) };
            let mut stage = Stage::new(limit, peers);
            (0..peers).for_each(|peer| stage.want(peer, expense, 1 << 40));
            stage.wait(10 * SECOND);
            let all: u64 = stage.taken(expense).iter().sum();
            assert!(
                (10 * rate..=10 * rate + rate / 10 + turn).contains(&all),
                "{peers} {expense:?} {rate}: {all}"
            );
            assert!(stage.most_in_a_second(expense) <= rate + rate / 10 + turn, "{peers} {expense:?} {rate}");
        }
    }
}

#[test]
fn who_wants_little_gets_it_at_once_and_the_others_share_the_rest() {
    let mut stage = Stage::new(budget(0, 100 * MIB, 0), 3);
    (0..2).for_each(|peer| stage.want(peer, Byte, 1 << 40));
    stage.wait(SECOND);
    let before = stage.taken(Byte);
    stage.want(2, Byte, 1000);
    stage.wait(TICK);
    assert_eq!(stage.taken(Byte)[2], 1000);
    stage.wait(10 * SECOND);
    for (now, before) in stage.taken(Byte).into_iter().zip(before).take(2) {
        assert!((500..=505).contains(&((now - before) / MIB)), "{now} {before}");
    }
}

#[test]
fn neither_heads_nor_downloads_take_all_requests() {
    let mut stage = Stage::new(budget(1, 0, 0), 2);
    stage.want(0, Request, 1000);
    stage.want(1, Download, 1000);
    stage.wait(19 * SECOND);
    assert_eq!((stage.taken(Request), stage.taken(Download)), (vec![10, 0], vec![0, 10]));
}

#[test]
fn a_connection_that_is_free_goes_to_the_next_peer_and_short_requests_need_none() {
    let mut stage = Stage::new(budget(0, 0, 2), 3);
    (0..3).for_each(|peer| stage.want(peer, Download, if peer == 0 { 2 } else { 9 }));
    stage.want(2, Request, 5);
    assert_eq!((stage.connections(), stage.taken(Request)), (vec![2, 0, 0], vec![0, 0, 5]));
    stage.end_download(0);
    stage.end_download(0);
    assert_eq!(stage.connections(), [0, 1, 1]);
    stage.budgets.gone(&id(1));
    stage.wait(TICK);
    assert_eq!(stage.connections()[2], 2, "that of a peer that is gone");
    stage.budgets.set(budget(0, 0, 1));
    stage.end_download(2);
    assert_eq!(stage.connections()[2], 1, "a lower budget counts what is under way");
}

#[test]
fn a_grant_that_is_on_its_way_is_a_connection_and_is_not_given_twice() {
    let mut budgets = Stage::new(budget(0, 0, 1), 0).budgets;
    let wants = BudgetDemand { waiting: Expenses([0, 1, 0]), ..BudgetDemand::default() };
    let mut ask = |peer, said| budgets.demand(&id(peer), HOST, said, SECOND).len();
    assert_eq!([ask(0, wants), ask(0, wants), ask(1, wants)], [1, 0, 0]);
    // Its reader has left meanwhile.
    assert_eq!(ask(0, BudgetDemand::default()), 0);
    assert_eq!(ask(0, BudgetDemand { taken: wants.waiting, ..BudgetDemand::default() }), 1);
}

#[test]
fn a_new_scheduler_counts_the_connections_that_the_old_one_has_granted() {
    let mut stage = Stage::new(budget(0, 0, 2), 2);
    stage.want(0, Download, 2);
    stage.budgets = Stage::new(budget(0, 0, 2), 0).budgets;
    stage.say(0);
    stage.want(1, Download, 1);
    assert_eq!(stage.connections(), [2, 0]);
    stage.end_download(0);
    stage.want(0, Download, 1);
    assert_eq!(stage.connections(), [1, 1]);
}

#[test]
fn a_late_word_of_the_time_before_a_budget_was_set_anew_blocks_nothing() {
    let mut stage = Stage::new(budget(0, 0, 1), 1);
    let late = BudgetDemand { taken: Expenses([0, 1000, 0]), connections: 1, ..BudgetDemand::default() };
    stage.budgets.demand(&id(0), HOST, late, stage.now);
    stage.want(0, Download, 1);
    assert_eq!(stage.connections(), [1]);
}

#[test]
fn no_numbers_of_a_peer_are_too_large_and_nothing_of_them_stays() {
    for limit in [budget(0, 0, 0), budget(100_000, MIB, 0), budget(0, 0, 100_000)] {
        let mut budgets = Stage::new(limit, 0).budgets;
        for (peer, [taken, waiting, connections]) in
            (0..8).map(|bits| [1, 2, 4].map(|bit| if bits & bit == 0 { 0 } else { u64::MAX })).enumerate()
        {
            let said =
                BudgetDemand { taken: Expenses([taken; 3]), waiting: Expenses([waiting; 3]), connections };
            for said in [said, BudgetDemand::default(), said] {
                budgets.demand(&id(peer), HOST, said, SECOND);
                assert!(budgets.demand(&id(peer), "other.example", said, SECOND).is_empty());
            }
        }
        (0..8).for_each(|peer| budgets.gone(&id(peer)));
        assert!(budgets.tick(9 * SECOND).is_empty());
        assert!(budgets.all().all(|(_, used)| (used.waiting_peers, used.connections) == (0, 0)));
    }
}

#[test]
fn each_repository_has_the_downloads_of_one_plain_pull() {
    let (mut budgets, now) = (Budgets::default(), SECOND);
    let waiting = |count| BudgetDemand { waiting: Expenses([0, count, 0]), ..BudgetDemand::default() };
    let downloads = |grants: Vec<Granted>| grants.iter().map(|grant| grant.total[Download]).sum::<u64>();
    assert_eq!(downloads(budgets.demand(&id(0), "registry.example/app", waiting(2), now)), 2);
    assert_eq!(downloads(budgets.demand(&id(1), "registry.example/app", waiting(4), now)), 1);
    assert_eq!(downloads(budgets.demand(&id(1), "registry.example/other", waiting(4), now)), 3);
    assert_eq!(downloads(budgets.demand(&id(1), HOST, waiting(4), now)), 0);
    budgets.gone(&id(0));
    assert_eq!(downloads(budgets.tick(now)), 3, "the total of the peer that stays");
    assert!(budgets.limits().is_empty());
}
