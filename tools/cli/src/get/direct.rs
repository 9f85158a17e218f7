//! Writes a file that is read from its origin, without a peer. It skips an output that is already right, and resumes a [`Partial`].

use std::time::Duration;

use anyhow::{Context, Result};
use d7y_command::table::amount;
use d7y_origin::{BodyStream, Origin, OriginError, Parts, RangedBlob, TreeProtocol, file_url};
use d7y_peer::Config;
use d7y_types::{ByteRange, FileRef, FileVersion};
use futures_util::{StreamExt, TryStreamExt};
use indicatif::ProgressBar;
use tokio::time::Instant;

use super::args::Args;
use super::draft::Draft;
use super::drain::Drain;
use super::identity::{Identity, Mismatch};
use super::output::Target;
use super::partial::Partial;
use super::progress::{Outcome, Progress, notice, say_file};
use super::stall;
use crate::source::{self, Located};

/// One direct download.
pub struct Direct<'a> {
    pub args: &'a Args,
    pub origin: &'a Origin,
    pub located: &'a Located,
    pub target: &'a Target,
    pub progress: &'a Progress,
    pub drain: &'a Drain,
    pub bar: &'a ProgressBar,
}

impl Direct<'_> {
    /// Reads the file as curl would, and checks its digest if that is known.
    pub async fn get(&self) -> Result<Outcome> {
        let (download, mut file) = (self.located.download(), self.located.direct(self.origin)?);
        let version = match &download.version {
            Some(version) => version,
            None => stall::reported(file.identify(), self.bar).await?,
        };
        self.bar.set_length(version.bytes.unwrap_or_default());
        let identity = Identity::new(&download, version.clone(), &self.args.choice.filter_query)?;
        let output = self.target.path().filter(|_| !self.args.no_cache);
        let waiting = || notice(self.bar.prefix() + ": waiting for another command that is downloading it");
        let partial = match output.zip(identity.partial_name()) {
            Some((output, name)) => {
                Partial::open(output, name, identity.can_be_skipped().then_some(waiting)).await
            }
            None => None,
        };
        if output.is_some()
            && let Some(skipped) = identity.skip(self.target, self.bar, self.progress, Some(&file)).await
        {
            return Ok(skipped);
        }
        let is_http = TreeProtocol::of(&download.url).is_none();
        if !is_http || identity.is_versioned() {
            let got = match &partial {
                Some(partial) => self.resume(partial, &identity).await,
                None => self.get_once(file.whole(), &identity).await,
            };
            match got {
                // The file changes, or its servers disagree on its validators. One response is still one version.
                Err(error)
                    if is_http && matches!(error.downcast_ref(), Some(OriginError::Changed { .. })) => {}
                got => return got,
            }
        }
        self.get_once(file.one_response(), &Identity::new(&download, FileVersion::default(), &[])?).await
    }

    async fn resume(&self, partial: &Partial, identity: &Identity) -> Result<Outcome> {
        let mut kept =
            Some(partial.bytes()).filter(|kept| Some(*kept) <= identity.version().bytes).unwrap_or(0);
        let mut written = self.write_from(kept, partial.draft(), identity).await;
        // A corrupt part, or an origin that refuses ranges, would otherwise fail every later command too.
        let starts_again = |error: &anyhow::Error| match error.downcast_ref() {
            Some(OriginError::FileRateLimited { .. }) => false,
            Some(_) => partial.bytes() == kept,
            None => error.is::<Mismatch>(),
        };
        if kept > 0 && written.as_ref().is_err_and(starts_again) {
            (kept, written) = (0, self.write_from(0, partial.draft(), identity).await);
        }
        if written.as_ref().is_err_and(|error| error.is::<Mismatch>()) {
            partial.discard();
        }
        let draft = written?;
        let bytes = draft.bytes();
        partial.finish(self.target, draft).await?;
        Ok(self.downloaded(bytes, kept))
    }

    /// Keeps nothing if it is interrupted.
    async fn get_once(&self, parts: Parts, identity: &Identity) -> Result<Outcome> {
        let mut draft = self.target.begin()?;
        draft.continue_at(0, identity.hasher());
        let parts = parts.map_ok(|(_, bytes)| bytes).boxed();
        stall::reported(self.append(parts, &mut draft), self.bar).await?;
        self.check(&mut draft, identity)?;
        let bytes = draft.bytes();
        self.target.finish(draft).await?;
        Ok(self.downloaded(bytes, 0))
    }

    /// Writes the rest of a file that has `kept` bytes.
    async fn write_from(&self, kept: u64, mut draft: Draft, identity: &Identity) -> Result<Draft> {
        self.bar.set_position(0);
        let hasher = identity.hash(&draft.file, kept, |at| self.progress.skip_to(self.bar, at)).await;
        draft.continue_at(kept, hasher.context("cannot read the partial file")?);
        while Some(draft.bytes()) < identity.version().bytes {
            let url = self.located.url().current();
            let rest = async { self.append(self.open_at(draft.bytes(), identity).await?, &mut draft).await };
            let Err(error) = stall::reported(rest, self.bar).await else { break };
            let is_refused = matches!(error.downcast_ref(), Some(OriginError::NoAccess { .. }));
            if !is_refused || !self.located.url().renew(&url).await {
                return Err(error);
            }
        }
        self.check(&mut draft, identity).map(|()| draft)
    }

    /// Unlike `DirectFile::range`, this uses several connections.
    async fn open_at(&self, offset: u64, identity: &Identity) -> Result<BodyStream> {
        let download = self.located.download();
        if let Some(blob) = download.blob() {
            return Ok(RangedBlob::open(self.origin, &blob, offset, None).await?.into_stream());
        }
        let file = FileRef { version: identity.version().clone(), ..download.file() };
        let access = download.request()?.1;
        Ok(self.drain.open(offset, |ranges| self.origin.download_file(&file, &access, offset, ranges))?)
    }

    fn check(&self, draft: &mut Draft, identity: &Identity) -> Result<()> {
        self.located.check_length(draft.bytes())?;
        Ok(identity.confirm(draft)?)
    }

    async fn append(&self, mut parts: BodyStream, to: &mut Draft) -> Result<()> {
        let (rate, mut paid) = (self.args.rate.as_u64(), Instant::now());
        while let Some(bytes) = parts.try_next().await? {
            to.append(bytes.clone()).await?;
            self.bar.set_position(to.bytes());
            self.located.url().note_progress();
            if rate > 0 {
                paid += Duration::from_secs_f64(bytes.len() as f64 / rate as f64);
                tokio::time::sleep_until(paid).await;
            }
        }
        Ok(())
    }

    fn downloaded(&self, bytes: u64, kept: u64) -> Outcome {
        let resumed = if kept > 0 { format!("resumed at {}, ", amount(kept)) } else { String::new() };
        let how = format!("{resumed}{} from origin", amount(bytes - kept));
        say_file(self.target, self.bar, bytes, &how, self.located.download().digest);
        Outcome::Written(bytes)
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
