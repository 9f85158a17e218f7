//! Pieces of a task that come before its index.

use std::sync::Arc;

use bytes::Bytes;
use d7y_image::{Chunk, Limits, MAX_CHUNK_BYTES, Seal};
use d7y_peer_core::policy::most_staged_bytes;
use d7y_peer_core::{Refusal, Sign};
use d7y_store::{Staging, Store, StoreError};
use d7y_types::{BLOCK_BYTES, Content, FailureCode};

use crate::content::stage;
use crate::failure::OpenFailure;
use crate::follow::Upstream;
use crate::metrics::{Metrics, Source};
use crate::openings::Reporter;
use crate::trust::Trust;

/// Chunks taken in advance, in order. A full disk ends the taking; what is missing is fetched later.
pub struct Staged {
    store: Arc<Store>,
    pub staging: Arc<Staging>,
    reporter: Reporter,
    metrics: Arc<Metrics>,
    source: Source,
    previous: Option<Chunk>,
    next: u32,
    taking: bool,
}

impl Staged {
    pub async fn begin(
        upstream: &Upstream,
        content: &Content,
        reporter: &Reporter,
        source: Source,
    ) -> Result<Self, OpenFailure> {
        let staging = stage(&upstream.store, content).await?;
        staging.keep_proven().map_err(|error| OpenFailure::internal(&error))?;
        let last = staging.len().checked_sub(1).and_then(|last| staging.chunk(last));
        let previous = last.map(|(chunk, _)| chunk);
        reporter.staging(&staging);
        let (reporter, metrics) = (reporter.clone(), upstream.metrics.clone());
        let (store, next) = (upstream.store.clone(), staging.len());
        Ok(Self { store, staging, reporter, metrics, source, previous, next, taking: true })
    }

    /// The same pieces from another peer, which begins with the first.
    pub fn of_relay(&self) -> Self {
        let (store, staging, reporter) = (self.store.clone(), self.staging.clone(), self.reporter.clone());
        let (metrics, source) = (self.metrics.clone(), Source::node);
        Self { store, staging, reporter, metrics, source, previous: None, next: 0, taking: true }
    }

    /// Nothing more is kept.
    pub fn is_full(&self) -> bool {
        !self.taking
    }

    /// Takes the word of whoever reads the origin for the first pieces: they are here for good, should that peer end now.
    pub async fn prove(&self, trust: &Arc<Trust>, pieces: u32, seal: Seal) {
        let (trust, staging) = (trust.clone(), self.staging.clone());
        let proven = tokio::task::spawn_blocking(move || {
            let is_all = pieces <= staging.len();
            is_all
                && trust.proves(staging.reference().task(), &staging.hash_of_records(pieces), &seal)
                && staging.prove(pieces).is_ok()
        });
        if proven.await.unwrap_or(false) {
            self.reporter.sealed(pieces, seal);
        }
    }

    /// Takes a chunk that is what its record says, and says what that shows: zeros are no pieces, anybody has them.
    pub async fn push(&mut self, number: u32, record: &[u8; 40], frame: Bytes) -> Result<Sign, Refusal> {
        let lie = |problem| Refusal::Lied(OpenFailure::new(FailureCode::Internal, problem));
        if number > self.next {
            // Its disk has lost one, or another peer left it in the middle of the file.
            return Err(Refusal::Broken(OpenFailure::new(
                FailureCode::Unavailable,
                "a parent lacks a chunk",
            )));
        }
        if number < self.next {
            return Err(lie("a parent sent chunks of a layer out of their order"));
        }
        if number >= Limits::default().chunks {
            return Err(lie("a parent sent more chunks of a layer than any layer has"));
        }
        let chunk = Chunk::decode(record, self.previous.as_ref())
            .ok_or_else(|| lie("a parent sent a malformed chunk record"))?;
        // Of a layer one of zeros may be as long as its device; a file's are read into memory.
        if self.staging.reference().is_verbatim() && chunk.bytes() > MAX_CHUNK_BYTES {
            return Err(lie("a parent sent a piece of a file that is longer than any"));
        }
        if self.is_beyond_end(&chunk) {
            let problem = "a parent sent more of a task than its size allows for";
            return Err(Refusal::Unfit(OpenFailure::new(FailureCode::Internal, problem)));
        }
        (self.next, self.previous) = (number + 1, Some(chunk));
        let (store, staging) = (self.taking.then(|| self.store.clone()), self.staging.clone());
        let bytes = frame.len() as u64;
        let kept = tokio::task::spawn_blocking(move || {
            let data = match chunk.frame_bytes {
                0 => Default::default(),
                _ => d7y_store::verified(&chunk, &frame).map_err(|_| None)?,
            };
            store.map(|store| store.push(&staging, chunk, &frame, &data)).transpose().map_err(Some)
        });
        match kept.await.unwrap_or(Err(None)) {
            Ok(staged) => staged.into_iter().for_each(|last| self.reporter.staged(last + 1)),
            Err(Some(StoreError::Full(_))) => {
                self.taking = false;
                self.reporter.lacks_room();
            }
            Err(Some(error @ StoreError::Io { .. })) => {
                return Err(Refusal::Unkept(OpenFailure::internal(&error)));
            }
            Err(Some(error)) => return Err(Refusal::Broken(OpenFailure::internal(&error))),
            Err(None) => {
                self.metrics.rejected(self.source);
                return Err(lie("a parent sent a chunk that fails its digest"));
            }
        }
        self.metrics.received_chunk(self.source, bytes);
        self.metrics.tally.received(self.staging.reference().task(), self.source, bytes);
        Ok(if chunk.frame_bytes > 0 { Sign::Piece } else { Sign::Working })
    }

    /// Pieces that fit their own records prove nothing: a parent could make them up for ever.
    fn is_beyond_end(&self, chunk: &Chunk) -> bool {
        let content = self.staging.reference();
        content.bytes().is_some_and(|bytes| match content.is_verbatim() {
            true => chunk.device_range().end().div_ceil(BLOCK_BYTES) > bytes.div_ceil(BLOCK_BYTES),
            false => chunk.pack_offset > most_staged_bytes(bytes),
        })
    }
}
