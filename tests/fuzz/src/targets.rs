//! One function per target: it panics when something that has to hold does not.

use std::path::PathBuf;
use std::sync::LazyLock;

use d7y_image::{CHUNK_RECORD_BYTES, Chunk, Codec, LayerIndex, read_bootstrap, write_bootstrap};
use d7y_types::Compression;
use prost::Message;
use tokio::runtime::{Builder, Runtime};

use crate::fixture::sha256;
use crate::foreign;
use crate::gossip;
use crate::layer::{self, Names};
use crate::seeds::{self, Seeds};

/// A parser, or some that read the same kind of text.
pub struct Target {
    pub name: &'static str,
    pub seeds: fn() -> Seeds,
    pub run: fn(&[u8]),
}

/// As `cargo xtask fuzz` lists them.
#[rustfmt::skip]
pub const TARGETS: &[Target] = &[
    Target { name: "tar", seeds: seeds::tar, run: tar },
    Target { name: "inflate", seeds: d7y_image::fuzzing::inflate_seeds, run: d7y_image::fuzzing::inflate },
    Target { name: "bootstrap", seeds: seeds::bootstrap, run: bootstrap },
    Target { name: "index", seeds: seeds::index, run: index },
    Target { name: "rebuild", seeds: seeds::rebuild, run: rebuild },
    Target { name: "chunk", seeds: seeds::chunk, run: chunk },
    Target { name: "rafs", seeds: foreign::rafs_seeds, run: foreign::rafs },
    Target { name: "nydus-v3", seeds: foreign::nydus_v3_seeds, run: foreign::nydus_v3 },
    Target { name: "ztoc", seeds: foreign::ztoc_seeds, run: foreign::ztoc },
    Target { name: "toc", seeds: foreign::toc_seeds, run: foreign::toc },
    Target { name: "erofs", seeds: foreign::erofs_seeds, run: foreign::erofs },
    Target { name: "layer-file", seeds: foreign::layer_file_seeds, run: foreign::layer_file },
    Target { name: "recipe", seeds: foreign::recipe_seeds, run: foreign::recipe },
    Target { name: "transfer", seeds: seeds::transfer, run: transfer },
    Target { name: "gossip", seeds: gossip::seeds, run: gossip::run },
    Target { name: "local", seeds: seeds::local, run: local },
    Target { name: "challenge", seeds: seeds::challenge, run: d7y_origin::fuzzing::challenge },
    Target { name: "docker-config", seeds: seeds::docker_config, run: d7y_origin::fuzzing::docker_config },
    Target { name: "image-document", seeds: seeds::image_document, run: image_document },
    Target { name: "image-name", seeds: seeds::image_name, run: d7y_origin::fuzzing::image_name },
    Target { name: "reply-head", seeds: seeds::reply_head, run: d7y_origin::fuzzing::reply },
    Target { name: "hosts-toml", seeds: seeds::hosts_toml, run: hosts_toml },
    Target { name: "fuse", seeds: seeds::fuse, run: d7y_fuse::fuzzing::request },
    Target { name: "scheduler", seeds: seeds::scheduler, run: scheduler },
    Target { name: "manager", seeds: seeds::manager, run: manager },
    Target { name: "trace", seeds: seeds::trace, run: d7y_peer::fuzzing::trace },
    Target { name: "mirror", seeds: seeds::mirror, run: mirror },
    Target { name: "proxy", seeds: seeds::proxy, run: proxy },
    Target { name: "s3", seeds: seeds::s3, run: s3 },
    Target { name: "filter", seeds: seeds::filter, run: filter },
    Target { name: "config", seeds: seeds::config, run: config },
];

const CHOICE: &str = "D7Y_FUZZ_TARGET";

/// The target that this process is for.
pub fn chosen() -> &'static Target {
    static CHOSEN: LazyLock<&Target> = LazyLock::new(|| {
        let name = std::env::var(CHOICE).unwrap_or_default();
        let found = TARGETS.iter().find(|target| target.name == name);
        found.unwrap_or_else(|| panic!("{CHOICE}={name} names no target"))
    });
    &CHOSEN
}

impl Target {
    /// Puts the seeds into the corpus, which is the first directory on the command line.
    pub fn write_seeds(&self) {
        let corpus = std::env::args_os().skip(1).map(PathBuf::from).find(|path| path.is_dir());
        let Some(corpus) = corpus else { return };
        for seed in (self.seeds)() {
            let path = corpus.join(sha256(&seed).to_hex());
            if let Err(error) = std::fs::write(&path, seed) {
                eprintln!("cannot write the seed {}: {error}", path.display());
            }
        }
    }
}

/// The flag in the superblock that says that it has a checksum, which mutation cannot guess.
const CHECKSUM_FLAG_AT: usize = 1024 + 8;
/// What a socket's buffer takes at once.
const MAX_LOCAL_BYTES: usize = 64 << 10;

/// The first byte says how the rest is compressed.
fn tar(data: &[u8]) {
    let Some((first, blob)) = data.split_first() else { return };
    match first % 4 {
        0 => layer::build(blob, Compression::Gzip),
        1 => layer::build(blob, Compression::Zstd),
        2 => build_readable(blob),
        _ => build_readable(&layer::repaired(blob)),
    }
}

/// Building starts threads: what the reader refuses is refused without them.
fn build_readable(archive: &[u8]) {
    if layer::read(archive).is_ok() {
        layer::build(archive, Compression::None);
    }
}

fn bootstrap(data: &[u8]) {
    emit_again(data);
    let mut without_checksum = data.to_vec();
    if let Some(flags) = without_checksum.get_mut(CHECKSUM_FLAG_AT) {
        *flags &= !1;
        emit_again(&without_checksum);
    }
}

/// What was read and written again is read as the same, and written as the same.
fn emit_again(image: &[u8]) {
    let Ok(tree) = read_bootstrap(image) else { return };
    let Ok(first) = write_bootstrap(&tree) else { return };
    let again = read_bootstrap(&first.bytes).expect("what the writer writes can be read");
    assert_eq!(Names::of(&tree), Names::of(&again));
    let second = write_bootstrap(&again).expect("what was written once can be written again");
    assert!(first.bytes == second.bytes, "the second writing differs");
}

fn index(data: &[u8]) {
    let Ok(index) = LayerIndex::decode(data) else { return };
    assert_eq!(
        LayerIndex::decode(&layer::signed(&index)).expect("what was decoded can be decoded again"),
        index
    );
    let _ = d7y_image::layer_tree(&index);
    let _ = LayerIndex::spans_in(data);
    let device = index.device_bytes();
    for (n, chunk) in index.chunks.iter().enumerate() {
        let range = chunk.device_range();
        assert!(range.end() <= device && index.chunks_in(range) == (n..n + 1));
    }
}

/// The first byte says from which checkpoint of a layer that is known; the rest is what its registry sends from there on.
fn rebuild(data: &[u8]) {
    let Some((first, blob)) = data.split_first() else { return };
    let (layer, from) = layer::checkpoint(usize::from(*first));
    layer::rebuild(layer, from, blob);
}

/// Records, then the frame of the last one: what a peer sends of a layer that it is still reading.
fn chunk(data: &[u8]) {
    let (records, frame) = data.as_chunks::<CHUNK_RECORD_BYTES>();
    let mut last = None;
    for record in records {
        let Some(chunk) = Chunk::decode(record, last.as_ref()) else { break };
        assert_eq!(chunk.encode(), *record);
        last = Some(chunk);
    }
    let Some(chunk) = last else { return };
    for frame in [frame, &data[CHUNK_RECORD_BYTES..]] {
        let fitting = Chunk { frame_bytes: frame.len() as u32, ..chunk };
        for chunk in [chunk, fitting] {
            if let Ok(decoded) = d7y_store::decode_chunk(&chunk, frame) {
                let hash = *blake3::hash(&decoded).as_bytes();
                assert!(decoded.is_empty() && chunk.codec == Codec::Zero || hash == chunk.hash.0);
            }
        }
    }
}

fn transfer(data: &[u8]) {
    d7y_transfer::fuzzing::requests(data);
    d7y_transfer::fuzzing::answers(data);
    d7y_transfer::fuzzing::opening(data);
}

fn local(data: &[u8]) {
    thread_local! {
        static RUNTIME: Runtime = Builder::new_current_thread().enable_io().build().expect("descriptors for a runtime");
    }
    let data = &data[..data.len().min(MAX_LOCAL_BYTES)];
    RUNTIME.with(|runtime| {
        runtime.block_on(d7y_peer_client::fuzzing::frames(data)).expect("descriptors for a socket");
    });
}

/// Each of the two readers has its own.
fn image_document(data: &[u8]) {
    d7y_origin::fuzzing::image_document(data);
    d7y_snapshotter::fuzzing::image_document(data);
}

/// The first byte says whose message the rest is.
fn scheduler(data: &[u8]) {
    let Some((first, message)) = data.split_first() else { return };
    match first % 2 {
        0 => drop(Message::decode(message).map(d7y_scheduler::fuzzing::peer_message)),
        _ => drop(Message::decode(message).map(d7y_scheduler::fuzzing::preheat)),
    }
}

/// The first byte says what the rest is.
fn manager(data: &[u8]) {
    let Some((first, message)) = data.split_first() else { return };
    match first % 3 {
        0 => drop(Message::decode(message).map(d7y_manager::fuzzing::peers)),
        1 => d7y_manager::fuzzing::job(message),
        _ => d7y_manager::fuzzing::settings(message),
    }
}

fn mirror(data: &[u8]) {
    let _ = std::str::from_utf8(data).map(d7y_peer::fuzzing::asked_of_mirror);
}

fn proxy(data: &[u8]) {
    let _ = std::str::from_utf8(data).map(d7y_peer::fuzzing::asked_of_proxy);
}

fn s3(data: &[u8]) {
    let runtime = Builder::new_current_thread().enable_time().build().expect("a runtime");
    runtime.block_on(d7y_peer::fuzzing::asked_of_s3(&String::from_utf8_lossy(data)));
}

fn filter(data: &[u8]) {
    let _ = std::str::from_utf8(data).map(d7y_snapshotter::fuzzing::filter);
}

fn hosts_toml(data: &[u8]) {
    let _ = std::str::from_utf8(data).map(d7y_origin::fuzzing::hosts);
}

/// The scheduler's has every kind of value but one, and names no files that would be read.
fn config(data: &[u8]) {
    let exercise = d7y_chassis::config::exercise::<d7y_scheduler::Config>;
    let _ = std::str::from_utf8(data).map(|text| exercise(d7y_scheduler::DAEMON.name, text));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_target_bears_its_seeds() {
        for target in TARGETS {
            let seeds = (target.seeds)();
            assert!(!seeds.is_empty(), "{}", target.name);
            seeds.iter().for_each(|seed| (target.run)(seed));
        }
    }
}
