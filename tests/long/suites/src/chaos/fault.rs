//! What befalls a process or its machine, for a while.

use std::fmt;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use super::site::Process;
use d7y_rig::dice::Dice;
use d7y_rig::lie::frames_of;

/// The longest time until a killed process is started again: systemd's `RestartSec` for what serves reads is 100 ms.
const DOWN: Duration = Duration::from_millis(500);
/// The longest time of everything else.
const ILL: Duration = Duration::from_secs(5);

/// In the order of the report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Fault {
    /// SIGKILL; then it is started again
    Kill,
    /// SIGSTOP; then it goes on
    Stop,
    /// Its machine's link has 1 Mbit/s
    Drip,
    /// Its machine's link is down
    Partition,
    /// One byte of every frame file in its store becomes another one
    Corrupt,
    /// All frames in its store are wrong; then they are put back
    Lie,
    /// Its wall clock is ten years ahead or behind; then it is right again
    Clock,
    /// The disk of its store has no free space. This needs --slow-disks
    Full,
}

impl Fault {
    pub const ALL: [Self; 8] = [
        Self::Kill,
        Self::Stop,
        Self::Drip,
        Self::Partition,
        Self::Corrupt,
        Self::Lie,
        Self::Clock,
        Self::Full,
    ];

    /// Whether it can befall this process as nothing else does.
    pub fn befalls(self, process: Process) -> bool {
        match (self, process) {
            // The measurement without a fault.
            (_, Process::Nothing) => self == Self::Kill,
            (Self::Kill | Self::Stop, _) => true,
            // On one machine with the node's peer.
            (Self::Drip | Self::Partition, Process::Snapshotter | Process::Containerd) => false,
            (Self::Drip | Self::Partition, _) => true,
            // A node's containers read the same file that it uploads from, and only its scrub would find the damage.
            (Self::Corrupt | Self::Lie, _) => process == Process::Seed,
            (Self::Full, _) => matches!(process, Process::Peer | Process::Seed),
            // Go's programs ask the kernel for the time, past libfaketime.
            (Self::Clock, _) => !matches!(process, Process::Containerd | Process::Registry),
        }
    }

    /// The longest time until it is over.
    pub fn longest(self) -> Duration {
        match self {
            Self::Kill => DOWN,
            Self::Stop | Self::Drip | Self::Partition | Self::Lie | Self::Clock | Self::Full => ILL,
            Self::Corrupt => Duration::ZERO,
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Kill => "killed",
            Self::Stop => "stopped",
            Self::Drip => "dripping",
            Self::Partition => "cut off",
            Self::Corrupt => "corrupted",
            Self::Lie => "lying",
            Self::Clock => "years off",
            Self::Full => "disk full",
        })
    }
}

/// Inverts one byte of the frames of every layer in a peer's store.
///
/// # Errors
/// The disk's; a layer that is evicted meanwhile is none.
pub fn corrupt(store: &Path, dice: &mut Dice) -> io::Result<()> {
    for layer in fs::read_dir(store.join("layers"))? {
        let file = match File::options().read(true).write(true).open(frames_of(&layer?.path())) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            opened => opened?,
        };
        let bytes = u32::try_from(file.metadata()?.len()).unwrap_or(u32::MAX);
        if bytes > 0 {
            let (at, mut byte) = (u64::from(dice.below(bytes)), [0]);
            file.read_exact_at(&mut byte, at)?;
            file.write_all_at(&[!byte[0]], at)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_byte_of_each_layer_changes() {
        let store = tempfile::tempdir().unwrap();
        let packs = ["a/pack", "b/device"].map(|file| store.path().join("layers").join(file));
        for pack in &packs {
            fs::create_dir_all(pack.parent().unwrap()).unwrap();
            fs::write(pack, [7; 100]).unwrap();
        }
        fs::create_dir(store.path().join("layers/evicted")).unwrap();
        corrupt(store.path(), &mut Dice::new(1)).unwrap();
        for pack in &packs {
            let content = fs::read(pack).unwrap();
            assert_eq!(content.iter().filter(|byte| **byte != 7).count(), 1);
        }
    }

    #[test]
    fn every_process_can_be_killed_and_the_control_run_is_one() {
        assert!(Process::ALL.into_iter().all(|process| Fault::Kill.befalls(process)));
        let control = Fault::ALL.into_iter().filter(|fault| fault.befalls(Process::Nothing));
        assert_eq!(control.count(), 1);
    }
}
