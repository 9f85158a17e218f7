use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use rustls::CertificateError;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsStream;

use crate::component::{Component, Holder};
use crate::socket::Socket;
use crate::standing::Revocable;

/// A connection to another member. What is written has left only once it is flushed.
#[derive(Debug)]
pub enum Stream {
    Plain(TcpStream),
    Tls(Box<Tls>),
}

/// An encrypted connection. Nothing more is read or written once the other side is revoked.
#[derive(Debug)]
pub struct Tls {
    pub(crate) stream: TlsStream<Socket>,
    pub(crate) other: Option<Revocable>,
}

impl Stream {
    pub(crate) fn tls(stream: impl Into<TlsStream<Socket>>, other: Option<Revocable>) -> Self {
        Self::Tls(Box::new(Tls { stream: stream.into(), other }))
    }

    /// The name in the other side's certificate, where it has one.
    pub fn name(&self) -> Option<String> {
        self.holder()?.name
    }

    /// True when the other side's certificate names the component; never in plaintext.
    pub fn has_shown(&self, component: Component) -> bool {
        self.holder().is_some_and(|holder| holder.components.contains(&component))
    }

    fn holder(&self) -> Option<Holder> {
        let Self::Tls(tls) = self else { return None };
        Some(Holder::of(tls.stream.get_ref().1.peer_certificates()?.first()?))
    }

    /// A value that both ends of this connection know and nobody else (RFC 8446, 7.5); none in plaintext.
    pub fn export(&self, label: &[u8]) -> Option<[u8; 32]> {
        let Self::Tls(tls) = self else { return None };
        match &tls.stream {
            TlsStream::Client(stream) => stream.get_ref().1.export_keying_material([0; 32], label, None).ok(),
            TlsStream::Server(stream) => stream.get_ref().1.export_keying_material([0; 32], label, None).ok(),
        }
    }
}

impl Tls {
    fn open(&mut self) -> io::Result<Pin<&mut TlsStream<Socket>>> {
        self.other.as_mut().map_or(Ok(()), Revocable::check)?;
        Ok(Pin::new(&mut self.stream))
    }
}

impl AsyncRead for Stream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_read(cx, buf),
            Self::Tls(tls) => tls.open()?.poll_read(cx, buf),
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_write(cx, buf),
            Self::Tls(tls) => tls.open()?.poll_write(cx, buf),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_write_vectored(cx, bufs),
            Self::Tls(tls) => tls.open()?.poll_write_vectored(cx, bufs),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_flush(cx),
            Self::Tls(tls) => tls.open()?.poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_shutdown(cx),
            Self::Tls(tls) => Pin::new(&mut tls.stream).poll_shutdown(cx),
        }
    }
}

const UNENCRYPTED: &str =
    "the remote host seems to run unencrypted; give it the cluster's secret (cluster.secretFile)";

/// Says what to do where the other side is not one of this cluster.
pub(crate) fn explained(error: io::Error) -> io::Error {
    use rustls::Error;
    let found = error.get_ref().and_then(|error| error.downcast_ref::<Error>());
    let problem = match found {
        Some(Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature)) => {
            "the remote host belongs to another cluster; give both hosts the same secret \
             (cluster.secretFile), or join with a token from its manager"
        }
        Some(Error::InvalidCertificate(
            CertificateError::Expired
            | CertificateError::ExpiredContext { .. }
            | CertificateError::NotValidYet
            | CertificateError::NotValidYetContext { .. },
        )) => "the remote host's certificate is not valid now; renew it, and check the clocks of both hosts",
        Some(Error::InvalidCertificate(_)) => {
            "the address belongs to another component of d7y; check the host and port"
        }
        Some(Error::InvalidMessage(_)) => UNENCRYPTED,
        // It took the greeting for nonsense.
        None if matches!(error.kind(), io::ErrorKind::ConnectionReset | io::ErrorKind::UnexpectedEof) => {
            UNENCRYPTED
        }
        _ => return error,
    };
    io::Error::new(io::ErrorKind::PermissionDenied, problem)
}
