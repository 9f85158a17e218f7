//! The files of a mount, each in the version that it has for as long as the mount lasts.

use anyhow::{Context, Result, ensure};
use d7y_origin::Origin;
use d7y_peer::Config;
use d7y_proto::local::Header;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};

use crate::source::args::Choice;
use crate::source::found::{self, Found};
use crate::source::{self, Source};

/// Files of which the origin is asked the length at once, where its listing has none.
const SIDE_BY_SIDE: usize = 16;

#[derive(Serialize, Deserialize)]
pub struct Plan {
    pub files: Vec<Found>,
    /// They may have come from standard input.
    pub headers: Vec<(String, String)>,
}

impl Plan {
    pub fn headers(&self) -> Vec<Header> {
        self.headers.iter().cloned().map(|(name, value)| Header { name, value }).collect()
    }
}

/// Sorted by path, and each with its length.
pub async fn files(source: &Source, url: &str, choice: &Choice, config: &Config) -> Result<Vec<Found>> {
    let mut files = match source.file().filter(|_| !choice.recursive && !url.ends_with('/')) {
        Some(name) => vec![source.find(name, url, choice).await?],
        None => source.choose(choice, config).await?,
    };
    files.sort_by(|one, other| one.path.cmp(&other.path));
    let (origin, checksums) = (source::origin(config)?, choice.checksums()?);
    let fixing = files.into_iter().map(async |mut file| {
        file.digest =
            found::agreed([checksums.as_ref().map(|sums| sums.of(&file.path)).transpose()?, file.digest])?;
        fix(&mut file, source, &origin).await.with_context(|| format!("cannot mount {:?}", file.path))?;
        Ok(file)
    });
    stream::iter(fixing).buffered(SIDE_BY_SIDE).try_collect().await
}

async fn fix(file: &mut Found, source: &Source, origin: &Origin) -> Result<()> {
    ensure!(
        !file.is_archive,
        "it is packed in a tar; build the model with `modctl build --raw`, or use --exclude, or `d7y get`"
    );
    if file.version.bytes.is_some() {
        return Ok(());
    }
    let download = source.locate(file).await?;
    let (url, access) = download.request()?;
    (file.version, file.digest) = (origin.find_file(&url, &access).await?, download.digest);
    if file.version.bytes.is_none() {
        let first = origin.open_version(&url, file.version.clone(), &access)?.next().await.transpose()?;
        ensure!(first.is_none(), "its origin does not say its length; use `d7y get`");
        file.version.bytes = Some(0);
        return Ok(());
    }
    ensure!(
        file.version.is_named() || (file.digest.is_some() && matches!(source, Source::Hub(_))),
        "its origin sends neither ETag nor Last-Modified, so two versions could mix; use `d7y get`"
    );
    Ok(())
}
