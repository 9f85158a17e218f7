//! Whether the process can open files: who cannot serves nobody, however healthy the rest of it is.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, RawFd};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// What one piece of work opens at a time.
const ENOUGH: usize = 8;
/// Always there, and no disk stands behind it.
const NOTHING: &str = "/dev/null";

/// To what the process may have. The usual soft limit of 1,024 is the connections of one address, or some 250 layers.
pub fn raise_descriptor_limit() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }) {
        tracing::warn!(%error, "failed to raise the limit of open files; the current limit allows only a few hundred layers or connections");
    }
}

/// Why the process is not healthy, when its descriptors are used up.
pub(crate) fn check() -> Result<(), String> {
    let opened: io::Result<Vec<File>> = (0..ENOUGH).map(|_| File::open(NOTHING)).collect();
    match opened {
        Err(error) if are_used_up(&error) => Err(format!(
            "descriptors: {error}; raise the limit of open files (LimitNOFILE in the unit) and restart the daemon"
        )),
        _ => Ok(()),
    }
}

/// EMFILE and ENFILE.
pub(crate) fn are_used_up(error: &io::Error) -> bool {
    let errno = rustix::io::Errno::from_io_error(error);
    matches!(errno, Some(rustix::io::Errno::MFILE | rustix::io::Errno::NFILE))
}

/// A descriptor that is given up for the one connection that asks how the daemon is.
#[derive(Debug)]
pub(crate) struct Spare(Option<File>);

impl Spare {
    pub fn new() -> Self {
        Self(File::open(NOTHING).ok())
    }

    /// False when there was none to give up.
    pub fn give_up(&mut self) -> bool {
        self.0.take().is_some()
    }

    /// To be called once the connection is closed. A limit is on numbers and may be lowered while the process runs, so
    /// it takes the lowest that is free: another one given up could be one that is over the limit, and help nobody.
    pub fn take_back(&mut self) {
        let lowest = File::open(NOTHING).ok();
        let number = |file: &Option<File>| file.as_ref().map_or(RawFd::MAX, AsRawFd::as_raw_fd);
        if number(&lowest) < number(&self.0) {
            self.0 = lowest;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_spare_descriptor_is_a_low_one() {
        let below: Vec<_> = (0..64).map(|_| File::open(NOTHING).unwrap()).collect();
        let mut spare = Spare::new();
        let number = |spare: &Spare| spare.0.as_ref().unwrap().as_raw_fd();
        let before = number(&spare);
        drop(below);
        spare.take_back();
        assert!(number(&spare) < before);
    }
}
