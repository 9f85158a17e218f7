//! This peer's part in the cluster's budget at an origin host (`docs/adr/0021`).
//!
//! A request to a host that has a budget waits for its turn, which the scheduler gives; bytes are paid for after they have come. The session
//! with the scheduler carries [`BudgetTurns::next_demand`] there and the grants back. Without a session nothing has a budget.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use d7y_types::{BudgetDemand, EACH_REPOSITORY, Expense, Expenses, Mentions, OriginBudget};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use crate::error::{OriginError, Wait};

/// A peer may owe this part of a second's bytes, and asks for them from half of that on: the answer comes while it reads on.
const DEBT_PART: u64 = 50;
/// With more budgets than this, those of idle repositories are forgotten.
const MAX_BUDGETS: usize = 1024;

/// The turns of all requests of one process.
#[derive(Debug, Default)]
pub struct BudgetTurns {
    hosts: Mutex<BTreeMap<String, Arc<HostTurns>>>,
    common: Arc<Common>,
    /// Hosts that were asked without a budget while others had one.
    unlimited: Mentions,
}

#[derive(Debug, Default)]
struct Common {
    /// The hosts of which the scheduler has not heard the latest, each once.
    unsaid: Mutex<VecDeque<String>>,
    more_to_say: Notify,
    waited_us: AtomicU64,
}

#[derive(Debug)]
struct HostTurns {
    name: String,
    common: Arc<Common>,
    state: Mutex<Ledger>,
    paid: Notify,
}

#[derive(Debug, Default)]
struct Ledger {
    /// Nothing between two sessions.
    limit: Option<OriginBudget>,
    taken: Expenses,
    requests: VecDeque<oneshot::Sender<BudgetTurn>>,
    downloads: VecDeque<oneshot::Sender<BudgetTurn>>,
    debt_bytes: u64,
    connections: u64,
}

/// One request's place in a budget, until it is dropped.
#[derive(Debug)]
pub(crate) struct BudgetTurn {
    host: Arc<HostTurns>,
    expense: Expense,
}

impl BudgetTurns {
    /// Takes the scheduler's budgets. Whoever waits at a host that has none any more goes on.
    pub fn set(&self, mut budgets: Vec<OriginBudget>) {
        let mut hosts = self.hosts.lock();
        let mut before = std::mem::take(&mut *hosts);
        if budgets.iter().any(|budget| budget.host == EACH_REPOSITORY) {
            let repositories =
                before.keys().filter(|name| OriginBudget::is_of_repository(name) && *name != EACH_REPOSITORY);
            budgets.extend(repositories.map(|name| OriginBudget::of_plain_pull(name)));
        }
        for budget in budgets {
            let name = budget.host.clone();
            let host = before.remove(&name).unwrap_or_else(|| self.new_host(&name, None));
            host.state.lock().limit = Some(budget);
            host.tell();
            hosts.insert(name, host);
        }
        before.values().for_each(HostTurns::lift);
    }

    /// The names under which this peer makes its demands for a scheduler's budget.
    pub fn demanded_under(&self, budget: &str) -> Vec<String> {
        if budget != EACH_REPOSITORY {
            return vec![budget.to_owned()];
        }
        self.hosts.lock().keys().filter(|name| OriginBudget::is_of_repository(name)).cloned().collect()
    }

    /// The session has ended: nothing waits. Downloads are still counted, for the next one.
    pub fn lift(&self) {
        self.hosts.lock().values().for_each(HostTurns::lift);
    }

    /// Takes all that the scheduler has granted at a host so far.
    pub fn grant(&self, host: &str, total: Expenses) {
        let Some(host) = self.host(host) else { return };
        let mut new = Expenses::default();
        let mut state = host.state.lock();
        for expense in Expense::ALL {
            new[expense] = total[expense].saturating_sub(state.taken[expense]);
            state.taken[expense] += new[expense];
        }
        host.let_go(state, new);
    }

    /// The next word for the scheduler, as soon as there is one. Only one may wait for it.
    pub async fn next_demand(&self) -> (String, BudgetDemand) {
        loop {
            let name = self.common.unsaid.lock().pop_front();
            match name {
                Some(name) => {
                    if let Some(demand) = self.host(&name).and_then(|host| host.state.lock().demand()) {
                        return (name, demand);
                    }
                }
                None => self.common.more_to_say.notified().await,
            }
        }
    }

    /// True while anything waits for a budget: then a slow read says nothing of the origin or the link.
    pub fn holds_back(&self) -> bool {
        self.hosts.lock().values().filter(|host| !OriginBudget::is_of_repository(&host.name)).any(|host| {
            let state = host.state.lock();
            !state.requests.is_empty() || !state.downloads.is_empty() || state.debt_bytes > state.max_debt()
        })
    }

    /// True while short requests wait for a budget: then no answer is no sign that their host is away.
    pub fn holds_requests_back(&self) -> bool {
        self.hosts.lock().values().any(|host| !host.state.lock().requests.is_empty())
    }

    /// True when a host has a budget.
    pub fn covers(&self, host: &str) -> bool {
        self.host(host).is_some_and(|host| host.state.lock().limit.is_some())
    }

    /// The sum of all waits that have ended.
    pub fn waited(&self) -> Duration {
        Duration::from_micros(self.common.waited_us.load(Ordering::Relaxed))
    }

    /// Waits for a request's turn; nothing where the host has no budget.
    pub(crate) async fn turn_within(
        &self,
        host: &str,
        expense: Expense,
        limit: Duration,
    ) -> Result<Option<BudgetTurn>, OriginError> {
        let turn = tokio::time::timeout(limit, self.turn(host, expense)).await;
        turn.map_err(|_| OriginError::Timeout { host: host.to_owned(), wait: Wait::Budget })
    }

    /// Waits for a download's turn among the seeds; nothing unless the scheduler gives such turns.
    pub(crate) async fn turn_in_pull(&self, name: String) -> Option<BudgetTurn> {
        let name = self.covers(EACH_REPOSITORY).then_some(name)?;
        {
            let mut hosts = self.hosts.lock();
            if hosts.len() > MAX_BUDGETS {
                hosts.retain(|name, host| {
                    Arc::strong_count(host) > 1
                        || name == EACH_REPOSITORY
                        || !OriginBudget::is_of_repository(name)
                });
            }
            hosts
                .entry(name.clone())
                .or_insert_with(|| self.new_host(&name, Some(OriginBudget::of_plain_pull(&name))));
        }
        self.turn(&name, Expense::Download).await
    }

    fn new_host(&self, name: &str, limit: Option<OriginBudget>) -> Arc<HostTurns> {
        let state = Mutex::new(Ledger { limit, ..Ledger::default() });
        Arc::new(HostTurns { name: name.to_owned(), common: self.common.clone(), state, paid: Notify::new() })
    }

    async fn turn(&self, host: &str, expense: Expense) -> Option<BudgetTurn> {
        let Some(host) = self.host(host) else {
            self.mention(host);
            return None;
        };
        let ((send, turn), began) = (oneshot::channel(), Instant::now());
        host.line_up(expense, send);
        let turn = turn.await.ok();
        host.common.note_wait(began);
        turn
    }

    /// A budget under another spelling of a host limits nothing.
    fn mention(&self, host: &str) {
        let hosts = self.hosts.lock();
        let budgets =
            Vec::from_iter(hosts.keys().map(String::as_str).filter(|it| !OriginBudget::is_of_repository(it)));
        if !budgets.is_empty() && self.unlimited.is_first(host) {
            let budgets = budgets.join(" ");
            tracing::info!(
                host,
                budgets,
                "requests to this origin host are not limited; to limit them, list the host in the scheduler's originBudgets with exactly this spelling"
            );
        }
    }

    fn host(&self, name: &str) -> Option<Arc<HostTurns>> {
        self.hosts.lock().get(name).cloned()
    }
}

impl Common {
    fn note_wait(&self, began: Instant) {
        self.waited_us.fetch_add(began.elapsed().as_micros() as u64, Ordering::Relaxed);
    }
}

impl HostTurns {
    fn line_up(self: &Arc<Self>, expense: Expense, waiter: oneshot::Sender<BudgetTurn>) {
        let mut state = self.state.lock();
        let is_limited = state.limit.as_ref().is_some_and(|limit| {
            limit.requests_per_second.is_some()
                || (expense == Expense::Download && limit.connections.is_some())
        });
        state.line(expense).push_back(waiter);
        let mut free = Expenses::default();
        free[expense] = if is_limited { 0 } else { u64::MAX };
        self.let_go(state, free);
    }

    fn lift(self: &Arc<Self>) {
        let mut state = self.state.lock();
        state.limit = None;
        self.let_go(state, Expenses([u64::MAX; 3]));
    }

    /// Ends so many waits. A turn that nobody takes is dropped, which needs the lock.
    fn let_go(self: &Arc<Self>, mut state: parking_lot::MutexGuard<'_, Ledger>, counts: Expenses) {
        let mut served = Vec::new();
        for expense in [Expense::Request, Expense::Download] {
            let line = state.line(expense);
            line.retain(|waiter| !waiter.is_closed());
            let count = line.len().min(counts[expense].try_into().unwrap_or(usize::MAX));
            served.extend(line.drain(..count).map(|waiter| (waiter, expense)));
            state.connections += if expense == Expense::Download { count as u64 } else { 0 };
        }
        state.debt_bytes = state.debt_bytes.saturating_sub(counts[Expense::Byte]);
        drop(state);
        for (waiter, expense) in served {
            drop(waiter.send(BudgetTurn { host: self.clone(), expense }));
        }
        self.paid.notify_waiters();
        self.tell();
    }

    fn tell(&self) {
        let mut unsaid = self.common.unsaid.lock();
        if !unsaid.contains(&self.name) {
            unsaid.push_back(self.name.clone());
            self.common.more_to_say.notify_one();
        }
    }
}

impl Ledger {
    fn line(&mut self, expense: Expense) -> &mut VecDeque<oneshot::Sender<BudgetTurn>> {
        if expense == Expense::Download { &mut self.downloads } else { &mut self.requests }
    }

    fn rate(&self) -> Option<u64> {
        Some(self.limit.as_ref()?.bytes_per_second?.get())
    }

    fn max_debt(&self) -> u64 {
        self.rate().map_or(u64::MAX, |rate| rate / DEBT_PART)
    }

    fn demand(&self) -> Option<BudgetDemand> {
        let waiting = Expenses([self.requests.len() as u64, self.downloads.len() as u64, self.debt_bytes]);
        self.limit.as_ref().map(|_| BudgetDemand {
            taken: self.taken,
            waiting,
            connections: self.connections,
        })
    }
}

impl BudgetTurn {
    /// Waits until more bytes may be received. May be dropped: the debt stays.
    pub async fn until_paid(&self) {
        loop {
            let (paid, began) = (self.host.paid.notified(), Instant::now());
            let exceeds_max_debt = {
                let state = self.host.state.lock();
                state.debt_bytes > state.max_debt()
            };
            if !exceeds_max_debt {
                return;
            }
            paid.await;
            self.host.common.note_wait(began);
        }
    }

    pub fn received(&self, bytes: usize) {
        let mut state = self.host.state.lock();
        state.debt_bytes += state.rate().map_or(0, |_| bytes as u64);
        let is_due = state.debt_bytes > state.max_debt() / 2;
        drop(state);
        if is_due {
            self.host.tell();
        }
    }
}

impl Drop for BudgetTurn {
    fn drop(&mut self) {
        self.host.state.lock().connections -= u64::from(self.expense == Expense::Download);
        self.host.tell();
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU64;
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::*;

    const HOST: &str = "registry.example";

    fn budget(bytes: u64, connections: u64) -> Vec<OriginBudget> {
        let [bytes_per_second, connections] = [bytes, connections].map(NonZeroU64::new);
        vec![OriginBudget { host: HOST.into(), requests_per_second: None, bytes_per_second, connections }]
    }

    /// Downloads that wait, bytes that are owed, and connections.
    fn said(turns: &BudgetTurns) -> Option<(u64, u64, u64)> {
        let (_, said) = turns.next_demand().now_or_never()?;
        Some((said.waiting[Expense::Download], said.waiting[Expense::Byte], said.connections))
    }

    #[tokio::test]
    async fn a_download_waits_for_its_turn_and_one_that_has_left_costs_none() {
        let turns = BudgetTurns::default();
        turns.set(budget(0, 1));
        assert!(turns.turn("other.example", Expense::Download).await.is_none());
        assert!(turns.turn(HOST, Expense::Request).await.is_some() && !turns.holds_back());
        assert!(turns.turn(HOST, Expense::Download).now_or_never().is_none());
        let mut stays = pin!(turns.turn(HOST, Expense::Download));
        assert!(stays.as_mut().now_or_never().is_none() && turns.holds_back());
        assert_eq!([said(&turns), said(&turns)], [Some((1, 0, 0)), None]);
        turns.grant(HOST, Expenses([0, 1, 0]));
        let turn = stays.await;
        assert_eq!(said(&turns), Some((0, 0, 1)));
        drop(turn);
        assert_eq!(said(&turns), Some((0, 0, 0)));
    }

    #[test]
    fn the_budget_for_each_repository_covers_their_demands() {
        let turns = BudgetTurns::default();
        let repository = format!("{HOST}/app");
        let shared = [EACH_REPOSITORY, &repository].map(OriginBudget::of_plain_pull);
        turns.set([budget(0, 1), shared.into()].concat());
        assert_eq!(turns.demanded_under(HOST), [HOST]);
        let names = turns.demanded_under(EACH_REPOSITORY);
        assert!(names.contains(&repository) && !names.contains(&HOST.to_owned()), "{names:?}");
    }

    #[tokio::test]
    async fn bytes_stop_until_they_are_paid_for() {
        let turns = BudgetTurns::default();
        turns.set(budget(50_000, 0));
        let turn = turns.turn(HOST, Expense::Download).await.unwrap();
        turn.received(3000);
        assert_eq!(said(&turns), Some((0, 3000, 1)));
        let mut paid = pin!(turn.until_paid());
        for (total, may_go_on) in [(0, false), (1999, false), (1999, false), (2000, true)] {
            turns.grant(HOST, Expenses([0, 0, total]));
            assert_eq!(
                (paid.as_mut().now_or_never().is_some(), turns.holds_back()),
                (may_go_on, !may_go_on),
                "{total}"
            );
        }
    }

    #[tokio::test]
    async fn without_a_session_nothing_waits_and_the_next_one_hears_of_the_connections() {
        let turns = BudgetTurns::default();
        turns.set(budget(50_000, 1));
        let mut waits = pin!(turns.turn(HOST, Expense::Download));
        assert!(waits.as_mut().now_or_never().is_none());
        turns.lift();
        let (first, _second) = (waits.await.unwrap(), turns.turn(HOST, Expense::Download).await);
        first.received(1 << 30);
        first.until_paid().await;
        assert_eq!(said(&turns), None);
        turns.set(budget(50_000, 1));
        assert_eq!(said(&turns), Some((0, 0, 2)));
    }
}
