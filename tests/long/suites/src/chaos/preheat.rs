//! Preheats through the manager, as a release does them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::log::{Log, ViolationKind};
use super::stock::Stocked;
use d7y_rig::dice::Dice;
use d7y_rig::jobs::Jobs;

/// A job that takes longer hangs: reads, leases and retries add up to less.
const LONGEST: Duration = Duration::from_secs(120);

/// The longest time between two jobs.
const REST: Duration = Duration::from_secs(1);

const FULL_DISK: &str = "its disk is short of space";

/// One job after the other until the end.
pub struct Preheater {
    pub jobs: Jobs,
    pub images: Arc<Vec<Stocked>>,
    pub log: Arc<Log>,
    pub dice: Dice,
    /// Disks are filled during the run, and a job that meets one must fail with that reason.
    pub fills_disks: bool,
}

impl Preheater {
    pub fn run(mut self) {
        for image in self.images.iter().cycle().take_while(|_| !self.log.is_stopping()) {
            match self.jobs.preheat(&image.wanted.reference, Instant::now() + LONGEST) {
                Ok(()) => self.log.preheated(),
                Err(error) if self.fills_disks && format!("{error:#}").contains(FULL_DISK) => {}
                Err(error) => self.log.violation(ViolationKind::Preheat, format!("{error:#}")),
            }
            std::thread::sleep(self.dice.pause(REST));
        }
    }
}
