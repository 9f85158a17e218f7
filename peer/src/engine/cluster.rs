//! What a peer knows of its cluster, and what it has to tell: who has a task, and who may read it from its origin, by the
//! scheduler's word or by the seeds that are known without it.
//!
//! Whoever keeps the session with the scheduler takes from here what is to be said and brings what is heard. Nothing on the
//! read path waits for it.
//!
//! What waits to be said are topics, not messages: each stands once in the queue, and what is said of it is what holds
//! when its turn comes. So nothing is dropped, nothing stale overtakes, and the queue is no longer than the inventory.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use d7y_peer_core::policy::SCHEDULERS_WORD;
use d7y_peer_core::{Parent, Plan, Refill};
use d7y_proto::scheduler::inventory::State;
use d7y_proto::scheduler::{
    self, Assignment, CloseTask, Complaint, GetTrace, Heartbeat, Inventory, LayerProgress, OpenTask,
    PreheatProgress, PublishTrace, peer_message,
};
use d7y_types::{Role, Sha256Digest};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::engine::metrics::Metrics;
use crate::engine::seeds::Seeds;
use crate::engine::starts::Starts;

/// Traces kept from the scheduler's answers; the newest asked for are what counts.
const MAX_TRACES: usize = 64;
/// Not said yet; of more, the others will speak.
const MAX_COMPLAINTS: usize = 1024;

#[derive(Default)]
struct Known {
    plans: HashMap<Sha256Digest, Plan>,
    traces: BTreeMap<Sha256Digest, Vec<u8>>,
}

/// What has become of layers since the inventory was last looked at.
#[derive(Debug, Default)]
pub struct Changes {
    /// Wanted so far, and complete now.
    pub whole: Vec<Sha256Digest>,
    /// Announced, and not in the store.
    pub gone: Vec<Sha256Digest>,
}

/// What the scheduler is told.
#[derive(Default)]
struct Said {
    inventory: HashMap<Sha256Digest, State>,
    wanted: HashSet<Sha256Digest>,
    /// Traces to publish.
    traces: HashMap<Sha256Digest, Vec<u8>>,
    /// How far preheats are, by job and layer, as far as it has not been said.
    preheats: BTreeMap<(Arc<str>, u32), LayerProgress>,
    /// Who gave nothing of a task.
    complaints: BTreeSet<(Sha256Digest, Arc<str>)>,
    /// What is still to be said in this session.
    session: Option<Topics>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Topic {
    Heartbeat,
    Inventory(Sha256Digest),
    /// That this peer gave up reading the layer: an event, unlike what it holds.
    Failure(Sha256Digest),
    Task(Sha256Digest),
    PublishTrace(Sha256Digest),
    GetTrace(Sha256Digest),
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
    peer_id: Arc<str>,
    role: Role,
    seeds: Arc<Seeds>,
    known: watch::Sender<Known>,
    said: Mutex<Said>,
    more_to_say: Notify,
    connected: AtomicBool,
    was_connected: AtomicBool,
    /// This peer is stopping.
    left: AtomicBool,
    metrics: Arc<Metrics>,
}

impl Cluster {
    pub fn new(peer_id: Arc<str>, role: Role, seeds: Arc<Seeds>, metrics: Arc<Metrics>) -> Self {
        let (known, said) = (watch::Sender::new(Known::default()), Mutex::default());
        let [connected, was_connected, left] = [false; 3].map(AtomicBool::new);
        Self {
            peer_id,
            role,
            seeds,
            known,
            said,
            more_to_say: Notify::new(),
            starts: Starts::default(),
            connected,
            was_connected,
            left,
            metrics,
        }
    }

    pub fn seeds(&self) -> &Arc<Seeds> {
        &self.seeds
    }

    pub fn is_connected(&self) -> bool {
        self.connected.load(Ordering::Relaxed)
    }

    /// Whom to ask for a layer now. Waits a moment for the scheduler, never longer.
    pub async fn plan(&self, layer: Sha256Digest) -> Plan {
        let asked = self.want(layer);
        let mut known = self.known.subscribe();
        if asked {
            let word = known.wait_for(|known| known.plans.contains_key(&layer));
            if let Ok(Ok(known)) = tokio::time::timeout(SCHEDULERS_WORD, word).await
                && let Some(plan) = known.plans.get(&layer)
            {
                return plan.clone();
            }
        }
        let _ = tokio::time::timeout(SCHEDULERS_WORD, self.seeds.are_asked()).await;
        self.plan_by_seeds(layer, asked)
    }

    /// The same without a wait. Nothing while the scheduler has not answered, and while it is away from a node that knows no seed: all
    /// such nodes would take the origin for theirs.
    pub fn known_plan(&self, layer: Sha256Digest) -> Option<Plan> {
        if self.is_connected() {
            return self.known.borrow().plans.get(&layer).cloned();
        }
        let is_one_of_many = self.role == Role::Node && self.was_connected.load(Ordering::Relaxed);
        Some(self.plan_by_seeds(layer, false)).filter(|plan| !(plan.ingest && is_one_of_many))
    }

    fn plan_by_seeds(&self, layer: Sha256Digest, asked: bool) -> Plan {
        let seeds = self.seeds.of(layer);
        // Seeds that name each other agree on who reads.
        let outranked_by = match self.role {
            Role::Seed => self.seeds.before_me(layer),
            Role::Node => seeds.len(),
        };
        let mine = self.role == Role::Seed && outranked_by == 0;
        // A scheduler that is slow is asked again until the opener's patience is over: what it says spares the registry.
        let alone = seeds.is_empty() && !asked && !self.left.load(Ordering::Relaxed);
        Plan { ingest: alone || mine, ask: seeds, outranked_by, ..Plan::default() }
    }

    /// The same by what the scheduler says just now. Nothing when it does not say it in time: it may be out of reach as well.
    pub async fn plan_anew(&self, layer: Sha256Digest) -> Option<Plan> {
        let mut before = None;
        self.known.send_modify(|known| before = known.plans.remove(&layer));
        let mut known = self.known.subscribe();
        if self.want(layer) {
            let word = known.wait_for(|known| known.plans.contains_key(&layer));
            if let Ok(Ok(known)) = tokio::time::timeout(SCHEDULERS_WORD, word).await {
                return known.plans.get(&layer).cloned();
            }
        }
        let is_wanted = self.said.lock().wanted.contains(&layer);
        if let Some(before) = before.filter(|_| is_wanted) {
            self.known.send_modify(|known| {
                known.plans.entry(layer).or_insert(before);
            });
        }
        None
    }

    /// Whether the scheduler knows of somebody who has all of a layer, so that nobody is to read it again.
    pub fn is_held_by_somebody(&self, layer: Sha256Digest) -> bool {
        let known = self.known.borrow();
        known.plans.get(&layer).is_some_and(|plan| plan.leased && plan.refill == Refill::Nobody)
    }

    /// The parents of a layer as far as they are known now: those that the scheduler names, and all seeds. What changes it
    /// says to the fetch loop.
    pub fn parents(&self, layer: Sha256Digest) -> Vec<Parent> {
        self.want(layer);
        let named = self.known.borrow().plans.get(&layer).map(|plan| plan.ask.clone());
        self.with_seeds(named.unwrap_or_default(), layer)
    }

    fn with_seeds(&self, mut parents: Vec<Parent>, layer: Sha256Digest) -> Vec<Parent> {
        let more = self.seeds.of(layer).into_iter();
        let is_new = |seed: &Parent| parents.iter().all(|known| known.address != seed.address);
        let more: Vec<_> = more.filter(is_new).collect();
        parents.extend(more);
        parents
    }

    /// Has the scheduler say whom to ask, now and whenever that changes. False when there is no session.
    fn want(&self, layer: Sha256Digest) -> bool {
        self.said.lock().wanted.insert(layer);
        self.say(Topic::Task(layer))
    }

    /// Parents of the layer are of no more interest.
    pub fn forget(&self, layer: Sha256Digest) {
        if self.said.lock().wanted.remove(&layer) {
            self.known.send_modify(|known| drop(known.plans.remove(&layer)));
            self.say(Topic::Task(layer));
        }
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

    /// Says what has changed of all layers here, each with whether it is whole: of those, parents are of no more interest.
    pub fn keep_inventory(&self, held: impl Iterator<Item = (Sha256Digest, State, bool)>) -> Changes {
        let mut said = self.said.lock();
        let (mut changes, mut here, mut topics) = (Changes::default(), HashSet::new(), Vec::new());
        for (layer, state, whole) in held {
            here.insert(layer);
            if said.inventory.insert(layer, state) != Some(state) {
                topics.push(Topic::Inventory(layer));
            }
            if whole && said.wanted.remove(&layer) {
                topics.push(Topic::Task(layer));
                changes.whole.push(layer);
            }
        }
        changes.gone.extend(said.inventory.keys().filter(|layer| !here.contains(*layer)));
        drop(said);
        if !changes.whole.is_empty() {
            self.known.send_modify(|known| known.plans.retain(|layer, _| !changes.whole.contains(layer)));
        }
        for topic in topics {
            self.say(topic);
        }
        changes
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
        let mut known = self.known.subscribe();
        let word = known.wait_for(|known| known.traces.contains_key(&image));
        let known = tokio::time::timeout(wait, word).await.ok()?.ok()?;
        known.traces.get(&image).filter(|body| !body.is_empty()).cloned()
    }

    /// Says how far a preheat is: in the next session, when there is none.
    pub fn preheat_progress(&self, job: &Arc<str>, progress: LayerProgress) {
        self.said.lock().preheats.insert((job.clone(), progress.layer), progress);
        self.say(Topic::Preheats);
    }

    /// A parent gives nothing of a layer that it should have, or read.
    pub fn complain(&self, layer: Sha256Digest, parent: &Parent) {
        let mut said = self.said.lock();
        if said.session.is_some() && said.complaints.len() < MAX_COMPLAINTS {
            said.complaints.insert((layer, parent.address.clone()));
        }
        drop(said);
        self.say(Topic::Complaints);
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

    /// What the scheduler is to be told next, as soon as there is something.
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
        self.known.send_modify(|known| known.plans.clear());
    }

    /// The scheduler has answered.
    pub fn is_heard(&self) {
        self.connected.store(true, Ordering::Relaxed);
        self.was_connected.store(true, Ordering::Relaxed);
        self.metrics.scheduler_connected.set(1);
    }

    /// True when the scheduler had answered in this session.
    pub fn end_session(&self) -> bool {
        self.said.lock().session = None;
        self.metrics.scheduler_connected.set(0);
        self.connected.swap(false, Ordering::Relaxed)
    }

    /// The session has ended because this peer stops: the scheduler sends nobody here any more. What is under way goes on
    /// with whom it knows, and reads no origin for want of a scheduler.
    pub fn leave(&self) {
        self.left.store(true, Ordering::Relaxed);
        self.end_session();
    }

    /// Takes in whom the scheduler names for a task, and returns whom to ask for its pieces from now on.
    pub fn hear_assignment(&self, assignment: Assignment) -> Option<(Sha256Digest, Vec<Parent>)> {
        let layer = digest(&assignment.task)?;
        let plan = plan_of(assignment, &self.peer_id);
        let parents = self.with_seeds(plan.ask.clone(), layer);
        let said = self.said.lock();
        if said.wanted.contains(&layer) {
            self.known.send_modify(|known| drop(known.plans.insert(layer, plan)));
        }
        Some((layer, parents))
    }

    pub fn hear_trace(&self, image: &[u8], body: Vec<u8>) {
        let Some(image) = digest(image) else { return };
        self.known.send_modify(|known| {
            if known.traces.len() >= MAX_TRACES {
                known.traces.clear();
            }
            known.traces.insert(image, body);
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
                    let Some((layer, address)) = self.complaints.pop_first() else { continue };
                    if let Some(session) = self.session.as_mut().filter(|_| !self.complaints.is_empty()) {
                        session.push(Topic::Complaints);
                    }
                    Message::Complaint(Complaint { task: layer.0.to_vec(), address: address.to_string() })
                }
                Topic::GetTrace(image) => Message::GetTrace(GetTrace { image: image.0.to_vec() }),
            });
        }
    }
}

fn inventory_message(layer: Sha256Digest, state: State) -> peer_message::Message {
    peer_message::Message::Inventory(Inventory { task: layer.0.to_vec(), state: state.into() })
}

fn digest(raw: &[u8]) -> Option<Sha256Digest> {
    raw.try_into().ok().map(Sha256Digest)
}

/// The ingester first: while it reads the layer it is the only one that has anything.
fn plan_of(assignment: Assignment, me: &str) -> Plan {
    let mut plan = Plan { ingest: assignment.ingest_yourself, leased: true, ..Plan::default() };
    let fallback = assignment.fallback.as_ref().map(|parent| parent.peer_id.as_str());
    if fallback == Some(me) {
        plan.refill = Refill::Myself;
    }
    let named = assignment.ingester.iter().chain(&assignment.parents).chain(&assignment.fallback);
    for named in named.filter(|parent| parent.peer_id != me) {
        let parent =
            Parent { address: named.address.as_str().into(), seed: named.role() == scheduler::Role::Seed };
        if fallback == Some(named.peer_id.as_str()) {
            plan.refill = Refill::Other(parent.clone());
        }
        if !plan.ask.iter().any(|known| known.address == parent.address) {
            plan.ask.push(parent);
        }
    }
    plan
}
