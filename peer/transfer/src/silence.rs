//! A time-out between bytes: it tells a sender that hangs from one whose frames take long.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, ReadBuf};
use tokio::time::{Sleep, sleep};

/// A reader that fails when it has waited for `silence` without a byte.
pub(crate) struct Watched<R> {
    reader: R,
    silence: Duration,
    waiting: Option<Pin<Box<Sleep>>>,
}

impl<R> Watched<R> {
    pub fn new(reader: R, silence: Duration) -> Self {
        Self { reader, silence, waiting: None }
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for Watched<R> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { reader, silence, waiting } = self.get_mut();
        if let Poll::Ready(read) = Pin::new(reader).poll_read(cx, buffer) {
            *waiting = None;
            return Poll::Ready(read);
        }
        ready!(waiting.get_or_insert_with(|| Box::pin(sleep(*silence))).as_mut().poll(cx));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn slow_bytes_are_waited_for_and_silence_is_not() {
        let ((here, mut there), began) = (tokio::io::duplex(16), Instant::now());
        let (mut watched, mut frame) = (Watched::new(here, Duration::from_secs(3)), [0; 8]);
        let drip = async {
            for _ in 0..4 {
                sleep(Duration::from_secs(2)).await;
                there.write_u8(1).await.unwrap();
            }
        };
        let (read, ()) = tokio::join!(watched.read_exact(&mut frame), drip);
        assert_eq!(
            (read.unwrap_err().kind(), began.elapsed().as_secs()),
            (io::ErrorKind::TimedOut, 4 * 2 + 3)
        );
    }
}
