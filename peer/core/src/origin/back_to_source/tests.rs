use d7y_types::Role;

use super::*;
use crate::origin::act::{Act, Holders, Then, act};
use crate::plan::{Parent, Plan};

use Reason::{Alone, Asked, Early, Readers, Turn};

const TASK: TaskId = d7y_types::Sha256Digest([7; 32]);
const TIMEOUT: Duration = Duration::from_secs(10);
const POLICY: Policy = Policy { timeout: TIMEOUT };

struct Rig {
    cases: BackToSource,
    now: Moment,
    began: Moment,
}

impl Rig {
    fn new() -> Self {
        let now = Moment::START;
        Self { cases: BackToSource::new(POLICY), now, began: now }
    }

    /// Lets readers wait until something is due.
    fn wait(&mut self, most: Duration) -> Option<Reason> {
        let until = self.now + most;
        while self.now <= until {
            self.cases.somebody_waits(TASK, 3, self.now, self.now);
            if let Some((_, reason)) = self.cases.due(self.now).pop() {
                assert_eq!(self.cases.due(self.now), [], "under way");
                return Some(reason);
            }
            self.now += Duration::from_millis(500);
        }
        None
    }

    /// What is done while readers wait, and after how many seconds; each attempt ends as `end` says.
    fn attempts<const N: usize>(&mut self, end: impl Fn(Reason) -> End) -> [(f32, Reason); N] {
        std::array::from_fn(|_| {
            let reason = self.wait(MOST_PAUSE).expect("something is due");
            self.cases.end(TASK, Ok(end(reason)), self.now);
            (self.now.since(self.began).as_secs_f32(), reason)
        })
    }
}

/// A peer that may not read: nobody is to be asked, either.
fn lease_holder(reason: Reason) -> End {
    if reason == Early { End::Unanswered } else { End::Partly }
}

#[test]
fn each_attempt_that_does_not_fill_the_task_makes_the_next_one_rarer() {
    let mut rig = Rig::new();
    let attempts: [_; 40] = rig.attempts(|reason| match reason {
        Early => End::Elsewhere,
        _ => End::Partly,
    });
    let reads = attempts.into_iter().filter(|(_, reason)| *reason != Early);
    let reads: Vec<_> = reads.map(|(at, _)| at as u32).collect();
    let between: Vec<_> = reads.windows(2).map(|pair| pair[1] - pair[0]).collect();
    assert_eq!(between[..3], [10, 20, 40]);
    assert!(reads.len() < 8, "{reads:?}");
}

#[test]
fn an_origin_with_other_content_is_left_alone_and_a_filled_task_is_a_new_case() {
    let mut rig = Rig::new();
    rig.attempts::<3>(|_| End::Elsewhere);
    assert!(rig.wait(MOST_PAUSE).is_some());
    rig.cases.end(TASK, Ok(End::Whole), rig.now);
    rig.began = rig.now;
    assert_eq!(rig.attempts(|_| End::Elsewhere), [(1.0, Early), (2.0, Early)]);
    assert!(rig.wait(MOST_PAUSE).is_some());
    let never = OpenFailure::new(FailureCode::Changed, "other pieces");
    rig.cases.end(TASK, Err(never), rig.now);
    let changed = rig.now;
    rig.cases.begin_anew(TASK, rig.now);
    let mut reads_after = None;
    while reads_after.is_none() {
        match rig.wait(MOST_PAUSE).expect("others are asked") {
            Early => rig.cases.end(TASK, Ok(End::Elsewhere), rig.now),
            _ => reads_after = Some(rig.now.since(changed)),
        }
        let is_told = rig.cases.failure(TASK, rig.now).is_some();
        assert!(is_told || reads_after.is_some(), "and everybody who waits hears why");
    }
    assert!(reads_after >= Some(MOST_PAUSE) && reads_after < Some(MOST_PAUSE * 2), "{reads_after:?}");
}

/// Its index could not be read once: nobody was asked for the task any more, and for ten minutes nobody read it.
#[test]
fn a_fault_of_this_peers_own_is_no_other_content() {
    let mut rig = Rig::new();
    while rig.wait(MOST_PAUSE) == Some(Early) {
        rig.cases.end(TASK, Ok(End::Elsewhere), rig.now);
    }
    let (failed, disk) = (rig.now, OpenFailure::new(FailureCode::Internal, "an I/O error"));
    rig.cases.end(TASK, Err(disk), rig.now);
    while rig.wait(MOST_PAUSE) == Some(Early) {
        rig.cases.end(TASK, Ok(End::Elsewhere), rig.now);
    }
    assert!(rig.now.since(failed) <= TIMEOUT * 2, "{:?}", rig.now.since(failed));
}

/// The only seed was started again, and the registry had deleted the image: containers got I/O errors after 2.5 s. Whoever reads it
/// again later waits no longer than the first.
#[test]
fn what_the_origin_does_not_have_is_waited_for_as_long_as_its_holder_may_come_back() {
    let (mut rig, gone) = (Rig::new(), OpenFailure::new(FailureCode::NotFound, "no such blob"));
    let mut reads = 0;
    for began in [0, 100, 300, 600] {
        rig.now = Moment::after_start(Duration::from_secs(began));
        let told = loop {
            rig.cases.somebody_waits(TASK, 3, rig.now, rig.now);
            if let Some((_, failure)) = rig.cases.given_up(rig.now, |_| false).pop() {
                assert_eq!(failure.code, FailureCode::NotFound);
                break rig.now.since_start().as_secs() - began;
            }
            for (_, reason) in rig.cases.due(rig.now) {
                reads += u32::from(reason != Early);
                let ended = if reason == Early { Ok(End::Unanswered) } else { Err(gone.clone()) };
                rig.cases.end(TASK, ended, rig.now);
            }
            rig.now += Duration::from_millis(250);
        };
        assert_eq!(told, TIMEOUT.as_secs(), "at {began} s");
        assert!(!rig.cases.is_waiting(TASK, rig.now), "they have been told");
    }
    assert!(reads <= 4, "{reads}");
}

/// One mirror said that it has no such blob, and the next holder of the lease was already reading.
#[test]
fn nobody_gives_up_what_another_peer_sees_to() {
    let (mut rig, gone) = (Rig::new(), OpenFailure::new(FailureCode::NotFound, "no such blob"));
    while rig.wait(MOST_PAUSE) == Some(Early) {
        rig.cases.end(TASK, Ok(End::Unanswered), rig.now);
    }
    rig.cases.end(TASK, Err(gone.clone()), rig.now);
    assert!(rig.wait(MOST_PAUSE).is_some());
    rig.cases.end(TASK, Ok(End::Elsewhere), rig.now);
    rig.now += TIMEOUT;
    rig.cases.somebody_waits(TASK, 3, rig.began, rig.now);
    assert!(rig.cases.given_up(rig.now, |_| false).is_empty());
    while rig.wait(MOST_PAUSE) == Some(Early) {
        rig.cases.end(TASK, Ok(End::Refused), rig.now);
    }
    rig.cases.end(TASK, Err(gone), rig.now);
    rig.cases.somebody_waits(TASK, 3, rig.began, rig.now);
    assert_eq!(rig.cases.given_up(rig.now, |_| false).len(), 1, "it did not help either");
}

#[test]
fn nothing_is_done_for_readers_that_left() {
    let mut rig = Rig::new();
    assert_eq!(rig.wait(Duration::from_millis(500)), None);
    rig.now += TIMEOUT;
    assert_eq!(rig.cases.due(rig.now), []);
    assert_eq!(rig.wait(Duration::ZERO), Some(Readers), "they wait as long as they waited before");
}

#[test]
fn who_is_to_read_is_asked_soon_and_again_less_and_less_often() {
    let mut rig = Rig::new();
    let expected = [
        (1.0, Early),
        (2.0, Early),
        (4.0, Turn),
        (8.0, Turn),
        (10.0, Readers),
        (20.0, Readers),
        (30.0, Readers),
        (40.0, Alone),
    ];
    assert_eq!(rig.attempts(|_| End::Elsewhere), expected);
}

#[test]
fn who_does_not_answer_is_asked_again_soon_and_for_as_long_as_it_takes() {
    let mut rig = Rig::new();
    let expected =
        [(1.0, Early), (1.5, Early), (2.5, Turn), (4.5, Turn), (8.5, Turn), (10.0, Readers), (14.0, Readers)];
    assert_eq!(rig.attempts(|_| End::Unanswered), expected);
    rig.cases.end(TASK, Ok(End::Elsewhere), rig.now);
    let again =
        |rig: &mut Rig| rig.wait(MOST_PAUSE).map(|_| rig.cases.end(TASK, Ok(End::Unanswered), rig.now));
    let began = rig.now;
    assert!(again(&mut rig).is_some() && again(&mut rig).is_some());
    assert!(rig.now.since(began) <= TIMEOUT + UNANSWERED, "an answer makes it soon again");
}

#[test]
fn what_comes_meanwhile_does_not_keep_another_peer_from_being_asked() {
    let mut rig = Rig::new();
    for have in 0..2 {
        rig.cases.somebody_waits(TASK, have, rig.now, rig.now);
        assert_eq!(rig.cases.due(rig.now), []);
        rig.now += ASK_AFTER / 2;
    }
    rig.cases.somebody_waits(TASK, 2, rig.now, rig.now);
    assert_eq!(rig.cases.due(rig.now), [(TASK, Early)]);
}

#[test]
fn who_could_not_read_says_so_until_it_tries_again() {
    let mut rig = Rig::new();
    assert!(rig.cases.refusal(TASK, rig.now).is_none());
    rig.cases.asked(TASK, None, rig.now);
    rig.cases.asked(TASK, Some(3), rig.now);
    rig.cases.asked(TASK, Some(9), rig.now);
    assert_eq!(rig.cases.asked_for(TASK), Some(3), "whoever waits for more gets it later");
    assert_eq!(rig.cases.due(rig.now), [(TASK, Asked)]);
    rig.cases.end(TASK, Err(OpenFailure::new(FailureCode::Unauthorized, "no credentials")), rig.now);
    assert_eq!(rig.cases.refusal(TASK, rig.now).unwrap().message, "no credentials");
    assert!(rig.cases.refusal(TASK, rig.now + TIMEOUT).is_none());
    rig.cases.begin_anew(TASK, rig.now);
    assert!(rig.cases.refusal(TASK, rig.now).is_none());
}

#[test]
fn the_leases_holder_waits_for_a_part_of_its_timeout() {
    let mut rig = Rig::new();
    let attempts: [_; 4] = rig.attempts(lease_holder);
    assert_eq!(attempts[..3], [(1.0, Early), (1.5, Early), (2.5, Turn)]);
    let mut short =
        Rig { cases: BackToSource::new(Policy { timeout: Duration::from_secs(2) }), ..Rig::new() };
    assert_eq!(short.attempts(lease_holder), [(1.0, Turn)], "never sooner than others are asked");
}

#[test]
fn a_task_that_is_wanted_and_lost_again_and_again_is_asked_for_no_more_often_than_ever() {
    let mut rig = Rig::new();
    let mut waits = Vec::new();
    for have in 0..6 {
        rig.cases.somebody_waits(TASK, have, rig.now, rig.now);
        rig.began = rig.now;
        rig.cases.somebody_waits(TASK, 3, rig.now, rig.now);
        let [(after, _)] = rig.attempts(|_| End::Elsewhere);
        waits.push(after);
    }
    assert_eq!(waits, [1.0, 1.0, 2.0, 4.0, 8.0, 10.0]);
    rig.now += FORGET + TIMEOUT;
    rig.began = rig.now;
    assert_eq!(rig.attempts(|_| End::Elsewhere), [(1.0, Early), (2.0, Early)], "it was long ago");
}

#[test]
fn arrivals_begin_the_wait_anew() {
    let mut rig = Rig::new();
    rig.attempts::<8>(|_| End::Elsewhere);
    rig.cases.somebody_waits(TASK, 4, rig.now, rig.now);
    rig.cases.somebody_waits(TASK, 3, rig.now, rig.now);
    rig.now += TIMEOUT;
    assert_eq!(rig.wait(Duration::ZERO), Some(Readers));
}

#[test]
fn what_another_peer_asks_for_is_done_at_once_and_once() {
    let mut rig = Rig::new();
    rig.cases.asked(TASK, None, rig.now);
    assert_eq!(rig.cases.due(rig.now), [(TASK, Asked)]);
    rig.cases.asked(TASK, None, rig.now);
    rig.cases.end(TASK, Ok(End::Partly), rig.now);
    assert_eq!(rig.cases.due(rig.now + TIMEOUT), []);
    rig.cases.asked(TASK, None, rig.now);
    assert_eq!(rig.cases.due(rig.now), [], "not so soon");
    assert_eq!(rig.cases.due(rig.now + TIMEOUT), [(TASK, Asked)]);
}

#[test]
fn why_the_origin_did_not_help_is_told_to_who_waits_since_before() {
    let mut rig = Rig::new();
    rig.wait(TIMEOUT).unwrap();
    let refused = OpenFailure::new(FailureCode::Unauthorized, "no");
    rig.cases.end(TASK, Err(refused), rig.now);
    assert_eq!(rig.cases.failure(TASK, rig.now).unwrap().code, FailureCode::Unauthorized);
    assert!(rig.cases.failure(TASK, rig.now + TIMEOUT).is_none());
    rig.cases.begin_anew(TASK, rig.now);
    assert_eq!(rig.wait(ASK_AFTER), Some(Early), "an order does not wait for what failed before it");
}

#[test]
fn a_wait_counts_from_the_read_and_not_from_the_end_of_a_parent_that_hung() {
    let mut rig = Rig::new();
    let read = rig.now;
    rig.now += Duration::from_secs(3);
    rig.cases.somebody_waits(TASK, 0, read, rig.now);
    assert_eq!(rig.cases.due(rig.now), [(TASK, Turn)]);
}

#[test]
fn what_another_peer_wants_is_waited_for_as_long_as_somebody_may_have_it() {
    use Holders::{Connected, Here, Nobody, Unknown};
    let fill_for = |role, holders| POLICY.fill_for(role, holders).as_millis();
    let [at_a_seed, at_a_node] = [Role::Seed, Role::Node]
        .map(|role| [Here, Connected, Nobody, Unknown].map(|holders| fill_for(role, holders)));
    assert_eq!(at_a_seed, [10_000, 10_000, 500, 0]);
    assert_eq!(at_a_node, [10_000, 10_000, 2500, 2500]);
}

#[test]
fn who_reads_again() {
    let parent = |address: &str| Parent { address: address.into(), seed: true };
    let (holder, seeds) = (parent("holder:1"), vec![parent("a:1"), parent("b:1")]);
    let leased = |lease| Plan { leased: true, lease, ..Plan::default() };
    let other = || leased(Lease::Other(holder.clone()));
    let node = Parent { address: "node:1".into(), seed: false };
    let ask_holder = || Act::Ask(vec![holder.clone()], Then::End);
    let ask_holders = || Act::Ask(vec![seeds[0].clone(), node.clone()], Then::ReadIfSilent);
    let ask_seeds = |then| Act::Ask(seeds.clone(), then);
    let table = [
        (
            "the lease is here",
            leased(Lease::Myself),
            [Act::Fill, Act::AwaitTurn, Act::Read, Act::Read, Act::Read],
        ),
        ("the lease is elsewhere", other(), [Act::Wait, ask_holder(), ask_holder(), ask_holder(), Act::Read]),
        ("nobody may read", leased(Lease::Nobody), [Act::Wait, Act::Wait, Act::Wait, Act::Wait, Act::Read]),
        (
            "somebody has it all, as the scheduler knows",
            Plan { ask: vec![node.clone(), seeds[0].clone()], ..leased(Lease::Nobody) },
            [Act::Wait, ask_holders(), ask_holders(), ask_holders(), Act::Read],
        ),
        (
            "no scheduler",
            Plan::default(),
            [Act::Fill, ask_seeds(Then::End), ask_seeds(Then::End), ask_seeds(Then::Read), Act::Read],
        ),
    ];
    for (title, plan, expected) in table {
        let found =
            [Asked, Early, Turn, Readers, Alone].map(|reason| act(&plan, seeds.clone(), Role::Node, reason));
        assert_eq!(found, expected, "{title}");
        assert_eq!(
            act(&plan, seeds.clone(), Role::Seed, Asked),
            Act::Fill,
            "{title}: a seed does what it is asked"
        );
    }
}

/// They came to it at once: a seed that says that it has everything, and does not give it.
#[test]
fn of_a_thousand_that_wait_alone_few_read_before_the_first_has_brought_something() {
    let mut peers: Vec<_> = (0..1000).map(|n| BackToSource::new(POLICY).of(&format!("node-{n}"))).collect();
    let (mut now, mut reading) = (Moment::START, Vec::new());
    while reading.len() < peers.len() {
        let read_before = reading.len();
        for peer in &mut peers {
            peer.somebody_waits(TASK, 3, Moment::START, now);
            for (_, reason) in peer.due(now) {
                if reason == Alone {
                    reading.push(now.since_start());
                } else {
                    peer.end(TASK, Ok(End::Unanswered), now);
                }
            }
        }
        assert!(reading.len() >= read_before);
        now += TIMEOUT / 100;
    }
    let first = reading[0];
    let soon = reading.iter().filter(|at| **at < first + TIMEOUT / 20).count();
    assert!(first >= POLICY.alone_after() && soon <= 4, "{soon} at {first:?}");
    assert!(reading[999] <= POLICY.alone_after() + TIMEOUT * 2, "the last one at {:?}", reading[999]);
}
