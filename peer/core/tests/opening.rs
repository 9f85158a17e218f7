//! How a table is come by, as small plays. One line is one step:
//!
//! - `seed` or `node`: who opens (first line); `plan [leased] [mine] [after N] PARENT...`: what is known from now on
//! - `SECONDS: does STEP`: what is to be done at that time, which is `ask PARENT`, `read REPLIES [shared]`, `pause MS` or `give up CODE`
//! - `PARENT works|supplies|sends|answers`: signs of life
//! - `SECONDS: leaves PARENT`, `SECONDS: keeps PARENT`: whether it has been at work for too long without a piece
//! - `PARENT unreachable|broken|lies|CODE`: how asking it ended; `PARENT names OTHER`: it sent this peer there
//! - `origin sick|CODE`: how reading the origin ended; the next step follows from it

use std::time::Duration;

use d7y_peer_core::{Opening, Parent, Plan, Policy, Refusal, Sign, Step};
use d7y_types::{FailureCode, Moment, OpenFailure, Role};

struct Play {
    opening: Opening,
    plan: Plan,
    now: Moment,
    /// What followed from the end of a read.
    after_read: Option<Step>,
}

fn play(title: &str, script: &str) {
    let mut lines = script.lines().map(str::trim).filter(|line| !line.is_empty());
    let role = if lines.next() == Some("seed") { Role::Seed } else { Role::Node };
    let policy = Policy { timeout: Duration::from_secs(10) };
    let opening = Opening::new(policy, role, Moment::START);
    let mut play = Play { opening, plan: Plan::default(), now: Moment::START, after_read: None };
    for line in lines {
        let Some((seconds, expected)) = line.split_once(": ") else {
            play.hear(line);
            continue;
        };
        play.now = Moment::after_start(Duration::from_secs_f64(seconds.parse().expect("seconds")));
        let is_left = |name| play.opening.gets_nowhere(&parent(name), play.now);
        match expected.split_once(' ').expect("a verb and more") {
            ("does", step) => assert_eq!(play.next(), step, "{title}: {line}"),
            ("leaves", name) => assert!(is_left(name), "{title}: {line}"),
            ("keeps", name) => assert!(!is_left(name), "{title}: {line}"),
            other => panic!("what is {other:?}?"),
        }
    }
}

fn parent(name: &str) -> Parent {
    Parent { address: name.into(), seed: true }
}

fn failure(code: &str) -> OpenFailure {
    let code = match code {
        "unavailable" | "sick" => FailureCode::Unavailable,
        "unauthorized" => FailureCode::Unauthorized,
        "untrusted" => FailureCode::Untrusted,
        "missing" => FailureCode::NotFound,
        "misnamed" => FailureCode::Misnamed,
        "odd" => FailureCode::NotTaken,
        other => panic!("what is {other:?}?"),
    };
    OpenFailure::new(code, "")
}

impl Play {
    fn next(&mut self) -> String {
        let step = self.after_read.take().unwrap_or_else(|| self.opening.next(&self.plan, self.now));
        match step {
            Step::Ask(parent) => format!("ask {}", parent.address),
            Step::Read { replies, is_shared } => {
                format!("read {replies}{}", if is_shared { " shared" } else { "" })
            }
            Step::Pause(pause) => format!("pause {}", pause.as_millis()),
            Step::GiveUp(failure) => format!("give up {:?}", failure.code),
        }
    }

    fn hear(&mut self, line: &str) {
        let words: Vec<_> = line.split_whitespace().collect();
        match words[..] {
            ["plan", ref words @ ..] => self.plan = plan(words),
            ["origin", what] => {
                let failure = OpenFailure { passing: what == "sick", ..failure(what) };
                self.after_read =
                    Some(self.opening.read_failed(failure, self.now).map_or_else(Step::GiveUp, Step::Pause));
            }
            [name, "names", other] => {
                self.opening.refused(&parent(name), Refusal::Elsewhere(parent(other)), self.now);
            }
            [name, what] => {
                let parent = parent(name);
                let signs = [("works", Sign::Working), ("supplies", Sign::Supplied), ("sends", Sign::Piece)];
                if let Some((_, sign)) = signs.iter().find(|(word, _)| *word == what) {
                    self.opening.sign(&parent, *sign, self.now);
                    return;
                }
                let nothing = || failure("unavailable");
                let refusal = match what {
                    "answers" => return self.opening.reached(&parent, self.now),
                    "unreachable" => Refusal::Unreachable(nothing()),
                    "broken" => Refusal::Broken(nothing()),
                    "lies" => Refusal::Lied(nothing()),
                    code => Refusal::Failed(failure(code)),
                };
                self.opening.refused(&parent, refusal, self.now);
            }
            _ => panic!("what is {line:?}?"),
        }
    }
}

fn plan(words: &[&str]) -> Plan {
    let mut plan = Plan::default();
    let mut words = words.iter();
    while let Some(word) = words.next() {
        match *word {
            "leased" => plan.leased = true,
            "mine" => plan.ingest = true,
            "after" => plan.outranked_by = words.next().and_then(|word| word.parse().ok()).expect("a number"),
            name => plan.ask.push(parent(name)),
        }
    }
    plan
}

#[test]
fn parents_are_asked_in_turn_and_then_again() {
    play(
        "a node whose seeds have not heard of the layer yet",
        "node
         plan a b
         0: does ask a
         a unavailable
         0: does ask b
         b unavailable
         0: does pause 100
         0.1: does ask a
         a unavailable
         0.1: does ask b
         b unreachable
         0.1: does pause 200",
    );
}

#[test]
fn the_timeout_counts_from_the_last_sign_of_life() {
    play(
        "a seed that reads a slow registry and then hangs",
        "node
         plan a
         0: does ask a
         30: does pause 100
         a works
         39: does ask a
         39: does pause 200
         40: does read 3",
    );
    play(
        "with a lease the scheduler has time to find another one",
        "node
         plan leased a
         0: does ask a
         a broken
         39: does pause 100
         39: does ask a
         a broken
         39: does pause 200
         40: does read 3",
    );
    play(
        "a parent that gave up and is at work again says nothing, unless it brings something",
        "node
         plan a
         0: does ask a
         a works
         a unavailable
         5: does pause 100
         a works
         10: does read 3
         a sends
         10: does ask a",
    );
}

#[test]
fn what_a_parent_says_of_a_layer_is_weighed() {
    let asked = |said: &str, then: &str| {
        let script =
            format!("node\nplan a b\n0: does ask a\na {said}\n0: does ask b\nb unavailable\n0: does {then}");
        play(said, &script);
    };
    asked("unauthorized", "pause 100");
    asked("untrusted", "read 3 shared");
    asked("misnamed", "read 1");
    asked("odd", "give up NotTaken");
    play(
        "what the last one's credentials do not open, this peer's own may",
        "node
         plan a
         0: does ask a
         a unauthorized
         0: does read 3
         origin missing
         0: does give up NotFound",
    );
}

/// It was asked 83 times in 80 seconds, and the origin never.
#[test]
fn a_parent_that_lies_is_not_asked_again_and_shows_no_life() {
    play(
        "the only seed sends rotten pieces",
        "node
         plan a
         0: does ask a
         a lies
         0: does pause 100
         1: does pause 200
         10: does read 3",
    );
    play(
        "there is another one",
        "node
         plan a b
         0: does ask a
         a lies
         0: does ask b
         b broken
         0: does pause 100
         1: does ask b",
    );
}

#[test]
fn who_is_at_work_for_long_without_a_piece_is_left() {
    play(
        "a seed whose queue gets nowhere",
        "node
         plan a
         0: does ask a
         a answers
         a works
         500: keeps a
         a supplies
         1100: keeps a
         a works
         1101: leaves a
         a sends
         1101: keeps a",
    );
    play(
        "a relay that has no room for pieces, whatever comes to it",
        "node
         plan a
         0: does ask a
         a names other
         0: does ask other
         other answers
         10: keeps other
         other supplies
         11: leaves other",
    );
}

#[test]
fn who_is_named_is_asked_first_and_who_named_it_after_that() {
    play(
        "a large file is passed on from node to node, and one of them dies",
        "node
         plan a b
         0: does ask a
         a names other
         0: does ask other
         other sends
         other broken
         0: does ask a
         a works
         a broken
         0: does ask b",
    );
    play(
        "a seed that was restarted sends it elsewhere once more",
        "node
         plan a
         0: does ask a
         a names other
         0: does ask other
         other sends
         other broken
         0: does ask a
         a names third
         0: does ask third",
    );
    play(
        "a peer that was named names others",
        "node
         plan a
         0: does ask a
         a names other
         0: does ask other
         other sends
         other names third
         0: does ask a",
    );
    play(
        "a seed that names others again and again",
        "node
         plan a
         0: does ask a
         a names other
         0: does ask other
         other unreachable
         0: does ask a
         a names third
         0: does pause 100
         10: does read 3",
    );
}

/// When the seed gave up, each node asked the same registry: eight times the layer with eight nodes.
#[test]
fn a_seed_rides_out_a_registry_that_is_unhealthy() {
    play(
        "503 for ten seconds, beyond what retries cover",
        "seed
         plan mine
         0: does read 3
         origin sick
         6: does pause 1000
         7: does read 3
         origin sick
         13: does pause 2000
         15: does read 3",
    );
    play(
        "not for ever, and not what is definite",
        "seed
         plan mine
         0: does read 3
         origin sick
         0: does pause 1000
         31: does read 3
         origin sick
         31: does give up Unavailable",
    );
    play(
        "a node has containerd to fall back to",
        "node\nplan mine\n0: does read 3\norigin sick\n0: does give up Unavailable",
    );
}

#[test]
fn the_next_seed_reads_when_those_before_it_are_gone() {
    play(
        "the owner of the layer is dead",
        "seed
         plan after 1 a
         0: does ask a
         a unreachable
         0: does pause 100
         2: does ask a
         a unreachable
         2: does pause 200
         2.5: does read 3",
    );
    play(
        "it was only restarted",
        "seed
         plan after 1 a
         0: does ask a
         a unreachable
         0: does pause 100
         2: does ask a
         a answers
         a broken
         2: does pause 200
         3: does ask a",
    );
}
