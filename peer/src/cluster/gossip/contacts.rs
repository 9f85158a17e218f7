//! Resolves the names in `gossip.join`, and finds this host's own address.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use d7y_chassis::listen::bind_udp;
use futures_util::future::join_all;
use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::net::if_::InterfaceFlags;
use tokio::net::lookup_host;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::cluster::addresses::look_up;

/// The first and the longest pause between two lookups of a name. Its records change most while a cluster starts.
const LOOKUP_PAUSES: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(30));

/// Keeps the sorted addresses of all names in `contacts`. A name whose lookup fails keeps its last addresses.
pub async fn follow(join: Vec<String>, contacts: watch::Sender<Vec<SocketAddr>>) {
    let by_name = parking_lot::Mutex::new(vec![Vec::new(); join.len()]);
    let publish = |position: usize, addresses| {
        let mut by_name = by_name.lock();
        by_name[position] = addresses;
        let mut all: Vec<SocketAddr> = by_name.concat();
        all.sort_unstable();
        all.dedup();
        contacts.send_replace(all);
    };
    // Each name has its own loop, so that a slow lookup does not delay the others.
    let publish = &publish;
    let lookups = join.iter().enumerate();
    join_all(lookups.map(|(position, name)| follow_name(name, move |found| publish(position, found)))).await;
}

async fn follow_name(name: &str, publish: impl Fn(Vec<SocketAddr>)) {
    let (mut pause, mut was_failing) = (LOOKUP_PAUSES.0, false);
    loop {
        let found = lookup_host(name).await;
        let is_failing = found.is_err();
        match found {
            Ok(addresses) => publish(addresses.collect()),
            Err(_) if was_failing => {}
            Err(error) => tracing::warn!(name, %error, "failed to resolve a name in gossip.join; retrying"),
        }
        was_failing = is_failing;
        sleep(pause).await;
        pause = (pause * 3 / 2).min(LOOKUP_PAUSES.1);
    }
}

/// Returns this host's address on the route to a contact, or else that of its first network interface. The IPv6 `wildcard` allows both families.
///
/// It avoids loopback addresses, because many hosts resolve their own name to one.
pub async fn own_ip(join: &[String], wildcard: IpAddr) -> Option<IpAddr> {
    let lookups = join_all(join.iter().map(|name| look_up(name))).await;
    let source_towards = |contact: SocketAddr| {
        // Connecting a UDP socket only looks up the route.
        let socket = bind_udp((wildcard, 0).into()).ok()?;
        socket.connect(contact).and_then(|()| socket.local_addr()).ok().map(|own| own.ip().to_canonical())
    };
    let routed: Vec<_> = lookups.into_iter().flatten().filter_map(source_towards).collect();
    let interfaces =
        |family| getifaddrs().into_iter().flatten().filter_map(move |interface| ip_of(&interface, family));
    let ipv4 = wildcard.is_ipv6().then(|| interfaces(Ipv4Addr::UNSPECIFIED.into())).into_iter().flatten();
    let candidates: Vec<_> = routed.into_iter().chain(interfaces(wildcard)).chain(ipv4).collect();
    candidates.iter().find(|ip| !ip.is_loopback()).or(candidates.first()).copied()
}

/// Returns false if all contacts lead to this peer. An empty list stands for names that do not resolve, and so for other members.
pub fn name_others(contacts: &[SocketAddr], advertised: SocketAddr, bound: SocketAddr) -> bool {
    let is_local = |ip: IpAddr| {
        ip.is_loopback()
            || getifaddrs().into_iter().flatten().any(|interface| ip_of(&interface, ip) == Some(ip))
    };
    let is_own = |contact: &SocketAddr| {
        [advertised, bound].contains(contact)
            || (bound.ip().is_unspecified() && contact.port() == bound.port() && is_local(contact.ip()))
    };
    contacts.is_empty() || !contacts.iter().all(is_own)
}

fn ip_of(interface: &InterfaceAddress, wildcard: IpAddr) -> Option<IpAddr> {
    let address = interface.address.filter(|_| interface.flags.contains(InterfaceFlags::IFF_RUNNING))?;
    match wildcard {
        IpAddr::V4(_) => {
            Some(address.as_sockaddr_in()?.ip()).filter(|ip| !ip.is_link_local()).map(IpAddr::V4)
        }
        IpAddr::V6(_) => {
            Some(address.as_sockaddr_in6()?.ip()).filter(|ip| !ip.is_unicast_link_local()).map(IpAddr::V6)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_addresses_name_no_other_member() {
        let table: [(&[&str], &str, bool); 7] = [
            (&[], "0.0.0.0:4007", true),
            (&["192.0.2.1:5007"], "0.0.0.0:4007", false),
            (&["127.0.1.1:4007", "[::1]:4007"], "0.0.0.0:4007", false),
            (&["127.0.0.1:4008"], "0.0.0.0:4007", true),
            (&["192.0.2.1:5007", "192.0.2.2:5007"], "0.0.0.0:4007", true),
            (&["127.0.0.2:4007"], "127.0.0.2:4007", false),
            (&["127.0.0.3:4007"], "127.0.0.2:4007", true),
        ];
        let advertised = "192.0.2.1:5007".parse().unwrap();
        for (contacts, bound, expected) in table {
            let contacts: Vec<_> = contacts.iter().map(|contact| contact.parse().unwrap()).collect();
            assert_eq!(name_others(&contacts, advertised, bound.parse().unwrap()), expected, "{contacts:?}");
        }
    }
}
