//! Reads an image's access trace into the page cache of its mounts while a container starts (`docs/adr/0054`).
//!
//! The container then finds its pages without a request to FUSE or the disk, and another core does that work. [`prefetch`] follows the
//! trace as its chunks arrive, and never requests one. The calls are made by a child process that runs [`serve`]: a thread that waits for
//! its own process's FUSE server cannot be killed, and would keep the next snapshotter from starting.

use std::cell::OnceCell;
use std::collections::{HashMap, HashSet};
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
use d7y_image::{NodeId, NodeKind, read_bootstrap};
use d7y_proto::local::TraceRun;
use d7y_types::{ByteRange, Sha256Digest};
use parking_lot::Mutex;
use rustix::fs::{Advice, OFlags, fadvise};

use super::device::Device;
use super::lookups;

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
/// The memory for the paths of one layer's traced files.
const MAX_PATH_BYTES: usize = 8 << 20;

/// A layer as a container has it mounted.
pub struct MountedLayer {
    pub(super) path: PathBuf,
    pub(super) bootstrap: PathBuf,
    pub(super) device: Arc<Device>,
}

pub type Mounts = HashMap<Sha256Digest, MountedLayer>;

/// Regular files of a layer, sorted by their place on its device.
type Files = Vec<(ByteRange, PathBuf)>;

/// The traced ranges of the layers' devices, in order, and the files in them.
struct Traced<'a> {
    layers: &'a Mounts,
    steps: Vec<(Sha256Digest, ByteRange)>,
    /// A layer's tree is decoded when its first range is needed.
    files: HashMap<Sha256Digest, OnceCell<Files>>,
}

impl Traced<'_> {
    fn parts(&self, task: Sha256Digest, range: ByteRange) -> impl Iterator<Item = (&Path, ByteRange)> {
        let traced = self.steps.iter().filter(|(of, _)| *of == task).map(|(_, range)| *range);
        let list = || files_of(&self.layers[&task], traced.collect()).unwrap_or_default();
        parts_in(self.files[&task].get_or_init(list), range)
    }

    /// The directories of the files, each once and relative to the root.
    fn directories(&self) -> Vec<PathBuf> {
        let all = self.steps.iter().flat_map(|&(task, range)| {
            let root = &self.layers[&task].path;
            self.parts(task, range).filter_map(move |(path, _)| path.strip_prefix(root).ok()?.parent())
        });
        let mut seen = HashSet::new();
        all.filter(|path| seen.insert(*path)).map(Path::to_owned).collect()
    }
}

/// Blocks until the trace is read or `is_wanted` returns false, and returns the bytes that were read. With the container's `upper`
/// directory, it also starts the [`lookups`] in the traced files' directories.
pub fn prefetch(
    layers: &Mounts,
    runs: &[TraceRun],
    upper: Option<PathBuf>,
    is_wanted: impl Fn() -> bool,
) -> io::Result<u64> {
    let files = layers.keys().map(|task| (*task, OnceCell::new())).collect();
    let traced = Traced { layers, steps: steps_of(layers, runs), files };
    if let Some(upper) = upper {
        lookups::start(upper, traced.directories());
    }
    let mut command = Command::new("/proc/self/exe");
    let mut child = command.arg0(CHILD_NAME).stdin(Stdio::piped()).stdout(Stdio::null()).spawn()?;
    let (deadline, out) =
        (Instant::now() + LONGEST, BufWriter::new(child.stdin.take().expect("it is piped")));
    let sent = send(&traced, out, || Instant::now() < deadline && is_wanted());
    child.wait()?;
    sent
}

fn send(traced: &Traced<'_>, mut out: impl Write, goes_on: impl Fn() -> bool) -> io::Result<u64> {
    let mut bytes = 0;
    for &(task, range) in &traced.steps {
        // Before the wait, so that the tree is decoded while the chunks arrive.
        let parts = traced.parts(task, range);
        while traced.layers[&task].device.missing(range)?.is_some() && goes_on() {
            out.flush()?;
            std::thread::sleep(CHECK_EVERY);
        }
        if !goes_on() {
            break;
        }
        bytes += range.length;
        for (path, part) in parts {
            let numbers = [part.offset, part.length].map(u64::to_ne_bytes);
            out.write_all(&[numbers.as_flattened(), path.as_os_str().as_bytes(), b"\0"].concat())?;
        }
    }
    out.flush().map(|()| bytes)
}

/// The ranges of the mounted layers' devices that the trace names, up to [`MAX_BYTES`].
fn steps_of(layers: &Mounts, runs: &[TraceRun]) -> Vec<(Sha256Digest, ByteRange)> {
    let known = runs
        .iter()
        .filter_map(|run| Some((run, layers.get_key_value(&Sha256Digest(run.layer[..].try_into().ok()?))?)));
    let steps = known.flat_map(|(run, (task, MountedLayer { device, .. }))| {
        let end = run.first_chunk.saturating_add(run.chunks).min(device.chunks());
        let firsts = (run.first_chunk..end).step_by(STEP_CHUNKS as usize);
        firsts.map(move |first| (*task, device.bytes_of(first..end.min(first + STEP_CHUNKS))))
    });
    let mut bytes = 0;
    let fits = |(_, range): &(_, ByteRange)| {
        bytes += range.length;
        bytes <= MAX_BYTES
    };
    steps.take_while(fits).collect()
}

/// The files that overlap the `traced` ranges, as far as [`MAX_PATH_BYTES`] allows.
fn files_of(layer: &MountedLayer, mut traced: Vec<ByteRange>) -> Option<Files> {
    // One layer's tree is in memory at a time.
    static DECODING: Mutex<()> = Mutex::new(());
    let _decoding = DECODING.lock();
    let tree = read_bootstrap(&std::fs::read(&layer.bootstrap).ok()?).ok()?;
    traced.sort_unstable_by_key(|range| range.end());
    let (mut files, mut kept_bytes, mut path) = (Files::new(), 0, Vec::new());
    let mut left = vec![(0, layer.path.as_os_str().as_bytes(), NodeId::ROOT)];
    while let Some((parent_bytes, name, id)) = left.pop().filter(|_| kept_bytes < MAX_PATH_BYTES) {
        path.truncate(parent_bytes);
        path.extend_from_slice(name);
        if let NodeKind::Regular { device_offset, size: size @ 1.. } = tree.node(id).kind
            && let Some(next) = traced.get(traced.partition_point(|range| range.end() <= device_offset))
            && next.offset < device_offset + size
        {
            kept_bytes += path.len() + size_of::<(ByteRange, PathBuf)>();
            files.push((ByteRange::new(device_offset, size), OsStr::from_bytes(&path).into()));
        }
        path.push(b'/');
        left.extend(tree.children(id).into_iter().flatten().map(|(name, id)| (path.len(), &name[..], *id)));
    }
    files.sort_unstable_by_key(|(range, _)| range.offset);
    Some(files)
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
