//! Decides whether bytes that an earlier command wrote belong to the file that the origin has now.
//!
//! A digest shows that by itself. An output without one gets a *receipt*: an extended attribute with one hash of the URL, the version
//! and the bytes. A change to any of them makes the receipt invalid.

use std::fs::File;
use std::io;
use std::sync::Arc;

use anyhow::Result;
use d7y_origin::{DirectFile, TreeProtocol, entity_tag_of, read_samples};
use d7y_types::{FileRef, FileVersion, Sha256Digest};
use indicatif::ProgressBar;
use rustix::fs::{XattrFlags, fgetxattr, fsetxattr};

use super::checksum::{self, Hasher};
use super::draft::{self, Draft};
use super::output::Target;
use super::progress::{Outcome, Progress, say_file};
use crate::source::Download;

const RECEIPT: &str = "user.d7y.receipt";
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
/// A smaller file costs little more to download than the request for its version.
const SMALL_BYTES: u64 = 1 << 20;
/// Hubs and object stores make their ETags from a hash of the content, with at least this many hex digits.
const HASH_DIGITS: usize = 32;

pub struct Identity {
    file: FileRef,
    /// A hash of the request headers, if they may select the content. A password could be guessed from it.
    headers: Option<Sha256Digest>,
    /// A hub has vouched for the version, whatever its validators are.
    is_listed: bool,
}

impl Identity {
    pub fn new(download: &Download, version: FileVersion, filter_query: &[String]) -> Result<Self> {
        let is_listed = download.version.as_ref() == Some(&version);
        let file = FileRef { version, ..download.file() };
        if file.digest.is_some() {
            return Ok(Self { file, headers: None, is_listed });
        }
        let (url, access) = download.request()?;
        let headers = (access.has_headers() && TreeProtocol::of(&url).is_none()).then(|| access.digest());
        let ignored_parameters = FileRef::ignorable(&url, filter_query);
        Ok(Self { file: FileRef { url, ignored_parameters, ..file }, headers, is_listed })
    }

    pub fn version(&self) -> &FileVersion {
        &self.file.version
    }

    /// The name under which a part of the file is kept. `None` if the file is neither resumed nor skipped.
    pub fn partial_name(&self) -> Option<Sha256Digest> {
        self.version().bytes.filter(|bytes| *bytes >= SMALL_BYTES || self.can_be_skipped())?;
        self.file.digest.or_else(|| {
            // A power cut can leave wrong bytes in the part, which only a digest would reveal.
            let boot = std::fs::read_to_string(BOOT_ID).ok().filter(|_| self.is_versioned())?;
            let headers = self.headers.map(|it| it.to_hex()).unwrap_or_default();
            Some(Sha256Digest::of_fields([self.file.task().to_hex(), headers, boot]))
        })
    }

    /// True if a later command can recognise the output.
    pub fn can_be_skipped(&self) -> bool {
        self.file.digest.is_some() || self.has_receipt()
    }

    /// True if several responses can be held to one version.
    pub fn is_versioned(&self) -> bool {
        self.file.digest.is_some() || self.is_listed || self.version().is_named()
    }

    pub fn hasher(&self) -> Hasher {
        match self.file.digest {
            Some(_) => Hasher::digest(),
            None if self.has_receipt() => {
                Hasher::Receipt(blake3::Hasher::new_keyed(&self.file.task().0).into())
            }
            None => Hasher::None,
        }
    }

    /// Returns the outcome if the output is already right. Hashes all of it, because its length and time do not show that it is unchanged.
    /// With its `origin`, a file that is known only by its date and length is compared with some of the origin's bytes too.
    pub async fn skip(
        &self,
        target: &Target,
        bar: &ProgressBar,
        progress: &Progress,
        origin: Option<&DirectFile>,
    ) -> Option<Outcome> {
        let output = Arc::new(File::open(target.path().filter(|path| path.is_file())?).ok()?);
        let bytes = output.metadata().ok()?.len();
        let mut expected = self.file.digest.map_or([0; 32], |digest| digest.0);
        let is_known = self.file.digest.is_some()
            || (self.has_receipt() && fgetxattr(&output, RECEIPT, &mut expected).is_ok());
        (is_known && self.version().bytes.is_none_or(|wanted| wanted == bytes)).then_some(())?;
        let hasher = self.hash(&output, bytes, |at| progress.skip_to(bar, at)).await.ok()?;
        hasher.finish().filter(|found| *found == expected)?;
        if let Some(origin) = origin.filter(|_| self.file.digest.is_none() && !self.is_listed) {
            for (offset, theirs) in
                read_samples(self.version(), true, |range| origin.part(range)).await.ok()?
            {
                draft::read(&output, offset, theirs.len()).ok().filter(|own| *own == theirs)?;
            }
        }
        target.check(&output, bytes).await.ok()?;
        say_file(target, bar, bytes, "already complete", self.file.digest);
        Some(Outcome::Skipped(bytes))
    }

    /// Hashes the first bytes of a file. `advanced` gets the offset after each step.
    pub async fn hash(&self, file: &Arc<File>, bytes: u64, advanced: impl Fn(u64)) -> io::Result<Hasher> {
        checksum::read(file, bytes, self.hasher(), Hasher::update, advanced).await
    }

    /// Checks the digest of a new file, or gives the file its receipt.
    pub fn confirm(&self, draft: &mut Draft) -> Result<(), Mismatch> {
        match (self.file.digest, draft.take_hash()) {
            (Some(wanted), Some(found)) if found != wanted.0 => {
                return Err(Mismatch { found: Sha256Digest(found), wanted });
            }
            // Without extended attributes, the next command downloads the file again.
            (None, Some(receipt)) if !draft.is_stream() => {
                _ = fsetxattr(&draft.file, RECEIPT, &receipt, XattrFlags::empty())
            }
            _ => {}
        }
        Ok(())
    }

    /// A version that is made of a date misses a second write within a second, which is likely only for a small file. A receipt cannot
    /// include the headers, because every reader of the file can read it.
    fn has_receipt(&self) -> bool {
        let version = self.version();
        let digits = entity_tag_of(version).trim_start_matches('"').bytes().take_while(u8::is_ascii_hexdigit);
        self.is_listed
            || (digits.count() >= HASH_DIGITS && TreeProtocol::of(&self.file.url).is_none())
            || (version.is_named() && version.bytes >= Some(SMALL_BYTES) && self.headers.is_none())
    }
}

#[derive(Debug, thiserror::Error)]
#[error("digest mismatch: the file has the digest {found}; expected {wanted}")]
pub struct Mismatch {
    found: Sha256Digest,
    wanted: Sha256Digest,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_without_a_digest_is_resumed_and_skipped_only_by_a_reliable_version() {
        let hash = format!("\"{}\"", "a".repeat(40));
        for (url, tag, bytes, expected) in [
            ("http://h/a", "", SMALL_BYTES, (false, false)),
            ("http://h/a", "\"5f-1\"", SMALL_BYTES, (true, true)),
            ("http://h/a", "\"5f-1\"", 9, (false, false)),
            ("http://me:secret@h/a", "\"5f-1\"", SMALL_BYTES, (true, false)),
            ("http://me:secret@h/a", &hash, 9, (true, true)),
        ] {
            let version = FileVersion { entity_tag: tag.into(), bytes: Some(bytes), ..Default::default() };
            let it = Identity::new(&Download::new(url.into(), Vec::new()), version, &[]).unwrap();
            assert_eq!((it.partial_name().is_some(), it.has_receipt()), expected, "{url} {tag} {bytes}");
        }
    }
}
