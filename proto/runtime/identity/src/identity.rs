//! [`Identity`] holds a daemon's certificate and the authority that it trusts. [`Caller`] is the other side of an accepted connection.
//!
//! `issued` makes and keeps the certificates that the manager issues to joined hosts.

mod issued;

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use d7y_chassis::metrics::{Registry, Sampled};
use d7y_chassis::quotas::Party;
use parking_lot::{Mutex, RwLock};
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio_rustls::{LazyConfigAcceptor, TlsAcceptor, TlsStream};

use crate::component::{Component, Holder};
use crate::config::ClusterConfig;
use crate::join::{self, Registrar};
use crate::keys::{IdentityError, JOIN_PROTOCOL, Keys, Proof, keep_reloading};
use crate::membership::Membership;
use crate::secret::ClusterSecret;
use crate::socket::Socket;
use crate::standing::{Revocable, Standing};
use crate::stream::{Stream, explained};
use issued::State;

/// The first byte of whoever speaks TLS (RFC 8446, 5.1: handshake). No other protocol here begins with it.
const TLS_HANDSHAKE: u8 = 22;

/// Who this daemon is, and whom it believes. Cheap to clone.
#[derive(derive_more::Debug, Clone)]
#[debug("Identity({:?})", self.0.name)]
pub struct Identity(Arc<Inner>);

#[derive(Default)]
struct Inner {
    name: Arc<str>,
    components: Vec<Component>,
    config: ClusterConfig,
    keys: RwLock<Option<Arc<Keys>>>,
    /// Held while new keys are made of those that there are.
    changing: Mutex<()>,
    standing: Arc<Standing>,
    /// Held while the state is written.
    keeping: Mutex<()>,
    /// The manager's time in that.
    kept_as_of_ms: AtomicU64,
    renew_now: Notify,
}

/// Who has connected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Caller {
    pub address: Option<SocketAddr>,
    /// Nothing is known of who speaks unencrypted.
    shown: Option<Holder>,
}

impl Caller {
    /// Who has shown nothing.
    pub fn unknown(address: Option<SocketAddr>) -> Self {
        Self { address, shown: None }
    }

    /// The host that its limits are held against. Who has the cluster's secret shows no name, and could show any.
    pub fn party(&self) -> Party {
        let address = self.address.map_or(Ipv4Addr::UNSPECIFIED.into(), |address| address.ip());
        Party { address, name: self.name().map(Arc::from) }
    }

    /// Whether it may do what only such a component does. Where plaintext is allowed, who speaks it may do all.
    pub fn may_act_as(&self, component: Component) -> bool {
        self.shown.is_none() || self.has_shown(component)
    }

    /// True when its certificate names the component; never in plaintext.
    pub fn has_shown(&self, component: Component) -> bool {
        self.shown.as_ref().is_some_and(|shown| shown.components.contains(&component))
    }

    /// True unless its certificate has another name.
    pub fn may_be_named(&self, name: &str) -> bool {
        self.name().is_none_or(|shown| shown == name)
    }

    /// True unless its certificate is for another cluster of the manager.
    pub fn may_join(&self, cluster: &str) -> bool {
        let shown = self.shown.as_ref().and_then(|shown| shown.cluster.as_ref());
        shown.is_none_or(|shown| *shown == crate::component::cluster_name(cluster))
    }

    /// The name in its certificate, where that has one.
    pub fn name(&self) -> Option<&str> {
        self.shown.as_ref()?.name.as_deref()
    }
}

impl Identity {
    /// Reads the cluster's secret. Without one only what `listens` on a loopback address, or is told to, speaks with anybody.
    /// A name in its certificate comes before `name`.
    pub fn open(
        config: &ClusterConfig,
        name: &str,
        components: &[Component],
        listens: IpAddr,
    ) -> Result<Self, IdentityError> {
        let proof = Proof::read(config)?;
        if proof.is_none() && !config.plaintext && !listens.is_loopback() {
            return Err(IdentityError::Missing(config.secret_file.clone()));
        }
        if config.plaintext || proof.is_none() {
            tracing::warn!(
                "this daemon accepts unencrypted, unauthenticated connections (cluster.plaintext)"
            );
        }
        let standing = Arc::new(Standing::default());
        let renewed = proof.as_ref().and_then(|proof| recall(proof, config, &standing));
        let keys = proof.map(|proof| Keys::new(proof, renewed, config, components, standing.clone()));
        let keys = keys.transpose()?;
        let certified = keys.as_ref().and_then(|keys| keys.name.clone());
        let (name, keys) = (certified.as_deref().unwrap_or(name).into(), RwLock::new(keys.map(Arc::new)));
        let (components, config) = (components.to_vec(), config.clone());
        Ok(Self(Arc::new(Inner { name, components, config, keys, standing, ..Inner::default() })))
    }

    /// Like [`Self::open`], for a peer that may also run a scheduler. Only a host with the cluster secret may do that: it can
    /// already make any certificate, and it has the key for gossip.
    pub fn open_for_gossip(
        config: &ClusterConfig,
        name: &str,
        components: &[Component],
        listens: IpAddr,
    ) -> Result<Self, IdentityError> {
        if Proof::read(config)?.is_some_and(|proof| proof.secrets().is_empty()) {
            return Err(IdentityError::GossipNeedsSecret);
        }
        Self::open(config, name, &[components, &[Component::Scheduler]].concat(), listens)
    }

    /// Speaks unencrypted, with anybody.
    pub fn unencrypted(name: &str) -> Self {
        let config = ClusterConfig { plaintext: true, ..ClusterConfig::default() };
        Self(Arc::new(Inner { name: name.into(), config, ..Inner::default() }))
    }

    pub fn name(&self) -> &Arc<str> {
        &self.0.name
    }

    /// Whether anybody may speak with this daemon.
    pub fn is_open(&self) -> bool {
        self.0.config.plaintext || self.0.keys.read().is_none()
    }

    /// Has the daemon's metrics say [`Self::is_open`], as it is at each scrape.
    pub fn register(&self, registry: &mut Registry) {
        let (this, help) =
            (self.clone(), "1 while the daemon accepts unencrypted, unauthenticated connections");
        registry.register("plaintext", help, Sampled(move || this.is_open()));
    }

    /// What [`crate::Web`] shows where it has no certificate of its own.
    pub(crate) fn web(&self) -> Option<TlsAcceptor> {
        self.0.keys.read().as_ref().map(|keys| keys.web.clone())
    }

    /// Public keys of those whose layer indexes all hosts of the cluster mount.
    pub fn index_keys(&self) -> Vec<[u8; 32]> {
        let keys = self.0.keys.read();
        match keys.as_deref().map(|keys| &keys.proof) {
            Some(Proof::ClusterFile(file)) => file.index_keys.clone(),
            Some(Proof::Files(_)) | None => Vec::new(),
        }
    }

    /// The keys that authenticate gossip, one for each cluster secret and in their order. They change when the secret's file does.
    pub fn gossip_keys(&self) -> Vec<[u8; 32]> {
        let keys = self.0.keys.read();
        keys.iter().flat_map(|keys| keys.proof.secrets()).map(ClusterSecret::gossip_key).collect()
    }

    /// Takes over a changed secret, for as long as it is polled. Connections that there are go on.
    pub async fn watch(self) {
        let failure = "failed to reload the cluster credentials; keeping the previous ones";
        keep_reloading(move || self.look_again(), failure).await;
    }

    fn look_again(&self) -> Result<(), IdentityError> {
        let config = &self.0.config;
        let proof = Proof::read(config)?;
        let _one_at_a_time = self.0.changing.lock();
        let before = self.0.keys.read().clone();
        match proof {
            Some(proof) if before.as_ref().is_none_or(|keys| keys.proof != proof) => {
                let same_host = before.filter(|keys| keys.proof.host_key() == proof.host_key());
                self.install(proof, same_host.and_then(|keys| keys.membership.clone()))?;
                self.renew_soon();
                tracing::info!("reloaded the cluster credentials");
                Ok(())
            }
            None if before.is_some() => Err(IdentityError::Missing(config.secret_file.clone())),
            _ => Ok(()),
        }
    }

    fn install(&self, proof: Proof, renewed: Option<Membership>) -> Result<(), IdentityError> {
        let Inner { config, components, standing, name, .. } = &*self.0;
        let keys = Keys::new(proof, renewed, config, components, standing.clone())?;
        if let Some(other) = keys.name.clone().filter(|certified| **certified != **name) {
            return Err(IdentityError::Renamed(other));
        }
        *self.0.keys.write() = Some(Arc::new(keys));
        Ok(())
    }

    /// Reaches a component by a connection that `dial` opens: once more where the first one shows that plaintext is spoken there,
    /// and that is allowed.
    pub async fn connect<F>(&self, to: Component, dial: impl Fn() -> F) -> io::Result<Stream>
    where
        F: Future<Output = io::Result<TcpStream>>,
    {
        let socket = dial().await?;
        let Some(keys) = self.0.keys.read().clone() else { return Ok(Stream::Plain(socket)) };
        let name = ServerName::try_from(to.name()).expect("a constant that is a DNS name");
        match keys.client.connect(name, Socket::new(socket)).await {
            Ok(stream) => Ok(self.unless_revoked(stream.into())?.0),
            Err(_) if self.0.config.plaintext => dial().await.map(Stream::Plain),
            Err(error) => Err(explained(error)),
        }
    }

    /// Lets in who has connected.
    pub async fn accept(&self, socket: TcpStream) -> io::Result<(Stream, Caller)> {
        self.accept_or_answer(socket, None).await?.ok_or_else(|| io::ErrorKind::NotConnected.into())
    }

    /// The same; nothing where it has applied for a certificate, and was answered.
    pub(crate) async fn accept_or_answer(
        &self,
        socket: TcpStream,
        registrar: Option<&dyn Registrar>,
    ) -> io::Result<Option<(Stream, Caller)>> {
        let address = socket.peer_addr().ok().map(d7y_chassis::listen::canonical);
        let keys = self.0.keys.read().clone();
        let keys = match keys {
            Some(keys) if !self.0.config.plaintext || speaks_tls(&socket).await? => keys,
            _ => return Ok(Some((Stream::Plain(socket), Caller::unknown(address)))),
        };
        let socket = Socket::new(socket);
        let stream = match registrar.zip(address) {
            None => keys.server.accept(socket).await?,
            Some((registrar, address)) => {
                let begun = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), socket).await?;
                if begun
                    .client_hello()
                    .alpn()
                    .is_some_and(|mut offered| offered.any(|name| name == JOIN_PROTOCOL))
                {
                    let stream = Stream::tls(begun.into_stream(keys.join_endpoint.clone()).await?, None);
                    return join::answer(stream, address.ip().to_canonical(), registrar).await.map(|()| None);
                }
                begun.into_stream(keys.server.config().clone()).await?
            }
        };
        let (stream, holder) = self.unless_revoked(stream.into())?;
        Ok(Some((stream, Caller { address, shown: Some(holder) })))
    }

    /// A connection that ends when the other side is revoked, and who that is.
    fn unless_revoked(&self, stream: TlsStream<Socket>) -> io::Result<(Stream, Holder)> {
        let chain = stream.get_ref().1.peer_certificates();
        let holder = Holder::of(chain.and_then(<[_]>::first).ok_or(io::ErrorKind::PermissionDenied)?);
        let mut other = holder.key.map(|key| Revocable::new(key, self.0.standing.clone()));
        other.as_mut().map_or(Ok(()), Revocable::check)?;
        Ok((Stream::tls(stream, other), holder))
    }
}

/// Puts what was heard before the last stop into `standing`, and returns the certificate of then.
fn recall(proof: &Proof, config: &ClusterConfig, standing: &Standing) -> Option<Membership> {
    let Proof::ClusterFile(file) = proof else { return None };
    let State { membership, as_of_ms, revoked, .. } = State::read(&config.state_file, file);
    let joined_ms = file.host.as_ref().map_or(0, |host| host.membership.issued_ms);
    standing.set_time(if as_of_ms > 0 { as_of_ms } else { joined_ms });
    standing.set_revoked(revoked);
    membership
}

pub(crate) async fn speaks_tls(socket: &TcpStream) -> io::Result<bool> {
    let mut first = [0];
    socket.peek(&mut first).await?;
    Ok(first == [TLS_HANDSHAKE])
}
