//! Files: pieces of one length, as they are.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use bytes::Bytes;
use d7y_chassis::buffers::Buffer;
use d7y_image::{Chunk, LayerIndex, MAX_CHUNK_BYTES};
use d7y_origin::{FileAccess, RangeUse, RangedBlob, Snapshot, is_resumable};
use d7y_peer_core::policy::REPLIES;
use d7y_store::{MAX_SEGMENT_FILE_BYTES, Shortage, Staging, StoreError, StoredTask};
use d7y_types::{BLOCK_BYTES, Content, FailureCode, FileRef, FileVersion};

use crate::failure::{self, OpenFailure, internal, unavailable};
use crate::origin::body::{Body, Stream};
use crate::origin::key::key_piece_hash;
use crate::origin::names::Name;
use crate::origin::{OriginReads, is_guarded, stage};
use crate::pipeline::{FileDigest, FilePieces, wait_for_room};
use crate::progress::Provenance;
use crate::progress::reporter::Reporter;

/// Pieces are as long as they may be in large files, and shorter in small ones: peers trade what they have, piece by piece.
const PIECES: u64 = 256;
/// Of a file whose length nobody knows yet.
const USUAL_BYTES: u64 = 256 << 10;
/// The further URLs that one read tries. After them the callers hear of the refusal, and start another read.
const MAX_RENEWALS: usize = 64;

pub(super) fn piece_bytes(version: &FileVersion) -> u64 {
    let shared =
        |bytes: u64| (bytes / PIECES).next_power_of_two().clamp(MAX_SEGMENT_FILE_BYTES, MAX_CHUNK_BYTES);
    version.bytes.map_or(USUAL_BYTES, shared)
}

impl OriginReads {
    /// Reads a file. When its signed URL expires, the read goes on with the newest one that a caller or another peer has named since.
    pub(super) async fn read_file(
        &self,
        file: &FileRef,
        access: &FileAccess,
        reporter: &Reporter,
        replies: u32,
    ) -> Result<Arc<StoredTask>, OpenFailure> {
        let (content, names) = (Content::from(file.clone()), &self.names);
        if !is_guarded(&content) {
            return self.resume_file(file, access, reporter, replies).await;
        }
        let mut refusal =
            OpenFailure::new(FailureCode::Unauthorized, "the origin denied access to the file's URL");
        for _ in 0..MAX_RENEWALS {
            let mut known = names.of(&content);
            known.retain(|name| content.is_at_same_place(&name.content));
            refusal = known.iter().find_map(|name| name.refusal.clone()).unwrap_or(refusal);
            // Each attempt hashes the staged pieces, so no URL that was refused is tried again.
            let newest = known.into_iter().find(|name| name.refusal.is_none());
            let Some(Name { content: Content::File(file), access, .. }) = newest else { break };
            match Box::pin(self.resume_file(&file, &access, reporter, replies)).await {
                Err(failure) if failure.code == FailureCode::Unauthorized => refusal = failure,
                read => return read.inspect(|_| names.note_read(&file.into())),
            }
            let tried = Content::from(file);
            names.note_refusal(&tried, &refusal);
            // A name that was requested again meanwhile, or that is no longer remembered, would be tried at once.
            if names.of(&content).iter().any(|name| name.content == tried && name.refusal.is_none()) {
                break;
            }
        }
        Err(refusal)
    }

    /// Goes on where an earlier read of the same version has ended.
    async fn resume_file(
        &self,
        file: &FileRef,
        access: &FileAccess,
        reporter: &Reporter,
        replies: u32,
    ) -> Result<Arc<StoredTask>, OpenFailure> {
        if !file.has_origin() {
            return Err(failure::not_held());
        }
        let content = Content::File(file.clone());
        // It would push all else out first.
        if file.version.bytes > Some(self.store.usage().limit_bytes) {
            return Err(kept_not(StoreError::Full(Shortage::Limit)));
        }
        for reply in 1.. {
            let staging = stage(&self.store, &content).await?;
            if !is_resumable(&file.version, file.digest) {
                staging.truncate(0).map_err(internal)?;
            }
            let begun = staging.clone();
            let resumed = reporter.meter.spawn_blocking(move || FileRead::resume(begun)).await;
            let mut pieces = resumed.map_err(internal)??;
            staging.allow_discards(self.may_read_twice(&content));
            reporter.staging(&staging);
            if pieces.bytes > 0 {
                tracing::info!(
                    url = file.without_query(),
                    from = pieces.bytes,
                    "resuming the download of a file"
                );
            }
            reporter.meter.received(pieces.bytes);
            // After a bad reply, the ranges may have been what was wrong.
            let has_ranges = reply == 1 && !Snapshot::is_document(file);
            let early = has_ranges.then(|| self.early_from_origin(&staging, file, access)).flatten();
            reporter.update(|progress| progress.early = early.clone());
            let followed = reporter.clone();
            let ranges = RangeUse {
                connections: (reply > 1).then_some(1),
                fetched: early.map(|it| it as _),
                // Pieces become ready in bursts, so a follower's own trials would show no gain.
                on_width: Some(Box::new(move |width| followed.receives_over(width))),
            };
            let stream = reporter.meter.waiting(self.open_file(file, access, pieces.bytes, ranges)).await?;
            let (this, reference, reports) = (self.clone(), file.clone(), reporter.clone());
            let read = self.pump(content.task(), stream, &reporter.meter, move |body| {
                this.read_pieces(&mut pieces, &reference, body, &reports)?;
                if pieces.overlap.is_some() { Ok(None) } else { this.finish(pieces, &reference) }
            });
            let failure = match read.await {
                Ok(Some(ready)) => return Ok(ready),
                Err(failure) => return Err(failure),
                Ok(None) if file.digest.is_none() => {
                    "the origin sent data that differs from the data received earlier; the file may have changed"
                }
                Ok(None) => "the downloaded file does not match the requested digest",
            };
            // Pieces of an earlier read may be what is wrong.
            staging.truncate(0).map_err(internal)?;
            self.metrics.bad_replies.inc();
            if reply >= replies {
                let is_proven = reply >= REPLIES;
                let code = if is_proven { FailureCode::Misnamed } else { FailureCode::BadReply };
                return Err(OpenFailure::new(code, failure));
            }
            tracing::warn!(url = file.without_query(), reply, "{failure}; reading the file again");
            reporter.meter.bad_reply();
        }
        unreachable!("the last reply ends it")
    }

    /// Takes in a file of this machine that is said to be `file`. Blocks; ends early once it is given up, and leaves nothing behind then.
    pub fn import(
        &self,
        file: &FileRef,
        from: &File,
        reporter: &Reporter,
    ) -> Result<Arc<StoredTask>, OpenFailure> {
        if file.version.bytes > Some(self.store.usage().limit_bytes) {
            return Err(kept_not(StoreError::Full(Shortage::Limit)));
        }
        let staging = self.store.stage(file.clone()).map_err(kept_not)?;
        staging.truncate(0).map_err(kept_not)?;
        staging.write_through();
        let imported =
            FileRead::resume(staging.clone()).and_then(|pieces| self.take_in(pieces, file, from, reporter));
        imported.inspect_err(|_| drop(staging.truncate(0)))
    }

    fn take_in(
        &self,
        mut pieces: FileRead,
        file: &FileRef,
        from: &File,
        reporter: &Reporter,
    ) -> Result<Arc<StoredTask>, OpenFailure> {
        let changed = || {
            let problem =
                "the file has changed during the import; import it again when no process is writing to it";
            OpenFailure::new(FailureCode::Misnamed, problem)
        };
        let bytes = file.version.bytes.unwrap_or_default();
        let reports = reporter.clone();
        let mut writes =
            FilePieces::new(&self.store, &pieces.staging, &self.workers, move |_| reports.working());
        let mut read = || {
            while pieces.bytes < bytes {
                let mut buffer = Buffer::new(piece_bytes(&file.version) as usize);
                if reporter.given_up.is_cancelled() {
                    return Err(unavailable("the import was cancelled"));
                }
                let length = (bytes - pieces.bytes).min(buffer.len() as u64) as usize;
                from.read_exact_at(&mut buffer[..length], pieces.bytes).map_err(|error| {
                    match error.kind() {
                        io::ErrorKind::UnexpectedEof => changed(),
                        _ => internal(error),
                    }
                })?;
                writes.push(pieces.add(buffer, length)).map_err(kept_not)?;
            }
            Ok(())
        };
        let read = read();
        writes.flush().map_err(kept_not).and(read)?;
        if from.read_at(&mut [0], bytes).map_err(internal)? > 0 {
            return Err(changed());
        }
        let task = self.finish(pieces, file)?.ok_or_else(changed)?;
        // Pieces give way to an index.
        if !task.readable().is_full() {
            self.store.drop_damaged(&task).map_err(kept_not)?;
            return Err(kept_not(StoreError::Full(Shortage::Limit)));
        }
        Ok(task)
    }

    /// From this byte on; a blob of a registry as layers are read.
    pub(super) async fn open_file(
        &self,
        file: &FileRef,
        access: &FileAccess,
        from: u64,
        ranges: RangeUse,
    ) -> Result<Stream, OpenFailure> {
        if !file.has_origin() {
            return Err(failure::not_held());
        }
        let stream = match file.blob() {
            Some(blob) => {
                let origin = self.origin.for_access(access).map_err(|error| failure::of_origin(&error))?;
                RangedBlob::open(&origin, &blob, from, ranges.connections.or(self.config.layer_connections))
                    .await
                    .map(|blob| Stream::Ranges(blob.into_stream()))
            }
            None if Snapshot::is_document(file) => {
                Box::pin(self.origin.read_snapshot(file, access, from)).await.map(Stream::Ranges)
            }
            None => self.origin.download_file(file, access, from, ranges).map(Stream::Ranges),
        };
        stream.map_err(|error| failure::of_origin(&error))
    }

    /// Takes pieces in until the content ends, or turns out not to continue what was there.
    pub(super) fn read_pieces(
        &self,
        pieces: &mut FileRead,
        file: &FileRef,
        body: Body,
        reporter: &Reporter,
    ) -> Result<(), OpenFailure> {
        let (staging, trust, reports) = (pieces.staging.clone(), self.trust.clone(), reporter.clone());
        let mut writes = FilePieces::new(&self.store, &pieces.staging, &self.workers, move |count| {
            reports.staged(count);
            // Programs on other nodes get only what is signed.
            reports.signed(
                count,
                trust.sign_pieces(staging.reference().task(), &staging.hash_of_records(count)),
            );
        });
        let read = Self::cut_pieces(pieces, file, body, reporter, &mut writes);
        writes.flush().map_err(kept_not).and(read)
    }

    fn cut_pieces(
        pieces: &mut FileRead,
        file: &FileRef,
        mut body: Body,
        reporter: &Reporter,
        writes: &mut FilePieces,
    ) -> Result<(), OpenFailure> {
        let length = pieces.piece_bytes.unwrap_or_else(|| piece_bytes(&file.version)) as usize;
        let mut is_staged = pieces.count() < pieces.staging.len();
        loop {
            if !pieces.staging.may_run_ahead(pieces.bytes) {
                writes.flush().map_err(kept_not)?;
            }
            wait_for_room(pieces.staging.room());
            let mut buffer = Buffer::new(length);
            let filled = body.fill(&mut buffer)?;
            if !pieces.fits(&buffer[..filled]) {
                return Ok(());
            }
            if filled > 0 {
                reporter.supplied();
                // Not before: what was there is given under this name only once its registry has sent something.
                reporter.came(|| Provenance::Registry(file.clone().into()));
                let piece = pieces.add(buffer, filled);
                if !std::mem::take(&mut is_staged) {
                    writes.push(piece).map_err(kept_not)?;
                }
            }
            if filled < length {
                return Ok(());
            }
        }
    }

    /// Nothing when the content is not what was asked for.
    pub(super) fn finish(
        &self,
        pieces: FileRead,
        file: &FileRef,
    ) -> Result<Option<Arc<StoredTask>>, OpenFailure> {
        let FileRead { staging, hash, bytes, .. } = pieces;
        let Some(digest) = hash.map(FileDigest::finish).or(file.digest) else { return Ok(None) };
        if file.digest.is_some_and(|wanted| wanted != digest) {
            return Ok(None);
        }
        let chunks = (0..staging.len()).filter_map(|number| Some(staging.chunk(number)?.0)).collect();
        let padding = (bytes.next_multiple_of(BLOCK_BYTES) - bytes) as u32;
        let index =
            LayerIndex { padding, ..LayerIndex::new(staging.reference().task(), digest, chunks, Vec::new()) };
        self.sign_and_commit(&staging, &index).map(Some)
    }
}

/// A file that is being read, from its beginning on.
pub(super) struct FileRead {
    staging: Arc<Staging>,
    /// Of all content so far. `None` if the caller verifies the content.
    pub hash: Option<FileDigest>,
    bytes: u64,
    /// The length of those that were there.
    piece_bytes: Option<u64>,
    /// The piece that a resumed read begins with, until the origin has sent the same. An older peer may have signed
    /// pieces of another response.
    overlap: Option<Chunk>,
}

impl FileRead {
    /// Takes over what an earlier read has left and the disk has kept.
    pub fn resume(staging: Arc<Staging>) -> Result<Self, OpenFailure> {
        staging.keep_proven().map_err(internal)?;
        let last = staging.last();
        let hash = Some(FileDigest::new());
        let mut this = Self { hash, bytes: 0, piece_bytes: None, overlap: None, staging };
        while this.count() < this.staging.len() {
            let Some((_, data)) = this.staging.read_verified(this.count()) else {
                this.staging.truncate(this.count()).map_err(internal)?;
                break;
            };
            // The last piece is requested again, because it may not be whole. It stays staged, or every refused request would cost one.
            if this.count() + 1 == this.staging.len() {
                break;
            }
            this.bytes += data.len() as u64;
            this.piece_bytes = Some(data.len() as u64);
            this.update(data.into());
        }
        this.overlap = last.filter(|last| last.device_range().offset == this.bytes && this.bytes > 0);
        if this.overlap.is_none() {
            this.staging.truncate(this.count()).map_err(internal)?;
        }
        Ok(this)
    }

    /// False when this first piece of a resumed read differs from the one that was there.
    fn fits(&mut self, piece: &[u8]) -> bool {
        let padded = (piece.len() as u64).next_multiple_of(BLOCK_BYTES);
        self.overlap.take_if(|known| {
            known.device_range().length == padded && known.hash == key_piece_hash(piece.to_vec())
        });
        self.overlap.is_none()
    }

    fn update(&mut self, piece: Bytes) {
        if let Some(hash) = &mut self.hash {
            hash.update(piece);
        }
    }

    fn count(&self) -> u32 {
        self.piece_bytes.map_or(0, |length| (self.bytes / length) as u32)
    }

    /// Counts and hashes the first bytes of a buffer. Returns them as a piece, padded to whole blocks.
    fn add(&mut self, mut buffer: Buffer, filled: usize) -> Bytes {
        let padded = filled.next_multiple_of(BLOCK_BYTES as usize);
        buffer[filled..padded].fill(0);
        let buffer = buffer.freeze();
        self.update(buffer.slice(..filled));
        self.bytes += filled as u64;
        buffer.slice(..padded)
    }
}

pub(super) fn kept_not(error: StoreError) -> OpenFailure {
    match error {
        StoreError::Full(Shortage::Floor) => unavailable(error),
        StoreError::Full(_) => {
            let problem =
                "this peer's store has no free space for the file; free disk space or raise store.limit";
            unavailable(problem)
        }
        other => internal(other),
    }
}
