//! The peer's words to its scheduler. The session takes them from here; nothing on the read path waits for it.
//!
//! What waits to be said are topics, not messages: each stands once in the queue, and what is said of it is what holds
//! when its turn comes. So nothing is dropped, nothing stale overtakes, and the queue is no longer than the inventory.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use d7y_peer_core::{Charge, Offer, Parent};
use d7y_proto::scheduler::complaint::Kind;
use d7y_proto::scheduler::inventory::State;
use d7y_proto::scheduler::{
    CloseTask, Complaint, GetHolders, GetTrace, Heartbeat, Inventory, LayerProgress, LeaseOffer, OpenTask,
    PreheatProgress, PublishTrace, TaskHolders, peer_message,
};
use d7y_types::Sha256Digest;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};

use crate::metrics::Metrics;
use crate::starts::Starts;

/// Traces kept from the scheduler's answers; the newest asked for are what counts.
const MAX_TRACES: usize = 64;
/// Not said yet; of more, the others will speak.
const MAX_COMPLAINTS: usize = 1024;
/// The wait for the holders of a task; a scheduler that is older never names them.
const HOLDERS_TIMEOUT: Duration = Duration::from_secs(5);

/// The state that is reported to the scheduler.
#[derive(Default)]
struct Said {
    inventory: HashMap<Sha256Digest, State>,
    wanted: HashSet<Sha256Digest>,
    /// Traces to publish.
    traces: HashMap<Sha256Digest, Vec<u8>>,
    /// Preheat progress that has not been reported yet, by job and layer.
    preheats: BTreeMap<(Arc<str>, u32), LayerProgress>,
    /// Parents that gave nothing of a task, each with the worst that is to be said of it.
    complaints: BTreeMap<(Sha256Digest, Arc<str>), Option<Charge>>,
    /// The topics still to be reported in this session.
    session: Option<Topics>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Topic {
    Heartbeat,
    Inventory(Sha256Digest),
    /// That this peer gave up reading the layer: an event, unlike what it holds.
    Failure(Sha256Digest),
    Offer {
        task: Sha256Digest,
        drips: bool,
    },
    Task(Sha256Digest),
    PublishTrace(Sha256Digest),
    GetTrace(Sha256Digest),
    GetHolders(Sha256Digest),
    Preheats,
    Complaints,
}

#[derive(Default)]
struct Topics {
    order: VecDeque<Topic>,
    waiting: HashSet<Topic>,
}

impl Topics {
    fn push(&mut self, topic: Topic) {
        if self.waiting.insert(topic) {
            self.order.push_back(topic);
        }
    }

    fn pop(&mut self) -> Option<Topic> {
        let topic = self.order.pop_front()?;
        self.waiting.remove(&topic);
        Some(topic)
    }
}

pub struct Cluster {
    pub starts: Starts,
    /// The scheduler's answers, by image.
    traces: watch::Sender<BTreeMap<Sha256Digest, Vec<u8>>>,
    /// The questions for holders that wait for their answers, by task.
    locating: Mutex<Vec<(Sha256Digest, oneshot::Sender<TaskHolders>)>>,
    said: Mutex<Said>,
    more_to_say: Notify,
    connected: AtomicBool,
    metrics: Arc<Metrics>,
}

impl Cluster {
    pub fn new(metrics: Arc<Metrics>) -> Self {
        let (starts, traces, locating, said, more_to_say, connected) = Default::default();
        Self { starts, traces, locating, said, more_to_say, connected, metrics }
    }

    pub fn is_connected(&self) -> bool {
        self.connected.load(Ordering::Relaxed)
    }

    /// Has the scheduler name a task's parents, now and whenever they change.
    pub fn want(&self, task: Sha256Digest) {
        self.said.lock().wanted.insert(task);
        self.say(Topic::Task(task));
    }

    /// Parents of the task are of no more interest.
    pub fn forget(&self, task: Sha256Digest) {
        self.said.lock().wanted.remove(&task);
        self.say(Topic::Task(task));
    }

    pub fn announce(&self, layer: Sha256Digest, state: State) {
        let mut said = self.said.lock();
        let before = match state {
            State::None | State::Failed => said.inventory.remove(&layer),
            _ => said.inventory.insert(layer, state),
        };
        drop(said);
        if state == State::Failed {
            self.say(Topic::Failure(layer));
        } else if before.unwrap_or(State::None) != state {
            self.say(Topic::Inventory(layer));
        }
    }

    /// Says what has changed of all tasks here; gives those that were announced and are not among them.
    pub fn keep_inventory(&self, held: impl Iterator<Item = (Sha256Digest, State)>) -> Vec<Sha256Digest> {
        let mut said = self.said.lock();
        let (mut here, mut changed) = (HashSet::new(), Vec::new());
        for (task, state) in held {
            here.insert(task);
            if said.inventory.insert(task, state) != Some(state) {
                changed.push(task);
            }
        }
        let gone = said.inventory.keys().filter(|task| !here.contains(*task)).copied().collect();
        drop(said);
        for task in changed {
            self.say(Topic::Inventory(task));
        }
        gone
    }

    pub fn publish_trace(&self, image: Sha256Digest, body: Vec<u8>) {
        let mut said = self.said.lock();
        if said.session.is_some() && said.traces.len() < MAX_TRACES {
            said.traces.insert(image, body);
        }
        drop(said);
        self.say(Topic::PublishTrace(image));
    }

    /// The image's access trace, if the scheduler knows one and says so in time.
    pub async fn trace(&self, image: Sha256Digest, wait: Duration) -> Option<Vec<u8>> {
        if !self.say(Topic::GetTrace(image)) {
            return None;
        }
        let mut traces = self.traces.subscribe();
        let word = traces.wait_for(|traces| traces.contains_key(&image));
        let traces = tokio::time::timeout(wait, word).await.ok()?.ok()?;
        traces.get(&image).filter(|body| !body.is_empty()).cloned()
    }

    /// The holders of a task, if there is a scheduler and it names them in time.
    pub async fn holders(&self, task: Sha256Digest) -> Option<TaskHolders> {
        if !self.is_connected() {
            return None;
        }
        let (tell, told) = oneshot::channel();
        {
            let mut locating = self.locating.lock();
            locating.retain(|(_, tell)| !tell.is_closed());
            locating.push((task, tell));
        }
        self.say(Topic::GetHolders(task));
        tokio::time::timeout(HOLDERS_TIMEOUT, told).await.ok()?.ok()
    }

    pub fn hear_holders(&self, holders: &TaskHolders) {
        let Some(whereabouts) = &holders.whereabouts else { return };
        for (_, tell) in self.locating.lock().extract_if(.., |(task, _)| whereabouts.task == task.0) {
            let _ = tell.send(holders.clone());
        }
    }

    /// Says how far a preheat is: in the next session, when there is none.
    pub fn preheat_progress(&self, job: &Arc<str>, progress: LayerProgress) {
        self.said.lock().preheats.insert((job.clone(), progress.layer), progress);
        self.say(Topic::Preheats);
    }

    /// A parent gives nothing of a layer that it should have, or read.
    pub fn complain(&self, layer: Sha256Digest, parent: &Parent, charge: Option<Charge>) {
        let mut said = self.said.lock();
        if said.session.is_some() && said.complaints.len() < MAX_COMPLAINTS {
            let worst = said.complaints.entry((layer, parent.address.clone())).or_default();
            *worst = charge.max(*worst);
        }
        drop(said);
        self.say(Topic::Complaints);
    }

    /// This peer would rather not read a task whose lease it holds.
    pub fn offer(&self, task: Sha256Digest, offer: Offer) {
        self.say(Topic::Offer { task, drips: offer.admits_nodes() });
    }

    /// False when there is no session to say it in.
    fn say(&self, topic: Topic) -> bool {
        let mut said = self.said.lock();
        let Some(session) = &mut said.session else { return false };
        session.push(topic);
        drop(said);
        self.more_to_say.notify_one();
        true
    }

    /// The next message for the scheduler, as soon as there is one.
    pub async fn next_to_say(&self) -> peer_message::Message {
        loop {
            let message = self.said.lock().next(&self.metrics);
            match message {
                Some(message) => return message,
                None => self.more_to_say.notified().await,
            }
        }
    }

    pub fn beat(&self) {
        self.say(Topic::Heartbeat);
    }

    /// A session begins: the scheduler knows nothing, and what it said before holds no more.
    pub fn begin_session(&self) {
        self.said.lock().begin();
    }

    /// The scheduler has answered.
    pub fn is_heard(&self) {
        self.connected.store(true, Ordering::Relaxed);
        self.metrics.scheduler_connected.set(1);
    }

    /// True when the scheduler had answered in this session.
    pub fn end_session(&self) -> bool {
        self.said.lock().session = None;
        self.metrics.scheduler_connected.set(0);
        self.connected.swap(false, Ordering::Relaxed)
    }

    pub fn hear_trace(&self, image: Sha256Digest, body: Vec<u8>) {
        self.traces.send_modify(|traces| {
            if traces.len() >= MAX_TRACES {
                traces.clear();
            }
            traces.insert(image, body);
        });
    }
}

impl Said {
    /// A new session: everything is to be said, first what is here and then what is wanted.
    fn begin(&mut self) {
        self.complaints.clear();
        let mut topics = Topics::default();
        self.inventory.keys().for_each(|layer| topics.push(Topic::Inventory(*layer)));
        self.wanted.iter().for_each(|layer| topics.push(Topic::Task(*layer)));
        self.traces.keys().for_each(|image| topics.push(Topic::PublishTrace(*image)));
        topics.push(Topic::Preheats);
        self.session = Some(topics);
    }

    fn next(&mut self, metrics: &Metrics) -> Option<peer_message::Message> {
        use peer_message::Message;
        loop {
            let topic = self.session.as_mut()?.pop()?;
            return Some(match topic {
                Topic::Heartbeat => {
                    let upload_bytes_total = metrics.uploaded_bytes.get();
                    Message::Heartbeat(Heartbeat { upload_bytes_total, vitals: None })
                }
                Topic::Inventory(layer) => {
                    let state = self.inventory.get(&layer).copied().unwrap_or(State::None);
                    inventory_message(layer, state)
                }
                Topic::Failure(layer) => {
                    // What is here all the same is to be known after it.
                    if let Some(session) =
                        self.session.as_mut().filter(|_| self.inventory.contains_key(&layer))
                    {
                        session.push(Topic::Inventory(layer));
                    }
                    inventory_message(layer, State::Failed)
                }
                Topic::Offer { task, drips } => {
                    Message::LeaseOffer(LeaseOffer { task: task.0.to_vec(), drips })
                }
                Topic::Task(layer) if self.wanted.contains(&layer) => {
                    Message::Open(OpenTask { task: layer.0.to_vec() })
                }
                Topic::Task(layer) => Message::Close(CloseTask { task: layer.0.to_vec() }),
                Topic::PublishTrace(image) => match self.traces.remove(&image) {
                    Some(body) => Message::PublishTrace(PublishTrace { image: image.0.to_vec(), body }),
                    None => continue,
                },
                Topic::Preheats => {
                    let Some(((job, _), progress)) = self.preheats.pop_first() else { continue };
                    if let Some(session) = self.session.as_mut().filter(|_| !self.preheats.is_empty()) {
                        session.push(Topic::Preheats);
                    }
                    Message::PreheatProgress(PreheatProgress {
                        job: job.to_string(),
                        progress: Some(progress),
                    })
                }
                Topic::Complaints => {
                    let Some(((layer, address), charge)) = self.complaints.pop_first() else { continue };
                    if let Some(session) = self.session.as_mut().filter(|_| !self.complaints.is_empty()) {
                        session.push(Topic::Complaints);
                    }
                    Message::Complaint(Complaint {
                        task: layer.0.to_vec(),
                        address: address.to_string(),
                        kind: kind_of(charge).into(),
                    })
                }
                Topic::GetHolders(task) => Message::GetHolders(GetHolders { task: task.0.to_vec() }),
                Topic::GetTrace(image) => Message::GetTrace(GetTrace { image: image.0.to_vec() }),
            });
        }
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

fn inventory_message(layer: Sha256Digest, state: State) -> peer_message::Message {
    peer_message::Message::Inventory(Inventory { task: layer.0.to_vec(), state: state.into() })
}
