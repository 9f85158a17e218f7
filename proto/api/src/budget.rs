//! Budgets at origins, between the wire and the types of both sides.

use std::num::NonZeroU64;

use d7y_types::{BudgetDemand, Expenses, OriginBudget};

use crate::d7y::scheduler::v1 as wire;

impl From<&OriginBudget> for wire::OriginBudget {
    fn from(budget: &OriginBudget) -> Self {
        let [requests_per_second, bytes_per_second, connections] =
            [budget.requests_per_second, budget.bytes_per_second, budget.connections]
                .map(|limit| limit.map_or(0, NonZeroU64::get));
        Self { host: budget.host.clone(), requests_per_second, bytes_per_second, connections }
    }
}

impl From<wire::OriginBudget> for OriginBudget {
    fn from(budget: wire::OriginBudget) -> Self {
        let [requests_per_second, bytes_per_second, connections] =
            [budget.requests_per_second, budget.bytes_per_second, budget.connections].map(NonZeroU64::new);
        Self { host: budget.host, requests_per_second, bytes_per_second, connections }
    }
}

impl From<Expenses> for wire::Expenses {
    fn from(Expenses([requests, downloads, bytes]): Expenses) -> Self {
        Self { requests, downloads, bytes }
    }
}

impl From<wire::Expenses> for Expenses {
    fn from(said: wire::Expenses) -> Self {
        Self([said.requests, said.downloads, said.bytes])
    }
}

impl wire::BudgetDemand {
    pub fn at(host: String, demand: BudgetDemand) -> Self {
        let BudgetDemand { taken, waiting, connections } = demand;
        Self { host, taken: Some(taken.into()), waiting: Some(waiting.into()), connections }
    }
}

impl From<&wire::BudgetDemand> for BudgetDemand {
    fn from(said: &wire::BudgetDemand) -> Self {
        let [taken, waiting] = [said.taken, said.waiting].map(|counts| counts.unwrap_or_default().into());
        Self { taken, waiting, connections: said.connections }
    }
}
