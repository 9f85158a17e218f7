//! Turns the state of all links into routes, origin budgets, and the one session state that the peer core sees.

use std::collections::BTreeMap;
use std::time::Duration;

use d7y_peer_core::{Event, SessionState};
use d7y_peer_engine::cluster::{Routes, SessionId};
use d7y_proto::scheduler::BudgetDemand;
use d7y_types::{EACH_REPOSITORY, OriginBudget};
use tokio::sync::watch;
use tokio::time::Instant;

use super::context::{Context, Order};
use super::roster::{LinkState, Phase};

/// After the first welcome, the longest wait for the schedulers that are still being dialled. A peer that used the first one alone
/// would ask it about other schedulers' tasks. An opening waits twice as long for its plan.
const GATHER_TIMEOUT: Duration = Duration::from_millis(500);

pub(super) struct Router<'a> {
    context: &'a Context,
    /// The state that the peer core was last told.
    state: SessionState,
    /// The first schedulers are still being found or dialled, and openings wait for them.
    is_awaited: bool,

    gather_until: Option<Instant>,
    /// The session that owns each origin host's budget.
    budget_owners: BTreeMap<String, SessionId>,
}

impl<'a> Router<'a> {
    pub fn new(context: &'a Context, is_awaited: bool) -> Self {
        let state = if is_awaited { SessionState::Begun } else { SessionState::Ended };
        Self { context, state, is_awaited, gather_until: None, budget_owners: BTreeMap::new() }
    }

    pub async fn run(mut self, mut links: watch::Receiver<BTreeMap<u64, LinkState>>) {
        loop {
            let deadline = self.gather_until;
            tokio::select! {
                (host, demand) = self.context.budgets().next_demand() => {
                    let budget = if OriginBudget::is_of_repository(&host) { EACH_REPOSITORY } else { &host };
                    if let Some(owner) = self.budget_owners.get(budget) {
                        self.context.cluster.demand(*owner, BudgetDemand::at(host, demand));
                    }
                    continue;
                }
                Ok(()) = links.changed() => {}
                () = tokio::time::sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => {}
            }
            let current: Vec<_> = links.borrow_and_update().values().cloned().collect();
            self.apply(&current).await;
        }
    }

    async fn apply(&mut self, links: &[LinkState]) {
        let entries = links.iter().map(|link| (link.entry.as_str(), link.candidate().is_some()));
        self.context.services.overview.count_schedulers(entries);
        let state = self.next_state(links);
        if state == SessionState::Heard {
            // The core drops its plans when a session begins, so it must hear of that before any assignment.
            self.tell_core(state).await;
            let routes = Routes::new(links.iter().filter_map(LinkState::candidate).cloned());
            self.share_budgets(links, &routes);
            self.context.cluster.route(routes);
            let orphans = self.context.cluster.preheats.take_orphans();
            if !orphans.is_empty() {
                self.context.order(Order::Anew(orphans)).await;
            }
        } else {
            self.context.cluster.end_session();
            self.share_budgets(&[], &Routes::default());
            self.tell_core(state).await;
        }
    }

    fn next_state(&mut self, links: &[LinkState]) -> SessionState {
        let has = |phase: Phase| links.iter().any(|link| link.phase == phase);
        let gather_until = self.gather_until.take();
        // A first address always comes: a name that does not resolve in time is dialled as it is.
        let is_looking = links.is_empty() || has(Phase::Dialling);
        self.is_awaited &= self.state != SessionState::Heard && is_looking;
        if links.iter().all(|link| link.candidate().is_none()) {
            return if self.is_awaited || has(Phase::Connected) {
                SessionState::Begun
            } else {
                SessionState::Ended
            };
        }
        let until = gather_until.unwrap_or_else(|| Instant::now() + GATHER_TIMEOUT);
        let is_partial = has(Phase::Dialling) || has(Phase::Connected);
        if self.state != SessionState::Heard && is_partial && Instant::now() < until {
            self.gather_until = Some(until);
            return SessionState::Begun;
        }
        SessionState::Heard
    }

    /// The core expects the cycle ended, begun, heard.
    async fn tell_core(&mut self, state: SessionState) {
        while self.state != state {
            self.state = match (self.state, state) {
                (SessionState::Ended, _) => SessionState::Begun,
                (SessionState::Begun, SessionState::Heard) => SessionState::Heard,
                _ => SessionState::Ended,
            };
            self.context.tell(Event::Session(self.state)).await;
        }
    }

    /// A host's budget belongs to the best-ranked scheduler that has one for it.
    fn share_budgets(&mut self, links: &[LinkState], routes: &Routes) {
        let mut best: BTreeMap<&str, (usize, SessionId, &OriginBudget)> = BTreeMap::new();
        for link in links {
            let Some(session) = link.candidate().map(|candidate| candidate.session) else { continue };
            for budget in &link.budgets {
                let place =
                    routes.for_host(&budget.host).iter().take_while(|other| **other != session).count();
                if best.get(budget.host.as_str()).is_none_or(|(known, ..)| place < *known) {
                    best.insert(&budget.host, (place, session, budget));
                }
            }
        }
        let owners = best.iter().map(|(host, (_, session, _))| ((*host).to_owned(), *session)).collect();
        for (budget, former) in std::mem::replace(&mut self.budget_owners, owners) {
            if self.budget_owners.get(&budget) != Some(&former) {
                for host in self.context.budgets().demanded_under(&budget) {
                    self.context.cluster.demand(former, BudgetDemand { host, ..BudgetDemand::default() });
                }
            }
        }
        // Lifting keeps the count of running downloads for the next session. Setting repeats every demand, now to its new owner.
        match best.is_empty() {
            true => self.context.budgets().lift(),
            false => {
                self.context.budgets().set(best.into_values().map(|(.., budget)| budget.clone()).collect())
            }
        }
    }
}
