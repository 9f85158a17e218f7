//! The byte streams that the protocol runs over: TCP, with TLS where the cluster has a secret, or any other within one process.

use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::pin::Pin;
use std::sync::Once;

use d7y_identity::{Component, Identity, KernelTls, Offloaded, Stream};
use tokio::io::{AsyncRead, AsyncWrite, BufReader, DuplexStream, ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream, ToSocketAddrs};
use tokio::sync::mpsc;

use crate::connection::{Hello, prepare_client};
use crate::ticket::{Channel, Exporter};
use crate::zero_copy::DirectSocket;

/// RFC 9266, section 2.
const EXPORTER_LABEL: &[u8] = b"EXPORTER-Channel-Binding";

/// A reliable stream of bytes in both directions.
pub trait Wire: AsyncRead + AsyncWrite + fmt::Debug + Send + Sync + Unpin {
    /// Its TLS, to which tickets and the other side's name are bound.
    fn tls(&self) -> Option<&Stream> {
        None
    }
}

impl Wire for Stream {
    fn tls(&self) -> Option<&Stream> {
        matches!(self, Self::Tls(_)).then_some(self)
    }
}

/// Its name and its exporter were taken before the kernel got it.
impl Wire for KernelTls {}

impl Wire for TcpStream {}

impl Wire for DuplexStream {}

pub(crate) type Reader = BufReader<ReadHalf<Box<dyn Wire>>>;
pub(crate) type Writer = WriteHalf<Box<dyn Wire>>;

/// A wire on which the hellos have been exchanged.
pub(crate) struct Greeted {
    pub reader: Reader,
    pub writer: Writer,
    pub hello: Hello,
    pub channel: Channel,
}

pub(crate) fn exporter(wire: &dyn Wire) -> io::Result<Exporter> {
    match wire.tls() {
        Some(stream) => stream.export(EXPORTER_LABEL).map(Exporter).ok_or(io::ErrorKind::NotConnected.into()),
        None => Ok(Exporter([0; 32])),
    }
}

/// The only peer id that the other side may say, where its certificate has a name.
pub(crate) fn certified_name(wire: &dyn Wire) -> Option<String> {
    wire.tls()?.name()
}

/// A server's wire, and its socket if `sendfile` can write to it. With `kernel_tls`, the client must be waiting for the server's hello.
pub(crate) fn for_sending(
    stream: Stream,
    kernel_tls: bool,
) -> io::Result<(Box<dyn Wire>, Option<DirectSocket>)> {
    static WARNING: Once = Once::new();
    match stream {
        Stream::Plain(socket) => {
            DirectSocket::plaintext(&socket).map(|direct| (Box::new(socket) as _, Some(direct)))
        }
        Stream::Tls(tls) if kernel_tls => match KernelTls::offload(tls)? {
            Offloaded::Yes(tls) => {
                DirectSocket::kernel_tls(tls.socket()).map(|direct| (Box::new(tls) as _, Some(direct)))
            }
            Offloaded::No(tls, error) => {
                WARNING.call_once(|| {
                    tracing::warn!(%error, "failed to use kernel TLS, so the peer encrypts uploads itself; run `modprobe tls`, or unset transfer.kernelTls");
                });
                Ok((Box::new(Stream::Tls(tls)), None))
            }
        },
        stream => Ok((Box::new(stream), None)),
    }
}

/// A wire that is being laid.
pub type Dialing<'a> = Pin<Box<dyn Future<Output = io::Result<Box<dyn Wire>>> + Send + 'a>>;

/// The way to a server. Of `host:port` the name is looked up within the time for the connection.
pub trait Address: fmt::Display + Send + Sync {
    /// Lays a wire to a server that shows itself as `to`.
    fn dial<'a>(&'a self, me: &'a Identity, to: Component) -> Dialing<'a>;
}

impl<T: ToSocketAddrs + fmt::Display + Send + Sync> Address for T {
    fn dial<'a>(&'a self, me: &'a Identity, to: Component) -> Dialing<'a> {
        let connect = move || async move {
            let socket = TcpStream::connect(self).await?;
            prepare_client(&socket)?;
            Ok(socket)
        };
        Box::pin(async move { Ok(Box::new(me.connect(to, connect).await?) as Box<dyn Wire>) })
    }
}

/// The source of a server's connections.
#[derive(Debug)]
pub enum Listener {
    Tcp(TcpListener),
    /// Wires that this process lays itself: they count as coming from the loopback address, and no certificate is asked for.
    Wires(mpsc::Receiver<Box<dyn Wire>>),
}

/// A connection on which nothing has been said yet.
pub(crate) enum Accepted {
    Tcp(TcpStream),
    Wire(Box<dyn Wire>),
}

impl From<TcpListener> for Listener {
    fn from(listener: TcpListener) -> Self {
        Self::Tcp(listener)
    }
}

impl Listener {
    /// The next connection and the address that it comes from. May be cancelled.
    pub(crate) async fn accept(&mut self) -> (Accepted, IpAddr) {
        match self {
            Self::Tcp(listener) => {
                let (socket, from) = d7y_chassis::listen::accept(listener).await;
                (Accepted::Tcp(socket), from.ip())
            }
            Self::Wires(wires) => match wires.recv().await {
                Some(wire) => (Accepted::Wire(wire), Ipv4Addr::LOCALHOST.into()),
                None => std::future::pending().await,
            },
        }
    }
}
