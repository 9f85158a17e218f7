//! `d7y cache push|pull`: directories that one node makes and all want, such as compiled kernels (`docs/reference/formats/cache.md`).
//!
//! A directory is an artifact in a registry, which says who may write and read it; its layers come through the swarm.
//! The manifest has an empty config of type `application/vnd.d7y.cache.config.v1+json`. Each layer is a zstd tar of regular files with
//! mode and time, sorted by path.
//! The files are split into layers of 4 MiB on average, or more in a directory over 800 MiB. The boundaries depend on the files' paths
//! and sizes, so adding a file usually changes only one layer.

use std::fs::{self, File};
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result, ensure};
use d7y_command::table::amount;
use d7y_origin::image::{ImageName, TITLE, Version};
use rustix::fs::{Mode, OFlags, ResolveFlags};
use serde_json::json;

use crate::node_peer::NodePeer;
use crate::source::artifact::CACHE_LAYER;
use crate::{get, source};

const CONFIG: &str = "application/vnd.d7y.cache.config.v1+json";
/// The mean size of a layer; more in a directory that would have over [`LAYERS`] then.
const LAYER_BYTES: u64 = 4 << 20;
const LAYERS: u64 = 200;
/// A layer is pushed from memory. Weights belong into a ModelPack.
const MAX_FILE_BYTES: u64 = 256 << 20;
const MAX_BYTES: u64 = 8 << 30;
/// A file's header and padding in a tar.
const ENTRY_BYTES: u64 = 1024;

#[derive(clap::Args, Debug)]
pub struct Args {
    directory: PathBuf,
    /// Registry reference of the cache, such as registry.example/caches/triton:h100-torch2.9
    #[arg(long, value_name = "REFERENCE")]
    key: ImageName,
}

/// A path below the directory, and its size in a tar.
type Entry = (PathBuf, u64);

pub async fn pull(args: &Args, peer: &NodePeer) -> Result<ExitCode> {
    get::run(&get::Args::of(&format!("oci://{}", args.key), &args.directory, peer)?).await
}

pub async fn push(Args { directory, key }: &Args, peer: &NodePeer) -> Result<ExitCode> {
    ensure!(
        matches!(key.version, Version::Tag(_)),
        "cannot push to a digest; give a tag, and the digest is printed after the push"
    );
    let entries = entries(directory).with_context(|| format!("cannot push {}", directory.display()))?;
    let origin = source::origin(&peer.config()?)?;
    let (publisher, not_pushed) = (origin.publisher(), || format!("cannot push to {key}"));
    let (mut descriptors, mut all, mut new) = (Vec::new(), 0, 0);
    for (number, layer) in layers(&entries).enumerate() {
        let (blob, was_there) =
            publisher.push_missing(key, pack(directory, layer)?).await.with_context(not_pushed)?;
        (all, new) = (all + blob.bytes, new + if was_there { 0 } else { blob.bytes });
        let annotations = json!({ TITLE: format!("{number}.tar.zst") });
        descriptors.push(json!({ "mediaType": CACHE_LAYER, "digest": blob.digest, "size": blob.bytes, "annotations": annotations }));
    }
    let digest =
        publisher.push_manifest(key, CONFIG, "{}".into(), descriptors).await.with_context(not_pushed)?;
    eprintln!("{key}: {} files in {}, of which {} were new", entries.len(), amount(all), amount(new));
    println!("{}", ImageName { version: Version::Digest(digest), ..key.clone() });
    Ok(ExitCode::SUCCESS)
}

/// Sorted.
fn entries(top: &Path) -> Result<Vec<Entry>> {
    let (mut entries, mut directories, mut all) = (Vec::new(), vec![PathBuf::new()], 0);
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(top.join(&directory))? {
            let entry = entry?;
            let (path, about) = (directory.join(entry.file_name()), entry.metadata()?);
            if about.is_dir() {
                directories.push(path);
            } else if about.is_file() {
                all += about.len() + ENTRY_BYTES;
                ensure!(
                    about.len() <= MAX_FILE_BYTES && all <= MAX_BYTES,
                    "{path:?} exceeds the size limit of 256 MiB per file or 8 GiB in total"
                );
                entries.push((path, about.len() + ENTRY_BYTES));
            } else {
                eprintln!("d7y: skipping {path:?}, which is not a regular file");
            }
        }
    }
    ensure!(!entries.is_empty(), "the directory contains no files");
    entries.sort();
    Ok(entries)
}

/// A file's own path and size say whether a layer ends with it, so one that is added leaves all other layers as they were.
fn layers(entries: &[Entry]) -> impl Iterator<Item = &[Entry]> {
    let mean =
        (entries.iter().map(|(_, bytes)| bytes).sum::<u64>() / LAYERS).next_power_of_two().max(LAYER_BYTES);
    entries.split_inclusive(move |(path, bytes)| {
        let hash = blake3::hash(path.as_os_str().as_bytes());
        u64::from_le_bytes(*hash.as_bytes().first_chunk().expect("32 bytes are more than 8")) % mean < *bytes
    })
}

fn pack(top: &Path, entries: &[Entry]) -> Result<Vec<u8>> {
    let (top, flags) = (File::open(top)?, OFlags::NONBLOCK | OFlags::CLOEXEC);
    let mut tar = tar::Builder::new(zstd::Encoder::new(Vec::new(), zstd::DEFAULT_COMPRESSION_LEVEL)?);
    for (path, bytes) in entries {
        // The directory may be a container's, which could put a link to the host's secrets there by now.
        let file = rustix::fs::openat2(&top, path, flags, Mode::empty(), ResolveFlags::NO_SYMLINKS);
        let file = File::from(file.with_context(|| format!("cannot read {path:?}"))?);
        let (before, bytes, mut header) = (file.metadata()?, bytes - ENTRY_BYTES, tar::Header::new_gnu());
        header.set_size(bytes);
        header.set_mode(before.mode() & 0o777);
        header.set_mtime(before.mtime().try_into().unwrap_or_default());
        tar.append_data(&mut header, path, (&file).take(bytes))?;
        let after = file.metadata()?;
        ensure!(
            (after.len(), after.modified()?) == (bytes, before.modified()?),
            "{path:?} changed during the push; push again when it is no longer being written"
        );
    }
    Ok(tar.into_inner()?.finish()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_file_changes_one_layer_and_no_directory_has_too_many() {
        let files = |bytes| {
            (0..10_000).map(|number| (format!("{number:05}/kernel").into(), bytes)).collect::<Vec<Entry>>()
        };
        let (before, mut after) = (files(30_000), files(30_000));
        after.insert(5, ("00004a".into(), 30_000));
        let known: Vec<_> = layers(&before).collect();
        assert!(known.len() > 50);
        assert_eq!(layers(&after).filter(|layer| !known.contains(layer)).count(), 1);
        assert!(layers(&files(MAX_BYTES / 10_000)).count() < 300);
    }
}
