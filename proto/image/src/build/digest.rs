//! SHA-256 beside the thread that reads: on processors without instructions for it, it takes longer than decompressing.

use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::{self, JoinHandle};

use d7y_types::Sha256Digest;
use ring::digest::{Context, SHA256};

/// Bytes that are handed over at once; each hand-over wakes a thread. Shorter streams are hashed where they are read.
const PART_BYTES: usize = 256 << 10;
/// Parts that wait to be hashed.
const QUEUE: usize = 2;

/// The digest of a stream. By `ring`, whose code for processors without SHA instructions is faster than others.
pub(super) struct Digester {
    part: Vec<u8>,
    sha: Sha,
}

enum Sha {
    Here(Context),
    Aside(Aside),
}

struct Aside {
    parts: SyncSender<Vec<u8>>,
    spares: Receiver<Vec<u8>>,
    thread: JoinHandle<Context>,
}

impl Default for Digester {
    fn default() -> Self {
        Context::new(&SHA256).into()
    }
}

impl From<Context> for Digester {
    fn from(sha: Context) -> Self {
        Self { part: Vec::new(), sha: Sha::Here(sha) }
    }
}

impl Digester {
    pub(super) fn update(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let (now, later) = bytes.split_at(bytes.len().min(PART_BYTES - self.part.len()));
            self.part.extend_from_slice(now);
            bytes = later;
            if self.part.len() == PART_BYTES {
                self.hand_over();
            }
        }
    }

    pub(super) fn finish(self) -> Sha256Digest {
        let mut sha = match self.sha {
            Sha::Here(sha) => sha,
            Sha::Aside(Aside { parts, thread, .. }) => {
                drop(parts);
                thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
            }
        };
        sha.update(&self.part);
        Sha256Digest(crate::recipe::bytes_of(sha.finish()))
    }

    fn hand_over(&mut self) {
        if let Sha::Here(sha) = &mut self.sha {
            match Aside::start(sha.clone()) {
                Ok(aside) => self.sha = Sha::Aside(aside),
                // There may be a thread for it at the next part.
                Err(_) => {
                    sha.update(&self.part);
                    return self.part.clear();
                }
            }
        }
        if let Sha::Aside(aside) = &mut self.sha {
            let spare = aside.spares.try_recv().unwrap_or_else(|_| Vec::with_capacity(PART_BYTES));
            aside
                .parts
                .send(std::mem::replace(&mut self.part, spare))
                .expect("it hashes for as long as this lives");
        }
    }
}

impl Aside {
    fn start(mut sha: Context) -> std::io::Result<Self> {
        let (parts, received) = sync_channel::<Vec<u8>>(QUEUE);
        // Room for all parts: those that wait, the one being hashed and the one being filled.
        let (returned, spares) = sync_channel(QUEUE + 2);
        let hash = move || {
            for mut part in received {
                sha.update(&part);
                part.clear();
                // The digester may be gone.
                let _ = returned.try_send(part);
            }
            sha
        };
        let thread = thread::Builder::new().name("sha256".to_owned()).spawn(hash)?;
        Ok(Self { parts, spares, thread })
    }
}

#[cfg(test)]
mod tests {
    use ring::digest::digest;

    use super::*;

    #[test]
    fn however_a_stream_comes_its_digest_is_the_same() {
        let stream: Vec<u8> = (0..PART_BYTES * 12 + 5).map(|at| (at % 251) as u8).collect();
        for bytes in [0, 1, PART_BYTES - 1, PART_BYTES, PART_BYTES + 1, stream.len()] {
            for at_once in [1000, PART_BYTES, PART_BYTES * 3] {
                let mut digester = Digester::default();
                stream[..bytes].chunks(at_once).for_each(|part| digester.update(part));
                assert_eq!(
                    digester.finish().0,
                    digest(&SHA256, &stream[..bytes]).as_ref(),
                    "{bytes}, {at_once}"
                );
            }
        }
    }
}
