//! Sends stored frames with `sendfile`, on sockets that carry plaintext or that the kernel encrypts.
//!
//! A frame is sent in two steps. [`load`] blocks until it is in the page cache, so a disk error can still be answered with Missing.
//! [`DirectSocket`] then sends it without blocking, unless the kernel has evicted it in between.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::sync::LazyLock;
use std::time::Duration;

use rustix::fs::sendfile;
use rustix::net::{SendFlags, send};
use tokio::io::Interest;
use tokio::net::TcpStream;

use crate::codec::WireError;
use crate::provider::Region;

/// Shorter frames are copied, because several of them then share one system call.
pub(crate) const MIN_BYTES: u32 = 64 << 10;
const TLS_RECORD_BYTES: usize = 16 << 10;
/// AES-GCM is safe for 2^24 records under one key (RFC 8446, 5.5), and the kernel does not change keys. The connection ends after half of
/// that, at most 128 GiB, and the client makes a new one.
const MAX_TLS_RECORDS: u64 = 1 << 23;

/// A second descriptor of a connection's socket.
#[derive(Debug)]
pub(crate) struct DirectSocket {
    socket: TcpStream,
    records_left: u64,
}

/// Reads a region into the page cache without copying it. False if that fails: an ordinary read then finds out why.
pub(crate) fn load(region: &Region) -> bool {
    static NULL: LazyLock<io::Result<File>> = LazyLock::new(|| File::options().write(true).open("/dev/null"));
    let (mut offset, bytes) = (region.offset, region.length as usize);
    NULL.as_ref().is_ok_and(|null| sendfile(null, &*region.file, Some(&mut offset), bytes) == Ok(bytes))
}

impl DirectSocket {
    pub fn plaintext(socket: &TcpStream) -> io::Result<Self> {
        let socket = TcpStream::from_std(socket.as_fd().try_clone_to_owned()?.into())?;
        Ok(Self { socket, records_left: u64::MAX })
    }

    pub fn kernel_tls(socket: &TcpStream) -> io::Result<Self> {
        Ok(Self { records_left: MAX_TLS_RECORDS, ..Self::plaintext(socket)? })
    }

    /// Sends `buffer`, with each region inserted at its offset in it. Fails if the socket takes nothing for `stall`.
    pub async fn send(
        &mut self,
        buffer: &[u8],
        regions: &[(usize, Region)],
        stall: Duration,
    ) -> Result<(), WireError> {
        let mut sent = 0;
        for (at, region) in regions {
            let head = &buffer[std::mem::replace(&mut sent, *at)..*at];
            // The header leaves in the same packet as its frame.
            let more = SendFlags::MORE | SendFlags::NOSIGNAL;
            self.repeat(head.len(), stall, |socket, done| send(socket, &head[done..], more)).await?;
            let bytes = region.length as usize;
            let from_file = |socket: &TcpStream, done: usize| {
                sendfile(socket, &*region.file, Some(&mut (region.offset + done as u64)), bytes - done)
            };
            self.repeat(bytes, stall, from_file).await?;
        }
        let rest = &buffer[sent..];
        self.repeat(rest.len(), stall, |socket, done| send(socket, &rest[done..], SendFlags::NOSIGNAL)).await
    }

    /// Calls `write` with the number of bytes written so far, until that is `bytes`.
    async fn repeat(
        &mut self,
        bytes: usize,
        stall: Duration,
        write: impl Fn(&TcpStream, usize) -> rustix::io::Result<usize>,
    ) -> Result<(), WireError> {
        let mut done = 0;
        while done < bytes {
            let writing = self.socket.async_io(Interest::WRITABLE, || Ok(write(&self.socket, done)?));
            let written = tokio::time::timeout(stall, writing).await.map_err(|_| WireError::Stalled)??;
            if written == 0 {
                return Err(io::Error::from(io::ErrorKind::WriteZero).into());
            }
            done += written;
            let left = self.records_left.checked_sub(written.div_ceil(TLS_RECORD_BYTES) as u64);
            self.records_left = left.ok_or_else(|| {
                io::Error::other("the connection has sent the maximum amount of data for one TLS key")
            })?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;
    use std::sync::Arc;

    use tokio::io::AsyncReadExt;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn regions_are_sent_between_the_buffers_bytes_until_the_key_is_used_up() {
        let file = Arc::new(tempfile::tempfile().unwrap());
        file.write_all_at(b"0123456789", 0).unwrap();
        let region = |offset, length| Region {
            file: file.clone(),
            offset,
            length,
            is_compressible: false,
            memory: None,
        };
        assert!(load(&region(2, 8)) && !load(&region(2, 9)));

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let near = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (mut far, _) = listener.accept().await.unwrap();
        let mut socket = DirectSocket { records_left: 5, ..DirectSocket::kernel_tls(&near).unwrap() };
        socket.send(b"abcd", &[(1, region(2, 3)), (3, region(9, 1))], Duration::MAX).await.unwrap();
        let mut received = [0; 8];
        far.read_exact(&mut received).await.unwrap();
        assert_eq!(&received, b"a234bc9d");
        assert!(socket.send(b"e", &[], Duration::MAX).await.is_err());
    }
}
