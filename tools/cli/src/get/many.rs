//! Downloads the files of a directory, a repository or a list.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use d7y_command::room;
use d7y_origin::OriginError;
use d7y_types::Sha256Digest;
use futures_util::{StreamExt, stream};
use tokio::sync::Semaphore;

use super::complete::Record;
use super::output::{self, Target};
use super::{Args, Getter, Throttled, unpack};
use crate::node_peer;
use crate::source::Source;
use crate::source::found::Found;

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
            let files = self.choose().await?;
            let done = self.progress.with_total(&files, self.get_each(&files, &directory)).await?;
            record.and_then(|record| record.write(&done));
        }
        self.progress.say_summary(&directory);
        Ok(())
    }

    pub(super) async fn choose(&self) -> Result<Vec<Found>> {
        let files = self.source.choose(&self.choice).await?;
        if let Some(checksums) = &self.checksums {
            self.choice.require_listed(checksums, &files)?;
        }
        if let Some(most) = self.args.max_files.filter(|most| files.len() > *most) {
            bail!("there are {} files, and --max-files allows {most}", files.len());
        }
        Ok(files)
    }

    /// A file that fails does not stop the others. Returns the files of a hub with their digests.
    async fn get_each<'f>(
        &self,
        files: &'f [Found],
        directory: &Path,
    ) -> Result<Vec<(&'f Found, Option<Sha256Digest>)>> {
        let report = |file: &Found, error| {
            self.progress.suspend(|| eprintln!("d7y: {}: {error:#}", file.path.display()))
        };
        let room = self.room_for(files).await;
        let turns = Semaphore::new(room as usize);
        let getting = files.iter().map(async |file| {
            let _turn = turns.acquire_many(mebibytes(file).min(room)).await;
            (file, self.get_into(file, directory).await)
        });
        let mut getting = stream::iter(getting).buffer_unordered(self.args.jobs.min(MAX_JOBS).into());
        let (mut failed, mut throttled, mut done) = (0, Vec::new(), Vec::new());
        while let Some((file, got)) = getting.next().await {
            match got {
                Ok(digest) => done.push((file, digest)),
                Err(error) if is_throttled(&error) && self.args.jobs > 1 => throttled.push((file, error)),
                Err(error) => {
                    report(file, error);
                    failed += 1;
                }
            }
        }
        // The other files may have had all connections that the origin allows. If it still refuses, they were not the cause.
        let mut may_retry = failed + throttled.len() < files.len();
        if may_retry && throttled.iter().any(|(_, error)| error.is::<Throttled>()) {
            tokio::time::sleep(THROTTLED_PAUSE).await;
        }
        for (file, error) in throttled {
            match if may_retry { self.get_into(file, directory).await } else { Err(error) } {
                Ok(digest) => done.push((file, digest)),
                Err(error) => {
                    report(file, error);
                    (failed, may_retry) = (failed + 1, false);
                }
            }
        }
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
        let room = if bytes < MIB {
            u64::MAX
        } else {
            room::cache_bytes(&self.config, &self.choice.application).await
        };
        if bytes <= room || node_peer::answers(&self.config.local.socket).await.is_err() {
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
    error.is::<Throttled>()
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
