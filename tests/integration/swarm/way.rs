//! A TCP relay whose line can slow down, corrupt bytes or fail.
#![allow(dead_code, reason = "each test executable uses its part")]

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use tokio::io::{self, AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::watch;

/// What happens to the bytes that the server sends.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Line {
    Good,
    /// Connections are closed at once.
    Refused,
    /// Connections stay open, and the server's bytes never arrive.
    Silent,
    /// The same in both directions. New connections wait until the line is another one.
    Cut,
    /// 4 KiB per second and connection.
    Drips,
    /// Each connection pauses this long after at most 16 KiB.
    Slow(Duration),
    /// One bit of each 64 KiB is flipped.
    Rots,
}

/// The way to a server. It relays for as long as the test's runtime runs.
pub struct Way {
    pub address: SocketAddr,
    route: watch::Sender<Route>,
}

#[derive(Clone, Copy)]
struct Route {
    line: Line,
    from: Ipv4Addr,
    to: Option<SocketAddr>,
}

impl Way {
    /// It refuses connections until [`Self::lead_to`].
    pub async fn new(line: Line) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let route = watch::Sender::new(Route { line, from: Ipv4Addr::LOCALHOST, to: None });
        let way = Self { address: listener.local_addr().unwrap(), route: route.clone() };
        tokio::spawn(async move {
            while let Ok((near, _)) = listener.accept().await {
                tokio::spawn(pass(near, route.subscribe()));
            }
        });
        way
    }

    pub async fn to(server: SocketAddr, line: Line) -> Self {
        let way = Self::new(line).await;
        way.lead_to(server);
        way
    }

    pub fn lead_to(&self, server: SocketAddr) {
        self.route.send_modify(|route| route.to = Some(server));
    }

    pub fn set(&self, line: Line) {
        self.route.send_modify(|route| route.line = line);
    }
}

/// An address whose connections reach `server` from 127.0.0.`host`.
pub async fn from_host(host: u8, server: SocketAddr) -> SocketAddr {
    let way = Way::to(server, Line::Good).await;
    way.route.send_modify(|route| route.from = Ipv4Addr::new(127, 0, 0, host));
    way.address
}

async fn pass(mut near: TcpStream, mut changes: watch::Receiver<Route>) -> io::Result<()> {
    let first = *changes.wait_for(|route| route.line != Line::Cut).await.map_err(io::Error::other)?;
    let Some(server) = first.to.filter(|_| first.line != Line::Refused) else { return Ok(()) };
    let socket = TcpSocket::new_v4()?;
    socket.bind((first.from, 0).into())?;
    let mut far = socket.connect(server).await?;
    near.set_nodelay(true).and(far.set_nodelay(true))?;
    let ((mut from_near, mut to_near), (mut from_far, mut to_far)) = (near.split(), far.split());
    let there = async {
        // What a server has sent before it closed is still passed on.
        let _ = io::copy(&mut from_near, &mut to_far).await;
        let _ = to_far.shutdown().await;
        Ok(())
    };
    let route = changes.clone();
    let line = || route.borrow().line;
    let back = async {
        let (mut part, mut passed) = (vec![0; 64 << 10], 0);
        loop {
            let most = match line() {
                Line::Drips => 4 << 10,
                Line::Slow(_) => 16 << 10,
                _ => part.len(),
            };
            let Ok(count @ 1..) = from_far.read(&mut part[..most]).await else {
                return to_near.shutdown().await;
            };
            match line() {
                Line::Good => {}
                Line::Refused => return Err(io::ErrorKind::ConnectionAborted.into()),
                Line::Silent | Line::Cut => std::future::pending().await,
                Line::Drips => tokio::time::sleep(Duration::from_secs(1)).await,
                Line::Slow(pause) => tokio::time::sleep(pause).await,
                Line::Rots => {
                    let next = usize::next_multiple_of(passed + 1, 64 << 10) - passed;
                    part[..count].get_mut(next).into_iter().for_each(|byte| *byte ^= 1);
                }
            }
            passed += count;
            to_near.write_all(&part[..count]).await?;
        }
    };
    tokio::select! {
        biased;
        () = async { drop(changes.wait_for(|route| route.line == Line::Cut).await) } => std::future::pending().await,
        ended = async { tokio::try_join!(there, back) } => ended.map(drop),
    }
}
