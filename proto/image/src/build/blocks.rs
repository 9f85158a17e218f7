//! Passes the uncompressed stream from the thread that decodes it to a thread that hashes and parses it.
//!
//! Decoding on one thread is the slowest stage, so that thread does nothing else. The decoder writes straight into the blocks that
//! the other thread reads, and gets them back afterwards. Behind a parallel decoder, hashing is the slowest stage and gets its own thread.

use std::io::{self, Read};
use std::sync::mpsc::{Receiver, Sender, SyncSender, channel, sync_channel};
use std::thread;

use ring::digest::{Context, SHA256};

/// The most that is decoded at once. Each call of the gzip decoder also copies its window of 32 KiB.
pub(super) const BLOCK_BYTES: usize = 256 << 10;
/// Blocks that wait for the parser.
const QUEUED_BLOCKS: usize = 4;

/// The parser's end of the stream.
pub(super) struct Blocks {
    queue: Receiver<io::Result<Block>>,
    spares: Sender<Vec<u8>>,
    block: Block,
    position: usize,
    /// `None` if another thread hashes the blocks.
    sha: Option<Context>,
}

/// Which thread hashes the stream.
#[derive(Clone, Copy)]
pub(super) enum Hashing {
    WithParser,
    OwnThread,
}

#[derive(Default)]
struct Block {
    buffer: Vec<u8>,
    bytes: usize,
}

/// Calls `decode` on this thread until it ends or fails, or `parse` returns. Returns the result of `parse`, and the state of the
/// SHA-256 over the blocks that it has begun to read.
///
/// # Errors
/// No thread could be started.
pub(super) fn parse_aside<T: Send>(
    hashing: Hashing,
    mut decode: impl FnMut(&mut [u8]) -> io::Result<usize>,
    parse: impl FnOnce(&mut Blocks) -> T + Send,
) -> io::Result<(T, Context)> {
    let ((decoded, queue), (spares, returned)) = (sync_channel(QUEUED_BLOCKS), channel());
    thread::scope(|scope| {
        // Owned here, so that a panic of the decoder ends the other threads too.
        let decoded = decoded;
        let (queue, sha, hasher) = match hashing {
            Hashing::WithParser => (queue, Some(Context::new(&SHA256)), None),
            Hashing::OwnThread => {
                let (hashed, behind) = sync_channel(QUEUED_BLOCKS);
                let thread = thread::Builder::new().name("sha256-tar".to_owned());
                (behind, None, Some(thread.spawn_scoped(scope, move || hash(&queue, &hashed))?))
            }
        };
        let mut blocks = Blocks { queue, spares, block: Block::default(), position: 0, sha };
        let parse = move || {
            let parsed = parse(&mut blocks);
            // Dropping the queue stops the decoder.
            let Blocks { sha, .. } = { blocks };
            (parsed, sha)
        };
        let parser = thread::Builder::new().name("parse".to_owned()).spawn_scoped(scope, parse)?;
        loop {
            let mut buffer = returned.try_recv().unwrap_or_else(|_| vec![0; BLOCK_BYTES]);
            let block = match decode(&mut buffer) {
                Ok(0) => break,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                read => read.map(|bytes| Block { buffer, bytes }),
            };
            let has_failed = block.is_err();
            if decoded.send(block).is_err() || has_failed {
                break;
            }
        }
        drop(decoded);
        let (parsed, sha) = join(parser);
        Ok((parsed, sha.or_else(|| hasher.map(join)).expect("one of the two threads hashes")))
    })
}

fn hash(queue: &Receiver<io::Result<Block>>, hashed: &SyncSender<io::Result<Block>>) -> Context {
    let mut sha = Context::new(&SHA256);
    for block in queue {
        if let Ok(block) = &block {
            sha.update(&block.buffer[..block.bytes]);
        }
        if hashed.send(block).is_err() {
            break;
        }
    }
    sha
}

fn join<T>(thread: thread::ScopedJoinHandle<'_, T>) -> T {
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

impl Read for Blocks {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.position == self.block.bytes {
            let used = std::mem::take(&mut self.block).buffer;
            self.position = 0;
            if !used.is_empty() {
                // The decoder may have ended.
                let _ = self.spares.send(used);
            }
            let Ok(next) = self.queue.recv() else { return Ok(0) };
            self.block = next?;
            if let Some(sha) = &mut self.sha {
                sha.update(&self.block.buffer[..self.block.bytes]);
            }
        }
        let bytes = (&self.block.buffer[self.position..self.block.bytes]).read(out)?;
        self.position += bytes;
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parser_gets_all_bytes_and_then_the_decoders_error() {
        let stream: Vec<u8> = (0..BLOCK_BYTES * 9 + 5).map(|at| (at % 251) as u8).collect();
        for hashing in [Hashing::WithParser, Hashing::OwnThread] {
            let mut rest = &*stream;
            let decode = |out: &mut [u8]| match rest.read(out)? {
                0 => Err(io::Error::other("corrupt")),
                bytes => Ok(bytes),
            };
            let mut all = Vec::new();
            let (read, sha) = parse_aside(hashing, decode, |blocks| blocks.read_to_end(&mut all)).unwrap();
            assert_eq!(read.unwrap_err().to_string(), "corrupt");
            assert!(all == stream);
            assert_eq!(sha.finish().as_ref(), ring::digest::digest(&SHA256, &stream).as_ref());
        }
    }

    #[test]
    fn decoder_stops_when_the_parser_returns() {
        for (hashing, queues) in [(Hashing::WithParser, 1), (Hashing::OwnThread, 2)] {
            let mut calls = 0;
            let endless = |out: &mut [u8]| {
                calls += 1;
                Ok(out.len())
            };
            parse_aside(hashing, endless, |blocks| blocks.read_exact(&mut [0; 10])).unwrap().0.unwrap();
            assert!(calls <= queues * (QUEUED_BLOCKS + 1) + 1, "{calls}");
        }
    }
}
