//! The TCP socket below TLS.
//!
//! rustls reads between 4 and 18 KiB at a time. [`Socket`] serves those reads from one large read while data keeps arriving, and
//! holds no buffer while the connection is idle.

use std::io;
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll};

use d7y_chassis::buffers::Buffer;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// The length of one large read: 16 TLS records, and less than a core's level 2 cache.
const READ_BYTES: usize = 256 << 10;

#[derive(Debug)]
pub(crate) struct Socket<S = TcpStream> {
    inner: S,
    /// Present from a read that filled the caller's buffer until the socket has no more data.
    buffer: Option<Buffer>,
    unread: Range<usize>,
}

impl<S> Socket<S> {
    pub fn new(inner: S) -> Self {
        Self { inner, buffer: None, unread: 0..0 }
    }

    pub fn get_ref(&self) -> &S {
        &self.inner
    }

    /// Drops the bytes that were received and not read yet.
    pub fn into_inner(self) -> S {
        self.inner
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Socket<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let Some(buffer) = &mut this.buffer else {
            let read = Pin::new(&mut this.inner).poll_read(cx, out);
            this.buffer = (out.remaining() == 0).then(|| Buffer::new(READ_BYTES));
            return read;
        };
        if this.unread.is_empty() {
            let mut large = ReadBuf::new(buffer);
            match Pin::new(&mut this.inner).poll_read(cx, &mut large) {
                Poll::Ready(Ok(())) => this.unread = 0..large.filled().len(),
                other => {
                    this.buffer = None;
                    return other;
                }
            }
        }
        let count = this.unread.len().min(out.remaining());
        out.put_slice(&buffer[this.unread.start..][..count]);
        this.unread.start += count;
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Socket<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().inner).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().inner).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().inner).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().inner).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn small_reads_share_one_large_read_and_an_idle_socket_has_no_buffer() {
        let sent: Vec<u8> = (0..100_000u32).map(|n| (n % 251) as u8).collect();
        let (mut sender, receiver) = tokio::io::duplex(sent.len());
        sender.write_all(&sent).await.unwrap();
        let (mut socket, mut received) = (Socket::new(receiver), vec![0; sent.len()]);
        socket.read_exact(&mut received[..4096]).await.unwrap();
        socket.read_exact(&mut received[4096..8192]).await.unwrap();
        assert_eq!(socket.unread.len(), sent.len() - 8192);
        socket.read_exact(&mut received[8192..]).await.unwrap();
        assert_eq!(received, sent);

        let idle = Pin::new(&mut socket)
            .poll_read(&mut Context::from_waker(Waker::noop()), &mut ReadBuf::new(&mut [0]));
        assert!(idle.is_pending() && socket.buffer.is_none());
        drop(sender);
        assert_eq!(socket.read(&mut [0]).await.unwrap(), 0);
    }
}
