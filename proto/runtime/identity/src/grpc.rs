//! gRPC between members.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use d7y_chassis::quotas::{Quota, Quotas};
use futures_util::{Stream as Incoming, StreamExt, stream};
use http::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpListener;
use tokio::time::Sleep;
use tonic::transport::server::Connected;
use tonic::transport::{Channel, Endpoint, Error};
use tonic::{Request, Status};
use tower::{Service, service_fn};

use crate::component::Component;
use crate::identity::{Caller, Identity};
use crate::join::Registrar;
use crate::stream::Stream;

/// How long somebody who connects may take to show who it is.
const HANDSHAKE: Duration = Duration::from_secs(5);
/// How many may be at it at once.
const HANDSHAKES: usize = 4096;
/// Of one address; further ones are closed at once. Anybody can begin one, and an honest one takes milliseconds.
const HANDSHAKES_PER_ADDRESS: usize = 128;
/// Of one address, and of one name. Behind an address may be a whole rack; a daemon needs one or two.
const CONNECTIONS_PER_HOST: usize = 1024;
/// RFC 9113, 3.4. Before it no ping of HTTP/2 finds out that a client is silent.
const PREFACE_BYTES: usize = 24;
/// What waits before the next accept when descriptors or memory ran out: others have to give them back.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

type Connecting = Pin<Box<dyn Future<Output = io::Result<TokioIo<Stream>>> + Send>>;

/// Connects to a component.
pub async fn channel(endpoint: &Endpoint, identity: &Identity, to: Component) -> Result<Channel, Error> {
    endpoint.connect_with_connector(connector(identity, to)).await
}

/// Connects once it is needed.
pub fn lazy_channel(endpoint: &Endpoint, identity: &Identity, to: Component) -> Channel {
    endpoint.connect_with_connector_lazy(connector(identity, to))
}

fn connector(
    identity: &Identity,
    to: Component,
) -> impl Service<Uri, Response = TokioIo<Stream>, Error = io::Error, Future = Connecting> + Send + 'static {
    let identity = identity.clone();
    service_fn(move |uri: Uri| {
        let identity = identity.clone();
        let connecting = async move {
            let dial = || {
                let mut connector = HttpConnector::new();
                connector.set_nodelay(true);
                let connecting = connector.call(uri.clone());
                async { connecting.await.map(TokioIo::into_inner).map_err(io::Error::other) }
            };
            identity.connect(to, dial).await.map(TokioIo::new)
        };
        Box::pin(connecting) as Connecting
    })
}

/// Those who connect and show who they are. None waits for another one to do so.
pub fn incoming(listener: TcpListener, identity: Identity) -> impl Incoming<Item = io::Result<Accepted>> {
    incoming_with_join(listener, identity, None)
}

/// The same; those who apply for a certificate are answered by the registrar, within the time for a handshake.
pub fn incoming_with_join(
    listener: TcpListener,
    identity: Identity,
    registrar: Option<Arc<dyn Registrar>>,
) -> impl Incoming<Item = io::Result<Accepted>> {
    let places = Quotas::new(CONNECTIONS_PER_HOST);
    let quotas = [Quotas::new(HANDSHAKES_PER_ADDRESS).of_all(HANDSHAKES), places.clone()];
    let sockets = stream::unfold((listener, quotas), |(listener, quotas)| async {
        loop {
            match listener.accept().await {
                Ok((socket, from)) => match quotas.each_ref().map(|quotas| quotas.take(&from.ip().into(), 1))
                {
                    [Some(turn), Some(place)] => return Some(((socket, turn, place), (listener, quotas))),
                    _ => {
                        tracing::debug!(%from, "refusing a connection: its address has too many connections")
                    }
                },
                Err(error) => {
                    tracing::debug!(%error, "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    });
    let greeted = sockets.map(move |(socket, turn, place)| {
        let (identity, registrar) = (identity.clone(), registrar.clone());
        async move {
            let address = socket.peer_addr().ok().map(d7y_chassis::listen::canonical);
            socket.set_nodelay(true)?;
            let accepted =
                tokio::time::timeout(HANDSHAKE, identity.accept_or_answer(socket, registrar.as_deref()))
                    .await;
            let accepted = accepted.map_err(io::Error::from).flatten();
            if let Err(error) = &accepted {
                tracing::debug!(?address, %error, "failed to authenticate a connection as a cluster member");
            }
            drop(turn);
            accepted.map(|accepted| (accepted, place))
        }
    });
    greeted.buffer_unordered(HANDSHAKES).filter_map(move |accepted| {
        std::future::ready(accepted.ok().and_then(|(accepted, place)| {
            let (stream, caller) = accepted?;
            // It may have a name now.
            drop(place);
            let place = places.take(&caller.party(), 1)?;
            let preface = Some((PREFACE_BYTES, Box::pin(tokio::time::sleep(HANDSHAKE))));
            Some(Ok(Accepted { stream, caller, preface, _place: place }))
        }))
    })
}

/// Who sent a request; nobody is known where it came by no [`incoming`].
pub fn caller<T>(request: &Request<T>) -> Option<&Caller> {
    request.extensions().get()
}

/// Refuses what only such a component may ask.
pub fn only<T>(to: Component, request: &Request<T>) -> Result<(), Status> {
    match caller(request).is_some_and(|caller| caller.may_act_as(to)) {
        true => Ok(()),
        false => Err(to.denied()),
    }
}

/// A connection whose requests have a [`Caller`] among their extensions.
#[derive(Debug)]
pub struct Accepted {
    stream: Stream,
    caller: Caller,
    /// The bytes of it that are still to come, and their time.
    preface: Option<(usize, Pin<Box<Sleep>>)>,
    _place: Quota,
}

impl Connected for Accepted {
    type ConnectInfo = Caller;

    fn connect_info(&self) -> Caller {
        self.caller.clone()
    }
}

impl AsyncRead for Accepted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(cx, buf);
        let Some((left, time)) = &mut self.preface else { return read };
        if read.is_pending() {
            ready!(time.as_mut().poll(cx));
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        *left = left.saturating_sub(buf.filled().len() - before);
        self.preface.take_if(|(left, _)| *left == 0);
        read
    }
}

impl AsyncWrite for Accepted {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
