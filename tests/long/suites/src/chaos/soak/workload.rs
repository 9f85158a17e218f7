//! The containers of one node in the soak: one that stays and is read past the page cache, and one short-lived container after another.

use std::collections::VecDeque;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::Result;

use crate::chaos::log::{Log, ViolationKind};
use crate::chaos::reads::Reader;
use crate::chaos::stock::Stocked;
use crate::chaos::walk;
use d7y_rig::client::{Client, Ctr, Started};
use d7y_rig::dice::Dice;
use d7y_rig::node::Node;

/// The number of images that are in use at a time.
const CURRENT_IMAGES: usize = 12;
/// The pause between two reads of the container that stays.
const REST: Duration = Duration::from_millis(500);
/// A start fails while a daemon that it needs is down. It is retried at this interval, and must succeed within `STARTED`.
const RETRY: Duration = Duration::from_secs(1);
const STARTED: Duration = Duration::from_secs(60);

/// The images that nodes run. Each new image retires the oldest, so state that a daemon keeps for each image shows as growth.
#[derive(Clone, Default)]
pub struct Catalog(Arc<Mutex<VecDeque<Stocked>>>);

impl Catalog {
    pub fn add(&self, image: Stocked) {
        let mut images = self.images();
        images.push_front(image);
        images.truncate(CURRENT_IMAGES);
    }

    fn pick(&self, dice: &mut Dice) -> Option<Stocked> {
        let images = self.images();
        images.get(dice.below(images.len() as u32) as usize).cloned()
    }

    fn has(&self, image: &Stocked) -> bool {
        self.images().iter().any(|current| current.files.series == image.files.series)
    }

    fn images(&self) -> MutexGuard<'_, VecDeque<Stocked>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub struct Plan {
    pub node: Node,
    pub catalog: Catalog,
    pub log: Arc<Log>,
    pub dice: Dice,
    /// The mean pause between two containers.
    pub pace: Duration,
}

/// The threads that start containers and read. They end when the senders are dropped.
pub struct Workload {
    threads: [(Sender<()>, JoinHandle<()>); 2],
    resident: Started,
}

impl Workload {
    /// # Errors
    /// The container that stays does not start.
    pub fn start(plan: Plan, image: &Stocked) -> Result<Self> {
        let (resident, _) = plan.start(image, "resident")?;
        let (root, log, dice) = (resident.rootfs.clone(), plan.log.clone(), plan.dice.clone());
        let mut reader = Reader { root, files: image.files, log, dice, rest: Duration::ZERO };
        let reads = spawn(move |stop| {
            while sleeps_through(stop, REST) {
                reader.anywhere();
            }
        });
        Ok(Self { threads: [reads, spawn(move |stop| plan.run(stop))], resident })
    }

    /// Waits for the reads that are under way, and ends the containers.
    pub fn end(self) {
        for thread in self.threads.map(|(_, thread)| thread) {
            thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        }
        self.resident.end();
    }
}

impl Plan {
    /// Images stay on the node until they are retired, so the peer has to evict layers that containerd still has.
    fn run(mut self, stop: &Receiver<()>) {
        let (mut pulled, mut number) = (Vec::new(), 0);
        while sleeps_through(stop, self.dice.pause(2 * self.pace)) {
            let Some(image) = self.catalog.pick(&mut self.dice) else { continue };
            number += 1;
            match self.start(&image, &format!("walk-{number}")) {
                Ok((started, container)) => {
                    walk::walk(&image, started, &self.log, &mut self.dice);
                    Ctr.remove(&self.node, &container);
                    self.log.walked();
                }
                Err(error) => self.log.violation(ViolationKind::Late, format!("{error:#}")),
            }
            pulled.push(image);
            for retired in pulled.extract_if(.., |image| !self.catalog.has(image)) {
                walk::remove_image(&self.node, &retired);
            }
        }
    }

    fn start(&self, image: &Stocked, name: &str) -> Result<(Started, String)> {
        let (deadline, mut attempt) = (Instant::now() + STARTED, 0);
        loop {
            attempt += 1;
            let container = format!("{}-{name}-{attempt}", self.node.host.name);
            match Ctr.start(&self.node, &image.wanted, &container) {
                Ok(started) => return Ok((started, container)),
                Err(error) if Instant::now() > deadline => {
                    return Err(error.context(format!("failed to start {container} within {STARTED:?}")));
                }
                Err(error) => self.log.tried_again(&container, &error),
            }
            Ctr.remove(&self.node, &container);
            std::thread::sleep(RETRY);
        }
    }
}

fn spawn(work: impl FnOnce(&Receiver<()>) + Send + 'static) -> (Sender<()>, JoinHandle<()>) {
    let (sender, stop) = channel();
    (sender, std::thread::spawn(move || work(&stop)))
}

/// Returns false as soon as the workload ends.
fn sleeps_through(stop: &Receiver<()>, pause: Duration) -> bool {
    stop.recv_timeout(pause) == Err(RecvTimeoutError::Timeout)
}
