//! Peers whose certificates have their names, and peers that only say those.

use super::*;

fn certified(info: PeerInfo) -> PeerInfo {
    PeerInfo { is_certified: true, ..info }
}

/// At another address and port.
fn moved(name: &str, to: &str) -> PeerInfo {
    PeerInfo { id: id(name), ..info(to) }
}

#[test]
fn a_quarantine_follows_a_certified_name_and_reaches_it_from_no_other() {
    let (liar, elsewhere) = (info("liar"), moved("liar", "elsewhere"));
    for (what, caught, again, is_shunned) in [
        ("it has moved", certified(liar.clone()), certified(elsewhere.clone()), true),
        ("it hides its certificate", certified(liar.clone()), liar.clone(), true),
        ("another has its address now", certified(liar.clone()), certified(moved("heir", "liar")), false),
        ("its name was taken", liar.clone(), certified(elsewhere), false),
        ("from behind its own gateway", liar.clone(), certified(liar), false),
    ] {
        let mut cluster = Cluster::new(4);
        cluster.join(caught);
        cluster.catch("liar", &["n0", "n1"]);
        assert!(cluster.shuns("liar"), "{what}");
        cluster.apply(Event::PeerGone { peer: id("liar") });
        cluster.join(again.clone());
        assert_eq!(cluster.shuns(again.id.as_str()), is_shunned, "{what}");
    }
}

#[test]
fn two_reporters_have_two_names_and_two_addresses() {
    for (second, quarantines) in [(moved("n0", "elsewhere"), 0), (on_host_of("n0", "n1"), 0), (info("n1"), 1)]
    {
        let mut cluster = Cluster::new(4);
        for reporter in [info("n0"), second.clone()] {
            cluster.join(certified(reporter.clone()));
            cluster.catch("seed", &[reporter.id.as_str()]);
        }
        assert_eq!(cluster.quarantines.len(), quarantines, "{second:?}");
    }
}

#[test]
fn new_addresses_give_two_certified_hosts_no_more_victims_and_impostors_take_none_of_their_say() {
    for (is_certified, own) in [(true, 0), (false, 1)] {
        let mut cluster = Cluster::new(100);
        for number in 10..10 + QUARANTINES_OF_HOST {
            for name in ["n0", "n1"] {
                cluster.join(PeerInfo { is_certified, ..moved(name, &format!("{name}-{number}")) });
            }
            cluster.catch(&format!("n{number}"), &["n0", "n1"]);
        }
        ["n0", "n1"].into_iter().for_each(|name| cluster.join(certified(info(name))));
        cluster.catch("liar", &["n0", "n1"]);
        assert_eq!(cluster.quarantines.len(), QUARANTINES_OF_HOST + own, "certified: {is_certified}");
    }
}
