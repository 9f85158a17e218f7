//! The messages that wait to be sent to one scheduler.
//!
//! The queue holds topics, not messages. Each topic is queued once, and its message is built from the current state when its turn
//! comes. So nothing is dropped, no stale message overtakes a newer one, and the queue is no longer than the inventory.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::sync::Arc;

use d7y_peer_core::Charge;
use d7y_proto::scheduler::complaint::Kind;
use d7y_proto::scheduler::peer_message::Message;
use d7y_proto::scheduler::{BudgetDemand, Complaint, LayerProgress, PreheatProgress, PublishTrace};
use d7y_types::Sha256Digest;
use tokio::sync::Notify;

use super::MAX_TRACES;

/// Complaints that wait to be sent. Beyond this number, other peers will report the same faults.
const MAX_COMPLAINTS: usize = 1024;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Topic {
    Heartbeat,
    Inventory(Sha256Digest),
    /// This peer gave up reading the layer. Unlike its inventory, that is an event.
    Failure(Sha256Digest),
    Offer {
        task: Sha256Digest,
        drips: bool,
    },
    Task(Sha256Digest),
    GetTrace(Sha256Digest),
    GetHolders(Sha256Digest),
    PublishTrace(Sha256Digest),
    Preheats,
    Complaints,
}

#[derive(Default)]
pub(super) struct Queue {
    order: VecDeque<Topic>,
    waiting: HashSet<Topic>,
    traces: HashMap<Sha256Digest, Arc<[u8]>>,
    /// By job and layer.
    preheats: BTreeMap<(Arc<str>, u32), LayerProgress>,
    /// The worst charge by task and parent. A complaint without a task is relayed from another scheduler.
    complaints: BTreeMap<(Option<Sha256Digest>, Arc<str>), Option<Charge>>,
    /// By host.
    demands: BTreeMap<String, BudgetDemand>,
    filled: Arc<Notify>,
}

impl Queue {
    /// Notified after each addition.
    pub fn filled(&self) -> Arc<Notify> {
        self.filled.clone()
    }

    pub fn push(&mut self, topic: Topic) {
        if self.waiting.insert(topic) {
            self.order.push_back(topic);
            self.filled.notify_one();
        }
    }

    pub fn pop(&mut self) -> Option<Topic> {
        let topic = self.order.pop_front()?;
        self.waiting.remove(&topic);
        Some(topic)
    }

    pub fn push_trace(&mut self, image: Sha256Digest, body: Arc<[u8]>) {
        if self.traces.len() < MAX_TRACES {
            self.traces.insert(image, body);
            self.push(Topic::PublishTrace(image));
        }
    }

    pub fn pop_trace(&mut self, image: Sha256Digest) -> Option<Message> {
        let body = self.traces.remove(&image)?.to_vec();
        Some(Message::PublishTrace(PublishTrace { image: image.0.to_vec(), body }))
    }

    pub fn push_progress(&mut self, job: Arc<str>, progress: LayerProgress) {
        self.preheats.insert((job, progress.layer), progress);
        self.push(Topic::Preheats);
    }

    pub fn pop_progress(&mut self) -> Option<Message> {
        let ((job, _), progress) = self.preheats.pop_first()?;
        if !self.preheats.is_empty() {
            self.push(Topic::Preheats);
        }
        Some(Message::PreheatProgress(PreheatProgress { job: job.to_string(), progress: Some(progress) }))
    }

    pub fn push_complaint(&mut self, task: Option<Sha256Digest>, address: Arc<str>, charge: Option<Charge>) {
        if self.complaints.len() < MAX_COMPLAINTS {
            let worst = self.complaints.entry((task, address)).or_default();
            *worst = charge.max(*worst);
            self.push(Topic::Complaints);
        }
    }

    pub fn pop_complaint(&mut self) -> Option<Message> {
        let ((task, address), charge) = self.complaints.pop_first()?;
        if !self.complaints.is_empty() {
            self.push(Topic::Complaints);
        }
        let complaint =
            Complaint { task: Vec::new(), address: address.to_string(), kind: kind_of(charge).into() };
        Some(match task {
            Some(task) => Message::Complaint(Complaint { task: task.0.to_vec(), ..complaint }),
            None => Message::RelayedComplaint(complaint),
        })
    }

    pub fn push_demand(&mut self, demand: BudgetDemand) {
        self.demands.insert(demand.host.clone(), demand);
        self.filled.notify_one();
    }

    /// Demands are no topics: a read may wait for one, so it must not queue behind the inventory.
    pub fn pop_demand(&mut self) -> Option<Message> {
        self.demands.pop_first().map(|(_, demand)| Message::BudgetDemand(demand))
    }
}

fn kind_of(charge: Option<Charge>) -> Kind {
    match charge {
        None => Kind::Unspecified,
        Some(Charge::Denies) => Kind::Denies,
        Some(Charge::Lacks) => Kind::Lacks,
        Some(Charge::Disowns) => Kind::Disowns,
        Some(Charge::Incomplete) => Kind::Incomplete,
        Some(Charge::Lies) => Kind::Lies,
    }
}
