//! Ways to read a tree.

use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

/// What a round repeats its reads for, so that a timer's grain does not show.
const ROUND: Duration = Duration::from_millis(400);

/// Files from this size on are large.
const LARGE: u64 = 1 << 20;

/// Random reads per look at the clock.
const BATCH: u32 = 1000;

/// The large files of a tree, relative to its root.
#[derive(Debug, Default)]
pub struct Files {
    large: Vec<PathBuf>,
}

impl Files {
    pub fn large(&self) -> &[PathBuf] {
        &self.large
    }

    /// # Errors
    /// A directory cannot be listed.
    pub fn list(root: &Path) -> Result<Self> {
        let mut files = Self::default();
        walk(root, &mut |path, meta| {
            let relative = path.strip_prefix(root).expect("walked from the root").to_path_buf();
            if meta.is_file() && meta.len() >= LARGE {
                files.large.push(relative);
            }
        })?;
        // Directory order differs between file systems; what is read must not.
        files.large.sort();
        Ok(files)
    }
}

/// Reads every file of a tree once, as `tar` would; returns the bytes.
///
/// # Errors
/// Something cannot be read.
pub fn read_all(root: &Path) -> Result<u64> {
    let mut paths = Vec::new();
    walk(root, &mut |path, meta| {
        if meta.is_file() {
            paths.push(path.to_path_buf());
        }
    })?;
    read_files(Path::new("/"), &paths)
}

/// Work per second, repeated until it fills a round.
fn repeated(mut work: impl FnMut() -> Result<f64>) -> Result<f64> {
    let (start, mut done) = (Instant::now(), 0.0);
    while start.elapsed() < ROUND {
        done += work()?;
    }
    Ok(done / start.elapsed().as_secs_f64())
}

fn read_files(root: &Path, files: &[PathBuf]) -> Result<u64> {
    let mut buffer = vec![0; 1 << 20];
    let mut bytes = 0;
    for path in files {
        let path = root.join(path);
        let mut file = File::open(&path).with_context(|| format!("cannot open {}", path.display()))?;
        loop {
            let length = file.read(&mut buffer).with_context(|| format!("cannot read {}", path.display()))?;
            if length == 0 {
                break;
            }
            bytes += length as u64;
        }
    }
    Ok(bytes)
}

/// The reads of one reader.
#[derive(Clone, Copy, Debug)]
pub struct Reads {
    /// Of each, at most 1 MiB; they begin at its multiples.
    pub bytes: u64,
    /// Decides where.
    pub seed: u64,
}

/// Thousands of reads per second at random places of the large files.
///
/// # Errors
/// Something cannot be read.
pub fn random(root: &Path, files: &Files, Reads { bytes, seed }: Reads) -> Result<f64> {
    let open = |path: &PathBuf| {
        let file = File::open(root.join(path))?;
        let places = file.metadata()?.len() / bytes;
        Ok((file, places))
    };
    let files = files.large.iter().map(open).collect::<Result<Vec<_>>>()?;
    let mut buffer = vec![0; bytes as usize];
    // The same places in every round and on every file system.
    let mut state = 0x9e37_79b9_7f4a_7c15_u64.wrapping_mul(2 * seed + 1);
    let mut next = move |limit: u64| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state % limit.max(1)
    };
    repeated(|| {
        for _ in 0..BATCH {
            let (file, places) = &files[usize::try_from(next(files.len() as u64))?];
            file.read_exact_at(&mut buffer, next(*places) * bytes)?;
        }
        Ok(f64::from(BATCH) / 1e3)
    })
}

/// Calls for every path below the root on the same file system; returns how many there are.
fn walk(root: &Path, each: &mut dyn FnMut(&Path, &fs::Metadata)) -> Result<u64> {
    let device = fs::symlink_metadata(root)?.dev();
    let mut todo = vec![root.to_path_buf()];
    let mut count = 0;
    while let Some(dir) = todo.pop() {
        for entry in fs::read_dir(&dir).with_context(|| format!("cannot list {}", dir.display()))? {
            let path = entry?.path();
            let meta = fs::symlink_metadata(&path)?;
            count += 1;
            each(&path, &meta);
            if meta.is_dir() && meta.dev() == device {
                todo.push(path);
            }
        }
    }
    Ok(count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kernels_read_what_is_there() -> Result<()> {
        let dir = tempfile::tempdir()?;
        fs::write(dir.path().join("large"), vec![7; 2 << 20])?;
        fs::create_dir(dir.path().join("d"))?;
        fs::write(dir.path().join("d/small"), "x")?;
        assert_eq!(read_all(dir.path())?, (2 << 20) + 1);
        let files = Files::list(dir.path())?;
        assert_eq!(files.large, [PathBuf::from("large")]);
        assert!(random(dir.path(), &files, Reads { bytes: 4096, seed: 0 })? > 0.0);
        Ok(())
    }
}
