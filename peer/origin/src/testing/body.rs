use std::io::{self, Write};

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use tokio::sync::watch;

pub(super) type Answer = UnsyncBoxBody<Bytes, io::Error>;

/// Some requests bring a body: forms of a few hundred bytes.
pub(super) async fn collect(body: Incoming) -> String {
    let bytes = body.collect().await.expect("a form arrives").to_bytes();
    String::from_utf8(bytes.into()).expect("a form is ASCII")
}

pub(super) fn whole(content: impl Into<Bytes>) -> Answer {
    http_body_util::Full::new(content.into()).map_err(|never| match never {}).boxed_unsync()
}

/// `content`, then the end of the connection. The pause in between lets the server send what it has.
pub(super) fn cut(content: Bytes) -> Answer {
    let end = stream::once(async {
        tokio::task::yield_now().await;
        Err(io::Error::other("cut by the test"))
    });
    from_stream(stream::iter([Ok(content)]).chain(end))
}

pub(super) fn stall(content: Bytes) -> Answer {
    from_stream(stream::iter([Ok(content)]).chain(stream::pending()))
}

/// The first `bytes` of the content at once, and the rest when the sender of `released` is dropped.
pub(super) fn withhold(mut content: Bytes, bytes: usize, mut released: watch::Receiver<()>) -> Answer {
    if bytes >= content.len() {
        return whole(content);
    }
    let first = content.split_to(bytes);
    let rest = stream::once(async move {
        let _ = released.changed().await;
        Ok(content)
    });
    from_stream(stream::iter([Ok(first)]).chain(rest))
}

/// `bytes` of the content ten times a second.
pub(super) fn drip(content: Bytes, bytes: usize) -> Answer {
    let drops = stream::unfold(content, move |mut rest| async move {
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        let drop = rest.split_to(bytes.min(rest.len()));
        (!drop.is_empty()).then_some((Ok(drop), rest))
    });
    from_stream(drops)
}

pub(super) fn gzip(content: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(content).and_then(|()| encoder.finish()).expect("memory takes it")
}

pub(super) fn endless(content: Bytes) -> Answer {
    from_stream(stream::repeat_with(move || Ok(content.clone())))
}

fn from_stream(bytes: impl stream::Stream<Item = io::Result<Bytes>> + Send + 'static) -> Answer {
    StreamBody::new(bytes.map(|bytes| bytes.map(Frame::data))).boxed_unsync()
}
