//! Writes a file that is read from its origin, without a peer. It skips an output that is already right, and resumes a [`Partial`].

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::time::Duration;

use anyhow::{Context, Result};
use d7y_command::table::amount;
use d7y_origin::{BodyStream, DirectFile, Origin, OriginError, Parts, RangedBlob, TreeProtocol, file_url};
use d7y_peer::Config;
use d7y_types::{ByteRange, FileRef, FileVersion};
use futures_util::{StreamExt, TryStreamExt};
use indicatif::ProgressBar;
use tokio::time::Instant;

use super::args::Args;
use super::drain::Drain;
use super::identity::{Hasher, Identity, Mismatch};
use super::output::Target;
use super::partial::Partial;
use super::progress::{Outcome, Progress, say_file};
use super::{copy, stall};
use crate::source::{self, Located};

/// The bytes of a local file that are hashed in one step.
const HASH_STEP_BYTES: u64 = 4 << 20;

/// One direct download.
pub struct Direct<'a> {
    pub args: &'a Args,
    pub origin: &'a Origin,
    pub located: &'a Located,
    pub target: &'a Target,
    pub progress: &'a Progress,
    pub drain: &'a Drain,
    pub bar: &'a ProgressBar,
    /// The file's name in messages.
    pub name: &'a str,
}

/// A file, and the hash of its first `bytes`.
struct Written<'a> {
    file: &'a File,
    bytes: u64,
    hasher: Hasher,
}

impl Direct<'_> {
    /// Reads the file as curl would, and checks its digest if that is known.
    pub async fn get(&self) -> Result<Outcome> {
        let (download, mut file) = (self.located.download(), self.located.direct(self.origin)?);
        let version = stall::reported(file.identify(), self.name, self.bar).await?.clone();
        self.bar.set_length(version.bytes.unwrap_or_default());
        let identity = Identity::new(&download, version, &self.args.choice.filter_query)?;
        if let Some(bytes) = self.length_if_right(&identity).await {
            self.say(bytes, "already complete");
            return Ok(Outcome::Skipped(bytes));
        }
        let is_http = TreeProtocol::of(&download.url).is_none();
        if !is_http || identity.version().is_named() || download.digest.is_some() {
            match self.get_version(&file, &identity).await {
                // The file changes, or its servers disagree on its validators. One response is still one version.
                Err(error)
                    if is_http && matches!(error.downcast_ref(), Some(OriginError::Changed { .. })) => {}
                done => return done,
            }
        }
        self.get_once(file.one_response(), &Identity::new(&download, FileVersion::default(), &[])?).await
    }

    /// Hashes the whole output, because its length and time do not show that it is unchanged.
    async fn length_if_right(&self, identity: &Identity) -> Option<u64> {
        let output = File::open(self.target.path().filter(|_| !self.args.no_cache)?).ok()?;
        let bytes = output.metadata().ok()?.len();
        let has_length = identity.version().bytes.is_none_or(|wanted| wanted == bytes);
        let expected = identity.expected(&output).filter(|_| has_length)?;
        self.hash(&output, bytes, identity).await.ok()?.hasher.finish().filter(|found| *found == expected)?;
        if let Some(checksum) = &self.args.checksum {
            checksum.check(&output).await.ok()?;
        }
        Some(bytes)
    }

    async fn get_version(&self, file: &DirectFile, identity: &Identity) -> Result<Outcome> {
        let place = self.target.path().filter(|_| !self.args.no_cache).zip(identity.partial_name());
        let Some(partial) = place.and_then(|(output, name)| Partial::open(&output, name)) else {
            return self.get_once(file.whole(), identity).await;
        };
        let mut kept =
            Some(partial.bytes()).filter(|kept| Some(*kept) <= identity.version().bytes).unwrap_or(0);
        let mut written = self.write_from(kept, partial.file(), identity).await;
        // A corrupt part, or an origin that refuses ranges, would otherwise fail every later command too.
        let starts_again = |error: &anyhow::Error| match error.downcast_ref() {
            Some(OriginError::FileRateLimited { .. }) => false,
            Some(_) => partial.bytes() == kept,
            None => error.is::<Mismatch>(),
        };
        if kept > 0 && written.as_ref().is_err_and(starts_again) {
            (kept, written) = (0, self.write_from(0, partial.file(), identity).await);
        }
        if written.as_ref().is_err_and(|error| error.is::<Mismatch>()) {
            partial.discard();
        }
        let bytes = written?;
        partial.finish(self.target, bytes).await?;
        Ok(self.downloaded(bytes, kept))
    }

    /// Keeps nothing if it is interrupted.
    async fn get_once(&self, parts: Parts, identity: &Identity) -> Result<Outcome> {
        let draft = self.target.begin()?;
        let mut written = self.hash(&draft.file, 0, identity).await?;
        let parts = parts.map_ok(|(_, bytes)| bytes).boxed();
        stall::reported(self.append(parts, &mut written), self.name, self.bar).await?;
        let bytes = self.check(written, identity)?;
        if self.target.ends_in_stream() {
            self.bar.finish_and_clear();
        }
        self.target.finish(draft).await?;
        Ok(self.downloaded(bytes, 0))
    }

    /// Writes the rest of a file that has `kept` bytes, and returns its length.
    async fn write_from(&self, kept: u64, file: &File, identity: &Identity) -> Result<u64> {
        let mut written = self.hash(file, kept, identity).await.context("cannot read the partial file")?;
        while Some(written.bytes) < identity.version().bytes {
            let url = self.located.url().current();
            let rest =
                async { self.append(self.open_at(written.bytes, identity).await?, &mut written).await };
            let Err(error) = stall::reported(rest, self.name, self.bar).await else { break };
            let is_refused = matches!(error.downcast_ref(), Some(OriginError::NoAccess { .. }));
            if !is_refused || !self.located.url().renew(&url).await {
                return Err(error);
            }
        }
        self.check(written, identity)
    }

    /// Unlike [`DirectFile::range`], this uses several connections.
    async fn open_at(&self, offset: u64, identity: &Identity) -> Result<BodyStream> {
        let download = self.located.download();
        if let Some(blob) = download.blob() {
            return Ok(RangedBlob::open(self.origin, &blob, offset, None).await?.into_stream());
        }
        let file = FileRef { version: identity.version().clone(), ..download.file() };
        let access = download.request()?.1;
        Ok(self.drain.open(offset, |ranges| self.origin.download_file(&file, &access, offset, ranges))?)
    }

    /// Checks a complete file, and returns its length.
    fn check(&self, written: Written<'_>, identity: &Identity) -> Result<u64> {
        self.located.check_length(written.bytes)?;
        identity.confirm(written.file, written.hasher)?;
        Ok(written.bytes)
    }

    async fn append(&self, mut parts: BodyStream, to: &mut Written<'_>) -> Result<()> {
        let (rate, mut paid) = (self.args.rate.as_u64(), Instant::now());
        while let Some(bytes) = parts.try_next().await? {
            to.hasher.update(&bytes);
            to.file.write_all_at(&bytes, to.bytes).context("cannot write the file")?;
            to.bytes += bytes.len() as u64;
            self.bar.set_position(to.bytes);
            self.located.url().note_progress();
            if rate > 0 {
                paid += Duration::from_secs_f64(bytes.len() as f64 / rate as f64);
                tokio::time::sleep_until(paid).await;
            }
        }
        Ok(())
    }

    async fn hash<'f>(&self, file: &'f File, bytes: u64, identity: &Identity) -> io::Result<Written<'f>> {
        let (mut hasher, mut from, mut buffer) = (identity.hasher(), file.try_clone()?, Vec::new());
        self.bar.set_position(0);
        for at in (0..bytes).step_by(HASH_STEP_BYTES as usize) {
            buffer.resize(HASH_STEP_BYTES.min(bytes - at) as usize, 0);
            (hasher, from, buffer) = copy::step(move || {
                from.read_exact_at(&mut buffer, at)?;
                hasher.update(&buffer);
                Ok((hasher, from, buffer))
            })
            .await?;
            self.progress.skip_to(self.bar, at + buffer.len() as u64);
        }
        Ok(Written { file, bytes, hasher })
    }

    fn downloaded(&self, bytes: u64, kept: u64) -> Outcome {
        let resumed = if kept > 0 { format!("resumed at {}, ", amount(kept)) } else { String::new() };
        self.say(bytes, &format!("{resumed}{} from origin", amount(bytes - kept)));
        Outcome::Written(bytes)
    }

    fn say(&self, bytes: u64, how: &str) {
        let digest = self.located.download().digest.map(|it| format!(", {it}")).unwrap_or_default();
        let took = self.bar.elapsed();
        self.progress.suspend(|| say_file(self.target, bytes, took, &format!("{how}{digest}")));
    }
}

/// True when a GET of one byte shows another version than HEAD does. The peer cannot read such a file, but [`Direct`] can. Asking first
/// keeps a wrong digest from costing one more download.
pub async fn get_contradicts_head(located: &Located, config: &Config) -> bool {
    let Ok(mut file) = source::origin(config).and_then(|origin| located.direct(&origin)) else {
        return false;
    };
    if file_url(&located.download().url).is_err() || file.identify().await.is_err() {
        return false;
    }
    let mut first = file.range(ByteRange::new(0, 1));
    matches!(first.try_next().await, Err(OriginError::Changed { .. }))
}
