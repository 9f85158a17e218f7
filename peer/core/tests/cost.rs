//! Tasks of a hundred gigabytes: what a piece costs must not grow with their number.

use std::time::Duration;

use d7y_peer_core::{Bits, Limits, ParentId, Planner};
use d7y_types::rendezvous::NameHash;
use d7y_types::{Lane, Moment, Role, Sha256Digest, TaskId};
use rustix::time::{ClockId, clock_gettime};

const TASK: TaskId = Sha256Digest([7; 32]);

/// 100 GiB in pieces of 64 KiB at full size.
fn pieces() -> u32 {
    d7y_skip::size(200_000, 1_600_000)
}

/// Linear planning of the full size takes seconds of a core without optimisation; quadratic takes days.
fn enough() -> Duration {
    Duration::from_secs(100) * pieces() / 1_600_000
}

/// What this thread has taken of a core, whatever else the machine does.
fn worked() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().expect("time does not begin below zero")
}

struct Rig {
    planner: Planner,
    now: Moment,
    began: Duration,
    arrived: u32,
}

impl Rig {
    fn new(frame_bytes: u32) -> Self {
        let mut planner = Planner::new(Limits::default(), NameHash::of(""));
        planner.add_task(TASK, vec![frame_bytes; pieces() as usize], &Bits::new(pieces()));
        for parent in 0..4 {
            let role = if parent == 0 { Role::Seed } else { Role::Node };
            planner.add_parent(ParentId(parent), role, NameHash::of(""));
        }
        Self { planner, now: Moment::START, began: worked(), arrived: 0 }
    }

    /// Plans and lets arrive, planning again after every few, as a busy peer does.
    fn drain(&mut self) {
        loop {
            let requests = self.planner.next_requests(self.now);
            if requests.is_empty() {
                return;
            }
            let mut asked: Vec<u32> = requests.into_iter().flat_map(|request| request.pieces).collect();
            while let Some(piece) = asked.pop() {
                self.now += Duration::from_micros(100);
                self.planner.arrived(TASK, piece, self.now);
                self.arrived += 1;
                if self.arrived.is_multiple_of(4) {
                    let more = self.planner.next_requests(self.now);
                    asked.extend(more.into_iter().flat_map(|request| request.pieces));
                }
            }
            assert!(worked() - self.began < enough(), "{} pieces took {:?}", self.arrived, enough());
        }
    }
}

/// Tiny frames: as many under way at once as a window allows.
#[test]
fn a_huge_task_streams_in_the_background() {
    let mut rig = Rig::new(20);
    rig.planner.set_holding(TASK, ParentId(0), Bits::all(pieces()));
    rig.planner.set_holding(TASK, ParentId(1), Bits::all(pieces()));
    rig.planner.want(TASK, 0..pieces(), Lane::Background, rig.now);
    rig.drain();
    assert!(rig.planner.is_complete(TASK));
}

#[test]
fn a_huge_task_that_comes_to_its_holders_bit_by_bit() {
    let mut rig = Rig::new(30_000);
    (0..4).for_each(|parent| rig.planner.set_holding(TASK, ParentId(parent), Bits::new(pieces())));
    rig.planner.want(TASK, 0..pieces(), Lane::Background, rig.now);
    rig.drain();
    assert_eq!(rig.arrived, 0);
    for first in (0..pieces()).step_by(16) {
        rig.planner.add_holding(TASK, ParentId(first / 16 % 4), first..first + 16);
        rig.drain();
    }
    assert!(rig.planner.is_complete(TASK));
}

#[test]
fn a_huge_task_of_which_readers_want_all_at_once() {
    let mut rig = Rig::new(30_000);
    rig.planner.set_holding(TASK, ParentId(0), Bits::all(pieces()));
    rig.planner.want(TASK, 0..pieces(), Lane::Background, rig.now);
    rig.planner.want(TASK, 0..pieces(), Lane::Prefetch, rig.now);
    rig.planner.want(TASK, (0..pieces()).rev(), Lane::Demand, rig.now);
    rig.drain();
    assert!(rig.planner.is_complete(TASK));
}
