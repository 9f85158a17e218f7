//! Runs [`d7y_gossip::Membership`] on a UDP socket, and publishes the chosen schedulers as a manager's answer would.
//!
//! [`Gossip`] starts three tasks. One exchanges datagrams, one resolves `gossip.join` (`contacts`), and one runs a scheduler while this
//! peer is chosen (`scheduling`).

mod contacts;
mod isolation;
pub mod metrics;
mod scheduling;

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

use anyhow::Context;
use d7y_chassis::listen::{self, BindError};
use d7y_chassis::tasks::{OnEnd, Tasks, until};
use d7y_gossip::{Keyring, MAX_DATAGRAM_BYTES, Membership};
use d7y_identity::Identity;
use d7y_manager_client::Discovered;
use tokio::net::{TcpListener, UdpSocket};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::config::Config;
use crate::overview::GossipView;
use isolation::Isolation;
use metrics::GossipMetrics;

const LISTEN: &str = "gossip.listen";
/// With port 0, the number of TCP ports that are tried until one is also free for UDP.
const PORT_ATTEMPTS: usize = 16;
/// The most datagrams that are read before timers run. Reading first keeps a busy peer from suspecting members whose replies are
/// waiting, and the limit keeps a flood from stopping the timers.
const RECEIVE_BATCH: usize = 256;

/// The bound sockets of a peer that uses gossip.
pub struct Gossip {
    datagrams: UdpSocket,
    sessions: TcpListener,
    /// The address at which other members reach both sockets.
    address: SocketAddr,
    join: Vec<String>,
    view: watch::Sender<GossipView>,
}

struct Exchange {
    socket: UdpSocket,
    membership: Membership,
    started: Instant,
    identity: Identity,
    contacts: watch::Receiver<Vec<SocketAddr>>,
    /// `gossip.join` names more than this peer.
    expects_others: bool,
    isolation: Isolation,
    known: watch::Sender<Discovered>,
    view: watch::Sender<GossipView>,
    metrics: GossipMetrics,
}

impl Gossip {
    /// Returns `None` if the peer does not use gossip.
    pub async fn bind(config: &Config) -> anyhow::Result<Option<Self>> {
        let gossip = &config.gossip;
        if !gossip.is_enabled() {
            return Ok(None);
        }
        config.check_layer_trust()?;
        let advertised = config.gossip_ip().map(|ip| SocketAddr::new(ip, 0));
        let (datagrams, sessions) = bind_both(listen::covering(gossip.listen, advertised)).await?;
        let ip = match config.gossip_ip() {
            Some(ip) => ip,
            None => contacts::own_ip(&gossip.join, datagrams.local_addr()?.ip())
                .await
                .context("cannot determine this host's IP address; set gossip.advertise")?,
        };
        let port = gossip.advertise.map_or(datagrams.local_addr()?.port(), |address| address.port());
        let address = SocketAddr::new(ip.to_canonical(), port);
        let view = watch::Sender::new(GossipView { members: 1, isolated: true });
        Ok(Some(Self { datagrams, sessions, address, join: gossip.join.clone(), view }))
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    pub fn view(&self) -> watch::Receiver<GossipView> {
        self.view.subscribe()
    }

    /// Joins the cluster, and keeps the schedulers in `known` up to date.
    pub fn start(
        self,
        tasks: &Tasks,
        identity: &Identity,
        known: watch::Sender<Discovered>,
        metrics: GossipMetrics,
    ) {
        let Self { datagrams, sessions, address, join, view } = self;
        tracing::info!(%address, ?join, "starting gossip to discover other peers");
        let closing = tasks.shutdown().closing();
        let (resolved, contacts) = watch::channel(Vec::new());
        tasks.run("gossip contacts", OnEnd::Fatal, until(closing.clone(), contacts::follow(join, resolved)));
        let scheduling =
            scheduling::run(sessions, address, identity.clone(), known.subscribe(), closing.clone());
        tasks.spawn("embedded scheduler", OnEnd::Fatal, tasks.shutdown().under_way(scheduling));
        let generation = SystemTime::UNIX_EPOCH.elapsed().map_or(0, |time| time.as_millis() as u64);
        let exchange = Exchange {
            socket: datagrams,
            membership: Membership::new(address, generation, keyring(identity), rand::random()),
            started: Instant::now(),
            identity: identity.clone(),
            contacts,
            expects_others: true,
            isolation: Isolation::default(),
            known,
            view,
            metrics,
        };
        tasks.spawn("gossip", OnEnd::Fatal, tasks.shutdown().under_way(exchange.run(closing)));
    }
}

impl Exchange {
    async fn run(mut self, closing: CancellationToken) -> io::Result<()> {
        self.socket.writable().await?;
        let bound = self.socket.local_addr()?;
        loop {
            tokio::select! {
                biased;
                () = closing.cancelled() => break,
                Ok(()) = self.contacts.changed() => {
                    let contacts = self.contacts.borrow_and_update().clone();
                    self.expects_others = contacts::name_others(&contacts, self.membership.address(), bound);
                    self.membership.set_contacts(contacts);
                }
                readable = self.socket.readable() => readable?,
                () = sleep_until(self.started + self.membership.deadline()) => {}
            }
            self.receive();
            if self.membership.deadline() <= self.now() {
                self.membership.set_keyring(keyring(&self.identity));
                self.membership.advance(self.now());
            }
            self.send();
            self.publish();
            self.report_members();
            // Waiting for a readable socket never yields, so a flood would occupy this thread.
            tokio::task::yield_now().await;
        }
        self.membership.leave(self.now());
        self.send();
        Ok(())
    }

    fn receive(&mut self) {
        // The extra byte reveals a datagram that was truncated.
        let mut buffer = [0; MAX_DATAGRAM_BYTES + 1];
        for _ in 0..RECEIVE_BATCH {
            let Ok((length, source)) = self.socket.try_recv_from(&mut buffer) else { return };
            self.metrics.received_bytes.inc_by(length as u64);
            if let Err(rejection) = self.membership.receive(&buffer[..length], self.now())
                && self.metrics.count_dropped(rejection) == 1
            {
                tracing::warn!(
                    %source,
                    "dropped a gossip datagram: {rejection}; further ones are only counted, in \
                     d7y_peer_gossip_dropped_datagrams_total"
                );
            }
        }
    }

    /// The protocol tolerates loss, so a datagram that cannot be sent at once is dropped.
    fn send(&mut self) {
        while let Some((to, datagram)) = self.membership.next_datagram() {
            let is_stranger = self.contacts.borrow().binary_search(&to).is_ok() && !self.membership.knows(to);
            let sent = match is_stranger {
                true => self.send_from_new_port(&datagram, to),
                false => self.socket.try_send_to(&datagram, to),
            };
            match sent {
                Ok(bytes) => {
                    self.metrics.sent_datagrams.inc();
                    self.metrics.sent_bytes.inc_by(bytes as u64);
                }
                Err(error) => tracing::debug!(%to, %error, "failed to send a gossip datagram"),
            }
        }
    }

    /// A contact may be a load balancer, which would forward everything from one port to one member, possibly this one. Replies go to
    /// the advertised address, whatever the source port.
    fn send_from_new_port(&self, datagram: &[u8], to: SocketAddr) -> io::Result<usize> {
        let mut own = self.socket.local_addr()?;
        own.set_port(0);
        listen::bind_udp(own)?.send_to(datagram, to)
    }

    fn publish(&self) {
        let chosen = self.membership.schedulers();
        self.metrics.scheduling.set(chosen.contains(&self.membership.address()).into());
        let schedulers: Vec<_> = chosen.iter().map(SocketAddr::to_string).collect();
        if self.known.borrow().schedulers != schedulers {
            tracing::info!(
                ?schedulers,
                members = self.membership.member_count(),
                "gossip has chosen other peers to act as schedulers"
            );
            self.known.send_modify(|known| known.schedulers = schedulers);
        }
    }

    fn report_members(&mut self) {
        let members = self.membership.member_count();
        let isolated = members == 1 && self.expects_others;
        self.view.send_replace(GossipView { members, isolated });
        self.metrics.members.set(members as i64);
        if self.isolation.should_warn(isolated, self.now()) {
            tracing::warn!(
                "found no other gossip member, so this peer shares no downloads; check the hosts and ports in \
                 gossip.join, that the firewall allows UDP to them, and that all hosts have the same cluster secret"
            );
        }
    }

    fn now(&self) -> Duration {
        self.started.elapsed()
    }
}

fn keyring(identity: &Identity) -> Keyring {
    let keys = identity.gossip_keys();
    if identity.is_open() { Keyring::plaintext(keys) } else { Keyring::new(keys) }
}

async fn bind_both(address: SocketAddr) -> Result<(UdpSocket, TcpListener), BindError> {
    let failed = |source| BindError::Tcp { address, key: LISTEN, source };
    for _ in 0..PORT_ATTEMPTS {
        let listener = listen::bind(address, LISTEN).await?;
        match listen::bind_udp(listener.local_addr().map_err(failed)?).and_then(UdpSocket::from_std) {
            Ok(socket) => return Ok((socket, listener)),
            Err(error) if address.port() == 0 && error.kind() == io::ErrorKind::AddrInUse => {}
            Err(error) => return Err(failed(error)),
        }
    }
    Err(failed(io::ErrorKind::AddrInUse.into()))
}
