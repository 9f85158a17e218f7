//! Requests that are read at once: how many, and for how long.
//!
//! A unary request is one message, kept in memory until it is whole. Without a gate whoever speaks the protocol can send
//! all of it but the last byte, on as many streams as it likes, and leave it at that. Streams are let through at once:
//! what they say is the business of whoever reads them.

use std::convert::Infallible;
use std::task::{Context, Poll};
use std::time::Duration;

use d7y_identity::{Caller, Quotas};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::codegen::{BoxFuture, Service};
use tonic::server::NamedService;

/// How much may be read at once; further requests wait their turn, and have the same time in all.
#[derive(Debug, Clone, Copy)]
pub struct GateLimits {
    pub at_once: usize,
    /// Of one address, and of one name, so that it keeps no other out.
    pub at_once_per_address: usize,
    /// Waiting or read, of the same; further ones are refused.
    pub known_per_address: usize,
    pub time: Duration,
}

/// A service behind a gate.
#[derive(Debug, Clone)]
pub struct Gated<S> {
    inner: S,
    known: Quotas,
    turns: Quotas,
    time: Duration,
}

impl<S> Gated<S> {
    pub fn new(inner: S, limits: GateLimits) -> Self {
        let turns = Quotas::new(limits.at_once_per_address).of_all(limits.at_once);
        Self { inner, known: Quotas::new(limits.known_per_address), turns, time: limits.time }
    }
}

impl<S: NamedService> NamedService for Gated<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<Request<Body>> for Gated<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible> + Clone + Send + 'static,
    S::Future: Send + 'static,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Response<Body>, Infallible>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let fresh = self.inner.clone();
        let mut inner = std::mem::replace(&mut self.inner, fresh);
        let party = request.extensions().get::<Caller>().unwrap_or(&Caller::unknown(None)).party();
        let (known, turns, time) = (self.known.take(&party, 1), self.turns.share(&party), self.time);
        Box::pin(async move {
            let Some(_known) = known else {
                let problem = "this host has too many unfinished requests; finish some first";
                return Ok(Status::resource_exhausted(problem).into_http());
            };
            let answered = tokio::time::timeout(time, async {
                let _turn = turns.wait_for(1).await;
                inner.call(request).await
            });
            answered.await.unwrap_or_else(|_| {
                Ok(Status::deadline_exceeded("timed out receiving the request").into_http())
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures_util::{StreamExt, stream};
    use http_body_util::{BodyExt, StreamBody};
    use tonic::Code;

    use super::*;

    const LIMITS: GateLimits = GateLimits {
        at_once: 3,
        at_once_per_address: 2,
        known_per_address: 4,
        time: Duration::from_secs(10),
    };

    /// Reads a request to its end, as a unary method does.
    #[derive(Clone)]
    struct Reader;

    impl Service<Request<Body>> for Reader {
        type Response = Response<Body>;
        type Error = Infallible;
        type Future = BoxFuture<Response<Body>, Infallible>;

        fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
            Poll::Ready(Ok(()))
        }

        fn call(&mut self, request: Request<Body>) -> Self::Future {
            Box::pin(async move {
                let _ = request.into_body().collect().await;
                Ok(Status::ok("").into_http())
            })
        }
    }

    fn request(last: u8, whole: bool) -> Request<Body> {
        let first = stream::iter([Ok::<_, Status>(http_body::Frame::data(Bytes::from_static(b"part")))]);
        let body = match whole {
            true => Body::new(StreamBody::new(first)),
            false => Body::new(StreamBody::new(first.chain(stream::pending()))),
        };
        let mut request = Request::new(body);
        let remote_addr = Some(([192, 0, 2, last], 4000).into());
        request.extensions_mut().insert(Caller::unknown(remote_addr));
        request
    }

    async fn ask(gated: &Gated<Reader>, last: u8, whole: bool) -> Code {
        let answer = gated.clone().call(request(last, whole)).await.expect("it cannot fail");
        Status::from_header_map(answer.headers()).expect("a status").code()
    }

    #[tokio::test(start_paused = true)]
    async fn unfinished_requests_are_few_end_soon_and_keep_nobody_else_out() {
        let gated = Gated::new(Reader, LIMITS);
        assert_eq!(ask(&gated, 1, true).await, Code::Ok);
        let begin = |gated| tokio::spawn(async move { ask(&gated, 1, false).await });
        let unfinished: Vec<_> =
            std::iter::repeat_n(gated.clone(), LIMITS.known_per_address).map(begin).collect();
        tokio::task::yield_now().await;
        assert_eq!(ask(&gated, 1, true).await, Code::ResourceExhausted);
        assert_eq!(ask(&gated, 2, true).await, Code::Ok, "another address has its turn");
        let began = tokio::time::Instant::now();
        for one in unfinished {
            assert_eq!(one.await.unwrap(), Code::DeadlineExceeded);
        }
        assert!(began.elapsed() <= LIMITS.time);
        assert_eq!(ask(&gated, 1, true).await, Code::Ok, "and so has this one again");
    }
}
