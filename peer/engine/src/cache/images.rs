//! The layers that this node's images have, as its snapshotter says.
//!
//! The kubelet makes room by removing images. It looks at the disk right after that, and evicts pods when it is still full.
//! So a layer goes with the last image that has it, at once, whatever room the store has. One that no image or pull has had
//! stays while there is room, because it was preheated; so does what is mounted, or protected by a preheat, until it is not. What images have had is on disk:
//! they may be removed while no peer runs.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use d7y_chassis::durable::{self, Readers};
use d7y_store::{Store, StoredTask};
use d7y_types::{FileRef, FileVersion, Sha256Digest};
use tokio::sync::Mutex;

use crate::failure::chain;
use crate::origin::{RecentTasks, blob_of};

/// The fetch loop lets go of the files of a layer that has gone within a second, and only then is their space free.
const CLOSING_TIMEOUT: Duration = Duration::from_secs(3);
const LOOK_EVERY: Duration = Duration::from_millis(25);

pub struct Images {
    store: Arc<Store>,
    /// True for a layer that is being opened: it will be in the store, even if its image has gone meanwhile.
    is_coming: Box<dyn Fn(Sha256Digest) -> bool + Send + Sync>,
    /// The blobs that clients of the mirror have requested. They are cache, and may still be being read.
    mirrored: Arc<RecentTasks>,
    file: PathBuf,
    has_snapshotter: AtomicBool,
    /// An async lock: callers that wait for a stalled disk queue here, and take no thread for it.
    layers: Arc<Mutex<OfImages>>,
}

#[derive(Default)]
struct OfImages {
    /// As the snapshotter said last; nothing before it has spoken.
    now: Option<BTreeSet<Sha256Digest>>,
    /// Those of all its lists that have not been dropped since.
    ever: BTreeSet<Sha256Digest>,
    /// The file lacks some of `ever`, so appending to it is not enough.
    is_unsaved: bool,
}

/// Layers that have been dropped, and may still be open.
#[derive(Default)]
pub struct Dropped(Vec<Weak<StoredTask>>);

impl Images {
    pub fn open(
        store: Arc<Store>,
        mirrored: Arc<RecentTasks>,
        is_coming: impl Fn(Sha256Digest) -> bool + Send + Sync + 'static,
    ) -> Self {
        let file = store.directory().join("image-layers");
        let text = durable::read(&file).ok().flatten().unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let ever: BTreeSet<Sha256Digest> = text.lines().filter_map(|line| line.parse().ok()).collect();
        // Until the snapshotter speaks.
        store.budget().set_images(ever.iter().copied());
        Self {
            store,
            is_coming: Box::new(is_coming),
            mirrored,
            file,
            has_snapshotter: AtomicBool::new(!ever.is_empty()),
            layers: Arc::new(Mutex::new(OfImages { now: None, ever, is_unsaved: false })),
        }
    }

    /// True when a snapshotter has sent its list since this peer's start, or had images before it.
    pub fn has_snapshotter(&self) -> bool {
        self.has_snapshotter.load(Ordering::Relaxed)
    }

    /// Takes a new list in the place of the last one, and drops the layers that are in no image any more.
    pub async fn have(self: &Arc<Self>, layers: BTreeSet<Sha256Digest>) -> Dropped {
        self.has_snapshotter.store(true, Ordering::Relaxed);
        self.in_turn(|images, of_images| {
            let new: BTreeSet<_> = layers.difference(&of_images.ever).copied().collect();
            of_images.ever.extend(&new);
            if !new.is_empty() && (of_images.is_unsaved || images.append(&new).is_err()) {
                of_images.is_unsaved = !images.remember(&of_images.ever);
            }
            images.store.budget().set_images(layers.iter().copied());
            of_images.now = Some(layers);
            images.drop_removed(of_images)
        })
        .await
    }

    /// Notes a layer that has reached the store for an image, which may have been removed meanwhile.
    pub async fn adopt(self: &Arc<Self>, layer: Sha256Digest) {
        self.in_turn(move |images, of_images| {
            of_images.is_unsaved |= of_images.ever.insert(layer);
            images.drop_removed(of_images)
        })
        .await;
    }

    /// Drops what was mounted when its last image was removed, and is not any more.
    pub async fn look_again(self: &Arc<Self>) {
        self.in_turn(Self::drop_removed).await;
    }

    async fn in_turn(
        self: &Arc<Self>,
        work: impl FnOnce(&Self, &mut OfImages) -> Dropped + Send + 'static,
    ) -> Dropped {
        let (images, mut of_images) = (self.clone(), self.layers.clone().lock_owned().await);
        let dropped = tokio::task::spawn_blocking(move || work(&images, &mut of_images));
        dropped.await.unwrap_or_default()
    }

    fn drop_removed(&self, OfImages { now, ever, is_unsaved }: &mut OfImages) -> Dropped {
        let Some(now) = now else { return Dropped(Vec::new()) };
        let (mut dropped, known) = (Vec::new(), ever.len());
        let removed: Vec<_> =
            ever.difference(now).copied().filter(|task| !self.store.budget().outlasts_image(*task)).collect();
        for digest in &removed {
            let task = self.store.task(*digest);
            // The task of a tar layer is the digest of its blob.
            let blob = task.as_ref().and_then(|it| blob_of(it.reference())).map_or(*digest, |it| it.digest);
            let is_gone = match &task {
                Some(task) => self.drop_layer(task, &mut dropped),
                None => !(self.is_coming)(*digest),
            };
            if is_gone && self.drop_blob(blob, &mut dropped) {
                ever.remove(digest);
            }
        }
        if ever.len() < known {
            *is_unsaved = !self.remember(ever);
        }
        Dropped(dropped)
    }

    /// Returns false if the layer stays.
    fn drop_layer(&self, task: &Arc<StoredTask>, dropped: &mut Vec<Weak<StoredTask>>) -> bool {
        let (digest, bytes) = (task.digest(), task.kept_bytes());
        match self.store.drop_damaged(task) {
            Ok(true) => {
                tracing::info!(layer = %digest, bytes, "removed a layer that no image uses any more");
                dropped.push(Arc::downgrade(task));
                return true;
            }
            Ok(false) => {
                tracing::debug!(layer = %digest, "keeping a layer that no image uses because it is mounted")
            }
            Err(error) => {
                tracing::warn!(layer = %digest, error = chain(&error), "failed to remove a layer that no image uses");
            }
        }
        false
    }

    /// Drops the copy of a blob that was fetched for containerd, unless the mirror has served it or a preheat protects it. Returns false while its download has not ended.
    fn drop_blob(&self, digest: Sha256Digest, dropped: &mut Vec<Weak<StoredTask>>) -> bool {
        let task = blob_task(digest);
        if self.mirrored.has(task) || self.store.budget().outlasts_image(task) {
            return true;
        }
        let has_ended = !(self.is_coming)(task);
        self.store.budget().drop_unfinished_blob(digest);
        let copy = self.store.task(task).filter(|copy| !copy.is_retained());
        let copy = copy.filter(|copy| self.store.drop_damaged(copy).unwrap_or(false));
        dropped.extend(copy.as_ref().map(Arc::downgrade));
        has_ended
    }

    /// Returns false if it fails. Without this file the layers stay until the store has no room.
    fn remember(&self, layers: &BTreeSet<Sha256Digest>) -> bool {
        let saved = durable::replace(&self.file, lines(layers).as_bytes(), Readers::None);
        saved
            .inspect_err(|error| tracing::debug!(%error, "failed to save the list of layers that images use"))
            .is_ok()
    }

    fn append(&self, layers: &BTreeSet<Sha256Digest>) -> io::Result<()> {
        let mut file = File::options().append(true).open(&self.file)?;
        // The line before may be incomplete after a full disk or a power failure.
        file.write_all(format!("\n{}", lines(layers)).as_bytes())?;
        file.sync_data()
    }
}

fn lines(layers: &BTreeSet<Sha256Digest>) -> String {
    layers.iter().map(|layer| format!("{layer}\n")).collect()
}

/// The task under which the store keeps a blob as a file.
pub fn blob_task(digest: Sha256Digest) -> Sha256Digest {
    FileRef { digest: Some(digest), ..FileRef::new(String::new(), FileVersion::default()) }.task()
}

impl Dropped {
    /// Waits until nobody has them open: an open file keeps its space.
    pub async fn closed(self) {
        let closed = async {
            let mut every = tokio::time::interval(LOOK_EVERY);
            while self.0.iter().any(|layer| layer.strong_count() > 0) {
                every.tick().await;
            }
        };
        let _ = tokio::time::timeout(CLOSING_TIMEOUT, closed).await;
    }
}

#[cfg(test)]
mod tests {
    use d7y_store::PreheatContent;

    use super::*;
    use crate::testing::TestStore;

    fn names(layers: &[&Arc<StoredTask>]) -> BTreeSet<Sha256Digest> {
        layers.iter().map(|task| task.digest()).collect()
    }

    #[tokio::test]
    async fn a_layer_goes_with_its_last_image_and_a_preheated_one_stays() {
        let test = TestStore::new();
        let store = &test.store;
        let [base, app, preheated] = [1, 2, 3].map(|name| test.commit(name));
        let images = Arc::new(Images::open(store.clone(), Arc::default(), |_| false));
        images.have(names(&[&base, &app])).await;
        let held = || [&base, &app, &preheated].map(|task| store.holds(task));
        images.have(names(&[&base])).await;
        assert_eq!(held(), [true, false, true]);

        store.pin([base.digest()]);
        images.have(names(&[])).await;
        assert_eq!(held(), [true, false, true], "a container reads it");
        store.pin([]);
        images.look_again().await;
        assert_eq!(held(), [false, false, true]);
    }

    #[tokio::test]
    async fn a_pinned_layer_outlasts_its_image_unless_pods_need_the_disk() {
        let test = TestStore::new();
        let (task, budget) = (test.commit(1), test.store.budget());
        budget.keep_free(0);
        budget.pin_until(&PreheatContent::new([task.digest()]), u64::MAX).unwrap();
        let images = Arc::new(Images::open(test.store.clone(), Arc::default(), |_| false));
        images.have(names(&[&task])).await;
        images.have(names(&[])).await;
        assert!(test.store.holds(&task));
        budget.keep_free(100);
        images.look_again().await;
        assert!(!test.store.holds(&task));
    }

    #[tokio::test]
    async fn a_preheated_layer_outlasts_its_image_during_the_job_and_the_keep_time() {
        let test = TestStore::new();
        let (task, budget) = (test.commit(1), test.store.budget());
        let content = PreheatContent::new([task.digest()]);
        let images = Arc::new(Images::open(test.store.clone(), Arc::default(), |_| false));
        images.have(names(&[&task])).await;
        let hold = budget.hold_for_preheat(&content, false);
        images.have(names(&[])).await;
        budget.keep_until(&[(&content, u64::MAX)]).unwrap();
        drop(hold);
        images.look_again().await;
        assert!(test.store.holds(&task));
        budget.release_preheated(&content).unwrap();
        images.look_again().await;
        assert!(!test.store.holds(&task));
    }

    #[tokio::test]
    async fn an_image_that_is_removed_while_no_peer_runs_goes_when_one_does() {
        let test = TestStore::new();
        let [removed, kept] = [1, 2].map(|name| test.commit(name));
        Arc::new(Images::open(test.store.clone(), Arc::default(), |_| false))
            .have(names(&[&removed, &kept]))
            .await;
        let images = Arc::new(Images::open(test.store.clone(), Arc::default(), |_| false));
        images.look_again().await;
        assert!(test.store.holds(&removed), "nobody has said yet which images there are");
        images.have(names(&[&kept])).await;
        assert_eq!([&removed, &kept].map(|task| test.store.holds(task)), [false, true]);
    }

    #[tokio::test]
    async fn a_layer_is_remembered_behind_an_incomplete_line() {
        let test = TestStore::new();
        let task = test.commit(1);
        let open = || Arc::new(Images::open(test.store.clone(), Arc::default(), |_| false));
        std::fs::write(test.store.directory().join("image-layers"), "sha256:12").unwrap();
        open().have(names(&[&task])).await;
        open().have(names(&[])).await;
        assert!(!test.store.holds(&task));
    }

    #[tokio::test]
    async fn a_layer_that_could_not_be_saved_is_saved_with_the_next_one() {
        let test = TestStore::new();
        let [first, second] = [1, 2].map(|name| test.commit(name));
        let open = || Arc::new(Images::open(test.store.clone(), Arc::default(), |_| false));
        let (images, file) = (open(), test.store.directory().join("image-layers"));
        std::fs::create_dir(&file).unwrap();
        images.have(names(&[&first])).await;
        std::fs::remove_dir(&file).unwrap();
        std::fs::write(&file, "").unwrap();
        images.have(names(&[&first, &second])).await;
        open().have(names(&[])).await;
        assert_eq!([&first, &second].map(|task| test.store.holds(task)), [false; 2]);
    }

    #[tokio::test]
    async fn a_layer_that_comes_after_its_image_has_gone_is_dropped_too() {
        let test = TestStore::new();
        let late = Sha256Digest([1; 32]);
        let images = Arc::new(Images::open(test.store.clone(), Arc::default(), move |task| task == late));
        images.have([late].into()).await;
        images.have(BTreeSet::new()).await;
        let task = test.commit(1);
        images.look_again().await;
        assert!(!test.store.holds(&task));
    }

    #[tokio::test]
    async fn an_unfinished_blob_is_dropped_when_its_download_has_ended() {
        let test = TestStore::new();
        let layer = test.commit(1);
        let blob = d7y_types::LayerRef { size: 1 << 20, ..blob_of(layer.reference()).unwrap() };
        let download = test.store.stage(FileRef::of_blob(&blob)).unwrap();
        let (running, task) = (Arc::new(()), download.reference().task());
        let is_running = Arc::downgrade(&running);
        let is_coming = move |asked| asked == task && is_running.strong_count() > 0;
        let images = Arc::new(Images::open(test.store.clone(), Arc::default(), is_coming));
        let unfinished = || std::fs::read_dir(test.store.directory().join("staging")).unwrap().count();
        images.have(names(&[&layer])).await;
        images.have(names(&[])).await;
        assert_eq!((test.store.holds(&layer), unfinished()), (false, 1));
        drop((download, running));
        images.look_again().await;
        assert_eq!(unfinished(), 0);
    }

    #[tokio::test]
    async fn a_blob_that_the_mirror_serves_outlasts_its_layer() {
        let test = TestStore::new();
        let layer = test.commit(1);
        let blob = d7y_types::LayerRef { size: 1 << 20, ..blob_of(layer.reference()).unwrap() };
        let (task, mirrored) = (
            test.store.stage(FileRef::of_blob(&blob)).unwrap().reference().task(),
            Arc::<RecentTasks>::default(),
        );
        mirrored.add(task);
        let images = Arc::new(Images::open(test.store.clone(), mirrored, |_| false));
        images.have(names(&[])).await;
        images.adopt(layer.digest()).await;
        let unfinished = std::fs::read_dir(test.store.directory().join("staging")).unwrap().count();
        assert_eq!((test.store.holds(&layer), unfinished), (false, 1));
    }
}
