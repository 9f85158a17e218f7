//! Delivers a response that comes before the end of a proxied upload.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use d7y_chassis::tasks::Tasks;
use futures_util::{StreamExt, stream};
use http::{Request, Version};
use http_body_util::{BodyExt, BodyStream, StreamBody};
use hyper::body::{Body, Frame, Incoming, SizeHint};

use crate::endpoints::web::{BUFFER_BYTES, LINGER_TIMEOUT, WebAnswer};

/// Waits for the body of a short refusal, so that it is sent together with the head.
///
/// curl ends an upload over HTTP/2 when it sees the head of a refusal. hyper then resets the stream, because the upload is shorter than
/// its Content-Length, and the unsent part of the response is lost.
pub async fn gather_refusal(answer: WebAnswer) -> WebAnswer {
    if answer.status().is_success() {
        return answer;
    }
    let (head, body) = answer.into_parts();
    let (mut rest, mut frames, mut bytes) = (BodyStream::new(body.fuse()), Vec::new(), 0);
    let gather = async {
        while bytes < BUFFER_BYTES
            && frames.last().is_none_or(Result::is_ok)
            && let Some(frame) = rest.next().await
        {
            bytes += frame.as_ref().ok().and_then(Frame::data_ref).map_or(0, Bytes::len);
            frames.push(frame);
        }
    };
    let _ = tokio::time::timeout(LINGER_TIMEOUT, gather).await;
    WebAnswer::from_parts(head, StreamBody::new(stream::iter(frames).chain(rest)).boxed_unsync())
}

/// Over HTTP/2, the unread rest is received and discarded when this is dropped.
///
/// hyper would otherwise reset the stream together with an early response. RFC 9113 allows that (section 8.1),
/// but curl 7.88 then loses the response.
pub struct LingeringBody {
    /// Taken only by `drop`.
    body: Option<Incoming>,
    /// Absent for HTTP/1, where reading the body would answer `Expect: 100-continue`.
    tasks: Option<Tasks>,
}

impl LingeringBody {
    pub fn wrap(request: Request<Incoming>, tasks: &Tasks) -> Request<Self> {
        let tasks = (request.version() == Version::HTTP_2).then(|| tasks.clone());
        request.map(|body| Self { body: Some(body), tasks })
    }
}

impl Body for LingeringBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        self.body.as_mut().map_or(Poll::Ready(None), |body| Pin::new(body).poll_frame(context))
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map(Body::size_hint).unwrap_or_default()
    }
}

impl Drop for LingeringBody {
    fn drop(&mut self) {
        let unread = self.body.take().filter(|body| !body.is_end_stream());
        let (Some(mut body), Some(tasks)) = (unread, &self.tasks) else { return };
        tasks.background("the rest of an upload", async move {
            let discard = async { while let Some(Ok(_)) = body.frame().await {} };
            // After the timeout, dropping the body resets the stream.
            let _ = tokio::time::timeout(LINGER_TIMEOUT, discard).await;
        });
    }
}
