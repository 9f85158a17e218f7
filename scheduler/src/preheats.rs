//! Preheats under way: what the manager wants, who is at it, how far they are. A cache like all else here: the manager
//! says what it wants again and again, and peers say how far they are whenever they are asked anew.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use d7y_proto::scheduler as wire;
use d7y_types::{FileRef, PeerId};

use crate::grant::Grant;

/// Without a word from the manager for this long, a job is forgotten.
const FORGET_AFTER: Duration = Duration::from_secs(60);
/// Jobs at once.
const MAX_JOBS: usize = 1024;
/// Layers of one job on all its peers: the manager takes reports of 64 MiB.
const MAX_PLACEMENTS: usize = 1 << 20;
/// Layers of one image; containerd itself stops earlier.
const MAX_LAYERS: usize = 1024;
const MAX_JOB_BYTES: usize = 128;
/// One sentence.
const MAX_ERROR_CHARS: usize = 1024;

#[derive(Debug, Default)]
pub(crate) struct Preheats {
    jobs: HashMap<String, Job>,
    version: u64,
}

#[derive(Debug, Default)]
struct Job {
    order: Arc<wire::Preheat>,
    peers: BTreeMap<PeerId, Vec<Entry>>,
    grant: Option<Arc<Grant>>,
    asked_at: Duration,
}

/// How far one layer is on one peer.
#[derive(Debug, Clone)]
struct Entry {
    /// Its peer and layer are filled in only for a report.
    progress: wire::LayerProgress,
    /// When it last changed.
    version: u64,
}

/// A request that breaks the contract, or is too much.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PreheatError {
    #[error("the preheat request's field {0} is malformed")]
    Malformed(&'static str),
    #[error("{MAX_JOBS} preheats are in progress; wait until some have finished")]
    TooMany,
    #[error("{peers} peers and {layers} layers are too many for one preheat; give it fewer peers or images")]
    TooLarge { peers: usize, layers: usize },
}

/// A request that was read.
#[derive(Debug)]
pub(crate) struct Wanted {
    pub peers: Vec<PeerId>,
    /// Opens the layers.
    pub grant: Option<Grant>,
    pub order: wire::Preheat,
}

/// Something for peers to hear.
pub(crate) type Order = (PeerId, Arc<wire::Preheat>);

impl Wanted {
    pub fn parse(request: wire::PreheatRequest) -> Result<Self, PreheatError> {
        let malformed = PreheatError::Malformed;
        if request.job.is_empty() || request.job.len() > MAX_JOB_BYTES {
            return Err(malformed("job"));
        }
        let sound = |layer: &d7y_proto::local::Layer| d7y_proto::layer_from_wire(layer.clone()).is_ok();
        if request.layers.len() > MAX_LAYERS || !request.layers.iter().all(sound) {
            return Err(malformed("layers"));
        }
        let sound = |file: &d7y_proto::local::File| d7y_proto::file_from_wire(file.clone()).is_ok();
        if request.files.len() > MAX_LAYERS || !request.files.iter().all(sound) {
            return Err(malformed("files"));
        }
        let peers = request.peers.iter().map(|peer| PeerId::new(peer)).collect::<Result<_, _>>();
        let peers = peers.map_err(|_| malformed("peers"))?;
        let granted = request.grant.is_some();
        let grant = request.grant.map(|grant| Grant::parse(grant).ok_or(malformed("grant"))).transpose()?;
        let order = wire::Preheat {
            job: request.job,
            layers: request.layers,
            files: request.files,
            granted,
            pin_until: request.pin_until,
            keep_seconds: request.keep_seconds,
            wants_blobs: request.wants_blobs,
            documents_handle: request.documents_handle,
        };
        Ok(Self { peers, grant, order })
    }
}

impl Preheats {
    /// The manager wants this, maybe not for the first time. Returns what peers have to be told for the first time.
    pub fn want(
        &mut self,
        order: wire::Preheat,
        mut peers: Vec<PeerId>,
        now: Duration,
    ) -> Result<Vec<Order>, PreheatError> {
        let (is_new, layers) = (!self.jobs.contains_key(&order.job), tasks(&order));
        if is_new && self.jobs.len() >= MAX_JOBS {
            return Err(PreheatError::TooMany);
        }
        if is_new && peers.len().saturating_mul(layers) > MAX_PLACEMENTS {
            return Err(PreheatError::TooLarge { peers: peers.len(), layers });
        }
        let job = self.jobs.entry(order.job.clone());
        let job = job.or_insert_with(|| Job { order: Arc::new(order), ..Job::default() });
        job.asked_at = now;
        // A running job gains the peers that come from another scheduler.
        peers.retain(|peer| !job.peers.contains_key(peer));
        self.version += u64::from(!peers.is_empty());
        let entries = vec![Entry::waiting(0, self.version); tasks(&job.order)];
        job.peers.extend(peers.iter().map(|peer| (peer.clone(), entries.clone())));
        Ok(peers.into_iter().map(|peer| (peer, job.order.clone())).collect())
    }

    /// Takes what opens a job's layers; returns it, and who is at the job, when it is another one than before.
    pub fn grant(&mut self, job: &str, grant: Grant) -> Option<(Arc<Grant>, Vec<PeerId>)> {
        let job = self.jobs.get_mut(job)?;
        if job.grant.as_ref().is_some_and(|known| known.is_same(&grant)) {
            return None;
        }
        let grant = job.grant.insert(Arc::new(grant)).clone();
        Some((grant, job.peers.keys().cloned().collect()))
    }

    /// What a peer that has just come may have to open; a seed reads layers for all others.
    pub fn grants_for(&self, peer: &PeerId, seed: bool) -> Vec<Arc<Grant>> {
        let concerned = self.jobs.values().filter(|job| seed || job.peers.contains_key(peer));
        concerned.filter_map(|job| job.grant.clone()).filter(|grant| !grant.is_over()).collect()
    }

    /// The orders for a peer that has just connected. It may have lost what it had finished, so it must report all of them again.
    pub fn orders_for(&mut self, peer: &PeerId) -> Vec<Arc<wire::Preheat>> {
        let jobs: Vec<_> = self.jobs.keys().cloned().collect();
        jobs.iter().filter_map(|job| self.restart(job, peer)).collect()
    }

    /// Forgets a peer's progress in a job, and returns the order to send to it again.
    pub fn restart(&mut self, job: &str, peer: &PeerId) -> Option<Arc<wire::Preheat>> {
        let job = self.jobs.get_mut(job)?;
        let entries = job.peers.get_mut(peer)?;
        self.version += 1;
        for entry in entries {
            *entry = Entry::waiting(entry.progress.bytes_total, self.version);
        }
        Some(job.order.clone())
    }

    /// Takes in what a peer says of a job that it was given.
    pub fn progress(&mut self, peer: &PeerId, said: wire::PreheatProgress) {
        let Some(progress) = said.progress else { return };
        let entries = self.jobs.get_mut(&said.job).and_then(|job| job.peers.get_mut(peer));
        let Some(entry) = entries.and_then(|all| all.get_mut(progress.layer as usize)) else { return };
        self.version += 1;
        let (state, error) =
            (progress.state().into(), progress.error.chars().take(MAX_ERROR_CHARS).collect());
        let progress = wire::LayerProgress { peer: String::new(), state, error, ..progress };
        *entry = Entry { progress, version: self.version };
    }

    /// Nothing is known about the store of a peer that has disconnected, so its finished layers wait for it too.
    pub fn gone(&mut self, peer: &PeerId) {
        for job in self.jobs.values_mut() {
            for entry in job.peers.get_mut(peer).into_iter().flatten() {
                self.version += 1;
                entry.progress.set_state(wire::PreheatState::Waiting);
                entry.progress.error = "the peer is not connected; start d7y-peer there again".to_owned();
                entry.version = self.version;
            }
        }
    }

    /// What changed in a job since a version.
    pub fn report(&self, job: &str, since: u64) -> wire::PreheatReport {
        let Some(job) = self.jobs.get(job) else { return wire::PreheatReport::default() };
        let changed = job.peers.iter().flat_map(|(peer, entries)| {
            (0..).zip(entries).filter(|(_, entry)| entry.version > since).map(|(layer, entry)| {
                wire::LayerProgress { peer: peer.to_string(), layer, ..entry.progress.clone() }
            })
        });
        wire::PreheatReport {
            version: self.version,
            peers: job.peers.keys().map(ToString::to_string).collect(),
            changed: changed.collect(),
            ..wire::PreheatReport::default()
        }
    }

    /// The ids of a job's layers, of their blobs and of its files.
    pub fn task_ids(&self, job: &str) -> Vec<Vec<u8>> {
        let Some(Job { order, .. }) = self.jobs.get(job) else { return Vec::new() };
        let layers = order.layers.iter().filter_map(|it| d7y_proto::layer_from_wire(it.clone()).ok());
        let files = order.files.iter().filter_map(|it| d7y_proto::file_from_wire(it.clone()).ok());
        let layers = layers.flat_map(|layer| [layer.task(), FileRef::of_blob(&layer).task()]);
        layers.chain(files.map(|file| file.task())).map(|task| task.0.to_vec()).collect()
    }

    /// Forgets a job; returns who was at it.
    pub fn end(&mut self, job: &str) -> Vec<PeerId> {
        self.jobs.remove(job).map(|job| job.peers.into_keys().collect()).unwrap_or_default()
    }

    /// Forgets what nobody has asked for in a long time; returns the jobs and who was at them.
    pub fn expire(&mut self, now: Duration) -> Vec<(String, Vec<PeerId>)> {
        let old = self.jobs.extract_if(|_, job| now.saturating_sub(job.asked_at) > FORGET_AFTER);
        old.map(|(name, job)| (name, job.peers.into_keys().collect())).collect()
    }
}

fn tasks(order: &wire::Preheat) -> usize {
    order.layers.len() + order.files.len()
}

impl Entry {
    fn waiting(bytes_total: u64, version: u64) -> Self {
        let state = wire::PreheatState::Waiting.into();
        Self { progress: wire::LayerProgress { state, bytes_total, ..Default::default() }, version }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request() -> wire::PreheatRequest {
        let layer = d7y_proto::local::Layer {
            registry: "r".into(),
            repository: "a".into(),
            digest: vec![1; 32],
            diff_id: vec![2; 32],
            size: 3,
            compression: d7y_proto::local::Compression::Gzip.into(),
            ..Default::default()
        };
        wire::PreheatRequest {
            job: "1.2".into(),
            layers: vec![layer.clone(), layer],
            ..wire::PreheatRequest::default()
        }
    }

    fn peer(name: &str) -> PeerId {
        PeerId::new(name).unwrap()
    }

    fn said(layer: u32, state: wire::PreheatState) -> wire::PreheatProgress {
        let progress = wire::LayerProgress { layer, state: state.into(), ..wire::LayerProgress::default() };
        wire::PreheatProgress { job: "1.2".into(), progress: Some(progress) }
    }

    #[test]
    fn malformed_requests_are_refused() {
        type Break = fn(&mut wire::PreheatRequest);
        let table: [(Break, &str); 3] = [
            (|request| request.job.clear(), "job"),
            (|request| request.layers[0].registry.clear(), "layers"),
            (|request| request.peers.push(String::new()), "peers"),
        ];
        for (break_it, expected) in table {
            let mut broken = request();
            break_it(&mut broken);
            assert_eq!(Wanted::parse(broken).unwrap_err(), PreheatError::Malformed(expected));
        }
    }

    #[test]
    fn one_request_does_not_take_all_memory() {
        let peers = |count: usize| (0..count).map(|n| peer(&n.to_string())).collect::<Vec<_>>();
        let want = |count| {
            let wanted = Wanted::parse(request()).unwrap().order;
            Preheats::default().want(wanted, peers(count), Duration::ZERO).map(|orders| orders.len())
        };
        assert_eq!(want(1000), Ok(1000));
        let (peers, layers) = (MAX_PLACEMENTS / 2 + 1, 2);
        assert_eq!(want(peers), Err(PreheatError::TooLarge { peers, layers }));
    }

    #[test]
    fn only_what_changed_is_reported_and_who_comes_back_is_told_again() {
        use wire::PreheatState::{Done, Fetching, Waiting};
        let (mut preheats, now) = (Preheats::default(), Duration::ZERO);
        let want = |preheats: &mut Preheats, now| {
            let wanted = Wanted::parse(request()).unwrap().order;
            preheats.want(wanted, vec![peer("a"), peer("b")], now).unwrap()
        };
        assert_eq!(want(&mut preheats, now).len(), 2);
        assert!(want(&mut preheats, now).is_empty(), "said once");
        let first = preheats.report("1.2", 0);
        assert_eq!((first.peers.len(), first.changed.len()), (2, 4));
        assert!(preheats.report("1.2", first.version).changed.is_empty());
        preheats.progress(&peer("a"), said(1, Fetching));
        preheats.progress(&peer("stranger"), said(1, Done));
        preheats.progress(&peer("a"), said(7, Done));
        let second = preheats.report("1.2", first.version);
        let changed: Vec<_> =
            second.changed.iter().map(|one| (one.peer.as_str(), one.layer, one.state())).collect();
        assert_eq!(changed, [("a", 1, Fetching)]);

        preheats.progress(&peer("a"), said(0, Done));
        preheats.gone(&peer("a"));
        let third = preheats.report("1.2", second.version);
        let states: Vec<_> = third.changed.iter().map(|one| (one.layer, one.state())).collect();
        assert_eq!(states, [(0, Waiting), (1, Waiting)], "a peer that is gone holds nothing");
        (0..2).for_each(|layer| preheats.progress(&peer("a"), said(layer, Done)));
        assert_eq!(preheats.orders_for(&peer("a")).len(), 1, "a new session may be of an empty peer");
        assert!(preheats.report("1.2", 0).changed.iter().all(|one| one.state() == Waiting));
        assert!(preheats.orders_for(&peer("stranger")).is_empty());

        let before = preheats.report("1.2", 0).version;
        let more = vec![peer("a"), peer("c")];
        let orders = preheats.want(Wanted::parse(request()).unwrap().order, more, now).unwrap();
        assert_eq!(orders.len(), 1, "who came from another scheduler is told");
        let report = preheats.report("1.2", before);
        let changed: Vec<_> = report.changed.iter().map(|one| (one.peer.as_str(), one.state())).collect();
        assert_eq!(changed, [("c", Waiting), ("c", Waiting)], "and nobody else");
    }

    #[test]
    fn what_nobody_asks_for_is_forgotten() {
        let mut preheats = Preheats::default();
        let wanted = || Wanted::parse(request()).unwrap().order;
        preheats.want(wanted(), vec![peer("a")], Duration::ZERO).unwrap();
        preheats.want(wanted(), vec![peer("a")], FORGET_AFTER).unwrap();
        assert!(preheats.expire(FORGET_AFTER * 2).is_empty(), "asked for again");
        let expired = preheats.expire(FORGET_AFTER * 2 + Duration::from_millis(1));
        assert_eq!(expired, [("1.2".to_owned(), vec![peer("a")])]);
        assert!(!preheats.jobs.contains_key("1.2"));
    }
}
