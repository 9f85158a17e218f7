//! Mounts the layers of one image, from the bottom up.

use std::collections::HashSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use d7y_peer_client::LinkState;
use d7y_types::LayerRef;
use futures_util::StreamExt;
use futures_util::future::try_join_all;
use futures_util::stream::FuturesUnordered;

use super::{ChainLayer, Decided, DecidedFor, Entry, Layers, LayersParts};
use crate::layers::device::{Device, wait_for_peer};
use crate::layers::driver::Driver;
use crate::layers::error::LayerError;
use crate::layers::numbers::{Loader, NumberRange};
use crate::layers::prepared::{MountRequest, prepare};
use crate::layers::registry::Backing;
use crate::layers::starts::{Step, What};

/// The longest wait for a peer that is not running. A restarted peer is back within seconds, and the caller may hold a lock of
/// containerd's for which every other pull waits.
const PEER_COMES: Duration = Duration::from_secs(30);

/// A chain that is mounted. While this lives nothing of it is swept away.
#[derive(Debug, Default)]
pub struct Mounted {
    lowers: Vec<PathBuf>,
    steps: Vec<Step>,
    is_served: bool,
    leases: Vec<Arc<Entry>>,
    /// The inode numbers of the lazy layers.
    numbers: Vec<NumberRange>,
    /// The topmost change to the loaders of 32-bit programs.
    loader: Option<Loader>,
}

/// A layer that is mounted.
struct Standing {
    entry: Arc<Entry>,
    path: PathBuf,
    decided: Decided,
}

impl Mounted {
    /// The `lowerdir` of overlayfs, from the top down and without duplicates.
    pub fn lowers(&self) -> &[PathBuf] {
        &self.lowers
    }

    /// The waits during the mount.
    pub fn steps(&self) -> &[Step] {
        &self.steps
    }

    /// Whether a layer is read through FUSE.
    pub fn is_served(&self) -> bool {
        self.is_served
    }

    /// Whether any layer is lazy.
    pub fn is_lazy(&self) -> bool {
        !self.leases.is_empty()
    }

    /// Whether the image has the loader of 32-bit programs.
    pub fn has_32_bit_loader(&self) -> bool {
        self.loader == Some(Loader::Adds)
    }

    fn push_directory(&mut self, path: PathBuf) {
        self.loader = Loader::in_directory(&path).or(self.loader);
        self.lowers.insert(0, path);
    }

    fn push_layer(&mut self, Standing { entry, path, decided }: Standing) {
        if decided.ends_chain {
            (self.lowers, self.loader) = (Vec::new(), None);
        }
        self.lowers.insert(0, path);
        // overlayfs takes no directory twice. The topmost place counts.
        let mut seen = HashSet::new();
        self.lowers.retain(|path| seen.insert(path.clone()));
        self.leases.push(entry);
        self.is_served |= decided.key.backing == Backing::Served;
        self.loader = decided.loader.or(self.loader);
        self.numbers.push(decided.numbers);
    }
}

impl Layers {
    /// Mounts what is not mounted yet: where all of a layer is here and `backing` allows it, without FUSE. `chain` has
    /// the topmost layer first.
    pub async fn mount(
        self: &Arc<Self>,
        chain: &[ChainLayer],
        backing: Backing,
        deadline: Instant,
    ) -> Result<Mounted, LayerError> {
        let backing = match self.parts.driver {
            Driver::Erofs => backing,
            Driver::Fuse => Backing::Served,
        };
        // The peer may also stop during the mount, which ends in the timeout of whichever step was running.
        let explain = |error: LayerError| {
            let is_down = *self.parts.peer.link().borrow() == LinkState::Down;
            if is_down && error.is_of_time() { LayerError::NoPeer } else { error }
        };
        self.mount_with(chain, backing, deadline).await.map_err(explain)
    }

    /// Mounts a chain that a container is likely to need soon. With EROFS, the choice of the backing has to wait for the container.
    pub async fn mount_early(
        self: &Arc<Self>,
        chain: &[ChainLayer],
        deadline: Instant,
    ) -> Result<Mounted, LayerError> {
        match self.parts.driver {
            Driver::Erofs => Ok(Mounted::default()),
            Driver::Fuse => self.mount(chain, Backing::Served, deadline).await,
        }
    }

    /// The first of these layers that has an index, which proves its diff id; none when all fail, or the deadline comes.
    pub async fn first_proven(&self, layers: &[&LayerRef], deadline: Instant) -> Option<usize> {
        let mut opening: FuturesUnordered<_> = layers
            .iter()
            .map(|layer| self.slot(layer))
            .enumerate()
            .map(|(n, slot)| async move { slot.device(&self.parts.peer, deadline).await.map(|_| n).ok() })
            .collect();
        while let Some(opened) = opening.next().await {
            if opened.is_some() {
                return opened;
            }
        }
        None
    }

    async fn mount_with(
        self: &Arc<Self>,
        chain: &[ChainLayer],
        backing: Backing,
        deadline: Instant,
    ) -> Result<Mounted, LayerError> {
        let peer = &self.parts.peer;
        // Without a peer, what is mounted still serves: what is on the node is read, and for the rest readers wait.
        if *peer.link().borrow() == LinkState::Down
            && let Some(mounted) = self.mounted_already(chain)
        {
            return Ok(mounted);
        }
        let slots: Vec<_> = chain.iter().map(|layer| self.slot_of(layer)).collect();
        if slots.iter().any(Option::is_some)
            && wait_for_peer(peer, deadline.min(Instant::now() + PEER_COMES)).await.is_none()
        {
            return Err(LayerError::NoPeer);
        }
        let steps =
            try_join_all(slots.iter().flatten().map(|slot| slot.wait_for_index(peer, deadline))).await?;
        let mut mounted = Mounted { steps, ..Mounted::default() };
        self.pins.add(slots.iter().flatten().map(|slot| slot.task));
        if slots.iter().any(Option::is_some) && !self.pins.agreed(deadline).await {
            return Err(LayerError::Pins);
        }
        for (layer, slot) in chain.iter().zip(slots).rev() {
            match (layer, slot) {
                (ChainLayer::Remote(remote), Some(slot)) => {
                    let (remote, taken) = ((**remote).clone(), mounted.numbers.clone());
                    let request = MountRequest { remote, slot, backing, taken };
                    let standing = self.mount_one(request, &mut mounted, deadline).await?;
                    mounted.push_layer(standing);
                }
                (ChainLayer::Directory(path), _) => mounted.push_directory(path.clone()),
                (ChainLayer::Remote(_), None) => unreachable!("every remote layer has a slot"),
            }
        }
        Ok(mounted)
    }

    /// The chain, if each of its layers is mounted already, with either backing.
    fn mounted_already(&self, chain: &[ChainLayer]) -> Option<Mounted> {
        let mut mounted = Mounted::default();
        for layer in chain.iter().rev() {
            match layer {
                ChainLayer::Directory(path) => mounted.push_directory(path.clone()),
                ChainLayer::Remote(remote) => {
                    let find = |backing| self.standing(DecidedFor::new(remote, backing));
                    let standing = find(Backing::Direct).or_else(|| find(Backing::Served))?;
                    mounted.push_layer(standing);
                }
            }
        }
        Some(mounted)
    }

    /// Finds or makes the mount of the layer that goes on top of `below`, and adds a new mount to its steps.
    async fn mount_one(
        self: &Arc<Self>,
        request: MountRequest,
        below: &mut Mounted,
        deadline: Instant,
    ) -> Result<Standing, LayerError> {
        let (began, slot) = (Instant::now(), Arc::clone(&request.slot));
        // After the deadline, the next step fails with its own cause.
        let _mounting = tokio::time::timeout_at(deadline.into(), slot.mounting.lock()).await;
        let known = request.slot.current(&self.parts.peer);
        if let Some(standing) = known.and_then(|device| self.find_mounted(&request, &device)) {
            return Ok(standing);
        }
        let (device, index) = request.slot.reopen(&self.parts.peer, deadline).await?;
        if let Some(standing) = self.find_mounted(&request, &device) {
            return Ok(standing);
        }
        let (layers, lowers) = (Arc::clone(self), below.lowers.clone());
        let mounting = tokio::task::spawn_blocking(move || {
            let LayersParts { driver, spacing, place, .. } = &layers.parts;
            let prepared = prepare(&request, device, index, &lowers, (*driver, *spacing, place))?;
            let (ends_chain, loader, numbers) =
                (prepared.record.ends_chain, prepared.loader, prepared.numbers);
            let (key, (entry, path)) = layers.mount_as_well_as_can_be(prepared, &request.slot)?;
            let decided = Decided { key, ends_chain, loader, numbers };
            let subject = DecidedFor::new(&request.remote, key.backing);
            layers.decided.lock().insert(subject, decided);
            Ok::<_, LayerError>(Standing { entry, path, decided })
        });
        let standing = mounting.await.map_err(|_| LayerError::Interrupted)??;
        let key = standing.decided.key;
        let what = What::Mount { backing: key.backing };
        below.steps.push(Step { what, layer: Some(key.layer), began, took: began.elapsed() });
        Ok(standing)
    }

    fn find_mounted(&self, request: &MountRequest, device: &Device) -> Option<Standing> {
        let backing = request.slot.backing(device, request.backing);
        let standing = self.standing(DecidedFor::new(&request.remote, backing));
        standing.filter(|standing| standing.decided.key.layout == device.layout)
    }

    /// Also returns nothing while the layer is being mounted or unmounted. The caller waits for that on a thread that may block.
    fn standing(&self, subject: DecidedFor) -> Option<Standing> {
        let decided = *self.decided.lock().get(&subject)?;
        let entry = self.entries.lock().get(&decided.key).cloned()?;
        let path = {
            let mut state = entry.0.try_lock()?;
            let mounted = state.as_mut()?;
            mounted.used = Instant::now();
            mounted.path.clone()
        };
        Some(Standing { entry, path, decided })
    }
}
