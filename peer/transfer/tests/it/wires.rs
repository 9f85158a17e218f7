//! The wires that the suite runs over.

use std::fmt;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use d7y_identity::{Component, Identity};
use d7y_transfer::{Address, Dialing, Listener, Wire};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream};
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::mpsc;
use tokio::time::Instant;

/// With all that the kernel makes of it, no more than a wire in memory holds.
const RECEIVE_BUFFER_BYTES: u32 = 32 << 10;

/// Makes two tests of each function: over loopback, and in memory under a paused clock.
macro_rules! on_both_wires {
    ($($test:ident),* $(,)?) => {
        mod tcp {$(
            #[tokio::test]
            async fn $test() {
                super::$test(crate::wires::Over::Tcp).await;
            }
        )*}
        mod memory {$(
            #[tokio::test(start_paused = true)]
            async fn $test() {
                super::$test(crate::wires::Over::Memory).await;
            }
        )*}
    };
}
pub(crate) use on_both_wires;

#[derive(Debug, Clone, Copy)]
pub enum Over {
    Tcp,
    Memory,
}

impl Over {
    pub async fn listen(self) -> (Listener, Endpoint) {
        match self {
            Self::Tcp => {
                let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
                let address = listener.local_addr().unwrap();
                (listener.into(), Endpoint::Tcp(address))
            }
            Self::Memory => {
                let (address, wires) = mpsc::channel(128);
                (Listener::Wires(wires), Endpoint::Memory(MemoryAddress(address)))
            }
        }
    }
}

/// The address of a listener without a socket. Under tokio's paused clock no time passes on its wires.
#[derive(Debug, Clone)]
pub struct MemoryAddress(mpsc::Sender<Box<dyn Wire>>);

impl MemoryAddress {
    /// The client's end of a new wire; refused once the listener is gone.
    async fn connect(&self) -> io::Result<DuplexStream> {
        let (near, far) = tokio::io::duplex(64 << 10);
        self.0.send(Box::new(far)).await.map_err(|_| io::ErrorKind::ConnectionRefused)?;
        Ok(near)
    }
}

/// The next connection, for a server that is written by hand.
pub async fn accept(listener: &mut Listener) -> Box<dyn Wire> {
    match listener {
        Listener::Tcp(listener) => Box::new(listener.accept().await.unwrap().0),
        Listener::Wires(wires) => wires.recv().await.unwrap(),
    }
}

#[derive(Debug, Clone)]
pub enum Endpoint {
    Tcp(SocketAddr),
    Memory(MemoryAddress),
    /// Behind a link with this round trip, of any speed and with buffers without end.
    Distant(MemoryAddress, Duration),
}

impl Endpoint {
    pub fn at_distance(&self, round_trip: Duration) -> Self {
        let Self::Memory(address) = self else { panic!("only a paused clock makes distance") };
        Self::Distant(address.clone(), round_trip)
    }

    /// A wire with a small receive buffer, so that what waits waits at the server.
    pub async fn narrow(&self) -> io::Result<Box<dyn Wire>> {
        let Self::Tcp(address) = self else { return self.dial(&crate::fake::me(), Component::Peer).await };
        let socket = TcpSocket::new_v4()?;
        socket.set_recv_buffer_size(RECEIVE_BUFFER_BYTES)?;
        Ok(Box::new(socket.connect(*address).await?))
    }
}

impl Address for Endpoint {
    fn dial<'a>(&'a self, me: &'a Identity, to: Component) -> Dialing<'a> {
        match self {
            Self::Tcp(address) => address.dial(me, to),
            Self::Memory(address) => {
                Box::pin(async move { Ok(Box::new(address.connect().await?) as Box<dyn Wire>) })
            }
            Self::Distant(address, round_trip) => Box::pin(async move {
                let (wire, near) = tokio::io::duplex(1 << 20);
                let (near, far) = (tokio::io::split(near), tokio::io::split(address.connect().await?));
                tokio::spawn(delay(near.0, far.1, *round_trip / 2));
                tokio::spawn(delay(far.0, near.1, *round_trip / 2));
                Ok(Box::new(wire) as Box<dyn Wire>)
            }),
        }
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:?}")
    }
}

async fn delay(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin, by: Duration) {
    let (send, mut on_the_way) = mpsc::unbounded_channel();
    let reading = async move {
        let mut buffer = vec![0; 64 << 10];
        while let Ok(bytes @ 1..) = from.read(&mut buffer).await {
            send.send((Instant::now() + by, buffer[..bytes].to_vec())).unwrap();
        }
    };
    let writing = async {
        while let Some((due, bytes)) = on_the_way.recv().await {
            tokio::time::sleep_until(due).await;
            let _ = to.write_all(&bytes).await;
        }
        let _ = to.shutdown().await;
    };
    tokio::join!(reading, writing);
}
