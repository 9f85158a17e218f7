//! Membership and the choice of schedulers, on a simulated network that loses 1 % of the datagrams.
#![allow(clippy::unwrap_used, reason = "a test may stop where it stands")]

mod network;

use std::time::Duration;

use d7y_gossip::{Keyring, MAX_DATAGRAM_BYTES, Membership, Rejection};
use network::{Network, address, number};

const MEMBERS: usize = 32;
const NOW: Duration = Duration::ZERO;

/// Runs `scenario` on complete clusters whose members know one address, or all addresses.
fn on_clusters(scenario: impl Fn(Network)) {
    for (seed, contacts) in [(0, 1), (1, MEMBERS), (2, 1), (3, MEMBERS)] {
        println!("seed {seed}, {contacts} contacts");
        let mut network = Network::new(seed);
        network.start_all(MEMBERS, contacts);
        network.run_until(3, |network| network.agreed().is_some()).expect("all choose the same schedulers");
        network.run_until(30, Network::is_complete).expect("all know each other");
        scenario(network);
    }
}

#[test]
fn idle_traffic_stays_under_5_kb_per_second() {
    on_clusters(|mut network| {
        let chosen = network.agreed();
        network.run(Duration::from_secs(10));
        let rate = network.busiest_rate(30);
        assert!((500..5000).contains(&rate), "{rate} bytes per second");
        assert_eq!(network.agreed(), chosen);
    });
}

#[test]
fn dead_scheduler_is_replaced_within_10_seconds() {
    on_clusters(|mut network| {
        let before = network.agreed().unwrap();
        network.stop(number(before[0]), false);
        network.run_until(10, Network::is_complete).expect("all notice the death");
        assert_eq!(network.agreed().unwrap()[..2], before[1..]);
    });
}

#[test]
fn leaving_scheduler_is_replaced_within_2_seconds() {
    on_clusters(|mut network| {
        network.stop(number(network.agreed().unwrap()[0]), true);
        network.run_until(2, Network::is_complete).expect("all hear of the departure");
    });
}

#[test]
fn other_members_come_and_go_without_changing_the_schedulers() {
    on_clusters(|mut network| {
        let chosen = network.agreed().unwrap();
        let others: Vec<_> =
            (0..MEMBERS).filter(|other| !chosen.contains(&address(*other))).take(8).collect();
        let is_disturbed = |network: &Network| {
            network.choices().iter().any(|choice| !choice.is_empty() && *choice != chosen)
        };
        others.iter().for_each(|other| network.stop(*other, other % 2 == 0));
        assert_eq!(network.run_until(15, is_disturbed), None);
        others.iter().for_each(|other| network.start(*other, 2000, vec![chosen[2]]));
        assert_eq!(network.run_until(15, is_disturbed), None);
        assert!(network.is_complete());
    });
}

#[test]
fn partition_heals_after_both_sides_were_declared_dead() {
    on_clusters(|mut network| {
        let before = network.agreed();
        for cut in [1, MEMBERS / 2] {
            network.cut = cut;
            let is_split = |network: &Network| {
                let size =
                    |member: &Membership| if number(member.address()) < cut { cut } else { MEMBERS - cut };
                network.members().all(|member| member.member_count() == size(member))
                    && network.choices().len() == 2
            };
            network.run_until(60, is_split).expect("each side has its own schedulers");
            network.cut = 0;
            network.run_until(30, Network::is_complete).expect("the sides merge");
            assert_eq!(network.agreed(), before);
        }
    });
}

#[test]
fn partition_heals_after_both_sides_were_forgotten() {
    let mut network = Network::new(0);
    network.start_all(6, 1);
    network.run_until(10, Network::is_complete).unwrap();
    network.cut = 3;
    network.run(Duration::from_secs(3600));
    assert_eq!(network.choices().len(), 2);
    network.cut = 0;
    network.run_until(10, Network::is_complete).expect("the sides merge");
}

#[test]
fn restart_with_an_earlier_clock_rejoins() {
    on_clusters(|mut network| {
        // Member 0 has no contact, so the others must find it.
        for (restarted, contacts) in [(0, vec![]), (5, vec![address(1)])] {
            network.stop(restarted, false);
            network.run_until(10, Network::is_complete).unwrap();
            network.start(restarted, 1, contacts);
            network.run_until(20, Network::is_complete).expect("the member rejoins");
        }
    });
}

#[test]
fn heavy_loss_does_not_change_the_schedulers() {
    on_clusters(|mut network| {
        let chosen = network.agreed();
        network.loss = 0.1;
        assert_eq!(network.run_until(60, |network| network.agreed() != chosen), None);
    });
}

fn member(number: usize, generation: u64, key: u8) -> Membership {
    Membership::new(address(number), generation, Keyring::new(vec![[key; 32]]), generation + number as u64)
}

/// Returns a greeting from member 0, and the welcome with which member 1 replies.
fn handshake(first: &mut Membership) -> [Vec<u8>; 2] {
    first.set_contacts(vec![address(1)]);
    first.advance(NOW);
    let (mut second, greeting) = (member(1, 10, 1), first.next_datagram().unwrap().1);
    second.receive(&greeting, NOW).unwrap();
    assert_eq!(second.member_count(), 1, "a greeting changes nothing");
    [greeting, second.next_datagram().unwrap().1]
}

#[test]
fn bad_datagrams_are_rejected_without_a_reply() {
    let mut first = member(0, 10, 1);
    let [greeting, welcome] = handshake(&mut first);
    assert_eq!(member(1, 10, 2).receive(&greeting, NOW), Err(Rejection::Forged));
    for position in 0..welcome.len() {
        let mut changed = welcome.clone();
        changed[position] ^= 1;
        assert_eq!(first.receive(&changed, NOW), Err(Rejection::Forged), "byte {position}");
    }
    assert_eq!(first.receive(&[0; MAX_DATAGRAM_BYTES + 1], NOW), Err(Rejection::Oversized));
    assert_eq!(first.receive(&welcome[..15], NOW), Err(Rejection::Malformed));
    assert_eq!((first.member_count(), first.next_datagram()), (1, None));
    assert_eq!(first.receive(&welcome, NOW), Ok(()));
    assert!(first.knows(address(1)));
    assert_eq!(first.receive(&welcome, NOW), Err(Rejection::Replayed));
}

#[test]
fn replay_to_another_member_or_after_a_restart_changes_nothing() {
    let [_, welcome] = handshake(&mut member(0, 10, 1));
    for mut receiver in [member(2, 10, 1), member(0, 20, 1)] {
        assert_eq!(receiver.receive(&welcome, NOW), Ok(()));
        assert_eq!(receiver.member_count(), 1);
    }
}

/// The file has the datagrams that member 1 of that release sent to member 0, in hex: a welcome, then SWIM messages.
#[test]
fn datagrams_of_release_1ee44634_are_accepted() {
    let mut first = member(0, 10, 1);
    for line in include_str!("../../../tests/compat/gossip-1.txt").lines() {
        let bytes = (0..line.len()).step_by(2).map(|at| u8::from_str_radix(&line[at..at + 2], 16).unwrap());
        assert_eq!(first.receive(&bytes.collect::<Vec<_>>(), NOW), Ok(()), "{line}");
    }
    assert!(first.knows(address(1)));
}
