//! Writes a file from ranges that the peer serves from its memory, so that a slow disk writes the file once before the command returns.
//!
//! The peer verifies each piece, but it cannot compute the digest of a file that it does not have whole. The command does that.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use d7y_peer_client::ClientError;
use d7y_peer_core::PeerFailure;
use d7y_proto::local::{FileProgress, GetFile, ReadFile, Reason};
use d7y_types::ByteRange;
use futures_util::{StreamExt, stream};
use indicatif::ProgressBar;

use super::checksum::Sha256;
use super::draft::Draft;
use super::peer::Peer;
use super::{Brought, Failed, Given, copy, failed};
use crate::source::Located;

/// The peer reads ahead only of requests that lie within 8 MiB of each other.
const RANGE_BYTES: u64 = 2 << 20;
const RANGES_IN_FLIGHT: usize = 4;

/// True if ranges finish the file sooner than a wait for the peer's copy.
///
/// Pieces that were copied ahead must be compared with the peer's, because it confirms them only for a whole file. At worst that reads
/// them twice from the disk, while the wait writes the rest of the file once more.
pub fn are_faster(progress: &FileProgress, copied_bytes: u64) -> bool {
    progress.waits_for_disk && copied_bytes.saturating_mul(3) < progress.bytes_total
}

pub struct Ranges {
    /// It names the file's version.
    wanted: GetFile,
    /// It may have pieces that were copied ahead.
    draft: Draft,
}

enum Part {
    Bytes(Vec<u8>),
    /// At the range's own offset.
    In(File),
}

struct Writer {
    file: Arc<File>,
    /// The end of the pieces that were copied ahead.
    copied_to: u64,
    hash: Sha256,
}

impl Ranges {
    pub fn new(wanted: GetFile, draft: Draft) -> Self {
        Self { wanted, draft }
    }

    /// Returns `None` if the peer refuses a range. A request for the whole file then succeeds, or fails with the usual remedies.
    pub async fn save(
        self,
        mut progress: FileProgress,
        peer: &Peer,
        located: &Located,
        bar: &ProgressBar,
    ) -> Result<Option<Brought>, Failed> {
        let unwritten =
            |error: io::Error| Failed(PeerFailure::File, format!("cannot write the file: {error}"));
        let (total, digest) = (progress.bytes_total, located.download().digest);
        let mut writer = Writer::new(&self.draft.file, total).map_err(unwritten)?;
        bar.reset();
        let offsets = stream::iter((0..total).step_by(RANGE_BYTES as usize));
        let ranges = offsets.map(|offset| ByteRange::new(offset, RANGE_BYTES.min(total - offset)));
        let mut parts = ranges.map(|range| self.read(range, peer, located, bar)).buffered(RANGES_IN_FLIGHT);
        while let Some(part) = parts.next().await {
            let (range, part) = match part {
                Ok(part) => part,
                // The origin's file has another digest. A second download would only show the same.
                Err(error) if error.reason() == Reason::Misnamed && digest.is_some() => {
                    return Err(failed(error));
                }
                Err(ClientError::Refused { .. }) if peer.is_connected() => return Ok(None),
                Err(error) => return Err(failed(error)),
            };
            let Some(written) = copy::step(move || writer.write(range, part)).await.map_err(unwritten)?
            else {
                return Ok(None);
            };
            writer = written;
            bar.set_position(range.end());
        }
        drop(parts);
        let found = writer.hash.finish();
        if digest.is_some_and(|wanted| wanted != found) {
            return Err(Failed(
                PeerFailure::Peer,
                format!("the data from the peer has the wrong digest {found}"),
            ));
        }
        if let Some(last) = peer.report_now(self.at(located.url().current())).await {
            progress = FileProgress { stale: progress.stale, bytes_total: total, ..last };
        }
        progress.digest = found.0.to_vec();
        Ok(Some(Brought { progress, given: Given::Sent(self.draft) }))
    }

    async fn read(
        &self,
        range: ByteRange,
        peer: &Peer,
        located: &Located,
        bar: &ProgressBar,
    ) -> Result<(ByteRange, Part), ClientError> {
        loop {
            let (url, ByteRange { offset, length }) = (located.url().current(), range);
            let wanted = Some(self.at(url.clone()));
            let read = ReadFile { wanted, offset, length, waits_far_ahead: true, is_saved: true };
            let part = match peer.read(read, bar).await {
                Ok((_, Some(file))) => Part::In(file),
                Ok((answer, None)) if answer.bytes.len() as u64 == length => Part::Bytes(answer.bytes),
                // The peer has waited, and the range is still on its way.
                Ok((answer, None)) if answer.bytes.is_empty() => continue,
                Ok(_) => return Err(ClientError::Malformed),
                Err(error) if error.reason() == Reason::Unauthorized && located.url().renew(&url).await => {
                    continue;
                }
                Err(error) => return Err(error),
            };
            located.url().note_progress();
            return Ok((range, part));
        }
    }

    /// The request with a URL that may have been renewed.
    fn at(&self, url: String) -> GetFile {
        let mut wanted = self.wanted.clone();
        wanted.file.get_or_insert_default().url = url;
        wanted
    }
}

impl Writer {
    fn new(draft: &Arc<File>, total: u64) -> io::Result<Self> {
        let bytes = draft.metadata()?.len();
        // The last piece of the peer's file has padding. After a truncation to 0, ext4 would write the whole file in `close`.
        if bytes > total {
            draft.set_len(total)?;
        }
        Ok(Self { file: draft.clone(), copied_to: bytes.min(total), hash: Sha256::new() })
    }

    /// Returns `None` if the peer's file cannot be read. Blocks.
    fn write(mut self, range: ByteRange, part: Part) -> io::Result<Option<Self>> {
        let Some(bytes) = (match part {
            Part::Bytes(bytes) => Some(bytes),
            Part::In(file) => read(&file, range),
        }) else {
            return Ok(None);
        };
        self.hash.update(&bytes);
        let is_there = range.end() <= self.copied_to && read(&self.file, range).as_ref() == Some(&bytes);
        if !is_there {
            self.file.write_all_at(&bytes, range.offset)?;
        }
        Ok(Some(self))
    }
}

fn read(file: &File, range: ByteRange) -> Option<Vec<u8>> {
    let mut bytes = vec![0; range.length as usize];
    file.read_exact_at(&mut bytes, range.offset).ok().map(|()| bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_read_only_for_a_slow_disk_and_early_in_a_file_of_known_length() {
        for (waits_for_disk, copied, bytes_total, expected) in [
            (true, 0, 900, true),
            (true, 299, 900, true),
            (true, 300, 900, false),
            (true, 0, 0, false),
            (false, 0, 900, false),
        ] {
            let progress = FileProgress { waits_for_disk, bytes_total, ..FileProgress::default() };
            assert_eq!(are_faster(&progress, copied), expected, "{copied} of {bytes_total}");
        }
    }
}
