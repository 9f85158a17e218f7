//! The endpoint at which a host gets its certificate: the manager's gRPC port, for clients that offer the ALPN `d7y-join/1` (RFC 7301).
//!
//! The manager shows its certificate and asks for none, since the host has none yet, or an expired one. The host sends one
//! [`Application`], signed with its key over this connection's exporter value (RFC 8446, 7.5), and gets one answer. Each is a length
//! of 4 bytes, big-endian, and that much JSON: at most 4 KiB, and 64 KiB.

use std::io;
use std::net::IpAddr;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use rustls::pki_types::ServerName;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::cluster_file::{ClusterFile, Host};
use crate::component::Component;
use crate::host_key::{HostKey, PublicKey, bytes};
use crate::keys::join_client;
use crate::membership::Membership;
use crate::socket::Socket;
use crate::stream::{Stream, explained};

const EXPORTED_FOR: &[u8] = b"EXPORTER-d7y-join";
const MAX_APPLICATION_BYTES: u32 = 4 << 10;
const MAX_ANSWER_BYTES: u32 = 64 << 10;
/// For name, connection, handshake and answer together.
const TIMEOUT: Duration = Duration::from_secs(10);
/// So that scanners for leaked secrets, and people, know it when they see it.
const TOKEN_PREFIX: &str = "d7yj_";
/// Marks [`Application::token`] as the token of a Kubernetes service account.
const SERVICE_ACCOUNT_PREFIX: &str = "kubernetes:";

/// A join token: the authority by which the host knows its manager, and a secret by which the manager knows the host.
#[derive(derive_more::Debug, Clone, PartialEq, Eq)]
#[debug("JoinToken")]
pub struct JoinToken {
    authority: PublicKey,
    secret: [u8; 16],
}

/// A host's wish for a certificate.
#[derive(Serialize, Deserialize)]
pub struct Application {
    pub key: PublicKey,
    /// The name that it wants; counts only when it joins.
    pub name: String,
    /// [`JoinToken::secret`] or a marked service account token, when it joins.
    pub token: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct Signed {
    #[serde(flatten)]
    application: Application,
    signature: String,
}

/// A certificate that was granted.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Admission {
    pub membership: Membership,
    /// Taken when a host joins, and never after: so the manager cannot change what it mounts.
    pub(crate) index_keys: Vec<PublicKey>,
}

#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    #[error("the request to the manager at {0} failed")]
    Unreachable(String, #[source] io::Error),
    /// In the manager's words.
    #[error("the manager refuses: {0}")]
    Refused(String),
}

/// Whoever decides on applications. A refusal is a sentence for the host's operator.
pub trait Registrar: Send + Sync + 'static {
    /// The applicant has shown that it has the key.
    fn decide(&self, application: Application, from: IpAddr) -> BoxFuture<'_, Result<Admission, String>>;
}

impl Application {
    pub fn service_account_token(&self) -> Option<&str> {
        self.token.as_deref()?.strip_prefix(SERVICE_ACCOUNT_PREFIX)
    }
}

impl JoinToken {
    pub fn generate(authority: PublicKey) -> Self {
        Self { authority, secret: rand::random() }
    }

    pub fn secret(&self) -> String {
        hex::encode(self.secret)
    }

    /// For whoever has asked for it.
    pub fn expose(&self) -> String {
        format!("{TOKEN_PREFIX}{}{}", self.authority, self.secret())
    }
}

impl FromStr for JoinToken {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parsed = || {
            let (authority, secret) = text.trim().strip_prefix(TOKEN_PREFIX)?.split_at_checked(64)?;
            Some(Self { authority: authority.parse().ok()?, secret: bytes(secret).ok()? })
        };
        parsed().ok_or(
            "a join token is d7yj_ followed by 96 hex digits; create one with `d7y cluster join-token`",
        )
    }
}

/// Joins the cluster of the manager at `host:port`. Again with the same key it uses up nothing more of the token.
pub async fn join(
    manager: &str,
    token: &JoinToken,
    name: &str,
    key: HostKey,
) -> Result<ClusterFile, JoinError> {
    join_with(manager, &[token.authority], token.secret(), name, key).await
}

/// Joins as the Kubernetes Node `name`, with the service account token of a pod on it. A key that the manager knows is renewed.
pub async fn join_as_node(
    manager: &str,
    authorities: &[PublicKey],
    token: &str,
    name: &str,
    key: HostKey,
) -> Result<ClusterFile, JoinError> {
    join_with(manager, authorities, format!("{SERVICE_ACCOUNT_PREFIX}{token}"), name, key).await
}

async fn join_with(
    manager: &str,
    authorities: &[PublicKey],
    token: String,
    name: &str,
    key: HostKey,
) -> Result<ClusterFile, JoinError> {
    let application = Application { key: key.public(), name: name.to_owned(), token: Some(token) };
    let Admission { membership, index_keys } = apply(manager, authorities, &key, application).await?;
    let index_keys = index_keys.into_iter().map(|key| key.0).collect();
    Ok(ClusterFile { secrets: Vec::new(), host: Some(Host { key, membership }), index_keys })
}

pub(crate) async fn apply(
    manager: &str,
    authorities: &[PublicKey],
    key: &HostKey,
    application: Application,
) -> Result<Admission, JoinError> {
    let asking = async {
        let connector = TlsConnector::from(Arc::new(join_client(authorities)?));
        let name = ServerName::try_from(Component::Manager.name()).expect("a constant that is a DNS name");
        let socket = TcpStream::connect(manager).await?;
        socket.set_nodelay(true)?;
        let stream = connector.connect(name, Socket::new(socket)).await.map_err(explained)?;
        let mut stream = Stream::tls(stream, None);
        let signature = hex::encode(key.sign(&challenge(&stream)?));
        send(&mut stream, &Signed { application, signature }).await?;
        receive::<Result<Admission, String>>(&mut stream, MAX_ANSWER_BYTES).await
    };
    let answer = tokio::time::timeout(TIMEOUT, asking).await.map_err(io::Error::from).flatten();
    answer.map_err(|error| JoinError::Unreachable(manager.to_owned(), error))?.map_err(JoinError::Refused)
}

/// Answers the one application of a connection.
pub(crate) async fn answer(mut stream: Stream, from: IpAddr, registrar: &dyn Registrar) -> io::Result<()> {
    let Signed { application, signature } = receive(&mut stream, MAX_APPLICATION_BYTES).await?;
    let signature = hex::decode(signature).unwrap_or_default();
    let answer = match application.key.has_signed(&challenge(&stream)?, &signature) {
        true => registrar.decide(application, from).await,
        false => Err("the certificate request is not signed with its own key".to_owned()),
    };
    send(&mut stream, &answer).await?;
    stream.shutdown().await
}

/// The same on both sides of one connection, and of no other.
fn challenge(stream: &Stream) -> io::Result<Vec<u8>> {
    let exported = stream.export(EXPORTED_FOR).ok_or(io::ErrorKind::NotConnected)?;
    Ok([EXPORTED_FOR, &exported].concat())
}

async fn send(stream: &mut Stream, message: &impl Serialize) -> io::Result<()> {
    let json = serde_json::to_vec(message)?;
    let length = u32::try_from(json.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes()[..], &json].concat()).await?;
    stream.flush().await
}

async fn receive<T: DeserializeOwned>(stream: &mut Stream, most: u32) -> io::Result<T> {
    let length = stream.read_u32().await?;
    if length > most {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("a message of {length} bytes exceeds the size limit"),
        ));
    }
    let mut json = vec![0; length as usize];
    stream.read_exact(&mut json).await?;
    Ok(serde_json::from_slice(&json)?)
}

#[cfg(test)]
mod tests;
