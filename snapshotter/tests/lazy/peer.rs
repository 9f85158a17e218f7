use std::collections::{BTreeSet, HashMap};
use std::fs::{File, OpenOptions};
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use d7y_peer_client::{Answer, Handler, Stop, digest_from_wire, layer_from_wire, layers_checksum, serve};
use d7y_proto::local::{
    ChangeLayers, Done, EnsureRange, ImageOpened, LayerOpened, LayerStatus, RangePresent, Reason,
    RecordTrace, Request, Status, request, response,
};
use d7y_types::{ByteRange, LayerRef, Sha256Digest};
use parking_lot::Mutex;
use tokio::io::AsyncWriteExt;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::image::BuiltLayer;

/// A peer that has every chunk at hand and gives each only when it is asked for.
#[derive(Default)]
pub struct FakePeer {
    layers: Mutex<HashMap<Sha256Digest, Arc<Kept>>>,
    directory: PathBuf,
    pub mood: Mutex<Mood>,
    /// While true, reads of missing data wait.
    pub hold: watch::Sender<bool>,
    /// While true, no layer's index is there yet.
    pub building: watch::Sender<bool>,
    /// How many requests to open a layer have arrived.
    pub opens: watch::Sender<u64>,
    /// Layers whose registry is so slow that their index never comes.
    pub dripping: watch::Sender<BTreeSet<Sha256Digest>>,
    /// Layers that are refused once they have been read, and why.
    pub refused: Mutex<HashMap<Sha256Digest, Reason>>,
    /// What the registry has of layers: given as it is, to its end or not.
    pub blobs: Mutex<HashMap<Sha256Digest, Vec<u8>>>,
    /// How many blobs were asked for.
    pub blobs_read: AtomicU64,
    /// How many ranges were asked for.
    pub ranges: watch::Sender<u64>,
    pub pinned: watch::Sender<BTreeSet<Sha256Digest>>,
    /// The layers that images have.
    pub image_layers: watch::Sender<BTreeSet<Sha256Digest>>,
    /// How often one of those two lists was sent whole.
    pub whole_lists: AtomicU64,
    /// Refuses changes of the lists, as the peer of 0.2.0 does.
    pub is_old: AtomicBool,
    pub announced: Mutex<BTreeSet<Sha256Digest>>,
    pub parked: watch::Sender<u64>,
    /// Request id and span of every range asked for.
    pub callers: Mutex<Vec<(u64, u64)>>,
    pub traces: Mutex<Vec<RecordTrace>>,
    /// How often there was no room for something.
    pub lacked_room: AtomicU64,
    /// How many more layers are evicted as soon as they are opened.
    pub evictions: AtomicU64,
    /// Whether the cluster knows how each image is used.
    pub has_trace: AtomicBool,
    /// The trace that it gives for every image.
    pub known_trace: Mutex<RecordTrace>,
    /// Devices that are said to lie on another disk than they do.
    pub devices_elsewhere: Mutex<HashMap<Sha256Digest, PathBuf>>,
    descriptors: Mutex<HashMap<String, OwnedFd>>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Mood {
    #[default]
    Willing,
    /// Gives bytes in its answers and writes nothing, as with a full disk.
    DiskFull,
    /// Refuses to open layers.
    Refuses(Reason),
    /// The same for those of one registry.
    RefusesOf(&'static str),
    /// Has no proof of access, and gets one from this repository alone.
    AdmitsOnly(&'static str),
    /// Opens layers, and can give nothing of them.
    Lacks(Reason),
}

struct Kept {
    built: BuiltLayer,
    index: PathBuf,
    device: PathBuf,
    bitmap: PathBuf,
}

impl FakePeer {
    pub fn new(directory: &Path, layers: Vec<BuiltLayer>) -> Arc<Self> {
        let peer = Arc::new(Self { directory: directory.to_owned(), ..Self::default() });
        layers.into_iter().for_each(|built| peer.keep(built));
        peer
    }

    /// Takes a layer into the store, instead of one that is there; nothing of it is present.
    pub fn keep(&self, built: BuiltLayer) {
        let mut layers = self.layers.lock();
        let own = self.directory.join(format!("{}-{}", layers.len(), built.layer.digest.to_hex()));
        std::fs::create_dir_all(&own).unwrap();
        let [index, device, bitmap] = ["index", "device", "bitmap"].map(|name| own.join(name));
        std::fs::write(&index, &built.signed).unwrap();
        File::create(&device).unwrap().set_len(built.index.device_bytes()).unwrap();
        std::fs::write(&bitmap, vec![0; built.index.chunks.len().div_ceil(8)]).unwrap();
        layers.insert(built.layer.digest, Arc::new(Kept { built, index, device, bitmap }));
    }

    /// Fetches all that is missing of all layers.
    pub fn fill(&self) {
        for kept in self.layers.lock().values() {
            kept.write(ByteRange::new(0, kept.built.index.device_bytes()));
        }
    }

    /// Where the files of a layer are.
    pub fn directory(&self, layer: Sha256Digest) -> PathBuf {
        self.layers.lock()[&layer].device.parent().unwrap().to_owned()
    }

    /// Starts to answer; a stop and a start are a restart that forgets what lived in memory.
    pub fn start(self: &Arc<Self>, socket: &Path) -> PeerProcess {
        self.descriptors.lock().clear();
        let _ = std::fs::remove_file(socket);
        let listener = UnixListener::bind(socket).unwrap();
        let stop = CancellationToken::new();
        let at_once = Stop { closing: stop.clone(), stopping: stop.clone(), under_way: Arc::new(()) };
        PeerProcess { task: tokio::spawn(serve(listener, Arc::clone(self), at_once)), stop }
    }

    fn open(&self, LayerRef { registry, digest, diff_id, .. }: LayerRef) -> Answer {
        if matches!(*self.mood.lock(), Mood::RefusesOf(refusing) if refusing == registry) {
            return Answer::failure(Reason::Unauthorized, "the registry of this test refuses");
        }
        if let Mood::Refuses(reason) = *self.mood.lock() {
            return Answer::failure(reason, "the peer of this test refuses");
        }
        if let Some(reason) = self.refused.lock().get(&digest) {
            return Answer::failure(*reason, "the peer of this test has read the layer and refuses it");
        }
        let Some(kept) = self.layers.lock().get(&digest).cloned() else {
            return Answer::failure(Reason::NotFound, "no such layer");
        };
        if kept.built.index.diff_id != diff_id {
            return Answer::failure(Reason::Misnamed, "the image's config gives this layer another diff id");
        }
        let evicts = |left: u64| left.checked_sub(1);
        let is_evicted = self.evictions.try_update(Ordering::Relaxed, Ordering::Relaxed, evicts).is_ok();
        let text = |path: &Path| format!("{}{}", path.display(), if is_evicted { ".evicted" } else { "" });
        Answer::of(response::Kind::LayerOpened(LayerOpened {
            index_path: text(&kept.index),
            device_path: text(self.devices_elsewhere.lock().get(&digest).unwrap_or(&kept.device)),
            bitmap_path: text(&kept.bitmap),
        }))
    }

    async fn ensure(&self, wanted: EnsureRange) -> Answer {
        self.callers.lock().push((wanted.request_id, wanted.span_id));
        self.ranges.send_modify(|ranges| *ranges += 1);
        let mut hold = self.hold.subscribe();
        hold.wait_for(|hold| !hold).await.unwrap();
        if let Mood::Lacks(reason) = *self.mood.lock() {
            return Answer::failure(reason, "the peer of this test does not have it");
        }
        let kept = Arc::clone(&self.layers.lock()[&digest_from_wire(&wanted.digest).unwrap()]);
        let range = ByteRange::new(wanted.offset, wanted.length);
        let uncached = match *self.mood.lock() {
            Mood::DiskFull => kept.bytes(range),
            _ => {
                kept.write(range);
                Vec::new()
            }
        };
        Answer::of(response::Kind::RangePresent(RangePresent { uncached, ..Default::default() }))
    }
}

impl Kept {
    fn write(&self, range: ByteRange) {
        let open = |path: &Path| OpenOptions::new().read(true).write(true).open(path).unwrap();
        let (device, bitmap) = (open(&self.device), open(&self.bitmap));
        for number in self.built.index.chunks_in(range) {
            let chunk = self.built.index.chunks[number].device_range();
            device.write_all_at(&self.built.chunks[number], chunk.offset).unwrap();
            let mut byte = [0];
            bitmap.read_exact_at(&mut byte, number as u64 / 8).unwrap();
            bitmap.write_all_at(&[byte[0] | 1 << (number % 8)], number as u64 / 8).unwrap();
        }
    }

    fn bytes(&self, range: ByteRange) -> Vec<u8> {
        let mut device = vec![0; self.built.index.device_bytes() as usize];
        for (chunk, data) in self.built.index.chunks.iter().zip(&self.built.chunks) {
            device[chunk.device_range().offset as usize..][..data.len()].copy_from_slice(data);
        }
        device[range.offset as usize..range.end() as usize].to_vec()
    }
}

fn tasks(digests: &[Vec<u8>]) -> BTreeSet<Sha256Digest> {
    digests.iter().map(|raw| digest_from_wire(raw).unwrap()).collect()
}

impl FakePeer {
    fn replace(&self, list: &watch::Sender<BTreeSet<Sha256Digest>>, digests: &[Vec<u8>]) -> Answer {
        self.whole_lists.fetch_add(1, Ordering::Relaxed);
        list.send_replace(tasks(digests));
        Answer::of(response::Kind::Done(Done {}))
    }

    fn change(&self, change: &ChangeLayers) -> Answer {
        if self.is_old.load(Ordering::Relaxed) {
            return Answer::failure(Reason::Invalid, "this peer does not support the request");
        }
        let list = if change.of_images { &self.image_layers } else { &self.pinned };
        let changed = &(&*list.borrow() - &tasks(&change.removed)) | &tasks(&change.added);
        if layers_checksum(&changed) != change.checksum {
            return Answer::failure(Reason::NotFound, "the peer has another list");
        }
        list.send_replace(changed);
        Answer::of(response::Kind::Done(Done {}))
    }

    fn check_access(&self, check: &d7y_proto::local::CheckAccess) -> Answer {
        match *self.mood.lock() {
            Mood::AdmitsOnly(_) if check.deadline_ms == 0 => Answer::failure(Reason::Deadline, "it is asked"),
            Mood::AdmitsOnly(one) if !check.repositories.iter().any(|named| named == one) => {
                Answer::failure(Reason::Unauthorized, "the registry of this test refuses")
            }
            _ => Answer::of(response::Kind::Done(d7y_proto::local::Done {})),
        }
    }
}

impl Handler for FakePeer {
    async fn handle(&self, request: Request, descriptor: Option<OwnedFd>) -> Answer {
        let done = || Answer::of(response::Kind::Done(Done {}));
        match request.kind.unwrap() {
            request::Kind::OpenImage(image) => {
                self.announced
                    .lock()
                    .extend(image.layers.into_iter().map(|it| layer_from_wire(it).unwrap().digest));
                let has_trace = self.has_trace.load(Ordering::Relaxed);
                Answer::of(response::Kind::ImageOpened(ImageOpened { has_trace }))
            }
            request::Kind::OpenLayer(open) => {
                let layer = layer_from_wire(open.layer.unwrap()).unwrap();
                self.opens.send_modify(|opens| *opens += 1);
                let (mut building, mut dripping) = (self.building.subscribe(), self.dripping.subscribe());
                let built = async {
                    let _ = building.wait_for(|building| !building).await;
                    let _ = dripping.wait_for(|dripping| !dripping.contains(&layer.digest)).await;
                };
                match tokio::time::timeout(Duration::from_millis(open.deadline_ms.into()), built).await {
                    Ok(()) => self.open(layer),
                    Err(_) => Answer::failure(Reason::Deadline, "the layer is still being read"),
                }
            }
            request::Kind::EnsureRange(wanted) => self.ensure(wanted).await,
            request::Kind::PutDescriptor(put) => {
                self.descriptors.lock().insert(put.name, descriptor.unwrap());
                self.parked.send_modify(|parked| *parked += 1);
                done()
            }
            request::Kind::TakeDescriptor(take) => match self.descriptors.lock().get(&take.name) {
                Some(parked) => Answer { descriptor: Some(parked.try_clone().unwrap()), ..done() },
                None => Answer::failure(Reason::NotFound, "nothing is parked"),
            },
            request::Kind::RecordTrace(trace) => {
                self.traces.lock().push(trace);
                done()
            }
            request::Kind::GetTrace(_) => Answer::of(response::Kind::Trace(self.known_trace.lock().clone())),
            request::Kind::PinLayers(pins) => self.replace(&self.pinned, &pins.digests),
            request::Kind::SetImageLayers(images) => self.replace(&self.image_layers, &images.digests),
            request::Kind::ChangeLayers(change) => self.change(&change),
            request::Kind::ReadBlob(read) => {
                self.blobs_read.fetch_add(1, Ordering::Relaxed);
                let layer = layer_from_wire(read.layer.unwrap()).unwrap();
                let Some(blob) = self.blobs.lock().get(&layer.digest).cloned() else {
                    return Answer::failure(Reason::Unavailable, "the registry does not answer");
                };
                let (mut here, there) = UnixStream::pair().unwrap();
                tokio::spawn(async move { here.write_all(&blob).await });
                Answer { descriptor: Some(there.into_std().unwrap().into()), ..done() }
            }
            request::Kind::PutLogin(_) => done(),
            request::Kind::CheckAccess(check) => self.check_access(&check),
            request::Kind::OfferStarts(_) => Answer::failure(Reason::Invalid, "this peer collects no starts"),
            request::Kind::GetStatus(_) => Answer::of(response::Kind::Status(Status {
                lacked_room: self.lacked_room.load(Ordering::Relaxed),
                layers: self.layers.lock().keys().map(kept).collect(),
                ..Status::default()
            })),
            _ => Answer::failure(Reason::NotTaken, "nobody here gets files"),
        }
    }
}

/// What the peer says that each layer takes.
pub const KEPT_BYTES: u64 = 7 << 20;

fn kept(digest: &Sha256Digest) -> LayerStatus {
    LayerStatus { digest: digest.0.to_vec(), kept_bytes: KEPT_BYTES, ..LayerStatus::default() }
}

pub struct PeerProcess {
    task: JoinHandle<()>,
    stop: CancellationToken,
}

impl PeerProcess {
    pub async fn stop(self) {
        self.stop.cancel();
        self.task.await.unwrap();
    }
}
