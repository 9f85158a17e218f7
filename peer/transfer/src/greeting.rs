//! The beginning of a client's connection.

use std::time::Duration;

use d7y_identity::{Component, Identity};
use tokio::io::BufReader;

use crate::codec::WireError;
use crate::connection::{read_hello, send_hello};
use crate::wire::{Address, Greeted, certified_name, exporter};

/// The read buffer of a plaintext connection. A TLS connection has its buffer below TLS, and needs one only for headers here.
const READ_BUFFER_BYTES: usize = 128 << 10;
const HEADER_BUFFER_BYTES: usize = 1 << 10;

#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    #[error("cannot reach the peer at {0}")]
    Connect(String, #[source] std::io::Error),
    #[error("the peer at {0} did not answer in time")]
    Timeout(String),
    #[error("the connection to the peer at {0} broke")]
    Wire(String, #[source] WireError),
}

/// Connects, and exchanges hellos. Also returns true if the server's certificate is a seed's.
pub(crate) async fn greet(
    address: &dyn Address,
    me: &Identity,
    to: Component,
    timeout: Duration,
) -> Result<(Greeted, bool), ClientError> {
    let text = address.to_string();
    let greeting = async {
        let dialed = address.dial(me, to).await;
        let dialed = dialed.map_err(|error| ClientError::Connect(text.clone(), error))?;
        let wire = |error| ClientError::Wire(text.clone(), error);
        let exporter = exporter(&*dialed).map_err(|error| wire(error.into()))?;
        let certified = certified_name(&*dialed);
        let is_seed = dialed.tls().is_some_and(|tls| tls.has_shown(Component::Seed));
        let capacity = if dialed.tls().is_some() { HEADER_BUFFER_BYTES } else { READ_BUFFER_BYTES };
        let (reader, mut writer) = tokio::io::split(dialed);
        let mut reader = BufReader::with_capacity(capacity, reader);
        send_hello(&mut writer, me.name(), false, 0).await.map_err(wire)?;
        let hello = read_hello(&mut reader).await.map_err(wire)?;
        hello.check_version().and_then(|()| hello.check_name(certified.as_deref())).map_err(wire)?;
        let channel = exporter.between(me.name(), &hello.name());
        Ok((Greeted { reader, writer, hello, channel }, is_seed))
    };
    let greeted = tokio::time::timeout(timeout, greeting).await;
    greeted.map_err(|_| ClientError::Timeout(text.clone()))?
}
