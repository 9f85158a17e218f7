//! Reads an image's access trace into the page cache of its mounts while a container starts (`docs/adr/0054`).
//!
//! The container then finds its pages without a request to FUSE or the disk, and another core does that work. [`prefetch`] follows the
//! trace as its chunks arrive, and never requests one. The calls are made by a child process that runs [`serve`]: a thread that waits for
//! its own process's FUSE server cannot be killed, and would keep the next snapshotter from starting.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::OpenOptions;
use std::io::{self, BufRead, BufWriter, Write};
use std::num::NonZeroU64;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use d7y_fuse::mounts::LAZY_READ_AHEAD_KB;
use d7y_image::{NodeId, NodeKind, Tree, read_bootstrap};
use d7y_proto::local::TraceRun;
use d7y_types::{ByteRange, Sha256Digest};
use rustix::fs::{Advice, OFlags, fadvise};

use super::device::Device;

/// The name under which the snapshotter's program runs [`serve`].
pub const CHILD_NAME: &str = "d7y-page-cache";
/// The kernel reads no more for one advice than the mount's read-ahead.
const ADVICE_BYTES: u64 = (LAZY_READ_AHEAD_KB as u64) << 10;
/// The chunks that are awaited together.
const STEP_CHUNKS: u32 = 8;
/// The peer announces chunks only in a file, which is checked at this interval.
const CHECK_EVERY: Duration = Duration::from_millis(5);
/// After this time the start is over, or the link is so slow that the page cache gains nothing.
const LONGEST: Duration = Duration::from_secs(30);
/// The most that is read for one start. Any member of the cluster can publish a trace.
const MAX_BYTES: u64 = 4 << 30;

/// A layer as a container has it mounted.
pub struct MountedLayer {
    pub path: PathBuf,
    pub bootstrap: PathBuf,
    pub device: Arc<Device>,
}

/// The regular files of a layer, sorted by their place on its device.
type Files = Vec<(ByteRange, PathBuf)>;

/// Blocks until the trace is read, and returns its bytes.
pub fn prefetch(layers: &HashMap<Sha256Digest, MountedLayer>, runs: &[TraceRun]) -> io::Result<u64> {
    let mut command = Command::new("/proc/self/exe");
    let mut child = command.arg0(CHILD_NAME).stdin(Stdio::piped()).stdout(Stdio::null()).spawn()?;
    let sent = send(layers, runs, BufWriter::new(child.stdin.take().expect("it is piped")));
    child.wait()?;
    sent
}

fn send(
    layers: &HashMap<Sha256Digest, MountedLayer>,
    runs: &[TraceRun],
    mut out: impl Write,
) -> io::Result<u64> {
    let (deadline, mut files, mut bytes) = (Instant::now() + LONGEST, HashMap::new(), 0);
    for run in runs {
        let Ok(task) = run.layer[..].try_into().map(Sha256Digest) else { continue };
        let Some(layer) = layers.get(&task) else { continue };
        let files: &Files = files.entry(task).or_insert_with(|| files_of(layer).unwrap_or_default());
        let end = run.first_chunk.saturating_add(run.chunks).min(layer.device.chunks());
        for first in (run.first_chunk..end).step_by(STEP_CHUNKS as usize) {
            let range = layer.device.bytes_of(first..end.min(first + STEP_CHUNKS));
            while layer.device.missing(range)?.is_some() && Instant::now() < deadline {
                out.flush()?;
                std::thread::sleep(CHECK_EVERY);
            }
            if bytes + range.length > MAX_BYTES || Instant::now() >= deadline {
                return out.flush().map(|()| bytes);
            }
            bytes += range.length;
            for (path, part) in parts_in(files, range) {
                let numbers = [part.offset, part.length].map(u64::to_ne_bytes);
                out.write_all(&[numbers.as_flattened(), path.as_os_str().as_bytes(), b"\0"].concat())?;
            }
        }
    }
    out.flush().map(|()| bytes)
}

fn files_of(layer: &MountedLayer) -> Option<Files> {
    let tree = read_bootstrap(&std::fs::read(&layer.bootstrap).ok()?).ok()?;
    Some(files_in(&tree, &layer.path))
}

fn files_in(tree: &Tree, root: &Path) -> Files {
    let (mut files, mut directories) = (Files::new(), vec![(NodeId::ROOT, root.to_owned())]);
    while let Some((directory, path)) = directories.pop() {
        for (name, id) in tree.children(directory).into_iter().flatten() {
            let path = path.join(OsStr::from_bytes(name));
            match tree.node(*id).kind {
                NodeKind::Directory { .. } => directories.push((*id, path)),
                NodeKind::Regular { device_offset, size: size @ 1.. } => {
                    files.push((ByteRange::new(device_offset, size), path))
                }
                _ => {}
            }
        }
    }
    files.sort_unstable_by_key(|(range, _)| range.offset);
    files
}

/// The parts of files in a range of the device, each counted from the beginning of its file.
fn parts_in(files: &Files, range: ByteRange) -> impl Iterator<Item = (&Path, ByteRange)> {
    let first = files.partition_point(|(file, _)| file.end() <= range.offset);
    let within = files[first..].iter().take_while(move |(file, _)| file.offset < range.end());
    within.filter_map(move |(file, path)| {
        let (start, end) = (file.offset.max(range.offset), file.end().min(range.end()));
        Some((&**path, ByteRange::new(start - file.offset, end.checked_sub(start)?)))
    })
}

/// The child's work. Returns at the end of its input.
pub fn serve(mut input: impl BufRead) -> io::Result<()> {
    let mut numbers = [[0; 8]; 2];
    while !input.fill_buf()?.is_empty() {
        let mut path = Vec::new();
        input.read_exact(numbers.as_flattened_mut())?;
        input.read_until(0, &mut path)?;
        if path.pop() == Some(0) {
            let [offset, length] = numbers.map(u64::from_ne_bytes);
            // The container reads what cannot be read now.
            let _ = advise(OsStr::from_bytes(&path).as_ref(), ByteRange::new(offset, length));
        }
    }
    Ok(())
}

fn advise(path: &Path, part: ByteRange) -> io::Result<()> {
    let file = OpenOptions::new().read(true).custom_flags(OFlags::NOFOLLOW.bits() as i32).open(path)?;
    (part.offset..part.end()).step_by(ADVICE_BYTES as usize).try_for_each(|offset| {
        let length = NonZeroU64::new(ADVICE_BYTES.min(part.end() - offset));
        Ok(fadvise(&file, offset, length, Advice::WillNeed)?)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_of_the_device_is_cut_at_the_borders_of_files() {
        let range = ByteRange::new;
        let files = [(range(0, 10), "a"), (range(4096, 9000), "b"), (range(16384, 1), "c")];
        let files: Files = files.map(|(range, path)| (range, path.into())).into();
        for (asked, expected) in [
            (range(0, 8192), &[("a", 0, 10), ("b", 0, 4096)][..]),
            (range(8192, 4096), &[("b", 4096, 4096)]),
            (range(12288, 65536), &[("b", 8192, 808), ("c", 0, 1)]),
            (range(20480, 4096), &[]),
        ] {
            let parts = parts_in(&files, asked);
            let parts = parts.map(|(path, part)| (path.to_str().unwrap(), part.offset, part.length));
            assert_eq!(parts.collect::<Vec<_>>(), expected);
        }
    }
}
