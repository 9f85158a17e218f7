//! Simulates a large gossip cluster in virtual time, with 1 % loss, and prints its membership figures.
//!
//! `cargo run --release -p d7y-gossip --example cluster -- [MEMBERS [CONTACTS [SEED]]]`
//!
//! The defaults are 1,000 members that all know each other's addresses, as with a headless Service, and seed 0.

#[path = "../tests/network/mod.rs"]
mod network;

use std::collections::BTreeMap;
use std::error::Error;
use std::time::Duration;

use d7y_gossip::SCHEDULER_SETTLE;
use network::{Network, number};

fn main() -> Result<(), Box<dyn Error>> {
    let arguments = std::env::args().skip(1).map(|text| text.parse()).collect::<Result<Vec<usize>, _>>()?;
    let members = arguments.first().copied().unwrap_or(1000);
    let (contacts, seed) =
        (arguments.get(1).copied().unwrap_or(members), arguments.get(2).copied().unwrap_or(0));
    if members < 4 || contacts == 0 {
        return Err("the simulation needs at least 4 members and 1 contact".into());
    }
    let mut network = Network::new(seed as u64);
    network.start_all(members, contacts);

    // The first and the last moment at which each member had chosen itself.
    let mut terms = BTreeMap::<_, (Duration, Duration)>::new();
    let agreement = network.run_until(60, |network| {
        for member in network.members().filter(|member| member.schedulers().contains(&member.address())) {
            terms.entry(member.address()).or_insert((network.now, network.now)).1 = network.now;
        }
        network.agreed().is_some()
    });
    report("start: all choose the same schedulers", agreement)?;
    let chosen = network.agreed().unwrap_or_default();
    terms.retain(|address, _| !chosen.contains(address));
    let settled = terms.values().filter(|(first, last)| *last - *first >= SCHEDULER_SETTLE).count();
    println!(
        "start: {} members chose themselves by mistake, {settled} for long enough to grant a lease",
        terms.len()
    );
    report("start: then all know all members", network.run_until(600, Network::is_complete))?;

    network.run(Duration::from_secs(30));
    println!("idle: the busiest member sends and receives {} bytes per second", network.busiest_rate(30));

    network.stop(number(chosen[0]), false);
    let is_noticed = |network: &Network| network.members().all(|member| !member.knows(chosen[0]));
    report("death of a scheduler: all have noticed", network.run_until(60, is_noticed))?;
    report("death of a scheduler: then all choose the same", network.run_until(60, Network::is_complete))?;

    network.cut = members / 2;
    network.run(Duration::from_secs(30));
    println!("partition in halves for 30 s: {} lists of schedulers", network.choices().len());
    network.cut = 0;
    let (healed, mut last_disagreement) = (network.now, network.now);
    let complete = network.run_until(600, |network| {
        if network.agreed().is_none() {
            last_disagreement = network.now;
        }
        network.is_complete()
    });
    report("end of the partition: all choose the same schedulers", Some(last_disagreement - healed))?;
    report("end of the partition: all know all members", complete)
}

fn report(what: &str, time: Option<Duration>) -> Result<(), Box<dyn Error>> {
    println!("{what} after {:.1} s", time.ok_or(format!("{what}: never"))?.as_secs_f64());
    Ok(())
}
