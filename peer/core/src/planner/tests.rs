mod background;
mod fairness;
mod groups;

use d7y_types::Sha256Digest;
use d7y_types::rendezvous::NameHash;

use super::*;
use crate::pieces::hedged::Unwanted;
use crate::policy::{GIVEN_UP, HANGS, HANGS_IF_SILENT, STALL, TWICE};

const TASK: TaskId = Sha256Digest([7; 32]);
const SEED: ParentId = ParentId(1);
const NODE: ParentId = ParentId(2);

struct Rig {
    planner: Planner,
    now: Moment,
}

impl Rig {
    fn new(pieces: u32) -> Self {
        let limits = Limits { window_bytes: [400, 200, 100, 100], ..Limits::default() };
        let mut planner = Planner::new(limits, NameHash::of(""));
        planner.add_task(TASK, vec![100; pieces as usize], &Bits::new(pieces));
        planner.add_parent(SEED, Role::Seed, NameHash::of(""));
        planner.set_holding(TASK, SEED, Bits::all(pieces));
        Self { planner, now: Moment::START }
    }

    fn asked(&mut self) -> Vec<(ParentId, Lane, Vec<u32>)> {
        let requests = self.planner.next_requests(self.now);
        requests.into_iter().map(|r| (r.parent, r.lane, r.pieces)).collect()
    }

    /// The one piece that is asked for, and that of the seed: which one is each peer's own affair.
    fn asked_in_the_background(&mut self) -> u32 {
        match &self.asked()[..] {
            [(SEED, Lane::Background, pieces)] if pieces.len() == 1 => pieces[0],
            other => panic!("{other:?}"),
        }
    }

    fn want(&mut self, pieces: &[u32], lane: Lane) {
        self.planner.want(TASK, pieces.iter().copied(), lane, self.now);
    }
}

#[test]
fn a_piece_is_asked_for_once_however_many_want_it() {
    let mut rig = Rig::new(20);
    rig.want(&[10], Lane::Demand);
    rig.want(&[10], Lane::Demand);
    rig.want(&[10], Lane::Prefetch);
    assert_eq!(rig.asked(), [(SEED, Lane::Demand, vec![10])]);
    rig.want(&[10], Lane::Demand);
    assert_eq!(rig.asked(), []);
    rig.planner.arrived(TASK, 10, rig.now);
    rig.want(&[10], Lane::Demand);
    assert_eq!(rig.asked(), []);
    assert!(rig.planner.is_present(TASK, 10));
}

#[test]
fn a_preheat_ends_however_often_readers_want_something() {
    let mut rig = Rig::new(40);
    rig.want(&[0, 1, 2], Lane::Preheat);
    assert_eq!(rig.asked(), [(SEED, Lane::Preheat, vec![0])]);
    rig.planner.arrived(TASK, 0, rig.now);
    rig.want(&[10], Lane::Demand);
    assert_eq!(rig.asked(), [(SEED, Lane::Demand, vec![10])], "a reader waits");
    rig.planner.arrived(TASK, 10, rig.now);
    assert_eq!(rig.asked(), [(SEED, Lane::Preheat, vec![1])], "no reader waits any more");
    rig.planner.arrived(TASK, 1, rig.now);
    rig.want(&[20], Lane::Demand);
    assert_eq!(rig.asked(), [(SEED, Lane::Demand, vec![20])]);
    rig.now += PREHEAT_TIMEOUT;
    assert_eq!(rig.asked(), [(SEED, Lane::Preheat, vec![2])], "however long one waits");
}

#[test]
fn a_preheat_passes_readers_whose_window_is_full_once_in_a_while() {
    let mut rig = Rig::new(40);
    rig.want(&[0, 1], Lane::Preheat);
    assert_eq!(rig.asked(), [(SEED, Lane::Preheat, vec![0])]);
    rig.planner.arrived(TASK, 0, rig.now);
    rig.want(&[10, 11, 12, 13, 14, 15], Lane::Demand);
    assert_eq!(rig.asked(), [(SEED, Lane::Demand, vec![10, 11, 12, 13])], "the window is full");
    assert!(rig.planner.next_wake(rig.now) <= PREHEAT_TIMEOUT);
    rig.now += PREHEAT_TIMEOUT;
    assert_eq!(rig.asked(), [(SEED, Lane::Preheat, vec![1])]);
}

#[test]
fn demand_overtakes_prefetch_and_background() {
    let mut rig = Rig::new(20);
    rig.planner.want(TASK, 0..20, Lane::Background, rig.now);
    let first = rig.asked_in_the_background();
    rig.want(&[15, 16], Lane::Prefetch);
    rig.want(&[16], Lane::Demand);
    assert_eq!(rig.asked(), [(SEED, Lane::Demand, vec![16]), (SEED, Lane::Prefetch, vec![15])]);
    rig.planner.arrived(TASK, first, rig.now);
    assert_eq!(rig.asked(), [], "background waits until it is quiet");
    rig.planner.note_starts(rig.now + Duration::from_secs(3));
    rig.now += QUIET;
    assert_eq!(rig.asked(), [], "and for the end of a start that reads only prefetched pieces");
    rig.now += QUIET / 2;
    assert_ne!(rig.asked_in_the_background(), first);
}

#[test]
fn a_node_that_holds_the_piece_is_asked_before_the_seed() {
    let mut rig = Rig::new(20);
    rig.planner.add_parent(NODE, Role::Node, NameHash::of(""));
    rig.planner.set_holding(TASK, NODE, Bits::new(20));
    rig.planner.add_holding(TASK, NODE, [12]);
    rig.want(&[12, 19], Lane::Demand);
    let mut asked = rig.asked();
    asked.sort();
    assert_eq!(asked, [(SEED, Lane::Demand, vec![19]), (NODE, Lane::Demand, vec![12])]);
}

#[test]
fn what_a_lost_parent_owed_is_asked_of_another() {
    let mut rig = Rig::new(20);
    rig.planner.add_parent(NODE, Role::Node, NameHash::of(""));
    rig.planner.set_holding(TASK, NODE, Bits::all(20));
    rig.want(&[12], Lane::Demand);
    assert_eq!(rig.asked(), [(NODE, Lane::Demand, vec![12])]);
    rig.planner.remove_parent(NODE);
    assert_eq!(rig.asked(), [(SEED, Lane::Demand, vec![12])]);
    rig.now += OVERDUE;
    assert_eq!(rig.asked(), [(SEED, Lane::Demand, vec![12])], "overdue: asked again");
}

#[test]
fn a_refused_piece_is_unheld_until_somebody_holds_it() {
    let mut rig = Rig::new(20);
    rig.want(&[12], Lane::Demand);
    rig.asked();
    rig.planner.refused(TASK, 12, SEED);
    assert_eq!(rig.asked(), []);
    assert!(rig.planner.has_unheld(TASK, Lane::Demand));
    rig.planner.add_holding(TASK, SEED, [12]);
    assert_eq!(rig.asked(), [(SEED, Lane::Demand, vec![12])]);
    assert!(!rig.planner.has_unheld(TASK, Lane::Demand));
}

#[test]
fn what_nobody_holds_is_unheld_for_the_lane_in_which_it_is_wanted() {
    let mut rig = Rig::new(20);
    rig.planner.remove_parent(SEED);
    rig.want(&[12], Lane::Preheat);
    assert_eq!(rig.asked(), []);
    assert!(rig.planner.has_unheld(TASK, Lane::Preheat));
    assert!(!rig.planner.has_unheld(TASK, Lane::Demand), "no reader waits");
}

#[test]
fn a_sequential_reader_gets_growing_read_ahead() {
    let mut rig = Rig::new(200);
    rig.want(&[50], Lane::Demand);
    assert_eq!(rig.asked(), [(SEED, Lane::Demand, vec![50])], "the first read says nothing");
    rig.want(&[51], Lane::Demand);
    assert_eq!(rig.asked(), [(SEED, Lane::Demand, vec![51]), (SEED, Lane::Prefetch, vec![52, 53])]);
    for piece in 50..54 {
        rig.planner.arrived(TASK, piece, rig.now);
    }
    assert_eq!(rig.asked(), [(SEED, Lane::Prefetch, vec![54, 55])]);
}

#[test]
fn a_piece_that_the_disk_refused_can_be_asked_for_again() {
    let mut rig = Rig::new(20);
    rig.want(&[12], Lane::Demand);
    rig.asked();
    rig.planner.dropped(TASK, 12, rig.now);
    assert!(!rig.planner.is_present(TASK, 12));
    rig.want(&[12], Lane::Demand);
    assert_eq!(rig.asked(), [(SEED, Lane::Demand, vec![12])]);
}

#[test]
fn read_ahead_goes_on_where_it_was_right() {
    let mut rig = Rig::new(200);
    rig.want(&[10, 11, 12], Lane::Demand);
    assert_eq!(rig.asked(), [(SEED, Lane::Demand, vec![10, 11, 12])], "one read, however long");
    let mut next = 13;
    for ahead in [4, 8, 16, 32] {
        (0..next).for_each(|piece| rig.planner.arrived(TASK, piece, rig.now));
        rig.want(&[next], Lane::Demand);
        for piece in next..next + 1 + ahead {
            rig.asked();
            assert!(!rig.planner.is_present(TASK, piece));
            rig.planner.arrived(TASK, piece, rig.now);
        }
        assert_eq!(rig.asked(), [], "no more than {ahead} ahead");
        // What was read ahead is here: the reader asks again only behind it.
        next += 1 + ahead;
    }
    rig.want(&[5, 190], Lane::Demand);
    rig.want(&[100], Lane::Demand);
    rig.planner.arrived(TASK, 190, rig.now);
    assert_eq!(rig.asked(), [(SEED, Lane::Demand, vec![100])], "a reader that jumps is not read ahead for");
}

#[test]
fn a_demand_for_what_is_under_way_in_the_background_is_not_forgotten() {
    let mut rig = Rig::new(20);
    rig.planner.want(TASK, 0..20, Lane::Background, rig.now);
    let first = rig.asked_in_the_background();
    rig.want(&[first], Lane::Demand);
    assert_eq!(rig.asked(), []);
    rig.planner.remove_parent(SEED);
    assert_eq!(rig.asked(), []);
    assert!(rig.planner.has_unheld(TASK, Lane::Demand));
    rig.planner.add_parent(NODE, Role::Node, NameHash::of(""));
    rig.planner.set_holding(TASK, NODE, Bits::all(20));
    assert_eq!(rig.asked(), [(NODE, Lane::Demand, vec![first])]);
}

#[test]
fn a_parent_that_is_late_gives_way_to_another() {
    let mut rig = Rig::new(20);
    rig.planner.add_parent(NODE, Role::Node, NameHash::of(""));
    rig.planner.set_holding(TASK, NODE, Bits::all(20));
    rig.want(&[12], Lane::Demand);
    let mut parents = Vec::new();
    for _ in 0..4 {
        parents.extend(rig.asked().into_iter().map(|(parent, _, _)| parent));
        rig.now += OVERDUE;
    }
    assert_eq!(parents, [NODE, NODE, SEED, NODE]);
}

#[test]
fn what_waits_for_one_parent_does_not_keep_what_another_holds() {
    let mut rig = Rig::new(20);
    rig.planner.add_parent(NODE, Role::Node, NameHash::of(""));
    rig.planner.set_holding(TASK, NODE, Bits::new(20));
    rig.planner.add_holding(TASK, NODE, 0..8);
    rig.want(&[0, 1, 2, 3, 4, 5, 6, 7, 8], Lane::Prefetch);
    let mut asked = rig.asked();
    asked.sort();
    assert_eq!(asked, [(SEED, Lane::Prefetch, vec![8]), (NODE, Lane::Prefetch, vec![0, 1])]);
}

#[test]
fn a_parent_that_has_shown_nothing_is_thought_as_fast_as_the_fastest() {
    let mut rig = Rig::new(20);
    let limits = Limits { window_bytes: [1 << 30; Lane::COUNT], ..Limits::default() };
    rig.planner = Planner::new(limits, NameHash::of(""));
    rig.planner.add_task(TASK, vec![1 << 20; 20], &Bits::new(20));
    rig.planner.add_parent(SEED, Role::Seed, NameHash::of(""));
    rig.planner.set_holding(TASK, SEED, Bits::all(20));
    for piece in (3..10).rev() {
        rig.want(&[piece], Lane::Demand);
        assert_eq!(rig.asked()[0].0, SEED);
        rig.now += Duration::from_millis(1);
        rig.planner.arrived(TASK, piece, rig.now);
    }
    rig.planner.add_parent(NODE, Role::Node, NameHash::of(""));
    rig.planner.set_holding(TASK, NODE, Bits::all(20));
    rig.want(&[19], Lane::Demand);
    assert_eq!(rig.asked(), [(NODE, Lane::Demand, vec![19])]);
}

#[test]
fn a_parent_that_does_not_answer_is_found_out_and_one_that_is_slow_is_not() {
    let overdue = OVERDUE;
    for answers in [false, true] {
        let mut rig = Rig::new(20);
        rig.want(&[3], Lane::Demand);
        let mut found = Vec::new();
        for _ in 0..3 {
            assert_eq!(rig.asked(), [(SEED, Lane::Demand, vec![3])]);
            found.push(rig.planner.take_hanging().contains(&SEED));
            if answers {
                rig.planner.refused(TASK, 7, SEED);
            }
            rig.now += overdue;
        }
        assert_eq!(found, [false, false, !answers], "late once, late again");
    }
}

/// Two nodes that have all, and have shown that they bring a piece in a millisecond.
fn two_holders() -> (Rig, ParentId) {
    let mut rig = Rig::new(20);
    let other = ParentId(3);
    for node in [NODE, other] {
        rig.planner.add_parent(node, Role::Node, NameHash::of(""));
        rig.planner.set_holding(TASK, node, Bits::all(20));
    }
    for (piece, node) in [(19, NODE), (18, other)] {
        rig.want(&[piece], Lane::Demand);
        assert_eq!(rig.asked(), [(node, Lane::Demand, vec![piece])]);
        rig.now += Duration::from_millis(1);
        rig.planner.arrived(TASK, piece, rig.now);
    }
    (rig, other)
}

#[test]
fn a_reader_does_not_wait_for_a_parent_that_stalls() {
    let (mut rig, other) = two_holders();
    rig.want(&[3], Lane::Demand);
    assert_eq!(rig.asked(), [(NODE, Lane::Demand, vec![3])]);
    assert!(rig.planner.next_wake(rig.now) <= STALL_LOOKS);
    rig.now += STALL - Duration::from_millis(1);
    assert_eq!(rig.asked(), []);
    rig.now += STALL_LOOKS;
    assert_eq!(rig.asked(), [(other, Lane::Demand, vec![3])]);
    assert_eq!(rig.planner.take_hedged(), 1);
    rig.want(&[1], Lane::Demand);
    assert_eq!(rig.asked(), [(other, Lane::Demand, vec![1])], "nor does the next one");
    rig.now += Duration::from_millis(1);
    [3, 1].into_iter().for_each(|piece| rig.planner.arrived(TASK, piece, rig.now));
    rig.now += HANGS_IF_SILENT;
    rig.asked();
    assert_eq!(rig.planner.take_hanging(), BTreeSet::from([NODE]), "it has not said a word");
}

#[test]
fn what_came_from_another_is_taken_back() {
    for has_gone in [false, true] {
        let (mut rig, other) = two_holders();
        rig.want(&[3], Lane::Demand);
        assert_eq!(rig.asked(), [(NODE, Lane::Demand, vec![3])]);
        rig.now += STALL + STALL_LOOKS;
        assert_eq!(rig.asked(), [(other, Lane::Demand, vec![3])]);
        assert_eq!(rig.planner.take_unwanted(), Unwanted::new(), "nothing has come");
        if has_gone {
            rig.planner.remove_parent(NODE);
        }
        rig.planner.arrived(TASK, 3, rig.now);
        let both = [NODE, other].map(|parent| ((parent, TASK), vec![3]));
        let unwanted = if has_gone { Unwanted::new() } else { Unwanted::from(both) };
        assert_eq!(rig.planner.take_unwanted(), unwanted);
    }
}

#[test]
fn a_reader_waits_for_a_parent_that_has_what_no_other_has() {
    let mut rig = Rig::new(20);
    rig.want(&[3], Lane::Demand);
    assert_eq!(rig.asked(), [(SEED, Lane::Demand, vec![3])]);
    rig.now += HANGS;
    assert_eq!(rig.asked(), []);
}

#[test]
fn little_is_asked_for_twice() {
    let (mut rig, other) = two_holders();
    rig.planner.hedge.bytes = 0;
    rig.planner.set_holding(TASK, other, Bits::new(20));
    rig.want(&[3, 5], Lane::Demand);
    assert_eq!(rig.asked(), [(NODE, Lane::Demand, vec![3, 5])]);
    rig.planner.set_holding(TASK, other, Bits::all(20));
    rig.now += STALL * 2;
    assert_eq!(rig.asked(), []);
    rig.planner.add_task(Sha256Digest([8; 32]), vec![100 * TWICE as u32; 1], &Bits::new(1));
    rig.planner.arrived(Sha256Digest([8; 32]), 0, rig.now);
    rig.now += STALL_LOOKS;
    let asked: usize = rig.asked().iter().map(|(_, _, pieces)| pieces.len()).sum();
    assert_eq!(asked, 1, "a twentieth of what has come");
    rig.now += GIVEN_UP;
    assert_eq!(rig.asked().len(), 1, "the rest once nothing more is to be hoped for");
}

#[test]
fn what_nobody_waits_for_any_more_is_not_unheld() {
    let mut rig = Rig::new(20);
    rig.planner.remove_parent(SEED);
    rig.want(&[3, 4], Lane::Demand);
    assert_eq!(rig.asked(), []);
    assert!(rig.planner.has_unheld(TASK, Lane::Demand));
    rig.planner.demote(TASK, 3);
    assert!(rig.planner.has_unheld(TASK, Lane::Demand));
    rig.planner.demote(TASK, 4);
    assert!(!rig.planner.has_unheld(TASK, Lane::Demand));
    rig.planner.add_parent(NODE, Role::Node, NameHash::of(""));
    rig.planner.set_holding(TASK, NODE, Bits::all(20));
    rig.now += QUIET;
    assert_eq!(rig.asked(), [(NODE, Lane::Background, vec![3])], "it comes when it is had for nothing");
}

#[test]
fn a_parent_that_falls_silent_while_readers_wait_is_found_out_soon() {
    let mut rig = Rig::new(20);
    rig.want(&[3], Lane::Demand);
    rig.asked();
    for heard in [true, false] {
        rig.now += HANGS_IF_SILENT - Duration::from_millis(1);
        rig.asked();
        assert!(rig.planner.take_hanging().is_empty());
        if heard {
            rig.planner.heard(SEED);
            rig.asked();
        }
    }
    rig.now += Duration::from_millis(1);
    rig.asked();
    assert!(rig.planner.take_hanging().contains(&SEED));
}

#[test]
fn who_breaks_its_word_twice_is_not_believed_and_the_next_holder_is_asked() {
    let mut rig = Rig::new(20);
    rig.planner.add_parent(NODE, Role::Node, NameHash::of(""));
    rig.planner.set_holding(TASK, NODE, Bits::all(20));
    rig.want(&[3], Lane::Demand);
    for _ in 0..2 {
        assert_eq!(rig.asked(), [(NODE, Lane::Demand, vec![3])]);
        rig.planner.add_holding(TASK, SEED, []);
        rig.planner.refused(TASK, 3, NODE);
        rig.planner.add_holding(TASK, NODE, [3]);
    }
    assert_eq!(rig.asked(), [(SEED, Lane::Demand, vec![3])]);
    rig.planner.set_holding(TASK, NODE, Bits::all(20));
    rig.planner.refused(TASK, 3, SEED);
    assert_eq!(rig.asked(), [], "whatever it says");
}

/// Each of them would be tried for ten seconds, and there may be twenty.
#[test]
fn who_hears_nothing_from_two_parents_leaves_all_that_have_the_same() {
    let mut rig = Rig::new(20);
    for node in 2..20 {
        rig.planner.add_parent(ParentId(node), Role::Node, NameHash::of(""));
        rig.planner.set_holding(TASK, ParentId(node), Bits::all(20));
    }
    rig.want(&[3], Lane::Preheat);
    let (mut asked, mut left) = (Vec::new(), BTreeSet::new());
    while left.is_empty() {
        asked.extend(rig.asked().into_iter().map(|(parent, _, _)| parent));
        left = rig.planner.take_hanging();
        rig.now += OVERDUE;
    }
    assert_eq!(asked, [2, 3, 4].map(ParentId), "what one does not bring is asked of another");
    assert_eq!(left.len(), 19);
}

#[test]
fn what_the_last_one_owes_is_asked_of_another_when_nothing_else_is_left() {
    let mut rig = Rig::new(3);
    for node in [NODE, ParentId(3)] {
        rig.planner.add_parent(node, Role::Node, NameHash::of(""));
        rig.planner.set_holding(TASK, node, Bits::all(3));
    }
    rig.want(&[0, 1, 2], Lane::Preheat);
    let asked = |rig: &mut Rig| {
        rig.asked().into_iter().map(|(parent, _, pieces)| (parent, pieces[0])).collect::<Vec<_>>()
    };
    let first = asked(&mut rig);
    let [(NODE, hedged), (ParentId(3), other)] = first[..] else { panic!("{first:?}") };
    rig.now += Duration::from_millis(10);
    rig.planner.arrived(TASK, other, rig.now);
    let [(ParentId(3), last)] = asked(&mut rig)[..] else { panic!("the one that is left") };
    rig.now += Duration::from_millis(10);
    rig.planner.arrived(TASK, last, rig.now);
    assert_eq!(asked(&mut rig), []);
    rig.now += Duration::from_millis(250);
    assert_eq!(asked(&mut rig), [(ParentId(3), hedged)]);
}

/// Rotten pieces cost a little, and what it alone has cost a reader most of a minute.
#[test]
fn a_doubted_parent_is_asked_only_for_what_nobody_else_has() {
    let mut rig = Rig::new(4);
    rig.planner.add_parent(NODE, Role::Node, NameHash::of("node"));
    rig.planner.set_holding(TASK, SEED, Bits::from_bytes(vec![0b0001], 4).unwrap());
    rig.planner.set_holding(TASK, NODE, Bits::all(4));
    rig.planner.doubt(NODE, true);
    rig.want(&[0, 1], Lane::Demand);
    assert_eq!(rig.asked(), [(SEED, Lane::Demand, vec![0]), (NODE, Lane::Demand, vec![1])]);
    rig.planner.remove_parent(SEED);
    assert_eq!(rig.asked(), [(NODE, Lane::Demand, vec![0])]);
}

#[test]
fn a_doubted_parent_is_asked_for_the_rest_of_a_task_where_nobody_else_has_it() {
    let mut rig = Rig::new(4);
    rig.planner.add_parent(NODE, Role::Node, NameHash::of("node"));
    rig.planner.set_holding(TASK, SEED, Bits::from_bytes(vec![0b0111], 4).unwrap());
    rig.planner.set_holding(TASK, NODE, Bits::all(4));
    rig.planner.doubt(NODE, true);
    rig.want(&[0, 1, 2, 3], Lane::Preheat);
    let asked = rig.asked();
    let of_node: Vec<_> = asked.iter().filter(|(parent, ..)| *parent == NODE).collect();
    assert_eq!(of_node, [&(NODE, Lane::Preheat, vec![3])]);
}

/// Other peers name pieces of their tables.
#[test]
fn a_piece_beyond_the_end_is_nowhere() {
    let rig = Rig::new(4);
    assert!(!rig.planner.is_nowhere(TASK, 3) && rig.planner.is_nowhere(TASK, u32::MAX));
}
