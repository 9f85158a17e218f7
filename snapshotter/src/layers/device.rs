use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use d7y_image::{INDEX_HEADER_BYTES, LayerIndex, MAX_INDEX_BYTES, TrustError, open_unchanged};
use d7y_peer_client::{ClientError, LinkState, LocalClient};
use d7y_proto::local::{LayerOpened, Reason};
use d7y_types::{ByteRange, LayerRef, Sha256Digest};
use parking_lot::RwLock;
use sha2::{Digest, Sha256};
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::layers::chunks::{ChunkTable, Present};
use crate::layers::registry::Backing;
use crate::layers::starts::{Step, What};

/// What indexes may take together while they are decoded, and while a bootstrap is made of them, which takes about five
/// times as much. One that is larger waits until it is alone.
const MOST_DECODED_MIB: u32 = 16;
static DECODED: Semaphore = Semaphore::const_new(MOST_DECODED_MIB as usize);

/// An index, and its share of the memory that all of them may take.
pub struct Decoded {
    pub(super) index: LayerIndex,
    /// To be held until nothing is left that was made of the index.
    pub(super) share: SemaphorePermit<'static>,
}

/// A store that is too small may evict a layer between the peer's answer and the look at the files that it names: so often the
/// peer is asked for it.
const OPENINGS: u32 = 5;

/// A layer's device as the peer keeps it on this node's disk.
#[derive(Debug)]
pub struct Device {
    /// Says where everything lies: two indexes of one layer may differ in that.
    pub(super) layout: Sha256Digest,
    /// The connection over which it was opened: another peer process may have another index.
    link: LinkState,
    file: File,
    table: ChunkTable,
    present: Present,
}

#[derive(Debug, thiserror::Error)]
pub enum DeviceError {
    #[error("the peer cannot open layer {layer}")]
    Peer { layer: Sha256Digest, source: ClientError },
    #[error("cannot read the peer's copy of layer {layer} at {path}")]
    File { layer: Sha256Digest, path: String, source: io::Error },
    #[error("the peer's index of layer {layer} failed verification; restart d7y-peer to download it again")]
    Index { layer: Sha256Digest, source: TrustError },
    #[error("the peer returned the index of layer {found} instead of {layer}")]
    OtherLayer { layer: Sha256Digest, found: Sha256Digest },
    #[error("the peer did not answer in time to open layer {layer}; is d7y-peer running?")]
    Busy { layer: Sha256Digest },
    #[error("opening layer {layer} was interrupted")]
    Interrupted { layer: Sha256Digest },
}

impl DeviceError {
    /// Whether the peer says of the layer itself that it cannot be had as it is.
    pub fn is_of_content(&self) -> bool {
        let Self::Peer { source, .. } = self else { return false };
        matches!(source.reason(), Reason::BadReply | Reason::Misnamed | Reason::NotTaken)
    }

    /// Whether the peer has removed the layer after it opened it.
    fn is_of_eviction(&self) -> bool {
        matches!(self, Self::File { source, .. } if source.kind() == io::ErrorKind::NotFound)
    }
}

impl Device {
    pub fn bytes(&self) -> u64 {
        self.table.device_bytes()
    }

    pub fn chunks(&self) -> u32 {
        self.table.len()
    }

    pub fn chunks_in(&self, range: ByteRange) -> std::ops::Range<u32> {
        self.table.overlapping(range)
    }

    pub fn bytes_of(&self, chunks: std::ops::Range<u32>) -> ByteRange {
        self.table.bytes_of(chunks)
    }

    /// The part of a range that must be fetched before the range can be read; nothing when it can be read now.
    pub fn missing(&self, range: ByteRange) -> io::Result<Option<ByteRange>> {
        let Some(missing) = self.present.missing(self.table.overlapping(range))? else { return Ok(None) };
        let chunks = self.table.bytes_of(missing);
        let offset = chunks.offset.max(range.offset);
        Ok(Some(ByteRange::new(offset, chunks.end().min(range.end()) - offset)))
    }

    /// Whether all of it can be read now, and so for good: the peer only adds chunks, mends them in place, and removes a layer whole, which
    /// leaves an open or mounted file as it is. The peer has hashed whatever an earlier boot of the machine claimed
    /// before it opens a layer at all.
    pub fn is_complete(&self) -> io::Result<bool> {
        Ok(self.present.missing(0..self.table.len())?.is_none())
    }

    /// Whether the peer that answers now is the one that opened the device. Only then do offsets mean the same to
    /// both.
    pub fn is_current(&self, peer: &LocalClient) -> bool {
        self.link == *peer.link().borrow()
    }

    pub fn file(&self) -> &File {
        &self.file
    }

    /// A range of which `fetched` came past the disk; the rest of it must be present.
    pub fn assemble(&self, range: ByteRange, part: ByteRange, fetched: &[u8]) -> io::Result<Vec<u8>> {
        let mut out = vec![0; range.length as usize];
        let start = (part.offset - range.offset) as usize;
        let end = start + fetched.len();
        self.file.read_exact_at(&mut out[..start], range.offset)?;
        out[start..end].copy_from_slice(fetched);
        self.file.read_exact_at(&mut out[end..], part.end())?;
        Ok(out)
    }

    /// What the device takes on disk, in bytes.
    pub fn stored_bytes(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.blocks() * 512)
    }
}

/// A layer whose device may be open already; opening happens when it is needed, and again after the peer restarted.
#[derive(Debug)]
pub struct DeviceSlot {
    pub(super) layer: LayerRef,
    pub(super) task: Sha256Digest,
    open: RwLock<Option<Arc<Device>>>,
    /// The kernel does not mount the device itself.
    refuses_direct: AtomicBool,
    /// One opening at a time; the others take what it brought.
    opening: tokio::sync::Mutex<()>,
    /// Held while the layer is mounted, so that a container waits for the mount that its pull has begun.
    pub(super) mounting: tokio::sync::Mutex<()>,
    /// The bytes that the kernel has read of it through FUSE.
    read_bytes: AtomicU64,
}

impl DeviceSlot {
    pub fn new(layer: LayerRef) -> Self {
        let (open, refuses_direct, opening, mounting, read_bytes) = Default::default();
        Self { task: layer.task(), layer, open, refuses_direct, opening, mounting, read_bytes }
    }

    /// How a new mount of the device may stand, `wanted` being the best that its user can take.
    pub fn backing(&self, device: &Device, wanted: Backing) -> Backing {
        let direct = wanted == Backing::Direct
            && !self.refuses_direct.load(Ordering::Relaxed)
            && device.is_complete().unwrap_or(false);
        if direct { Backing::Direct } else { Backing::Served }
    }

    pub fn note_read(&self, range: ByteRange) {
        self.read_bytes.fetch_add(range.length, Ordering::Relaxed);
    }

    pub fn read_bytes(&self) -> u64 {
        self.read_bytes.load(Ordering::Relaxed)
    }

    /// Further mounts are served ones.
    pub fn refuse_direct(&self) {
        self.refuses_direct.store(true, Ordering::Relaxed);
    }

    /// The device, if it is open.
    pub fn ready(&self) -> Option<Arc<Device>> {
        self.open.read().clone()
    }

    /// The device as the peer that answers now has it; opened if it is not, or only by a peer before.
    pub async fn device(&self, peer: &LocalClient, deadline: Instant) -> Result<Arc<Device>, DeviceError> {
        if let Some(device) = self.current(peer) {
            return Ok(device);
        }
        let opening = tokio::time::timeout_at(deadline.into(), self.opening.lock()).await;
        let _opening = opening.map_err(|_| DeviceError::Busy { layer: self.task })?;
        match self.current(peer) {
            Some(device) => Ok(device),
            None => Ok(self.reopen(peer, deadline).await?.0),
        }
    }

    /// The device, if the peer that answers now has opened it.
    pub fn current(&self, peer: &LocalClient) -> Option<Arc<Device>> {
        self.ready().filter(|device| device.is_current(peer))
    }

    /// Waits until the peer has the layer's index. Reads nothing of it.
    pub async fn wait_for_index(&self, peer: &LocalClient, deadline: Instant) -> Result<Step, DeviceError> {
        let began = Instant::now();
        if self.current(peer).is_none() {
            self.ask(peer, deadline).await?;
        }
        Ok(Step { what: What::Index, layer: Some(self.task), began, took: began.elapsed() })
    }

    /// Opens the device and returns the index too.
    pub async fn reopen(
        &self,
        peer: &LocalClient,
        deadline: Instant,
    ) -> Result<(Arc<Device>, Decoded), DeviceError> {
        for _ in 1..OPENINGS {
            match self.open_once(peer, deadline).await {
                Err(error) if error.is_of_eviction() => {
                    tracing::debug!(%error, "the layer was evicted; opening it again")
                }
                ended => return ended,
            }
        }
        self.open_once(peer, deadline).await
    }

    async fn open_once(
        &self,
        peer: &LocalClient,
        deadline: Instant,
    ) -> Result<(Arc<Device>, Decoded), DeviceError> {
        let layer = self.task;
        let (link, opened) = self.ask(peer, deadline).await?;
        let interrupted = |_| DeviceError::Interrupted { layer };
        let path = opened.index_path.clone();
        let weighing = tokio::task::spawn_blocking(move || weigh(layer, &path));
        let weight = weighing.await.map_err(interrupted)??;
        let share = tokio::time::timeout_at(deadline.into(), DECODED.acquire_many(weight)).await;
        let share = share.map_err(|_| DeviceError::Busy { layer })?.expect("never closed");
        let loaded = tokio::task::spawn_blocking(move || load(layer, link, &opened));
        let (device, index) = loaded.await.map_err(interrupted)??;
        let device = Arc::new(device);
        *self.open.write() = Some(Arc::clone(&device));
        Ok((device, Decoded { index, share }))
    }

    async fn ask(
        &self,
        peer: &LocalClient,
        deadline: Instant,
    ) -> Result<(LinkState, LayerOpened), DeviceError> {
        let layer = self.task;
        let link = wait_for_peer(peer, deadline).await.ok_or(DeviceError::Busy { layer })?;
        let opened = peer.open_layer(&self.layer, remaining(deadline)).await;
        Ok((link, opened.map_err(|source| DeviceError::Peer { layer, source })?))
    }

    /// The next user opens the device anew.
    pub fn close(&self) {
        *self.open.write() = None;
    }
}

/// The connection to the peer, or `None` if there is none by the deadline.
pub async fn wait_for_peer(peer: &LocalClient, deadline: Instant) -> Option<LinkState> {
    let mut link = peer.link();
    let wait = link.wait_for(|link| matches!(link, LinkState::Up(_)));
    let found = *tokio::time::timeout_at(deadline.into(), wait).await.ok()?.ok()?;
    Some(found)
}

fn weigh(layer: Sha256Digest, path: &str) -> Result<u32, DeviceError> {
    let mut header = [0; INDEX_HEADER_BYTES];
    let read = open(layer, path)?.read_exact_at(&mut header, 0);
    read.map_err(|source| DeviceError::File { layer, path: path.into(), source })?;
    let mib = LayerIndex::decoded_bytes(&header) >> 20;
    Ok(u32::try_from(mib).unwrap_or(u32::MAX).clamp(1, MOST_DECODED_MIB))
}

pub fn remaining(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}

fn load(
    layer: Sha256Digest,
    link: LinkState,
    opened: &LayerOpened,
) -> Result<(Device, LayerIndex), DeviceError> {
    let (mut signed, path) = (Vec::new(), opened.index_path.as_str());
    let read = open(layer, path)?.take(MAX_INDEX_BYTES as u64 + 1).read_to_end(&mut signed);
    read.map_err(|source| DeviceError::File { layer, path: path.into(), source })?;
    let index = open_unchanged(&signed).map_err(|source| DeviceError::Index { layer, source })?;
    if index.layer != layer {
        return Err(DeviceError::OtherLayer { layer, found: index.layer });
    }
    let device = Device {
        layout: layout(&index),
        link,
        file: open(layer, &opened.device_path)?,
        table: ChunkTable::new(&index.chunks),
        present: Present::new(open(layer, &opened.bitmap_path)?, &index.chunks),
    };
    Ok((device, index))
}

fn open(layer: Sha256Digest, path: &str) -> Result<File, DeviceError> {
    File::open(path).map_err(|source| DeviceError::File { layer, path: path.into(), source })
}

fn layout(index: &LayerIndex) -> Sha256Digest {
    let mut hash = Sha256::new();
    for chunk in &index.chunks {
        hash.update(chunk.blocks.to_le_bytes());
        hash.update(chunk.hash.0);
    }
    hash.update(&index.bootstrap);
    Sha256Digest(hash.finalize().into())
}

#[cfg(test)]
mod tests {
    use d7y_image::IndexSigner;

    use super::*;

    #[test]
    fn an_index_that_is_not_as_it_was_signed_is_not_used() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name).to_str().unwrap().to_owned();
        let layer = Sha256Digest([3; 32]);
        let index = LayerIndex::new(layer, Sha256Digest([4; 32]), Vec::new(), vec![5; 4096]);
        let signed = IndexSigner::from_hex(&"1".repeat(64)).unwrap().sign_index(&index).unwrap();
        let opened =
            LayerOpened { index_path: path("index"), device_path: path("device"), bitmap_path: path("bits") };
        std::fs::write(&opened.device_path, "").unwrap();
        std::fs::write(&opened.bitmap_path, "").unwrap();
        std::fs::write(&opened.index_path, &signed).unwrap();
        assert_eq!(load(layer, LinkState::Down, &opened).unwrap().1, index);
        for at in 0..signed.len() {
            let mut bad = signed.clone();
            bad[at] ^= 1;
            std::fs::write(&opened.index_path, bad).unwrap();
            let found = load(layer, LinkState::Down, &opened);
            assert!(matches!(found, Err(DeviceError::Index { .. })), "a flip at {at} went unseen");
        }
    }
}
