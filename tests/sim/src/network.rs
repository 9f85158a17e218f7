//! Links between hosts, each with a rate in each direction. What goes from one host to another is cut into parts. A host sends a
//! part of each pipe in turn, and of none that has two on the way: what a receiver cannot take is left to the others, which is
//! max-min fair, and no link ever carries more than it can. Each connection of a pipe may have a limit of its own.

use std::collections::VecDeque;
use std::time::Duration;

use d7y_types::Moment;

/// What a link carries before another pipe has its turn. A large load is cut into [`MOST_PARTS`] instead.
const PART_BYTES: u64 = 32 << 10;
const MOST_PARTS: u64 = 8;
/// Parts of one pipe that have left and not arrived.
const MOST_ON_THE_WAY: u8 = 2;

/// One direction between two hosts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Pipe(usize);

/// The end of a part on one of the two links that it takes, or of the pause that the limit of its pipe demands after it.
#[derive(Debug, Clone, Copy)]
pub enum Part {
    Sent { from: usize },
    Received { to: usize },
    Paced(Pipe),
}

/// A load that has arrived.
#[derive(Debug)]
pub struct Delivery<T> {
    pub load: T,
    /// The time for which the pipe's connections have waited since its previous load, summed over those that had a load to carry.
    pub waited: Duration,
}

/// One direction of a host's link.
#[derive(Debug)]
struct Link {
    /// Bytes per second.
    rate: f64,
    /// The pipe, how often it had been cut, and the bytes of what the link carries now.
    busy: Option<(usize, u32, u64)>,
}

#[derive(Debug)]
struct Host {
    up: Link,
    down: Link,
    /// Pipes that have something to send, in turn.
    ready: VecDeque<usize>,
    /// Parts that have come and wait for the link down.
    coming: VecDeque<(usize, u32, u64)>,
    /// The joined connections of the pipes that it sends on.
    joined: usize,
}

#[derive(Debug)]
struct Flow<T> {
    from: usize,
    to: usize,
    loads: VecDeque<T>,
    load_bytes: u64,
    unsent: u64,
    /// Of the first load.
    received: u64,
    on_the_way: u8,
    is_ready: bool,
    cuts: u32,
    connections: usize,
    /// The limit of its connections allows the next part from then on.
    due: Moment,
    is_paused: bool,
    waits_since: Moment,
    delivered_at: Option<Moment>,
}

#[derive(Debug)]
pub struct Network<T> {
    hosts: Vec<Host>,
    flows: Vec<Flow<T>>,
    /// The bytes per second of one connection.
    connection_rate: f64,
    /// What the caller is to say back at its time.
    begun: Vec<(Moment, Part)>,
}

impl Link {
    fn begin(&mut self, part: (usize, u32, u64), now: Moment) -> Moment {
        self.busy = Some(part);
        now + Duration::from_nanos((part.2 as f64 / self.rate * 1e9 + 0.5) as u64)
    }
}

impl<T> Network<T> {
    pub fn new(connection_rate: f64) -> Self {
        Self { hosts: Vec::new(), flows: Vec::new(), connection_rate, begun: Vec::new() }
    }

    /// Adds a host with these bytes per second in each direction.
    pub fn host(&mut self, rate: f64) {
        let link = || Link { rate, busy: None };
        let (ready, coming) = Default::default();
        self.hosts.push(Host { up: link(), down: link(), ready, coming, joined: 0 });
    }

    pub fn pipe(&mut self, from: usize, to: usize) -> Pipe {
        let (loads, unsent, received) = Default::default();
        let (on_the_way, is_ready, cuts) = Default::default();
        self.flows.push(Flow {
            from,
            to,
            loads,
            load_bytes: 0,
            unsent,
            received,
            on_the_way,
            is_ready,
            cuts,
            connections: 1,
            due: Moment::START,
            is_paused: false,
            waits_since: Moment::START,
            delivered_at: None,
        });
        Pipe(self.flows.len() - 1)
    }

    pub fn sender(&self, pipe: Pipe) -> usize {
        self.flows[pipe.0].from
    }

    /// When its last load has arrived.
    pub fn delivered_at(&self, pipe: Pipe) -> Option<Moment> {
        self.flows[pipe.0].delivered_at
    }

    pub fn connections(&self, pipe: Pipe) -> usize {
        self.flows[pipe.0].connections
    }

    /// Sets the connections that carry the loads. Several are all joined ones, beside a first that then carries none.
    pub fn set_connections(&mut self, pipe: Pipe, count: usize) {
        let flow = &mut self.flows[pipe.0];
        let host = &mut self.hosts[flow.from];
        let joined = |count| if count > 1 { count } else { 0 };
        (host.joined, flow.connections) = (host.joined + joined(count) - joined(flow.connections), count);
    }

    /// The joined connections of all pipes that the host sends on.
    pub fn joined_at(&self, host: usize) -> usize {
        self.hosts[host].joined
    }

    /// Changes what a host sends from its next part on; nothing with a rate of 0.
    pub fn set_up_rate(&mut self, host: usize, rate: f64, now: Moment) {
        self.hosts[host].up.rate = rate;
        self.send_next(host, now);
    }

    /// What the pipe has to carry.
    pub fn queued(&self, pipe: Pipe) -> usize {
        self.flows[pipe.0].loads.len()
    }

    /// Sends something behind all that the pipe has to carry. What one pipe carries is of one size.
    pub fn send(&mut self, pipe: Pipe, load: T, bytes: u64, now: Moment) {
        let flow = &mut self.flows[pipe.0];
        if flow.loads.is_empty() {
            flow.waits_since = now;
        }
        flow.loads.push_back(load);
        flow.load_bytes = bytes;
        flow.unsent += bytes;
        self.ready(pipe.0, now);
    }

    /// Forgets those of which no part has left; how many that were.
    pub fn take_back(&mut self, pipe: Pipe, is_unwanted: impl Fn(&T) -> bool) -> usize {
        let flow = &mut self.flows[pipe.0];
        let (before, mut unsent) = (flow.loads.len(), flow.unsent);
        for at in (0..before).rev() {
            let Some(rest) = unsent.checked_sub(flow.load_bytes) else { break };
            unsent = rest;
            if is_unwanted(&flow.loads[at]) {
                flow.unsent -= flow.load_bytes;
                flow.loads.remove(at);
            }
        }
        before - flow.loads.len()
    }

    /// Forgets all that the pipe has to carry.
    pub fn cut(&mut self, pipe: Pipe) {
        let flow = &mut self.flows[pipe.0];
        flow.loads.clear();
        (flow.unsent, flow.received, flow.on_the_way) = (0, 0, 0);
        flow.cuts += 1;
    }

    /// A part that has begun since this was last asked, with its end.
    pub fn next_begun(&mut self) -> Option<(Moment, Part)> {
        self.begun.pop()
    }

    /// A part has passed a link; what is whole with it.
    pub fn passed(&mut self, part: Part, now: Moment) -> Option<Delivery<T>> {
        match part {
            Part::Sent { from } => {
                let sent = self.hosts[from].up.busy.take()?;
                let (flow, cuts, _) = sent;
                self.send_next(from, now);
                if self.flows[flow].cuts == cuts {
                    let to = self.flows[flow].to;
                    self.hosts[to].coming.push_back(sent);
                    self.receive_next(to, now);
                }
                None
            }
            Part::Received { to } => {
                let (flow, cuts, bytes) = self.hosts[to].down.busy.take()?;
                self.receive_next(to, now);
                if self.flows[flow].cuts != cuts {
                    return None;
                }
                self.flows[flow].on_the_way -= 1;
                self.ready(flow, now);
                let (load, waited) = self.flows[flow].receive(bytes, now)?;
                Some(Delivery { load, waited })
            }
            Part::Paced(Pipe(flow)) => {
                self.flows[flow].is_paused = false;
                self.ready(flow, now);
                None
            }
        }
    }

    /// Gives a pipe its turn when it has something to send and may.
    fn ready(&mut self, at: usize, now: Moment) {
        let flow = &mut self.flows[at];
        if flow.unsent > 0 && flow.on_the_way < MOST_ON_THE_WAY && !flow.is_ready && !flow.is_paused {
            if flow.due > now {
                flow.is_paused = true;
                return self.begun.push((flow.due, Part::Paced(Pipe(at))));
            }
            flow.is_ready = true;
            let from = flow.from;
            self.hosts[from].ready.push_back(at);
            self.send_next(from, now);
        }
    }

    fn send_next(&mut self, from: usize, now: Moment) {
        while self.hosts[from].up.busy.is_none()
            && self.hosts[from].up.rate > 0.0
            && let Some(at) = self.hosts[from].ready.pop_front()
        {
            let flow = &mut self.flows[at];
            flow.is_ready = false;
            let bytes = flow.unsent.min(PART_BYTES.max(flow.load_bytes / MOST_PARTS)).min(flow.load_bytes);
            if bytes > 0 {
                flow.unsent -= bytes;
                flow.on_the_way += 1;
                // The time that the part has waited for the link counts towards the pause.
                let seconds = bytes as f64 / (self.connection_rate * flow.connections as f64);
                flow.due = now.max(flow.due + Duration::from_secs_f64(seconds));
                let end = self.hosts[from].up.begin((at, flow.cuts, bytes), now);
                self.begun.push((end, Part::Sent { from }));
                self.ready(at, now);
            }
        }
    }

    fn receive_next(&mut self, to: usize, now: Moment) {
        let host = &mut self.hosts[to];
        if host.down.busy.is_none()
            && let Some(part) = host.coming.pop_front()
        {
            let end = host.down.begin(part, now);
            self.begun.push((end, Part::Received { to }));
        }
    }
}

impl<T> Flow<T> {
    /// The first load, when these bytes were its last, with its [`Delivery::waited`].
    fn receive(&mut self, bytes: u64, now: Moment) -> Option<(T, Duration)> {
        self.received += bytes;
        self.received = self.received.checked_sub(self.load_bytes)?;
        self.delivered_at = Some(now);
        let busy = self.connections.min(self.loads.len()) as u32;
        let waited = now.since(std::mem::replace(&mut self.waits_since, now)) * busy;
        Some((self.loads.pop_front()?, waited))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// When each load has arrived, in milliseconds, over links that carry a part in one.
    fn arrivals(hosts: usize, sent: &[(usize, usize, u64)]) -> Vec<(usize, u128)> {
        arrivals_over(f64::INFINITY, 1, hosts, sent)
    }

    /// The same with this many connections in each pipe, each with a limit in parts per second.
    fn arrivals_over(
        limit: f64,
        connections: usize,
        hosts: usize,
        sent: &[(usize, usize, u64)],
    ) -> Vec<(usize, u128)> {
        let mut network = Network::new(PART_BYTES as f64 * limit);
        (0..hosts).for_each(|_| network.host(PART_BYTES as f64 * 1000.0));
        for (number, (from, to, parts)) in sent.iter().enumerate() {
            let pipe = network.pipe(*from, *to);
            network.set_connections(pipe, connections);
            (1..=*parts).for_each(|part| {
                network.send(pipe, (part == *parts).then_some(number), PART_BYTES, Moment::START)
            });
        }
        let (mut under_way, mut arrived) = (Vec::new(), Vec::new());
        loop {
            under_way.extend(std::iter::from_fn(|| network.next_begun()));
            let Some(next) = (0..under_way.len()).min_by_key(|at| under_way[*at].0) else { return arrived };
            let (now, part) = under_way.remove(next);
            let load = network.passed(part, now).and_then(|delivery| delivery.load);
            arrived.extend(load.map(|load| (load, now.since_start().as_millis())));
        }
    }

    #[test]
    fn each_connection_is_limited_and_several_fill_the_link() {
        for (connections, milliseconds) in [(1, 992), (4, 249), (16, 101)] {
            assert_eq!(arrivals_over(100.0, connections, 2, &[(0, 1, 100)]), [(0, milliseconds)]);
        }
    }

    #[test]
    fn a_link_is_shared_and_what_one_receiver_cannot_take_goes_to_another() {
        assert_eq!(arrivals(2, &[(0, 1, 100)]), [(0, 101)]);
        assert_eq!(arrivals(3, &[(0, 1, 100), (0, 2, 100)]), [(0, 199), (1, 201)]);
        // Host 1 receives from four: a quarter of its link from each. Host 0 has three quarters left for host 5.
        let crowd = [(0, 1, 50), (2, 1, 50), (3, 1, 50), (4, 1, 50), (0, 5, 150)];
        let (last, end) = arrivals(6, &crowd).pop().unwrap();
        assert!(end <= 206, "{last} at {end} ms");
    }
}
