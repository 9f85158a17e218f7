//! The peer's messages to its schedulers. The sessions take them from here, and nothing on the read path waits for them.
//!
//! [`Cluster`] keeps what this peer holds and wants. [`Routes`] says which scheduler hears about which task, and each session has a
//! `Queue`. When the routes change, only the tasks that moved are announced again.

mod orders;
mod queue;
mod routes;
pub mod seeds;
pub mod starts;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use d7y_peer_core::{Charge, Offer, Parent};
use d7y_proto::scheduler::inventory::State;
use d7y_proto::scheduler::peer_message::Message;
use d7y_proto::scheduler::{
    BudgetDemand, CloseTask, GetHolders, GetTrace, Heartbeat, Inventory, LayerProgress, LeaseOffer, OpenTask,
    TaskHolders,
};
use d7y_types::Sha256Digest;
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};

use crate::cluster::starts::Starts;
use crate::metrics::Metrics;
pub use orders::PreheatOrders;
use queue::{Queue, Topic};
pub use routes::{KnownScheduler, Routes, SessionId};

/// The traces that are kept from the schedulers' answers, and that wait to be sent to each scheduler.
const MAX_TRACES: usize = 64;
/// The wait for the holders of a task; a scheduler that is older never names them.
const HOLDERS_TIMEOUT: Duration = Duration::from_secs(5);
/// The owner of this key adds the peers' traffic to the cluster's totals.
const TRAFFIC_KEY: Sha256Digest = Sha256Digest([0; 32]);

pub struct Cluster {
    pub starts: Starts,
    pub preheats: PreheatOrders,
    /// The schedulers' answers, by image.
    traces: watch::Sender<BTreeMap<Sha256Digest, Vec<u8>>>,
    /// The questions for holders that wait for their answers, by task.
    locating: Mutex<Vec<(Sha256Digest, oneshot::Sender<TaskHolders>)>>,
    said: Mutex<Said>,
    metrics: Arc<Metrics>,
}

/// The state that is reported to the schedulers.
#[derive(Default)]
struct Said {
    inventory: HashMap<Sha256Digest, State>,
    wanted: HashSet<Sha256Digest>,
    routes: Routes,
    queues: BTreeMap<SessionId, Queue>,
    sessions_begun: u64,
}

impl Cluster {
    pub fn new(metrics: Arc<Metrics>) -> Self {
        let (starts, preheats, traces, locating, said) = Default::default();
        Self { starts, preheats, traces, locating, said, metrics }
    }

    /// True while at least one scheduler is in use.
    pub fn is_connected(&self) -> bool {
        !self.said.lock().routes.is_empty()
    }

    /// Has the task's scheduler name its parents, now and whenever they change.
    pub fn want(&self, task: Sha256Digest) {
        let mut said = self.said.lock();
        said.wanted.insert(task);
        said.tell_owner(&task, Topic::Task(task));
    }

    /// Parents of the task are of no more interest.
    pub fn forget(&self, task: Sha256Digest) {
        let mut said = self.said.lock();
        said.wanted.remove(&task);
        said.tell_owner(&task, Topic::Task(task));
    }

    pub fn announce(&self, layer: Sha256Digest, state: State) {
        let mut said = self.said.lock();
        let before = match state {
            State::None | State::Failed => said.inventory.remove(&layer),
            _ => said.inventory.insert(layer, state),
        };
        if state == State::Failed {
            said.tell_inventory(&layer, Topic::Failure(layer));
        } else if before.unwrap_or(State::None) != state {
            said.tell_inventory(&layer, Topic::Inventory(layer));
        }
    }

    /// Says what has changed of all tasks here; gives those that were announced and are not among them.
    pub fn keep_inventory(&self, held: impl Iterator<Item = (Sha256Digest, State)>) -> Vec<Sha256Digest> {
        let mut said = self.said.lock();
        let mut here = HashSet::new();
        for (task, state) in held {
            here.insert(task);
            if said.inventory.insert(task, state) != Some(state) {
                said.tell_inventory(&task, Topic::Inventory(task));
            }
        }
        said.inventory.keys().filter(|task| !here.contains(*task)).copied().collect()
    }

    /// Every scheduler gets the trace, so that it survives the death of its owner.
    pub fn publish_trace(&self, image: Sha256Digest, body: Vec<u8>) {
        let body: Arc<[u8]> = body.into();
        self.said.lock().queues.values_mut().for_each(|queue| queue.push_trace(image, body.clone()));
    }

    /// The image's access trace, if a scheduler knows one and says so in time.
    pub async fn trace(&self, image: Sha256Digest, wait: Duration) -> Option<Vec<u8>> {
        // An earlier answer may be outdated.
        self.traces.send_modify(|traces| drop(traces.remove(&image)));
        self.said.lock().tell_owner(&image, Topic::GetTrace(image))?;
        let mut traces = self.traces.subscribe();
        let word = traces.wait_for(|traces| traces.contains_key(&image));
        let traces = tokio::time::timeout(wait, word).await.ok()?.ok()?;
        traces.get(&image).filter(|body| !body.is_empty()).cloned()
    }

    /// An owner that started after the trace was published lacks it. The next scheduler is then asked, and the owner gets a copy.
    pub fn hear_trace(&self, from: SessionId, image: Sha256Digest, body: Vec<u8>) {
        let mut said = self.said.lock();
        let ranked = said.routes.ranked(&image);
        if body.is_empty() {
            let next = ranked.iter().skip_while(|session| **session != from).nth(1);
            if let Some(queue) = next.and_then(|next| said.queues.get_mut(next)) {
                return queue.push(Topic::GetTrace(image));
            }
        } else if let Some(owner) = ranked.first().filter(|owner| **owner != from)
            && let Some(queue) = said.queues.get_mut(owner)
        {
            queue.push_trace(image, body.as_slice().into());
        }
        drop(said);
        self.traces.send_modify(|traces| {
            if traces.len() >= MAX_TRACES {
                traces.clear();
            }
            traces.insert(image, body);
        });
    }

    /// The holders of a task, if there is a scheduler and it names them in time.
    pub async fn holders(&self, task: Sha256Digest) -> Option<TaskHolders> {
        let (tell, told) = oneshot::channel();
        {
            let mut locating = self.locating.lock();
            locating.retain(|(_, tell)| !tell.is_closed());
            locating.push((task, tell));
        }
        self.said.lock().tell_owner(&task, Topic::GetHolders(task))?;
        tokio::time::timeout(HOLDERS_TIMEOUT, told).await.ok()?.ok()
    }

    pub fn hear_holders(&self, holders: &TaskHolders) {
        let Some(whereabouts) = &holders.whereabouts else { return };
        for (_, tell) in self.locating.lock().extract_if(.., |(task, _)| whereabouts.task == task.0) {
            let _ = tell.send(holders.clone());
        }
    }

    /// Reports to the schedulers that ordered the preheat. A scheduler that orders it later is told everything again.
    pub fn preheat_progress(&self, job: &Arc<str>, progress: LayerProgress) {
        for session in self.preheats.ordered_by(job) {
            if let Some(queue) = self.said.lock().queues.get_mut(&session) {
                queue.push_progress(job.clone(), progress.clone());
            }
        }
    }

    /// A parent gives nothing of a layer that it should have, or read. Faults that count beyond one task go to every scheduler.
    pub fn complain(&self, layer: Sha256Digest, parent: &Parent, charge: Option<Charge>) {
        let is_relayed = charge == Some(Charge::Lies) || (charge.is_none() && parent.seed);
        let mut said = self.said.lock();
        let owner = said.routes.owner(&layer);
        for (session, queue) in &mut said.queues {
            if owner == Some(*session) {
                queue.push_complaint(Some(layer), parent.address.clone(), charge);
            } else if is_relayed {
                queue.push_complaint(None, parent.address.clone(), charge);
            }
        }
    }

    /// One scheduler has quarantined a peer on this peer's report, which the other schedulers then get too.
    pub fn relay_quarantine(&self, from: SessionId, address: &str) {
        for (_, queue) in self.said.lock().queues.iter_mut().filter(|(session, _)| **session != from) {
            queue.push_complaint(None, address.into(), Some(Charge::Lies));
        }
    }

    /// This peer would rather not read a task whose lease it holds.
    pub fn offer(&self, task: Sha256Digest, offer: Offer) {
        self.said.lock().tell_owner(&task, Topic::Offer { task, drips: offer.admits_nodes() });
    }

    pub fn demand(&self, session: SessionId, demand: BudgetDemand) {
        if let Some(queue) = self.said.lock().queues.get_mut(&session) {
            queue.push_demand(demand);
        }
    }

    pub fn beat(&self, session: SessionId) {
        self.said.lock().tell(session, Topic::Heartbeat);
    }

    /// True if this session's assignments for the task count.
    pub fn is_owner(&self, session: SessionId, task: &Sha256Digest) -> bool {
        self.said.lock().routes.owner(task) == Some(session)
    }

    /// True if another scheduler adds this peer's traffic to the cluster's totals.
    pub fn is_counted_elsewhere(&self, session: SessionId) -> bool {
        self.said.lock().routes.owner(&TRAFFIC_KEY).is_some_and(|owner| owner != session)
    }

    /// The next message of a session, as soon as there is one. Returns `None` once the session is closed.
    pub async fn next_to_say(&self, session: SessionId) -> Option<Message> {
        let filled = self.said.lock().queues.get(&session)?.filled();
        loop {
            let message = self.said.lock().next(session, &self.metrics);
            match message {
                Some(message) => return Some(message),
                None => filled.notified().await,
            }
        }
    }

    /// Creates a session's queue. It gets tasks once it is part of the routes.
    pub fn open_session(&self) -> SessionId {
        let mut said = self.said.lock();
        said.sessions_begun += 1;
        let session = SessionId(said.sessions_begun);
        said.queues.insert(session, Queue::default());
        session
    }

    pub fn close_session(&self, session: SessionId) {
        self.said.lock().queues.remove(&session);
        self.preheats.close_session(session);
    }

    /// Replaces the routes, and announces the tasks that move.
    pub fn route(&self, routes: Routes) {
        let locating: Vec<_> = self.locating.lock().iter().map(|(task, _)| *task).collect();
        let mut said = self.said.lock();
        if said.routes == routes {
            return;
        }
        self.metrics.scheduler_connected.set((!routes.is_empty()).into());
        let before = std::mem::replace(&mut said.routes, routes);
        said.announce_moved(&before);
        for task in locating {
            said.tell_owner(&task, Topic::GetHolders(task));
        }
    }

    /// Stops using all schedulers.
    pub fn end_session(&self) {
        self.route(Routes::default());
    }
}

impl Said {
    fn tell(&mut self, session: SessionId, topic: Topic) {
        if let Some(queue) = self.queues.get_mut(&session) {
            queue.push(topic);
        }
    }

    /// Returns the owner, or `None` without a scheduler.
    fn tell_owner(&mut self, key: &Sha256Digest, topic: Topic) -> Option<SessionId> {
        let owner = self.routes.owner(key)?;
        self.tell(owner, topic);
        Some(owner)
    }

    fn tell_inventory(&mut self, task: &Sha256Digest, topic: Topic) {
        for (session, queue) in &mut self.queues {
            if self.routes.gets_inventory(*session, task) {
                queue.push(topic);
            }
        }
    }

    /// The inventory goes first: a scheduler that knows of no holder answers an open task with an origin lease.
    fn announce_moved(&mut self, before: &Routes) {
        let routes = &self.routes;
        for (&session, queue) in &mut self.queues {
            let held = self.inventory.keys();
            held.filter(|task| before.gets_inventory(session, task) != routes.gets_inventory(session, task))
                .for_each(|task| queue.push(Topic::Inventory(*task)));
            let owns = |routes: &Routes, task: &Sha256Digest| routes.owner(task) == Some(session);
            let moved = self.wanted.iter().filter(|task| owns(before, task) != owns(routes, task));
            moved.for_each(|task| queue.push(Topic::Task(*task)));
        }
    }

    fn next(&mut self, session: SessionId, metrics: &Metrics) -> Option<Message> {
        let queue = self.queues.get_mut(&session)?;
        let held = |task: &Sha256Digest| {
            self.inventory.get(task).copied().filter(|_| self.routes.gets_inventory(session, task))
        };
        let mut message = queue.pop_demand();
        while message.is_none() {
            message = match queue.pop()? {
                Topic::Heartbeat => {
                    let upload_bytes_total = metrics.uploaded_bytes.get();
                    Some(Message::Heartbeat(Heartbeat { upload_bytes_total, vitals: None }))
                }
                Topic::Inventory(task) => Some(inventory_message(task, held(&task).unwrap_or(State::None))),
                Topic::Failure(task) => {
                    // The failure replaces the inventory at the scheduler, so a task that is still here is announced again.
                    if held(&task).is_some() {
                        queue.push(Topic::Inventory(task));
                    }
                    Some(inventory_message(task, State::Failed))
                }
                Topic::Offer { task, drips } => {
                    Some(Message::LeaseOffer(LeaseOffer { task: task.0.to_vec(), drips }))
                }
                Topic::Task(task)
                    if self.wanted.contains(&task) && self.routes.owner(&task) == Some(session) =>
                {
                    Some(Message::Open(OpenTask { task: task.0.to_vec() }))
                }
                Topic::Task(task) => Some(Message::Close(CloseTask { task: task.0.to_vec() })),
                Topic::GetHolders(task) => Some(Message::GetHolders(GetHolders { task: task.0.to_vec() })),
                Topic::GetTrace(image) => Some(Message::GetTrace(GetTrace { image: image.0.to_vec() })),
                Topic::PublishTrace(image) => queue.pop_trace(image),
                Topic::Preheats => queue.pop_progress(),
                Topic::Complaints => queue.pop_complaint(),
            };
        }
        message
    }
}

fn inventory_message(layer: Sha256Digest, state: State) -> Message {
    Message::Inventory(Inventory { task: layer.0.to_vec(), state: state.into() })
}
