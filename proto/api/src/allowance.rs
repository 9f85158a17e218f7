//! The memory that the gRPC messages of one host may take.
//!
//! A message is kept until it is whole, and a stream keeps the buffer of its longest one until it ends, in both directions. So
//! each call counts with its longest message, from the moment at which that says its length, until the last byte of its answer has left.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use d7y_identity::{Caller, Component, Quota, Quotas};
use http_body::{Body as HttpBody, Frame, SizeHint};
use parking_lot::Mutex;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::codegen::{BoxFuture, Service};
use tonic::server::NamedService;

/// The window of HTTP/2 for one stream: so much waits beside the allowance while a request is not read yet.
pub const STREAM_WINDOW_BYTES: u32 = 128 << 10;
/// Of one address, and of one name: twice the longest message that any port takes.
const HOST_BYTES: usize = 64 << 20;
/// What a call counts at least, for its buffers and its task: 2,048 calls of one host.
const CALL_BYTES: usize = 32 << 10;
/// A flag and a length of four bytes (gRPC over HTTP/2, "Length-Prefixed-Message").
const PREFIX_BYTES: usize = 5;

/// The accounts of one port.
#[derive(Debug, Clone)]
pub struct Allowance(Quotas);

/// The messages of a service that may be long.
#[derive(Debug, Clone, Copy)]
pub enum Long {
    /// Those of any member, and the answers to them.
    Sessions,
    /// Requests of this component. Decoding can take a hundred times their length, and comes before any look at rights.
    RequestsOf(Component),
}

/// A service whose calls count against an [`Allowance`].
#[derive(Debug, Clone)]
pub struct Counted<S> {
    inner: S,
    quotas: Quotas,
    long: Long,
}

impl Default for Allowance {
    fn default() -> Self {
        Self(Quotas::new(HOST_BYTES))
    }
}

impl Allowance {
    pub fn count<S>(&self, service: S, long: Long) -> Counted<S> {
        Counted { inner: service, quotas: self.0.clone(), long }
    }
}

impl<S: NamedService> NamedService for Counted<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<Request<Body>> for Counted<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
    S::Future: Send + 'static,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Response<Body>, Infallible>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let caller = request.extensions().get::<Caller>();
        let party = caller.unwrap_or(&Caller::unknown(None)).party();
        let Some(quota) = self.quotas.take(&party, CALL_BYTES) else {
            return Box::pin(async { Ok(used_up().into_http()) });
        };
        let quota = Arc::new(Mutex::new(quota));
        let (of_request, of_answer) = match self.long {
            Long::Sessions => (Rule::Counts, Rule::Counts),
            Long::RequestsOf(needed) if caller.is_some_and(|caller| caller.may_act_as(needed)) => {
                (Rule::Counts, Rule::Free)
            }
            Long::RequestsOf(needed) => (Rule::ShortUnless(needed), Rule::Counts),
        };
        let answer = self.inner.call(request.map(|body| Messages::counted(body, quota.clone(), of_request)));
        Box::pin(async move { Ok(answer.await?.map(|body| Messages::counted(body, quota, of_answer))) })
    }
}

/// The meaning of a message's length.
#[derive(Clone, Copy)]
enum Rule {
    Counts,
    /// Its sender would have to be this for a long one, and is not.
    ShortUnless(Component),
    /// An answer to who is trusted with long ones.
    Free,
}

/// Bytes of a call. HTTP/2 keeps those that a client does not take for longer than their body.
struct Held {
    data: Bytes,
    _quota: Arc<Mutex<Quota>>,
}

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

/// A body that fails at the first message for which there is no room.
struct Messages {
    body: Body,
    quota: Arc<Mutex<Quota>>,
    rule: Rule,
    lengths: Lengths,
}

impl Messages {
    fn counted(body: Body, quota: Arc<Mutex<Quota>>, rule: Rule) -> Body {
        Body::new(Self { body, quota, rule, lengths: Lengths::default() })
    }

    fn admit(&mut self, frame: Frame<Bytes>) -> Result<Frame<Bytes>, Status> {
        let longest = frame.data_ref().map_or(0, |data| self.lengths.longest_in(data));
        match self.rule {
            Rule::ShortUnless(component) if longest > CALL_BYTES => return Err(component.denied()),
            Rule::Counts if !self.quota.lock().grow_to(longest) => return Err(used_up()),
            _ => {}
        }
        Ok(frame.map_data(|data| Bytes::from_owner(Held { data, _quota: self.quota.clone() })))
    }
}

impl HttpBody for Messages {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        Poll::Ready(frame.map(|frame| self.admit(frame?)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// The place in a stream of messages.
#[derive(Debug, Default)]
struct Lengths {
    prefix: [u8; PREFIX_BYTES],
    filled: usize,
    /// Of the message whose prefix was read.
    left_bytes: usize,
}

impl Lengths {
    /// Of the messages that say their length in these next bytes.
    fn longest_in(&mut self, mut data: &[u8]) -> usize {
        let mut longest = 0;
        loop {
            let skipped = self.left_bytes.min(data.len());
            self.left_bytes -= skipped;
            let Some((byte, rest)) = data[skipped..].split_first() else { return longest };
            (self.prefix[self.filled], data) = (*byte, rest);
            self.filled = (self.filled + 1) % PREFIX_BYTES;
            if self.filled == 0 {
                let [_, length @ ..] = self.prefix;
                self.left_bytes = u32::from_be_bytes(length) as usize;
                longest = longest.max(self.left_bytes);
            }
        }
    }
}

fn used_up() -> Status {
    Status::resource_exhausted(
        "the calling host's open requests use too much memory on this server; close some first",
    )
}

#[cfg(test)]
mod tests {
    use http_body_util::{BodyExt, Full};
    use tonic::Code;

    use super::*;

    fn prefix(length: usize) -> Vec<u8> {
        [&[0][..], &u32::try_from(length).unwrap().to_be_bytes()].concat()
    }

    #[test]
    fn lengths_are_found_however_the_stream_is_cut() {
        let stream = [0, 300, 2, 7].map(|length| [prefix(length), vec![0xff; length]].concat()).concat();
        for size in 1..=stream.len() {
            let mut lengths = Lengths::default();
            assert_eq!(stream.chunks(size).map(|part| lengths.longest_in(part)).max(), Some(300), "{size}");
            assert_eq!((lengths.filled, lengths.left_bytes), (0, 0), "{size}");
        }
    }

    /// Begins an answer of this length.
    struct Answers(usize);

    impl Service<Request<Body>> for Answers {
        type Response = Response<Body>;
        type Error = Infallible;
        type Future = std::future::Ready<Result<Response<Body>, Infallible>>;

        fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
            Poll::Ready(Ok(()))
        }

        fn call(&mut self, _: Request<Body>) -> Self::Future {
            std::future::ready(Ok(Response::new(Body::new(Full::new(Bytes::from(prefix(self.0)))))))
        }
    }

    async fn session(allowance: &Allowance, last: u8, length: usize) -> Result<Body, Code> {
        let mut request = Request::new(Body::empty());
        request.extensions_mut().insert(Caller::unknown(Some(([192, 0, 2, last], 4000).into())));
        let answer = allowance.count(Answers(length), Long::Sessions).call(request).await.unwrap();
        if let Some(refusal) = Status::from_header_map(answer.headers()) {
            return Err(refusal.code());
        }
        let mut body = answer.into_body();
        body.frame().await.unwrap().map_err(|status| status.code())?;
        Ok(body)
    }

    #[tokio::test]
    async fn a_question_counts_until_the_last_byte_of_its_answer_is_taken() {
        let mut service =
            Allowance(Quotas::new(CALL_BYTES)).count(Answers(0), Long::RequestsOf(Component::Manager));
        let mut ask = async || {
            let answer = service.call(Request::new(Body::empty())).await.unwrap();
            Status::from_header_map(answer.headers()).is_none().then(|| answer.into_body())
        };
        let mut unread = ask().await.unwrap();
        assert!(ask().await.is_none());
        let unsent = unread.frame().await.unwrap().unwrap();
        drop(unread);
        assert!(ask().await.is_none());
        drop(unsent);
        assert!(ask().await.is_some());
    }

    #[tokio::test]
    async fn sessions_count_with_their_longest_answer_until_they_end() {
        let allowance = Allowance::default();
        let long = session(&allowance, 1, HOST_BYTES - CALL_BYTES).await.unwrap();
        assert_eq!(session(&allowance, 1, CALL_BYTES + 1).await.err(), Some(Code::ResourceExhausted));
        let _short = session(&allowance, 1, 0).await.unwrap();
        assert_eq!(session(&allowance, 1, 0).await.err(), Some(Code::ResourceExhausted));
        assert!(session(&allowance, 2, HOST_BYTES).await.is_ok(), "another address has its own");
        drop(long);
        assert!(session(&allowance, 1, HOST_BYTES - CALL_BYTES).await.is_ok());
    }
}
