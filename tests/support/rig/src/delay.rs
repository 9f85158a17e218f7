//! Adds a fixed round-trip time to the connections of one machine, also where the kernel has no netem.
//!
//! The packets that the machine sends to the lab are routed into a TUN device. A thread writes them back after the delay, and the machine
//! forwards them to its link. The packets that it receives, and those of its own piece server, take the usual way. So a download passes
//! only its requests and acknowledgements through the thread, which costs little of the CPU time that is being measured.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::net::Ipv4Addr;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use nix::poll::{PollFd, PollFlags, ppoll};
use nix::sys::time::TimeSpec;
use tappers::Interface;
use tappers::linux::Tun;

use super::config::TRANSFER_PORT;
use super::host::{Host, ip};

const DEVICE: &str = "delay0";
const PACKET_BYTES: usize = 1500;

/// Delays the connections to all other machines, until the machine is removed.
///
/// # Errors
/// The kernel has no TUN devices or no policy routing.
pub fn add_round_trip(host: &Host, delay: Duration) -> Result<()> {
    let [one, two, three, _] = host.address.octets();
    prepare(host, delay)?;
    route(host, &format!("{one}.{two}.{three}.0/24"))
}

/// Delays only the connections to one other machine.
///
/// # Errors
/// As [`add_round_trip`].
pub fn add_round_trip_to(host: &Host, address: Ipv4Addr, delay: Duration) -> Result<()> {
    prepare(host, delay)?;
    apply_to(host, address)
}

/// Applies the delay that [`prepare`] has set to the connections that the machine opens to one address.
pub(super) fn apply_to(host: &Host, address: Ipv4Addr) -> Result<()> {
    route(host, &address.to_string())
}

fn route(host: &Host, to: &str) -> Result<()> {
    ip(&format!("-n {} route add {to} dev {DEVICE} src {} table 100", host.namespace, host.address))
}

/// Creates the device and its thread. No packet is routed through them yet.
pub(super) fn prepare(host: &Host, delay: Duration) -> Result<()> {
    let device = host.inside(|| {
        let device = Tun::create_named(Interface::new(DEVICE)?).context("failed to create a TUN device")?;
        device.set_nonblocking(true)?;
        let local = format!("conf/{DEVICE}/accept_local");
        let filters = ["all", DEVICE].map(|name| format!("conf/{name}/rp_filter"));
        for (name, value) in [("ip_forward", "1"), (&local, "1"), (&filters[0], "0"), (&filters[1], "0")] {
            std::fs::write(format!("/proc/sys/net/ipv4/{name}"), value)
                .with_context(|| format!("failed to set {name}"))?;
        }
        Ok(device)
    })?;
    for command in [
        format!("link set {DEVICE} up txqueuelen 10000"),
        format!("rule add priority 10 ipproto tcp sport {TRANSFER_PORT} lookup main"),
        "rule add priority 20 iif lo lookup 100".to_owned(),
    ] {
        ip(&format!("-n {} {command}", host.namespace))?;
    }
    let port = format!("/sys/class/net/{}", host.port);
    std::thread::Builder::new()
        .name(format!("{}-delay", host.name))
        .spawn(move || relay(&device, delay, &port))?;
    Ok(())
}

/// The open device keeps its namespace alive, so this ends when the link's other end at `port` is gone.
fn relay(device: &Tun, delay: Duration, port: &str) -> Result<()> {
    let (mut held, mut packet) = (VecDeque::<(Instant, Vec<u8>)>::new(), [0; PACKET_BYTES]);
    while !held.is_empty() || std::fs::exists(port)? {
        let wait = held
            .front()
            .map_or(Duration::from_secs(1), |(due, _)| due.saturating_duration_since(Instant::now()));
        ppoll(&mut [PollFd::new(device.as_fd(), PollFlags::POLLIN)], Some(TimeSpec::from(wait)), None)?;
        loop {
            match device.recv(&mut packet) {
                Ok(bytes) => held.push_back((Instant::now() + delay, packet[..bytes].to_vec())),
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => return Err(error.into()),
            }
        }
        while let Some((_, due)) = held.pop_front_if(|(due, _)| *due <= Instant::now()) {
            device.send(&due)?;
        }
    }
    Ok(())
}
