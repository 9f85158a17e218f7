//! Has a node make the manager's small registry requests with a login that only the node has (`docs/adr/0065`).

use std::collections::HashMap;

use d7y_manager_db::{DbError, Kind, PeerRole};
use d7y_origin::{Delegate, DelegatedRequest, DelegatedResponse};
use d7y_proto::scheduler::answer::Delivery;
use d7y_proto::scheduler::{RegistryRequest, RegistryResponse, query};
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;

use super::place::Schedulers;
use crate::manager::Manager;

/// The nodes that are asked one after another. One without a login answers at once, and costs the registry nothing.
const MAX_NODES: usize = 256;
/// The search ends after this many nodes were refused or silent, because repeating a wrong password can lock the account.
const MAX_FAILURES: usize = 3;

/// The nodes of one cluster as the delegate for one repository.
#[derive(Debug)]
pub(super) struct NodeLogins {
    schedulers: Schedulers,
    /// Each node's name and its scheduler's address, by name.
    nodes: Vec<(String, String)>,
    /// The index of the node whose login has worked.
    chosen: Mutex<Option<usize>>,
}

impl NodeLogins {
    /// `None` if no node is connected.
    pub async fn of(manager: &Manager, cluster: i64) -> Result<Option<Self>, DbError> {
        let (alive, mut nodes) = (manager.alive(Kind::Scheduler).await?, Vec::new());
        for peer in manager.peers().await? {
            if peer.cluster_id == cluster && peer.role == PeerRole::Node {
                let scheduler = alive.iter().find(|scheduler| scheduler.id == peer.scheduler_id);
                nodes.extend(scheduler.map(|scheduler| (peer.name, scheduler.address.clone())));
            }
        }
        nodes.sort_unstable();
        nodes.truncate(MAX_NODES);
        let schedulers = Schedulers::new(manager.identity.clone());
        Ok((!nodes.is_empty()).then(|| Self { schedulers, nodes, chosen: Mutex::default() }))
    }
}

#[tonic::async_trait]
impl Delegate for NodeLogins {
    async fn send(&self, request: DelegatedRequest) -> Result<DelegatedResponse, String> {
        let DelegatedRequest { registry, repository, path, offset, length, is_head } = request;
        let kind =
            query::Kind::Registry(RegistryRequest { registry, repository, path, offset, length, is_head });
        let chosen = *self.chosen.lock();
        let (mut last, mut failures) = (Ok(DelegatedResponse::bare(401, HashMap::new())), 0);
        for (index, (node, scheduler)) in self.nodes.iter().enumerate().skip(chosen.unwrap_or(0)) {
            let answer = self
                .schedulers
                .query(scheduler, vec![node.clone()], kind.clone())
                .await
                .pop()
                .unwrap_or_default();
            last = match (answer.delivery(), answer.response) {
                (_, Some(RegistryResponse { status, headers, body })) => {
                    let response =
                        DelegatedResponse { status, headers, body: stream::iter([Ok(body)]).boxed() };
                    if status < 400 {
                        *self.chosen.lock() = Some(index);
                    }
                    // The chosen node's refusal is about the request, and not about its login.
                    if chosen == Some(index) || !matches!(status, 401 | 403 | 404) {
                        return Ok(response);
                    }
                    Ok(response)
                }
                (Delivery::TimedOut, None) => {
                    Err(format!("node {node} was asked to use its login, and did not answer"))
                }
                (_, None) => continue,
            };
            failures += 1;
            if failures == MAX_FAILURES {
                break;
            }
        }
        last
    }
}
