//! Writes a file from ranges that the peer serves from its memory, so that a slow disk writes the file once before the command returns.
//!
//! The peer verifies each piece, but it cannot compute the digest of a file that it does not have whole. The command does that.

use anyhow::Context;
use d7y_peer_client::ClientError;
use d7y_peer_core::PeerFailure;
use d7y_proto::local::{FileProgress, GetFile, ReadFile, Reason};
use d7y_types::{ByteRange, Sha256Digest};
use futures_util::{StreamExt, stream};
use indicatif::ProgressBar;

use super::checksum::Hasher;
use super::draft::{self, Draft};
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
        let (total, digest) = (progress.bytes_total, located.download().digest);
        let mut draft = self.draft;
        draft.keep_copied(total).context("cannot write the file")?;
        draft.continue_at(0, Hasher::digest());
        bar.reset();
        let offsets = stream::iter((0..total).step_by(RANGE_BYTES as usize));
        let ranges = offsets.map(|offset| ByteRange::new(offset, RANGE_BYTES.min(total - offset)));
        let mut parts =
            ranges.map(|range| read(&self.wanted, range, peer, located, bar)).buffered(RANGES_IN_FLIGHT);
        while let Some(part) = parts.next().await {
            let part = match part {
                Ok(Some(part)) => part,
                Ok(None) => return Ok(None),
                // The origin's file has another digest. A second download would only show the same.
                Err(error) if error.reason() == Reason::Misnamed && digest.is_some() => {
                    return Err(failed(error));
                }
                Err(ClientError::Refused { .. }) if peer.is_connected() => return Ok(None),
                Err(error) => return Err(failed(error)),
            };
            draft.append(part.into()).await?;
            bar.set_position(draft.bytes());
        }
        drop(parts);
        let found = Sha256Digest(draft.take_hash().unwrap_or_default());
        if digest.is_some_and(|wanted| wanted != found) {
            return Err(Failed(
                PeerFailure::Peer,
                format!("the data from the peer has the wrong digest {found}"),
            ));
        }
        if let Some(last) = peer.report_now(at(&self.wanted, located.url().current())).await {
            progress = FileProgress { stale: progress.stale, bytes_total: total, ..last };
        }
        progress.digest = found.0.to_vec();
        Ok(Some(Brought { progress, given: Given::Sent(draft) }))
    }
}

/// Returns `None` if the peer's file cannot be read.
async fn read(
    wanted: &GetFile,
    range: ByteRange,
    peer: &Peer,
    located: &Located,
    bar: &ProgressBar,
) -> Result<Option<Vec<u8>>, ClientError> {
    loop {
        let (url, ByteRange { offset, length }) = (located.url().current(), range);
        let wanted = Some(at(wanted, url.clone()));
        let read = ReadFile { wanted, offset, length, waits_far_ahead: true, is_saved: true };
        let part = match peer.read(read, bar).await {
            Ok((_, Some(file))) => {
                copy::step(move || Ok(draft::read(&file, offset, length as usize))).await.ok().flatten()
            }
            Ok((answer, None)) if answer.bytes.len() as u64 == length => Some(answer.bytes),
            // The peer has waited, and the range is still on its way.
            Ok((answer, None)) if answer.bytes.is_empty() => continue,
            Ok(_) => return Err(ClientError::Malformed),
            Err(error) if error.reason() == Reason::Unauthorized && located.url().renew(&url).await => {
                continue;
            }
            Err(error) => return Err(error),
        };
        located.url().note_progress();
        return Ok(part);
    }
}

/// The request with a URL that may have been renewed.
fn at(wanted: &GetFile, url: String) -> GetFile {
    let mut wanted = wanted.clone();
    wanted.file.get_or_insert_default().url = url;
    wanted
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
