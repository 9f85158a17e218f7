//! Lists or downloads the files of a directory, a repository or a list.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use d7y_command::room;
use d7y_command::table::{amount, counted};
use d7y_origin::OriginError;
use d7y_peer_core::PeerFailure;
use d7y_types::Sha256Digest;
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::sync::Semaphore;

use super::complete::Record;
use super::output::{self, Target};
use super::peer::Failed;
use super::progress::notice;
use super::{Args, Getter, unpack};
use crate::source::found::Found;
use crate::source::{Source, origin, pinned};

/// Files side by side, whatever `--jobs` says.
const MAX_JOBS: u16 = 32;
/// For a second, the peer answers with a file's last failure and does not ask the origin.
const THROTTLED_PAUSE: Duration = Duration::from_millis(1500);
/// The unit in which files share the cache. Less than this in all is not checked.
const MIB: u64 = 1 << 20;
const NO_ROOM: &str = "They are downloaded a few at a time, and evict each other; a file that is too large comes directly from the origin.";

impl Getter<'_> {
    pub(super) async fn get_all(&self) -> Result<()> {
        let directory = directory(self.args, &self.source)?;
        ensure!(
            self.args.checksum.is_none(),
            "--checksum applies to a single file; use --checksums for several"
        );
        let record = Record::of(&self.source, &self.choice, &directory).await?;
        let may_skip = !self.args.no_cache && self.checksums.is_none() && self.choice.digest.is_none();
        if let Some(record) = record.as_ref().filter(|_| may_skip)
            && let Some(lengths) = record.verify(self.args.max_files).await
        {
            self.progress.note_skipped(&lengths);
        } else {
            let files = self.source.choose(&self.choice, self.checksums.as_ref()).await?;
            self.check_count(&files)?;
            let done = self.progress.with_total(&files, self.get_each(&files, &directory)).await?;
            record.and_then(|record| record.write(&done));
        }
        self.progress.say_summary(&directory);
        Ok(())
    }

    /// `--dry-run`: prints the files and their sizes.
    pub(super) async fn list(&self) -> Result<()> {
        let Self { source, choice, .. } = self;
        // Without -r, `d7y get` takes an HTTP URL that ends with a slash for a file.
        let url = self.args.url().trim_end_matches('/');
        let (files, origin) = (source.select(url, choice, self.checksums.as_ref()).await?, origin(choice)?);
        self.check_count(&files)?;
        let length = async |file: &Found| match file.version.bytes {
            None => anyhow::Ok(source.identify(&origin, &source.locate(file).await?).await?.version.bytes),
            listed => Ok(listed),
        };
        let lengths: Vec<_> =
            stream::iter(&files).map(length).buffered(pinned::SIDE_BY_SIDE).try_collect().await?;
        for (file, bytes) in files.iter().zip(&lengths) {
            let size = bytes.map_or("unknown".into(), amount);
            println!("{size:>9}  {}", file.path.to_string_lossy().escape_debug());
        }
        let bytes = lengths.into_iter().flatten().fold(0, u64::saturating_add);
        eprintln!("Total: {} ({})", counted(files.len(), "file"), amount(bytes));
        Ok(())
    }

    fn check_count(&self, files: &[Found]) -> Result<()> {
        let most = self.args.max_files.unwrap_or(usize::MAX);
        ensure!(files.len() <= most, "there are {} files, and --max-files allows {most}", files.len());
        Ok(())
    }

    /// A file that fails does not stop the others. Returns the files of a hub with their digests.
    async fn get_each<'f>(
        &self,
        files: &'f [Found],
        directory: &Path,
    ) -> Result<Vec<(&'f Found, Option<Sha256Digest>)>> {
        let report = |file: &Found, error| notice(format_args!("{}: {error:#}", file.path.display()));
        let room = self.room_for(files).await;
        let turns = Semaphore::new(room as usize);
        let getting = files.iter().map(async |file| {
            let _turn = turns.acquire_many(mebibytes(file).min(room)).await;
            (file, self.get_into(file, directory).await)
        });
        let mut getting = stream::iter(getting).buffer_unordered(self.args.jobs.min(MAX_JOBS).into());
        let (mut throttled, mut done) = (Vec::new(), Vec::new());
        while let Some((file, got)) = getting.next().await {
            match got {
                Ok(digest) => done.push((file, digest)),
                Err(error) if is_throttled(&error) && self.args.jobs > 1 => throttled.push((file, error)),
                Err(error) => report(file, error),
            }
        }
        // The other files may have had all connections that the origin allows. If it still refuses, they were not the cause.
        let mut may_retry = !done.is_empty();
        if may_retry && throttled.iter().any(|(_, error)| error.is::<Failed>()) {
            tokio::time::sleep(THROTTLED_PAUSE).await;
        }
        for (file, error) in throttled {
            match if may_retry { self.get_into(file, directory).await } else { Err(error) } {
                Ok(digest) => done.push((file, digest)),
                Err(error) => {
                    report(file, error);
                    may_retry = false;
                }
            }
        }
        let failed = files.len() - done.len();
        ensure!(failed == 0, "failed to download {failed} of {} files", files.len());
        Ok(done)
    }

    async fn get_into(&self, file: &Found, directory: &Path) -> Result<Option<Sha256Digest>> {
        let path = directory.join(&file.path);
        let parent = path.parent().filter(|_| !file.is_archive).unwrap_or(directory);
        std::fs::create_dir_all(parent).with_context(|| format!("cannot create {}", parent.display()))?;
        if file.is_archive {
            return self.get_archive(file, directory).await.map(|()| None);
        }
        ensure!(!path.is_dir(), "a directory with this name already exists");
        let needs_digest = file.digest.is_none() && matches!(*self.source, Source::Hub(_));
        let target = Target::named_by_origin(&path)?.shown_as(&file.path).hashed(needs_digest);
        self.get(file, &target).await?;
        if file.is_executable {
            output::make_executable(&path).await?;
        }
        Ok(file.digest.or(target.digest()))
    }

    async fn get_archive(&self, file: &Found, directory: &Path) -> Result<()> {
        let aside = Target::aside_in(directory).shown_as(&file.path);
        self.get(file, &aside).await?;
        let (archive, directory) =
            (aside.into_file().context("the download left no file")?, directory.to_owned());
        tokio::task::spawn_blocking(move || unpack::unpack(archive, &directory)).await?
    }

    /// The MiB of the files that are downloaded at once. More than the cache holds would evict each other before they are complete.
    async fn room_for(&self, files: &[Found]) -> u32 {
        let bytes = files.iter().filter_map(|file| file.version.bytes).fold(0, u64::saturating_add);
        if bytes < MIB {
            return u32::MAX;
        }
        let room = room::cache_bytes(&self.config, &self.choice.application).await;
        if bytes <= room || self.find_peer().await.is_err() {
            return u32::MAX;
        }
        room::warn(bytes, room, NO_ROOM);
        u32::try_from(room / 3 * 2 / MIB).unwrap_or(u32::MAX).max(1)
    }
}

fn mebibytes(file: &Found) -> u32 {
    u32::try_from(file.version.bytes.unwrap_or_default() / MIB).unwrap_or(u32::MAX)
}

/// A 429 that names no time to wait, or one on which the peer has given up.
fn is_throttled(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(Failed(PeerFailure::RateLimited, _)))
        || matches!(error.downcast_ref(), Some(OriginError::FileRateLimited { retry_after: None, .. }))
}

/// The place for many files: as the user names it, or under the name of what is asked for.
fn directory(args: &Args, source: &Source) -> Result<PathBuf> {
    match args.output(source) {
        Some(named) if named == Path::new("-") => {
            bail!("a directory cannot be written to standard output; give an output directory with -o")
        }
        Some(named) => Ok(named),
        None if args.input_file.is_some() => Ok(".".into()),
        None => {
            let name = source.directory_name(args.url());
            Ok(name.context("the URL has no directory name; give an output directory with -o")?.into())
        }
    }
}
