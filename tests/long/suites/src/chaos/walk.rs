//! Containers that come and go: each reads all files of an image of which most is missing on its node.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use sha2::{Digest, Sha256};

use super::log::{Log, ViolationKind};
use super::reads::Reader;
use super::stock::Stocked;
use d7y_rig::client::{Client, Cri, Ctr, Started};
use d7y_rig::dice::Dice;
use d7y_rig::image::Files;
use d7y_rig::node::Node;

/// Reads each file with the image's own programs, and says what it read.
pub const SCRIPT: &str =
    "cd /data; for f in *; do sha256sum $f || echo failed $f; sleep 0.05; done; exec sleep 600";

/// Beside the container's own reads.
const READERS: u64 = 2;

/// Between two reads of a reader.
const REST: Duration = Duration::from_millis(30);

/// Between two attempts to start a container.
const AGAIN: Duration = Duration::from_millis(200);

/// A line of a container may take this long: longer than a read that fails at its deadline.
const LINE: Duration = Duration::from_secs(90);

/// Starts one container after the other on a node.
pub struct Walker {
    pub node: Node,
    pub images: Arc<Vec<Stocked>>,
    pub log: Arc<Log>,
    pub dice: Dice,
    /// The image to begin with.
    pub first: usize,
}

impl Walker {
    pub fn run(mut self) {
        let (mut next, mut attempt) = (self.first, 0_u32);
        while !self.log.is_stopping() {
            let images = self.images.clone();
            let image = &images[next % images.len()];
            let container = format!("{}-walk-{attempt}", self.node.host.name);
            attempt += 1;
            match Ctr.start(&self.node, &image.wanted, &container) {
                Ok(started) => {
                    walk(image, started, &self.log, &mut self.dice);
                    self.log.walked();
                    next += 1;
                }
                // Something that a start needs is dead just now.
                Err(error) => {
                    self.log.tried_again(&container, &error);
                    std::thread::sleep(AGAIN);
                }
            }
            remove(&self.node, image, &container);
        }
    }
}

/// Verifies what a container and the readers beside it read, then ends the container.
pub fn walk(image: &Stocked, started: Started, log: &Arc<Log>, dice: &mut Dice) {
    let readers: Vec<_> = (0..READERS)
        .map(|_| {
            let dice = Dice::new(u64::from(dice.below(u32::MAX)));
            let (root, log) = (started.rootfs.clone(), log.clone());
            let reader = Reader { root, files: image.files, log, dice, rest: REST };
            std::thread::spawn(move || reader.all())
        })
        .collect();
    if let Err(error) = hear(&started, image.files) {
        let what = format!("{} in {}: {error:#}", started.id, image.wanted.reference);
        log.violation(ViolationKind::FailedRead, what);
    }
    // A reader that panicked is no reader that failed.
    readers
        .into_iter()
        .for_each(|reader| reader.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
    started.end();
}

/// Compares what the container says of each file with what the file holds.
fn hear(started: &Started, files: Files) -> Result<()> {
    for number in 0..files.count {
        let line = started.first_output(LINE).with_context(|| format!("at file {number}"))?.line;
        let sum = hex::encode(Sha256::digest(files.content(number)));
        ensure!(line == format!("{sum}  {number:04}"), "at file {number} the container said {line:?}");
    }
    Ok(())
}

/// Removes a container and its image, however far its start came: what cannot be removed now, because something is dead,
/// stays until the lab ends.
pub fn remove(node: &Node, image: &Stocked, container: &str) {
    Ctr.remove(node, container);
    remove_image(node, image);
}

pub fn remove_image(node: &Node, image: &Stocked) {
    let cri = Cri { deadline: Some(Duration::from_secs(10)), ..Cri::default() };
    let _ = cri.remove_image(node, &image.wanted.reference.to_string());
}

/// Starts a container of a small image and has it read all of it; again and again until it starts.
///
/// # Errors
/// It has not started before `deadline`: with the last reason.
pub fn probe(node: &Node, image: &Stocked, name: &str, deadline: Instant, log: &Log) -> Result<()> {
    for attempt in 0_u32.. {
        let container = format!("{}-{name}-{attempt}", node.host.name);
        let tried = Ctr.start(node, &image.wanted, &container).map(|started| {
            if let Err(error) = hear(&started, image.files) {
                log.violation(ViolationKind::FailedRead, format!("{container}: {error:#}"));
            }
            started.end();
        });
        remove(node, image, &container);
        match tried {
            Ok(()) => break,
            Err(error) if Instant::now() >= deadline => {
                return Err(error).with_context(|| format!("no container starts on {}", node.host.name));
            }
            Err(error) => {
                log.tried_again(&container, &error);
                std::thread::sleep(AGAIN);
            }
        }
    }
    Ok(())
}
