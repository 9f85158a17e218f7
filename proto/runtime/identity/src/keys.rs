//! Certificate, key and authorities, from what the configuration names.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustls::crypto::ring::cipher_suite::TLS13_AES_128_GCM_SHA256;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::version::TLS13;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::cluster_file::ClusterFile;
use crate::component::{Component, Holder};
use crate::config::ClusterConfig;
use crate::host_key::{HostKey, PublicKey};
use crate::membership::Membership;
use crate::secret::{ClusterSecret, anchor};
use crate::standing::Standing;
use crate::verifier::ComponentVerifier;

/// The ALPN of the door for hosts that join or renew.
pub(crate) const JOIN_PROTOCOL: &[u8] = b"d7y-join/1";
/// How often the files are looked at.
const LOOK: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    #[error(
        "there is no {} (configuration key cluster.secretFile); create it with `d7y cluster init` on the \
         first host and `d7y cluster join` on the others, or set cluster.plaintext: true to run without \
         encryption",
        .0.display()
    )]
    Missing(PathBuf),
    #[error("cannot read {}", .0.display())]
    Unreadable(PathBuf, #[source] io::Error),
    #[error(
        "{} (configuration key cluster.secretFile) has a line that is neither a secret of 64 hex digits nor an index-key; `d7y cluster init` \
         makes both",
        .0.display()
    )]
    Malformed(PathBuf),
    #[error("set all three of cluster.certificate, cluster.key and cluster.authority, or none")]
    Incomplete,
    #[error("{} contains no usable certificate or key (PEM, RFC 7468)", .0.display())]
    NoPem(PathBuf),
    #[error("the certificate in {} does not name {}", .0.display(), .1.name())]
    Unnamed(PathBuf, Component),
    #[error("this host has joined in another role: its certificate does not name {}; join again with a token for this one", .0.name())]
    OtherRole(Component),
    #[error("this host has joined the cluster again as {0}; restart the daemon")]
    Renamed(String),
    #[error("this host has not joined with a token")]
    NotJoined,
    #[error(
        "issuing certificates requires the cluster secret, which this host does not have (cluster.secretFile)"
    )]
    NoAuthority,
    #[error(
        "gossip.join requires the cluster secret, but this host has a join token's key or your own certificate; copy cluster.secret \
         from the host where `d7y cluster init` ran, or use a scheduler"
    )]
    GossipNeedsSecret,
    #[error("cannot make a certificate for this daemon")]
    Certificate(#[source] io::Error),
}

/// What makes a daemon one of its cluster, as it lies on disk.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Proof {
    ClusterFile(Box<ClusterFile>),
    /// Certificate, key and authorities.
    Files([Vec<u8>; 3]),
}

impl Proof {
    /// Nothing where there is no secret.
    pub fn read(config: &ClusterConfig) -> Result<Option<Self>, IdentityError> {
        let files = config.files();
        match files.iter().filter(|file| !file.as_os_str().is_empty()).count() {
            0 => Ok(cluster_file(&config.secret_file)?.map(|file| Self::ClusterFile(Box::new(file)))),
            3 => Ok(Some(Self::Files([read(files[0])?, read(files[1])?, read(files[2])?]))),
            _ => Err(IdentityError::Incomplete),
        }
    }

    /// Empty unless the host has the cluster secret itself.
    pub fn secrets(&self) -> &[ClusterSecret] {
        match self {
            Self::ClusterFile(file) => &file.secrets,
            Self::Files(_) => &[],
        }
    }

    pub fn host_key(&self) -> Option<&HostKey> {
        match self {
            Self::ClusterFile(file) => file.host.as_ref().map(|host| &host.key),
            Self::Files(_) => None,
        }
    }
}

/// Calls `reload` regularly, for as long as it is polled. Each new error is logged once, after the words of `failure`.
pub(crate) async fn keep_reloading(
    reload: impl Fn() -> Result<(), IdentityError> + Clone + Send + 'static,
    failure: &'static str,
) {
    let mut problem = String::new();
    loop {
        tokio::time::sleep(LOOK).await;
        let reloading = tokio::task::spawn_blocking(reload.clone());
        let now = match reloading.await {
            Ok(Err(error)) => error.to_string(),
            _ => String::new(),
        };
        if now != problem && !now.is_empty() {
            tracing::warn!("{failure}: {now}");
        }
        problem = now;
    }
}

pub(crate) fn read(path: &Path) -> Result<Vec<u8>, IdentityError> {
    std::fs::read(path).map_err(|error| IdentityError::Unreadable(path.to_owned(), error))
}

/// The certificates in `pem`, which is the content of `path`. There is at least one.
pub(crate) fn certificates(pem: &[u8], path: &Path) -> Result<Vec<CertificateDer<'static>>, IdentityError> {
    let found = CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>();
    found.ok().filter(|found| !found.is_empty()).ok_or_else(|| IdentityError::NoPem(path.to_owned()))
}

/// Nothing where there is no such file, or nothing secret in it.
fn cluster_file(path: &Path) -> Result<Option<ClusterFile>, IdentityError> {
    let text = match std::fs::read_to_string(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        read => read.map_err(|error| IdentityError::Unreadable(path.to_owned(), error))?,
    };
    let file = ClusterFile::parse(&text).map_err(|_| IdentityError::Malformed(path.to_owned()))?;
    Ok(Some(file).filter(|file| !file.secrets.is_empty() || file.host.is_some()))
}

/// What TLS is spoken with.
pub(crate) struct Keys {
    pub proof: Proof,
    /// Of a host that has joined: the newest.
    pub membership: Option<Membership>,
    /// The name in the certificate, where it has one.
    pub name: Option<String>,
    pub client: TlsConnector,
    pub server: TlsAcceptor,
    /// For those who have nothing to show.
    pub web: TlsAcceptor,
    /// For hosts that join or renew.
    pub join_endpoint: Arc<ServerConfig>,
}

/// What is shown, with its key, and who is believed.
struct Shown {
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    authorities: Vec<CertificateDer<'static>>,
}

impl Keys {
    /// A host that has joined shows `renewed`, or else the certificate in its file.
    pub fn new(
        proof: Proof,
        renewed: Option<Membership>,
        config: &ClusterConfig,
        components: &[Component],
        standing: Arc<Standing>,
    ) -> Result<Self, IdentityError> {
        let (shown, membership) = match &proof {
            Proof::ClusterFile(file) => match &file.host {
                Some(host) => {
                    let membership = renewed.unwrap_or_else(|| host.membership.clone());
                    (Shown::issued(&host.key, &membership, components)?, Some(membership))
                }
                None => (Shown::by(&file.secrets, components).map_err(IdentityError::Certificate)?, None),
            },
            Proof::Files(files) => (Shown::parse(files, config, components)?, None),
        };
        let web = web_acceptor(shown.chain.clone(), shown.key.clone_key());
        let web = web.map_err(IdentityError::Certificate)?;
        let mut join_endpoint = ServerConfig::clone(web.config());
        (join_endpoint.alpn_protocols, join_endpoint.send_tls13_tickets) = (vec![JOIN_PROTOCOL.to_vec()], 0);
        let name = Holder::of(&shown.chain[0]).name;
        let (client, server) = shown.tls(standing).map_err(IdentityError::Certificate)?;
        Ok(Self { proof, membership, name, client, server, web, join_endpoint: Arc::new(join_endpoint) })
    }
}

impl Shown {
    fn by(secrets: &[ClusterSecret], components: &[Component]) -> io::Result<Self> {
        let key = HostKey::generate();
        let certificate = secrets[0].certify_daemon(key.public(), components).map_err(io::Error::other)?;
        let authorities: Vec<_> = secrets.iter().map(ClusterSecret::public).collect();
        Ok(Self { chain: vec![certificate], key: key.pkcs8().into(), authorities: anchors(&authorities)? })
    }

    fn issued(
        key: &HostKey,
        membership: &Membership,
        components: &[Component],
    ) -> Result<Self, IdentityError> {
        let certificate = hex::decode(&membership.certificate).map_err(io::Error::other);
        let certificate = CertificateDer::from(certificate.map_err(IdentityError::Certificate)?);
        if let Some(missing) = unnamed(&certificate, components) {
            return Err(IdentityError::OtherRole(missing));
        }
        let authorities = anchors(&membership.authorities).map_err(IdentityError::Certificate)?;
        Ok(Self { chain: vec![certificate], key: key.pkcs8().into(), authorities })
    }

    fn parse(
        [chain, key, authorities]: &[Vec<u8>; 3],
        config: &ClusterConfig,
        components: &[Component],
    ) -> Result<Self, IdentityError> {
        let chain = certificates(chain, &config.certificate)?;
        if let Some(missing) = unnamed(&chain[0], components) {
            return Err(IdentityError::Unnamed(config.certificate.clone(), missing));
        }
        let key = PrivateKeyDer::from_pem_slice(key).map_err(|_| IdentityError::NoPem(config.key.clone()))?;
        Ok(Self { chain, key, authorities: certificates(authorities, &config.authority)? })
    }

    /// Without resumption: a resumed session is not asked for its certificate again, and so would outlive it.
    fn tls(self, standing: Arc<Standing>) -> io::Result<(TlsConnector, TlsAcceptor)> {
        let Self { chain, key, authorities } = self;
        let (provider, believed) = (Arc::new(provider()), believed(authorities)?);
        let verifier = Arc::new(ComponentVerifier::new(believed.clone(), &provider));
        let client = ClientConfig::builder_with_details(provider.clone(), standing.clone())
            .with_protocol_versions(&[&TLS13])
            .and_then(|config| {
                let config = config.dangerous().with_custom_certificate_verifier(verifier);
                config.with_client_auth_cert(chain.clone(), key.clone_key())
            })
            .map_err(io::Error::other)?;
        let verifier = WebPkiClientVerifier::builder_with_provider(believed, provider.clone()).build();
        let verifier = verifier.map_err(io::Error::other)?;
        let mut server = ServerConfig::builder_with_details(provider, standing)
            .with_protocol_versions(&[&TLS13])
            .and_then(|config| config.with_client_cert_verifier(verifier).with_single_cert(chain, key))
            .map_err(io::Error::other)?;
        (server.send_tls13_tickets, server.session_storage) = (0, Arc::new(NoServerSessionStorage {}));
        // For `KernelTls`.
        server.enable_secret_extraction = true;
        Ok((Arc::new(client).into(), Arc::new(server).into()))
    }
}

/// The first of the components that the certificate does not name.
fn unnamed(certificate: &CertificateDer<'_>, components: &[Component]) -> Option<Component> {
    let named = Holder::of(certificate).components;
    components.iter().copied().find(|component| !named.contains(component))
}

fn anchors(authorities: &[PublicKey]) -> io::Result<Vec<CertificateDer<'static>>> {
    authorities.iter().map(|key| anchor(*key).map_err(io::Error::other)).collect()
}

fn believed(authorities: Vec<CertificateDer<'static>>) -> io::Result<Arc<RootCertStore>> {
    let mut believed = RootCertStore::empty();
    for authority in authorities {
        believed.add(authority).map_err(io::Error::other)?;
    }
    Ok(Arc::new(believed))
}

/// For a host that asks the manager of one of these authorities for a certificate.
pub(crate) fn join_client(authorities: &[PublicKey]) -> io::Result<ClientConfig> {
    let mut config = ClientConfig::builder_with_provider(Arc::new(provider()))
        .with_protocol_versions(&[&TLS13])
        .map_err(io::Error::other)?
        .with_root_certificates(believed(anchors(authorities)?)?)
        .with_no_client_auth();
    config.alpn_protocols = vec![JOIN_PROTOCOL.to_vec()];
    Ok(config)
}

/// For people and their programs, which have nothing to show and need not be new enough for TLS 1.3.
pub(crate) fn web_acceptor(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> io::Result<TlsAcceptor> {
    let config = ServerConfig::builder_with_provider(Arc::new(provider()))
        .with_safe_default_protocol_versions()
        .and_then(|config| config.with_no_client_auth().with_single_cert(chain, key));
    let mut config = config.map_err(io::Error::other)?;
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Arc::new(config).into())
}

/// The shorter key first: it is a quarter faster, and enough.
pub(crate) fn provider() -> CryptoProvider {
    #[expect(deprecated, reason = "ring has no post-quantum key exchange")]
    let mut provider = ring::default_provider();
    provider.cipher_suites.sort_by_key(|suite| *suite != TLS13_AES_128_GCM_SHA256);
    provider
}
