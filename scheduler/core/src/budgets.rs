//! The cluster's budget at each origin host, given out in turns (`docs/adr/0021`).
//!
//! A peer says what it waits for, and is told all that it has been granted so far. Both are totals, so a newer message replaces an older
//! one that has not been sent, and a scheduler that was started anew learns everything from the first.

use std::collections::{BTreeMap, VecDeque};
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use d7y_types::{BudgetDemand, Expense, Expenses, OriginBudget, PeerId};

/// Time that was not used is made up for up to this: two ticks. So no second has a tenth more than the rate, and one turn.
const SLACK: Duration = Duration::from_millis(100);
/// The bytes of one turn are at most this part of a second's.
const TURNS_OF_BYTES: u64 = 100;
/// The downloads from further repositories are granted at once.
const MAX_REPOSITORIES: usize = 4096;

#[derive(Debug, Default)]
pub struct Budgets {
    hosts: BTreeMap<String, HostBudget>,
    /// By `registry/repository`, with `@manifest` for a known image, while a seed downloads from one or waits for that.
    repositories: BTreeMap<String, HostBudget>,
}

/// All that a peer has been granted at a host, ever.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Granted {
    pub to: PeerId,
    pub host: String,
    pub total: Expenses,
}

/// The state of one budget, for metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BudgetUse {
    /// Peers that wait for anything.
    pub waiting_peers: usize,
    pub connections: u64,
}

#[derive(Debug)]
struct HostBudget {
    limit: OriginBudget,
    /// Of the peers that wait, download, or have not heard of a grant yet.
    accounts: BTreeMap<PeerId, Account>,
    /// By expense: the peers whose turn it is, each once.
    lines: [VecDeque<PeerId>; 3],
    /// The one that was served longest ago first: requests and downloads share a rate.
    order: [Expense; 3],
    /// The sum of [`Account::connections`].
    connections: u128,
    /// The moments at which all requests, and all bytes, so far are paid for.
    requests_paid: Duration,
    bytes_paid: Duration,
}

#[derive(Debug, Default)]
struct Account {
    said: BudgetDemand,
    granted: Expenses,
    is_in_line: [bool; 3],
}

impl Budgets {
    /// Replaces the budgets. What is under way at a host that keeps one counts towards its new one.
    pub fn set(&mut self, budgets: Vec<OriginBudget>) {
        let mut before = std::mem::take(&mut self.hosts);
        for limit in budgets {
            let name = limit.host.clone();
            let host = match before.remove(&name) {
                Some(known) => HostBudget { limit, ..known },
                None => HostBudget::new(limit),
            };
            self.hosts.insert(name, host);
        }
    }

    pub fn limits(&self) -> Arc<[OriginBudget]> {
        self.hosts.values().map(|host| host.limit.clone()).collect()
    }

    pub fn all(&self) -> impl Iterator<Item = (&OriginBudget, BudgetUse)> {
        self.hosts.values().map(|host| {
            let waits = |account: &&Account| Expense::ALL.iter().any(|expense| account.wanted(*expense) > 0);
            let waiting_peers = host.accounts.values().filter(waits).count();
            (
                &host.limit,
                BudgetUse { waiting_peers, connections: host.connections.try_into().unwrap_or(u64::MAX) },
            )
        })
    }

    /// Takes in a peer's word. A host without a budget has had one a moment ago, and the peer is about to hear that.
    pub fn demand(&mut self, peer: &PeerId, host: &str, said: BudgetDemand, now: Duration) -> Vec<Granted> {
        let mut unlimited = None;
        let new = || HostBudget::new(OriginBudget::of_plain_pull(host));
        let host = match self.hosts.get_mut(host) {
            Some(host) => host,
            None if !OriginBudget::is_of_repository(host) => return Vec::new(),
            None if self.repositories.len() < MAX_REPOSITORIES => {
                self.repositories.entry(host.to_owned()).or_insert_with(new)
            }
            None => self.repositories.get_mut(host).unwrap_or(unlimited.insert(new())),
        };
        host.hear(peer, said);
        host.serve(now)
    }

    /// A peer's session has ended: its connections are free at the next tick.
    pub fn gone(&mut self, peer: &PeerId) {
        for host in self.hosts.values_mut().chain(self.repositories.values_mut()) {
            if let Some(account) = host.accounts.remove(peer) {
                host.connections -= account.connections();
                host.lines.iter_mut().for_each(|line| line.retain(|waiting| waiting != peer));
            }
        }
    }

    pub fn tick(&mut self, now: Duration) -> Vec<Granted> {
        self.repositories.retain(|_, repository| !repository.accounts.is_empty());
        self.hosts
            .values_mut()
            .chain(self.repositories.values_mut())
            .flat_map(|host| host.serve(now))
            .collect()
    }
}

impl HostBudget {
    fn new(limit: OriginBudget) -> Self {
        let (accounts, lines, connections, requests_paid, bytes_paid) = Default::default();
        Self { limit, accounts, lines, order: Expense::ALL, connections, requests_paid, bytes_paid }
    }

    fn hear(&mut self, peer: &PeerId, said: BudgetDemand) {
        let account = self.accounts.entry(peer.clone()).or_default();
        self.connections -= account.connections();
        let before = std::mem::replace(&mut account.said, said);
        for expense in Expense::ALL {
            // The peer counts anew: the host has had no budget for a moment.
            if said.taken[expense] < before.taken[expense] {
                account.granted[expense] = 0;
            }
            account.granted[expense] = account.granted[expense].max(said.taken[expense]);
            if account.wanted(expense) > 0
                && !std::mem::replace(&mut account.is_in_line[expense as usize], true)
            {
                self.lines[expense as usize].push_back(peer.clone());
            }
        }
        self.connections += account.connections();
        if account.is_idle() {
            self.accounts.remove(peer);
        }
    }

    fn serve(&mut self, now: Duration) -> Vec<Granted> {
        let mut totals = BTreeMap::new();
        while let Some(at) = self.order.iter().position(|expense| self.may_serve(*expense, now)) {
            let expense = self.order[at];
            self.order[at..].rotate_left(1);
            totals.extend(self.serve_next(expense, now));
        }
        totals.into_iter().map(|(to, total)| Granted { to, host: self.limit.host.clone(), total }).collect()
    }

    fn may_serve(&self, expense: Expense, now: Duration) -> bool {
        let has_connection = self.limit.connections.is_none_or(|most| self.connections < most.get().into());
        !self.lines[expense as usize].is_empty()
            && match expense {
                Expense::Request => self.requests_paid <= now,
                Expense::Download => self.requests_paid <= now && has_connection,
                Expense::Byte => self.bytes_paid <= now,
            }
    }

    /// Gives one turn to the first in a line, who goes to its end if he wants more.
    fn serve_next(&mut self, expense: Expense, now: Duration) -> Option<(PeerId, Expenses)> {
        let line = &mut self.lines[expense as usize];
        let peer = line.pop_front()?;
        let account = self.accounts.get_mut(&peer)?;
        let count = account.wanted(expense).min(turn_of(&self.limit, expense));
        self.connections -= account.connections();
        account.granted[expense] += count;
        self.connections += account.connections();
        account.is_in_line[expense as usize] = account.wanted(expense) > 0;
        line.extend(account.is_in_line[expense as usize].then(|| peer.clone()));
        let (paid, rate) = match expense {
            Expense::Request | Expense::Download => (&mut self.requests_paid, self.limit.requests_per_second),
            Expense::Byte => (&mut self.bytes_paid, self.limit.bytes_per_second),
        };
        if let Some(rate) = rate {
            let cost = Duration::from_secs_f64(count as f64 / rate.get() as f64);
            *paid = (*paid).max(now.saturating_sub(SLACK)) + cost;
        }
        let total = account.granted;
        if account.is_idle() {
            self.accounts.remove(&peer);
        }
        (count > 0).then_some((peer, total))
    }
}

/// The most that one turn grants: all where nothing limits it.
fn turn_of(limit: &OriginBudget, expense: Expense) -> u64 {
    let turn = match expense {
        Expense::Request => limit.requests_per_second.map(|_| 1),
        Expense::Download => limit.requests_per_second.or(limit.connections).map(|_| 1),
        Expense::Byte => {
            limit.bytes_per_second.map(NonZeroU64::get).map(|rate| rate.div_ceil(TURNS_OF_BYTES))
        }
    };
    turn.unwrap_or(u64::MAX)
}

impl Account {
    fn wanted(&self, expense: Expense) -> u64 {
        self.said.taken[expense]
            .saturating_add(self.said.waiting[expense])
            .saturating_sub(self.granted[expense])
    }

    /// Those that it has, and those that are on their way to it.
    fn connections(&self) -> u128 {
        let unheard = self.granted[Expense::Download].saturating_sub(self.said.taken[Expense::Download]);
        u128::from(self.said.connections) + u128::from(unheard)
    }

    fn is_idle(&self) -> bool {
        self.said.connections == 0 && self.granted == self.said.taken && self.is_in_line == [false; 3]
    }
}
