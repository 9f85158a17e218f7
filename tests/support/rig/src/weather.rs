//! A link that loses packets and lets some overtake others, as the kernel's netem does, also where the kernel has none.
//!
//! The machine's link is two TAP devices with a thread of this process between them.

use std::collections::BinaryHeap;
use std::io::ErrorKind;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use tappers::Interface;
use tappers::linux::Tap;

use super::host::{Host, INSIDE, ip};
use crate::dice::Dice;

/// What befalls each packet of a link by itself.
#[derive(Clone, Copy, Debug)]
pub struct Weather {
    /// Of a hundred packets that the machine sends, this many never arrive.
    pub lost_from_percent: u32,
    /// Of a hundred that it is sent.
    pub lost_to_percent: u32,
    /// Each packet takes its own time, from none to this.
    pub delay: Duration,
}

/// An Ethernet frame with a VLAN tag: TAP devices are given no larger ones.
const FRAME_BYTES: usize = 1518;

/// The same weather in each run.
const SEED: u64 = 16;

/// Makes the link anew, with the same names and address. What the machine's processes have open stays open.
pub(super) fn relay(host: &Host, bridge: &str, weather: Weather) -> Result<()> {
    ip(&format!("link del {}", host.port))?;
    let inside = host.inside(|| tap(INSIDE))?;
    let port = tap(&host.port)?;
    host.connect(bridge)?;
    let mut out = Way::new(weather.lost_from_percent, weather.delay);
    let mut back = Way::new(weather.lost_to_percent, weather.delay);
    std::thread::Builder::new().name(format!("{}-weather", host.name)).spawn(move || {
        // Ends with the first device that is gone: its machine is.
        while out.pass(&inside, &port).and_then(|()| back.pass(&port, &inside)).is_ok() {
            let next = [&out, &back].into_iter().filter_map(Way::next).min();
            if wait([&inside, &port], next).is_err() {
                return;
            }
        }
    })?;
    Ok(())
}

fn tap(name: &str) -> Result<Tap> {
    let open = || {
        let tap = Tap::create_named(Interface::new(name)?)?;
        tap.set_nonblocking(true)?;
        Ok::<_, std::io::Error>(tap)
    };
    open().with_context(|| format!("cannot make the TAP device {name}"))
}

/// Until a packet comes, or one that is on its way is due.
fn wait(devices: [&Tap; 2], next: Option<Instant>) -> Result<()> {
    let mut waited = devices.map(|device| PollFd::new(device.as_fd(), PollFlags::POLLIN));
    let limit = next.map_or(PollTimeout::NONE, |next| {
        // One more: a millisecond that has begun counts as none.
        let left = next.saturating_duration_since(Instant::now()).as_millis() + 1;
        PollTimeout::try_from(left).unwrap_or(PollTimeout::MAX)
    });
    poll(&mut waited, limit)?;
    let gone =
        |device: &PollFd<'_>| device.revents().is_some_and(|events| events.contains(PollFlags::POLLERR));
    ensure!(!waited.iter().any(gone), "the link is gone");
    Ok(())
}

/// One direction.
struct Way {
    lost_percent: u32,
    delay: Duration,
    dice: Dice,
    /// The first to arrive is the greatest.
    under_way: BinaryHeap<(std::cmp::Reverse<Instant>, Vec<u8>)>,
}

impl Way {
    fn new(lost_percent: u32, delay: Duration) -> Self {
        Self { lost_percent, delay, dice: Dice::new(SEED), under_way: BinaryHeap::new() }
    }

    fn next(&self) -> Option<Instant> {
        self.under_way.peek().map(|(due, _)| due.0)
    }

    /// Takes what was sent, and delivers what is due.
    fn pass(&mut self, from: &Tap, to: &Tap) -> std::io::Result<()> {
        let mut frame = [0; FRAME_BYTES];
        loop {
            match from.recv(&mut frame) {
                Ok(_) if self.dice.below(100) < self.lost_percent => {}
                Ok(bytes) => {
                    let due = Instant::now() + self.dice.pause(self.delay);
                    self.under_way.push((std::cmp::Reverse(due), frame[..bytes].to_vec()));
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        let now = Instant::now();
        while self.next().is_some_and(|due| due <= now) {
            if let Some((_, frame)) = self.under_way.pop() {
                to.send(&frame)?;
            }
        }
        Ok(())
    }
}
