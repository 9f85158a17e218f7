#![allow(clippy::unwrap_used, reason = "a test may stop where it stands")]
//! What may be in a daemon's way at its start and its end: every daemon as it was built, every obstacle in its table.
//!
//! What is said here: each obstacle is one line of the log that names the key and the remedy, and an exit code that
//! docs/reference/errors.md explains; what need not stop a daemon does not.

mod advisories;
mod clock;
mod daemon;
mod floods;
mod frozen;
mod interface;
mod names;
mod obstacles;
mod plaintext;
mod preflight;
mod running;
mod secrets;
mod shares;
mod signals;
mod unhealthy;
mod unreachable;
mod upgrade;
mod version;
#[path = "../swarm/way.rs"]
mod way;

use daemon::{Daemon, MANAGER, PEER, SCHEDULER, SNAPSHOTTER};
use obstacles::OBSTACLES;

fn meets_every_obstacle(daemon: &Daemon) {
    for (name, obstacle) in OBSTACLES {
        eprintln!("{}: {name}", daemon.program);
        obstacle(daemon);
    }
}

#[test]
fn the_peer_meets_every_obstacle() {
    meets_every_obstacle(&PEER);
}

#[test]
fn the_scheduler_meets_every_obstacle() {
    meets_every_obstacle(&SCHEDULER);
}

#[test]
fn the_manager_meets_every_obstacle() {
    meets_every_obstacle(&MANAGER);
}

mod privileged {
    use super::*;

    #[test]
    fn the_snapshotter_meets_every_obstacle() {
        if is_root() {
            meets_every_obstacle(&SNAPSHOTTER);
        }
    }

    #[test]
    fn read_only_directories_are_refused() {
        if is_root() {
            [&PEER, &SNAPSHOTTER, &MANAGER].into_iter().for_each(obstacles::read_only);
        }
    }

    #[test]
    fn names_are_not_resolved_then_wrongly_then_rightly() {
        if is_root() {
            names::silent_then_wrong_then_right();
        }
    }

    #[test]
    fn a_frozen_disk_holds_up_no_read_of_what_is_here() {
        if is_root() {
            frozen::what_is_here_is_given();
        }
    }

    #[test]
    fn cve_2025_59349_no_daemon_writes_where_another_user_has_prepared_the_way() {
        if is_root() {
            [&PEER, &SNAPSHOTTER, &MANAGER].into_iter().for_each(advisories::prepared_directories);
        }
    }

    pub fn is_root() -> bool {
        let root = nix::unistd::geteuid().is_root();
        if !root {
            d7y_skip::test("root");
        }
        root
    }
}

/// The page has every code that a daemon ends with, and no other.
#[test]
fn the_exit_codes_are_documented() {
    let page = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/errors.md");
    let page = std::fs::read_to_string(page).unwrap();
    let section = page.split("\n## ").find(|section| section.starts_with("Exit codes of the daemons\n"));
    let rows = section.unwrap().lines().filter_map(|line| line.strip_prefix("| ")?.split(" |").next());
    let mut documented: Vec<i32> =
        rows.flat_map(|codes| codes.split(", ")).filter_map(|code| code.parse().ok()).collect();
    documented.sort_unstable();
    let mut known = [obstacles::CODES.as_slice(), &signals::CODES, &[0, 1]].concat();
    known.sort_unstable();
    assert_eq!(documented, known);
}
