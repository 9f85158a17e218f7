//! Event scripts: one core, and a cluster that is played to it. A script reads like the fault that it describes.
//!
//! Its first line is `node` or `seed`; the task has 16 pieces. Peers whose names begin with `seed` are seeds, and every peer has all
//! of the task until the script says otherwise. A peer that reads or wants pieces has the table first. Each other line is one of:
//!
//! - `500 ms seed-0 dies`: an incident, in the simulator's words (`dies`, `stops`, `drips`, `lies`, `withholds`, `denies`,
//!   `is cut off`, `recovers`), of a peer or of the `scheduler`
//! - `500 ms ...`: something else that happens; [`stage::Stage::hear`] has the sentences
//! - `by 800 ms gets 3 from node-1`: the core does that, after what was expected before and no later than then
//! - `until 9000 ms never reads the origin`: it does not, from what was expected before until then
//! - `at most 2 times gets 3 from node-1`: in all of the script so far
//!
//! An expectation names the first words of an action; [`stage::Stage::carry_out`] has them all.
#![allow(clippy::unwrap_used, reason = "a test may stop where it stands")]

mod any_events;
mod downloads;
mod findings;
mod handovers;
#[path = "../../../../tests/sim/src/incident.rs"]
#[allow(dead_code, reason = "the simulator uses the rest")]
mod incident;
mod incomplete;
mod liars;
mod origins;
mod outages;
mod parents;
mod several_tasks;
mod spans;
mod stage;
mod tables;

use std::time::Duration;

use d7y_types::{Moment, Role};

use crate::stage::Stage;

fn play(script: &str) {
    let mut lines = script.lines().map(str::trim).filter(|line| !line.is_empty());
    let mut stage = Stage::new(if lines.next() == Some("seed") { Role::Seed } else { Role::Node });
    let mut seen = 0;
    for line in lines {
        let fault = match line.split(' ').collect::<Vec<_>>()[..] {
            ["by", ms, "ms", ref words @ ..] => match stage.run_until(moment(ms), seen, words) {
                Some(found) => {
                    seen = found + 1;
                    continue;
                }
                None => "it does not",
            },
            ["until", ms, "ms", "never", ref words @ ..] => match stage.run_until(moment(ms), seen, words) {
                Some(_) => "it does",
                None => continue,
            },
            ["at", "most", most, "times", ref words @ ..] if stage.count(words) <= most.parse().unwrap() => {
                continue;
            }
            ["at", "most", ..] => "more often",
            [ms, "ms", ref words @ ..] => {
                stage.run_until(moment(ms), 0, &["nothing"]);
                stage.hear(line, words);
                continue;
            }
            _ => "no line of a script",
        };
        panic!("{line}: {fault}\n{}", stage.log());
    }
}

fn moment(ms: &str) -> Moment {
    Moment::after_start(Duration::from_millis(ms.parse().unwrap()))
}

#[test]
fn an_expectation_that_is_not_met_fails() {
    for wrong in
        ["by 100 ms reads the origin", "until 100 ms never serves 3", "at most 0 times dials", "it works"]
    {
        let script = format!(
            "node\n0 ms seeds are seed-0\n0 ms me has the table\n0 ms me reads 3\nby 9 ms dials\n{wrong}"
        );
        std::panic::catch_unwind(|| play(&script)).expect_err(wrong);
    }
}
