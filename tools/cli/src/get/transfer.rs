//! Writes a file that the peer provides.
//!
//! The command follows the peer's reports, and copies the file from the peer's store (`ahead`). In two cases it gets the bytes in parts
//! instead, and computes the digest itself. A caller whom no descriptor reaches receives them over the connection. If the peer's disk is
//! slower than the download, the command reads ranges from the peer's memory, and does not wait for the peer's copy.

use std::fs::File;
use std::mem::take;
use std::time::SystemTime;

use anyhow::{Context, Result, bail, ensure};
use d7y_origin::file_url;
use d7y_peer_client::{ClientError, FileReports};
use d7y_proto::local::{self, FileProgress, GetFile, ReadFile, Reason};
use d7y_types::Sha256Digest;
use futures_util::{StreamExt, stream};
use indicatif::ProgressBar;

use super::ahead::Ahead;
use super::checksum::Hasher;
use super::draft::{self, Draft};
use super::output::Target;
use super::peer::{Peer, unavailable};
use super::{copy, progress, stall};
use crate::source::Located;

/// How often a file may change while it is being read.
const CHANGES: usize = 3;
const UNSTABLE: &str =
    "downloading a file without sharing it, because its version differs from one response to the next";
/// The peer reads ahead only of requests that lie within 8 MiB of each other.
const RANGE_BYTES: u64 = 2 << 20;
const RANGES_IN_FLIGHT: usize = 4;

/// One download through the peer.
pub struct Transfer<'a> {
    pub peer: &'a Peer,
    pub target: &'a Target,
    pub bar: &'a ProgressBar,
    /// An exported file has no origin.
    pub located: Option<&'a Located>,
}

/// The last report of a file that the peer has whole, or that is to be read in ranges.
struct Report {
    /// It names the file's version.
    wanted: GetFile,
    progress: FileProgress,
    whole: Option<File>,
    begun: Option<(Draft, Ahead)>,
}

impl Transfer<'_> {
    /// Writes the output, and returns its length.
    pub async fn get(&self, wanted: &GetFile) -> Result<u64> {
        let mut may_read_ranges = wanted.ahead;
        loop {
            let report = stall::reported(self.follow(wanted, may_read_ranges), self.bar).await?;
            if let Some(last) = stall::reported(self.save(report), self.bar).await? {
                progress::say_sources(self.target, self.bar, &last);
                return Ok(last.bytes_total);
            }
            // A request for the whole file now succeeds, or fails with the usual remedies.
            may_read_ranges = false;
        }
    }

    /// Copies the pieces that arrive, until the file is whole or ranges are faster.
    async fn follow(&self, first: &GetFile, mut may_read_ranges: bool) -> Result<Report> {
        let may_change = first.file.as_ref().is_some_and(|file| file.digest.is_empty());
        let (mut wanted, mut reports) = (first.clone(), self.peer.reports());
        let (mut changes, mut stale, mut furthest, mut once) = (0, false, 0, single_response(first));
        let (mut begun, mut so_far, mut may_copy_ahead) = (None, None, true);
        loop {
            let copying = copy_ahead(&mut begun, so_far.take());
            let (answer, _) = tokio::join!(self.next_report(&mut reports, &wanted), copying);
            let (mut progress, from) = match answer {
                Ok(answer) => answer,
                // Another version has taken its place.
                Err(error) if may_change && error.reason() == Reason::Misnamed => {
                    (changes, stale) = (changes + 1, false);
                    wanted = if changes <= CHANGES { first.clone() } else { once.take().ok_or(error)? };
                    if changes > CHANGES {
                        self.peer.say(UNSTABLE);
                    }
                    continue;
                }
                Err(error) => bail!(error),
            };
            progress.notices.iter().for_each(|notice| self.peer.say(notice));
            // Only the first answer tells: the others are of the version that it named.
            stale |= progress.stale;
            (progress.stale, wanted.file) = (stale, progress.file.take());
            self.bar.set_length(progress.bytes_total);
            self.bar.set_position(progress.bytes_done);
            if progress.done {
                return Ok(Report { wanted, progress, whole: from, begun });
            }
            if let Some(located) = self.located.filter(|_| progress.bytes_done > furthest) {
                furthest = progress.bytes_done;
                located.url().note_progress();
            }
            if let (Some(from), None, true) = (&from, &begun, may_copy_ahead) {
                match self.target.begin() {
                    // The file system shares blocks, so the output takes no time and no space.
                    Ok(draft) if rustix::fs::ioctl_ficlone(&draft.file, from).is_ok() => {
                        may_read_ranges = false
                    }
                    Ok(draft) => begun = Ahead::begin(from, &progress, &draft.file).map(|it| (draft, it)),
                    Err(_) => {}
                }
                may_copy_ahead = begun.is_some();
            }
            let copied = begun.as_ref().map_or(0, |(_, ahead)| ahead.copied_bytes());
            if may_read_ranges && are_ranges_faster(&progress, copied) {
                return Ok(Report { wanted, progress, whole: None, begun });
            }
            so_far = from.zip(Some(progress));
        }
    }

    /// Completes the output. Returns `None` if the peer refuses a range.
    async fn save(&self, report: Report) -> Result<Option<FileProgress>> {
        let Report { wanted, mut progress, whole, begun } = report;
        self.located.map(|located| located.check_length(progress.bytes_total)).transpose()?;
        let draft = match (whole, begun) {
            (Some(whole), None) => {
                if self.target.is_stream() {
                    self.bar.finish_and_clear();
                }
                return self.target.write(whole.into(), progress.bytes_total).await.map(|()| Some(progress));
            }
            (Some(whole), Some((draft, ahead))) => {
                ahead.finish(whole, &progress).await.context("cannot write the file")?;
                draft
            }
            (None, _) if progress.done => self.receive(wanted, &mut progress).await?,
            (None, begun) => {
                let draft = begun.map_or_else(|| self.target.begin(), |(draft, _)| Ok(draft))?;
                let Some(draft) = self.read_ranges(&wanted, &mut progress, draft).await? else {
                    return Ok(None);
                };
                draft
            }
        };
        self.target.finish(draft).await.map(|()| Some(progress))
    }

    /// Receives all of a file of which `whole` has the first bytes.
    async fn receive(&self, mut wanted: GetFile, whole: &mut FileProgress) -> Result<Draft> {
        let (mut draft, mut reports) = (self.target.begin()?, self.peer.reports());
        draft.continue_at(0, Hasher::digest());
        draft.append(take(&mut whole.sent).into()).await?;
        while draft.bytes() < whole.bytes_total {
            self.bar.set_position(draft.bytes());
            wanted.send_from = Some(draft.bytes());
            match self.next_report(&mut reports, &wanted).await?.0 {
                next if !next.sent.is_empty() => draft.append(next.sent.into()).await?,
                // A report has no bytes while the peer fetches a file again that it has evicted.
                next => ensure!(!next.done, ClientError::Malformed),
            }
        }
        self.bar.finish_and_clear();
        let digest = hex::encode(&whole.digest);
        let damaged = format!(
            "the peer's copy is damaged: it does not hash to sha256:{digest}; remove it with `d7y task rm {digest}`"
        );
        ensure!(draft.take_hash().is_some_and(|found| found[..] == whole.digest), unavailable(damaged));
        Ok(draft)
    }

    /// `draft` may have pieces that were copied ahead. The peer verifies each piece, but not the digest of a file that it lacks.
    async fn read_ranges(
        &self,
        wanted: &GetFile,
        progress: &mut FileProgress,
        mut draft: Draft,
    ) -> Result<Option<Draft>> {
        let (total, digest) = (progress.bytes_total, self.located.and_then(|it| it.download().digest));
        draft.keep_copied(total).context("cannot write the file")?;
        draft.continue_at(0, Hasher::digest());
        self.bar.set_position(0);
        self.bar.reset_eta();
        let offsets = stream::iter((0..total).step_by(RANGE_BYTES as usize));
        let parts = offsets.map(|offset| self.read(wanted, offset, RANGE_BYTES.min(total - offset)));
        let mut parts = parts.buffered(RANGES_IN_FLIGHT);
        while let Some(part) = parts.next().await {
            match part {
                Ok(part) => draft.append(part.into()).await?,
                // The origin's file has another digest. A second download would only show the same.
                Err(error) if error.reason() == Reason::Misnamed && digest.is_some() => bail!(error),
                Err(ClientError::Refused { .. }) if self.peer.is_connected() => return Ok(None),
                Err(error) => bail!(error),
            }
            self.bar.set_position(draft.bytes());
        }
        let found = Sha256Digest(draft.take_hash().unwrap_or_default());
        let wrong = format!("the data from the peer has the wrong digest {found}");
        ensure!(digest.is_none_or(|wanted| wanted == found), unavailable(wrong));
        if let Some(last) = self.peer.report_now(self.at_newest_url(wanted)).await {
            *progress = FileProgress { stale: progress.stale, bytes_total: total, ..last };
        }
        progress.digest = found.0.to_vec();
        Ok(Some(draft))
    }

    async fn read(&self, wanted: &GetFile, offset: u64, length: u64) -> Result<Vec<u8>, ClientError> {
        let range = ReadFile {
            wanted: None,
            offset,
            length,
            waits_far_ahead: true,
            is_saved: true,
            waits_for_digest: false,
        };
        let read = async |wanted| self.peer.read(ReadFile { wanted: Some(wanted), ..range.clone() }).await;
        let part = loop {
            match self.renewing(wanted, &read).await? {
                (_, Some(file)) => {
                    let part = copy::step(move || draft::read(&file, offset, length as usize)).await;
                    break part.map_err(|error| unavailable(error.to_string()))?;
                }
                (answer, None) if answer.bytes.len() as u64 == length => break answer.bytes.into(),
                // The peer has waited, and the range is still on its way.
                (answer, None) if answer.bytes.is_empty() => {}
                _ => return Err(ClientError::Malformed),
            }
        };
        self.located.inspect(|located| located.url().note_progress());
        Ok(part)
    }

    async fn next_report(
        &self,
        reports: &mut FileReports,
        wanted: &GetFile,
    ) -> Result<(FileProgress, Option<File>), ClientError> {
        self.renewing(wanted, async |wanted| self.peer.next_report(reports, wanted).await).await
    }

    /// Sends a request again with a new signed URL if the origin refuses the old one.
    async fn renewing<T>(
        &self,
        wanted: &GetFile,
        mut send: impl AsyncFnMut(GetFile) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        let Some(url) = self.located.map(Located::url) else { return send(wanted.clone()).await };
        loop {
            let sent = url.current();
            match send(self.at_newest_url(wanted)).await {
                Err(error) if error.reason() == Reason::Unauthorized && url.renew(&sent).await => {}
                answer => return answer,
            }
        }
    }

    fn at_newest_url(&self, wanted: &GetFile) -> GetFile {
        let mut wanted = wanted.clone();
        if let Some((file, located)) = wanted.file.as_mut().zip(self.located) {
            file.url = located.url().current();
        }
        wanted
    }
}

/// Copies the pieces of the last report for a moment.
async fn copy_ahead(begun: &mut Option<(Draft, Ahead)>, report: Option<(File, FileProgress)>) -> Option<()> {
    let ((from, progress), (draft, mut ahead)) = (report?, begun.take()?);
    let step = copy::step(move || {
        ahead.step(&from, &progress);
        Ok(ahead)
    });
    *begun = Some((draft, step.await.ok()?));
    Some(())
}

/// True if ranges finish the file sooner than a wait for the peer's copy.
///
/// Pieces that were copied ahead must be compared with the peer's, because it confirms them only for a whole file. At worst that reads
/// them twice from the disk, while the wait writes the rest of the file once more.
fn are_ranges_faster(progress: &FileProgress, copied_bytes: u64) -> bool {
    progress.waits_for_disk && copied_bytes.saturating_mul(3) < progress.bytes_total
}

/// The request for one whole response of an HTTP origin, whatever version that has.
fn single_response(first: &GetFile) -> Option<GetFile> {
    let file = first.file.clone().filter(|file| file_url(&file.url).is_ok())?;
    // Without a step, a peer of 7c55f28 would keep the response and give it to every later call.
    let step = Some(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos() as u64);
    let file = local::File { version: Some(local::FileVersion { step, ..Default::default() }), ..file };
    Some(GetFile { file: Some(file), ..first.clone() })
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
            assert_eq!(are_ranges_faster(&progress, copied), expected, "{copied} of {bytes_total}");
        }
    }
}
