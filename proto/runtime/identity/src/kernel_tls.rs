//! Hands the server's end of a TLS connection to the kernel, so that `sendfile` can write to it.
//!
//! The kernel then encrypts and decrypts the records. It handles no other TLS message: an alert or a key update from the client ends the
//! connection, and no `close_notify` is sent.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use nix::libc::{TLS_1_3_VERSION, TLS_CIPHER_AES_GCM_128, tls_crypto_info, tls12_crypto_info_aes_gcm_128};
use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt::{TcpTlsRx, TcpTlsTx, TcpUlp, TlsCryptoInfo};
use rustls::{CipherSuite, ConnectionTrafficSecrets};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsStream;

use crate::standing::Revocable;
use crate::stream::Tls;

/// A connection that the kernel encrypts. Like [`Tls`], it fails once the other side is revoked.
#[derive(Debug)]
pub struct KernelTls {
    socket: TcpStream,
    other: Option<Revocable>,
}

/// The result of [`KernelTls::offload`].
#[derive(Debug)]
pub enum Offloaded {
    Yes(KernelTls),
    /// The connection is as it was, and the error says why.
    No(Box<Tls>, io::Error),
}

impl KernelTls {
    /// Call it only while the client waits for an answer: bytes that rustls has already received would be lost.
    ///
    /// # Errors
    /// The kernel has TLS but refuses the keys. The connection is lost then.
    pub fn offload(tls: Box<Tls>) -> io::Result<Offloaded> {
        let (socket, session) = tls.stream.get_ref();
        let suite = session.negotiated_cipher_suite().map(|suite| suite.suite());
        let attached = match suite == Some(CipherSuite::TLS13_AES_128_GCM_SHA256) {
            true => setsockopt(socket.get_ref(), TcpUlp::default(), b"tls").map_err(io::Error::from),
            false => Err(io::Error::other("the connection does not use AES-128-GCM")),
        };
        if let Err(error) = attached {
            return Ok(Offloaded::No(tls, error));
        }
        let Tls { stream: TlsStream::Server(stream), other } = *tls else {
            return Err(io::Error::other("only a server's connection can use kernel TLS"));
        };
        let (socket, session) = stream.into_inner();
        let (socket, secrets) =
            (socket.into_inner(), session.dangerous_extract_secrets().map_err(io::Error::other)?);
        setsockopt(&socket, TcpTlsTx, &crypto_info(secrets.tx.0, &secrets.tx.1)?)?;
        setsockopt(&socket, TcpTlsRx, &crypto_info(secrets.rx.0, &secrets.rx.1)?)?;
        Ok(Offloaded::Yes(Self { socket, other }))
    }

    /// Bytes that are written to this socket directly are encrypted too. Flush afterwards, to learn of a revocation.
    pub fn socket(&self) -> &TcpStream {
        &self.socket
    }

    fn open(&mut self) -> io::Result<Pin<&mut TcpStream>> {
        self.other.as_mut().map_or(Ok(()), Revocable::check)?;
        Ok(Pin::new(&mut self.socket))
    }
}

fn crypto_info(sequence: u64, secrets: &ConnectionTrafficSecrets) -> io::Result<TlsCryptoInfo> {
    let ConnectionTrafficSecrets::Aes128Gcm { key, iv } = secrets else {
        return Err(io::Error::other("the connection's cipher does not support kernel TLS"));
    };
    // The kernel takes the 12 bytes of the nonce in two parts.
    let (salt, iv) = iv.as_ref().split_at(4);
    Ok(TlsCryptoInfo::Aes128Gcm(tls12_crypto_info_aes_gcm_128 {
        info: tls_crypto_info { version: TLS_1_3_VERSION, cipher_type: TLS_CIPHER_AES_GCM_128 },
        iv: iv.try_into().map_err(io::Error::other)?,
        key: key.as_ref().try_into().map_err(io::Error::other)?,
        salt: salt.try_into().map_err(io::Error::other)?,
        rec_seq: sequence.to_be_bytes(),
    }))
}

impl AsyncRead for KernelTls {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.get_mut().open()?.poll_read(cx, buf)
    }
}

impl AsyncWrite for KernelTls {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.get_mut().open()?.poll_write(cx, buf)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().open()?.poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().socket).poll_shutdown(cx)
    }
}
