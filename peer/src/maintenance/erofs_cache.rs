//! Whole layers as entries of `layer_content_caches`, for the erofs snapshotter of containerd 2.4: it mounts one instead of downloading and
//! converting the layer (`docs/adr/0027`).
//!
//! An entry is written when its layer is whole, and goes when the layer has gone from the store and none of containerd's snapshots names it.
//! containerd finds an entry before it lists the snapshot, so an entry is hidden at one look and deleted at the next, or shown again.
//! The directory is all the state there is.

use std::collections::{BTreeSet, HashSet};
use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use containerd_client::services::v1::ListNamespacesRequest;
use containerd_client::services::v1::namespaces_client::NamespacesClient;
use containerd_client::services::v1::snapshots::ListSnapshotsRequest;
use containerd_client::services::v1::snapshots::snapshots_client::SnapshotsClient;
use d7y_image::{Codec, ImageUuid, layer_tree, open_unchanged, write_image_head};
use d7y_peer_engine::cache::CHECK_STORE_EVERY;
use d7y_store::{Store, StoredTask, free_bytes};
use d7y_types::Sha256Digest;
use tokio::task::spawn_blocking;

use crate::services::Services;
use d7y_peer_engine::is_named_by_diff_id;

/// While the store is as it was: what has failed is tried again, and containerd may have removed images.
const TEND_EVERY: Duration = Duration::from_secs(60);
/// For containerd to list all its snapshots.
const LIST_TIMEOUT: Duration = Duration::from_secs(30);
/// The label in which a snapshot has the path of its entry.
const ENTRY_LABEL: &str = "io.containerd.erofs.v1/blob.ref";
const ENTRY: &str = "erofs";
const HIDDEN: &str = "hidden";
const UNFINISHED: &str = "new";
/// The usual layer without files: the end of an archive and nothing else.
const EMPTY_TAR: [u8; 1024] = [0; 1024];

/// Never ends.
pub async fn keep(services: Arc<Services>, store: Arc<Store>) {
    let Some(containerd) = &services.config.erofs_cache.containerd else {
        return std::future::pending().await;
    };
    let directory = store.directory().join("erofs/sha256");
    let (mut tended, mut due) = (BTreeSet::new(), Instant::now());
    loop {
        let Candidates { state, names, whole } = Candidates::of(&store);
        if state != tended || Instant::now() >= due {
            let hidden = match sweep(&directory, names, containerd).await {
                Ok(hidden) => {
                    add_all(&services, &store, &directory, whole).await;
                    hidden
                }
                Err(error) => {
                    tracing::warn!("failed to clean up erofsCache, so no entries are added: {error:#}");
                    0
                }
            };
            (tended, due) = (state, Instant::now() + if hidden > 0 { Duration::ZERO } else { TEND_EVERY });
        }
        tokio::time::sleep(CHECK_STORE_EVERY).await;
    }
}

/// The layers of the store that may have an entry.
#[derive(Default)]
struct Candidates {
    /// Of each: its task, whether it is whole, and whether it yields to pods.
    state: BTreeSet<(Sha256Digest, bool, bool)>,
    /// Their diff ids, in hex.
    names: HashSet<String>,
    /// Weak, because an evicted layer keeps its room while anybody has it.
    whole: Vec<Weak<StoredTask>>,
}

impl Candidates {
    fn of(store: &Store) -> Self {
        let mut found = Self::default();
        for task in store.tasks().iter().filter(|task| is_named_by_diff_id(task.reference())) {
            let is_whole = task.readable().is_full();
            found.state.insert((task.digest(), is_whole, store.budget().yields_to_pods(task.digest())));
            found.names.insert(task.content_digest().to_hex());
            found.whole.extend(is_whole.then(|| Arc::downgrade(task)));
        }
        found
    }
}

async fn add_all(services: &Services, store: &Arc<Store>, directory: &Path, layers: Vec<Weak<StoredTask>>) {
    for task in layers {
        let Some(task) = task.upgrade().filter(|task| store.holds(task)) else { continue };
        let digest = task.digest();
        if let Err(error) = add(services, store, directory, task).await {
            tracing::warn!(layer = %digest, "failed to add a layer to erofsCache, so containerd will download it: {error:#}");
        }
    }
}

async fn add(services: &Services, store: &Arc<Store>, directory: &Path, task: Arc<StoredTask>) -> Result<()> {
    let name = task.content_digest().to_hex();
    let entry = directory.join(&name[..2]).join(&name).with_extension(ENTRY);
    // Every image that names its diff id has an entry, and nobody is asked for a proof.
    if tokio::fs::try_exists(&entry).await?
        || (services.engine.access.asks_for_tickets() && !services.engine.access.is_public(&task).await)
    {
        return Ok(());
    }
    let store = store.clone();
    spawn_blocking(move || {
        let written = write(&task, &entry, store.budget().floor_bytes(task.digest()));
        written.inspect_err(|_| drop(fs::remove_file(entry.with_extension(UNFINISHED))))
    })
    .await?
}

/// Checks each chunk once more: no scrub looks at an entry.
fn write(task: &StoredTask, entry: &Path, floor_bytes: u64) -> Result<()> {
    let index = open_unchanged(&task.signed_index()?)?;
    let tree = layer_tree(&index)?;
    if may_be_erofs(tree.node_count(), index.diff_id) {
        return Ok(());
    }
    let head = write_image_head(&tree, ImageUuid::derived(index.diff_id, index.diff_id, None))?;
    let stored = || index.chunks.iter().filter(|chunk| chunk.codec != Codec::Zero);
    let directory = entry.parent().context("the path of the erofsCache entry has no parent directory")?;
    fs::create_dir_all(directory)?;
    let needed = stored().map(|chunk| chunk.device_range().length).sum::<u64>() + floor_bytes;
    let is_free = |bytes| free_bytes(directory).is_none_or(|free| free >= bytes);
    ensure!(is_free(needed), "the disk has too little free space");
    let unfinished = entry.with_extension(UNFINISHED);
    let file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&unfinished)?;
    let (start, mut data) = (head.len() as u64, Vec::new());
    file.write_all_at(&head, 0)?;
    file.set_len(start + index.device_bytes())?;
    for chunk in stored() {
        ensure!(is_free(floor_bytes), "other writers have taken the disk's free space");
        let range = chunk.device_range();
        data.resize(range.length as usize, 0);
        task.read_device(&mut data, range.offset)?;
        ensure!(blake3::hash(&data) == chunk.hash.0, "the chunk at byte {} is damaged", range.offset);
        file.write_all_at(&data, start + range.offset)?;
    }
    file.sync_all()?;
    Ok(fs::rename(&unfinished, entry)?)
}

/// True for a tar whose diff id may be that of a native EROFS layer, which its entry would hide. Such a layer begins with 1024 zeros, so anybody
/// can push it as a tar of nothing but the root. Tar headers in their place change the diff id: only who makes a layer can put them there.
fn may_be_erofs(nodes: usize, diff_id: Sha256Digest) -> bool {
    nodes == 1 && diff_id != Sha256Digest::of(&EMPTY_TAR)
}

/// Takes each file that is no entry of one of these diff ids a step further. Says how many are hidden now.
async fn sweep(directory: &Path, mut wanted: HashSet<String>, containerd: &Path) -> Result<usize> {
    let directory = directory.to_owned();
    let mut files = spawn_blocking(move || files_below(&directory)).await??;
    files.retain(|file| !matches!(parts(file), (name, ENTRY) if wanted.contains(name)));
    if files.is_empty() {
        return Ok(0);
    }
    let named = tokio::time::timeout(LIST_TIMEOUT, named_by_snapshots(containerd)).await;
    let named = named.map_err(anyhow::Error::from).flatten();
    wanted.extend(named.context("failed to list containerd's erofs snapshots; check erofsCache.containerd")?);
    spawn_blocking(move || {
        let mut hidden = 0;
        for file in files {
            let (name, state) = parts(&file);
            match (state, wanted.contains(name)) {
                (ENTRY, true) => {}
                (ENTRY, false) => {
                    fs::rename(&file, file.with_extension(HIDDEN))?;
                    hidden += 1;
                }
                (HIDDEN, true) => fs::rename(&file, file.with_extension(ENTRY))?,
                _ => fs::remove_file(&file)?,
            }
        }
        Ok(hidden)
    })
    .await?
}

/// The diff ids of the entries that are in use, in whatever namespace.
async fn named_by_snapshots(containerd: &Path) -> Result<Vec<String>> {
    let (channel, mut named) = (containerd_client::connect(containerd).await?, Vec::new());
    let namespaces = NamespacesClient::new(channel.clone()).list(ListNamespacesRequest::default()).await?;
    for namespace in namespaces.into_inner().namespaces {
        let mut list =
            tonic::Request::new(ListSnapshotsRequest { snapshotter: "erofs".into(), filters: Vec::new() });
        list.metadata_mut().insert("containerd-namespace", namespace.name.parse()?);
        let mut pages = SnapshotsClient::new(channel.clone()).list(list).await?.into_inner();
        while let Some(page) = pages.message().await? {
            let entries = page.info.iter().filter_map(|snapshot| snapshot.labels.get(ENTRY_LABEL));
            named.extend(entries.map(|entry| parts(Path::new(entry)).0.to_owned()));
        }
    }
    Ok(named)
}

/// The diff id of a file, in hex, and its state.
fn parts(file: &Path) -> (&str, &str) {
    file.file_name().and_then(|name| name.to_str()?.split_once('.')).unwrap_or_default()
}

fn files_below(directory: &Path) -> io::Result<Vec<PathBuf>> {
    fs::create_dir_all(directory)?;
    let mut files = Vec::new();
    for shard in fs::read_dir(directory)? {
        for file in fs::read_dir(shard?.path())? {
            files.push(file?.path());
        }
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_tars_without_files_only_the_usual_one_gets_an_entry() {
        let usual = "sha256:5f70bf18a086007016e948b04aed3b82103a36bea41755b6cddfaf10ace3c6ef";
        assert!(!may_be_erofs(1, usual.parse().unwrap()));
        assert!(may_be_erofs(1, Sha256Digest([7; 32])));
        assert!(!may_be_erofs(2, Sha256Digest([7; 32])));
    }
}
