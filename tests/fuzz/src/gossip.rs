//! Gossip datagrams, as a cluster that allows plaintext receives them. Elsewhere only a member's datagrams reach the parser.

use std::net::SocketAddr;
use std::time::Duration;

use d7y_gossip::{Keyring, MAX_DATAGRAM_BYTES, Membership, SCHEDULERS};

use crate::seeds::Seeds;

/// Long enough for every timer but the one that forgets dead members.
const SECONDS: u64 = 8;

pub fn run(data: &[u8]) {
    let mut receiver = member(0);
    if receiver.receive(data, Duration::ZERO).is_ok() {
        assert!(receiver.receive(data, Duration::ZERO).is_err() || receiver.member_count() == 1, "a replay");
    }
    for second in 0..SECONDS {
        receiver.advance(Duration::from_secs(second));
    }
    assert!((1..=SCHEDULERS).contains(&receiver.schedulers().len()));
    while let Some((_, datagram)) = receiver.next_datagram() {
        assert!(datagram.len() <= MAX_DATAGRAM_BYTES);
    }
}

/// What member 0 receives while four members meet and the last one dies.
pub fn seeds() -> Seeds {
    let (mut members, mut seeds): (Vec<_>, _) = ((0..4).map(member).collect(), Seeds::new());
    for now in (0..SECONDS * 10).map(|tenth| Duration::from_millis(tenth * 100)) {
        members.truncate(if now.as_secs() < 2 { 4 } else { 3 });
        for sender in 0..members.len() {
            members[sender].advance(now);
            while let Some((to, datagram)) = members[sender].next_datagram() {
                if let Some(receiver) = members.iter_mut().find(|member| member.address() == to) {
                    receiver.receive(&datagram, now).expect("members understand each other");
                }
                seeds.extend((to == address(0)).then_some(datagram));
            }
        }
    }
    seeds
}

fn member(number: u16) -> Membership {
    let mut member = Membership::new(address(number), 1, Keyring::plaintext(Vec::new()), number.into());
    member.set_contacts(vec![address(0), address(1)]);
    member
}

fn address(number: u16) -> SocketAddr {
    match number % 2 {
        0 => ([10, 0, 0, 1], 4007 + number).into(),
        _ => ([0xfd00, 0, 0, 0, 0, 0, 0, 1], 4007 + number).into(),
    }
}
