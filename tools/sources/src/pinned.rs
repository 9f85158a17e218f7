//! Files that are read later than they are listed, each fixed in the version that it has now.

use std::time::SystemTime;

use anyhow::{Context, Error, Result, ensure};
use d7y_origin::{DATE_SETTLES_AFTER, FileIdentity, Origin, Sharing, Unshareable, entity_tag_of};
use d7y_types::FileVersion;
use d7y_volume::Reason;
use futures_util::{StreamExt, TryStreamExt, stream};

use crate::args::{Choice, Purpose};
use crate::found::{self, Found};
use crate::{Download, Problem, Source, limits};

/// Files about which the origin is asked at once.
pub const SIDE_BY_SIDE: usize = 16;
const NO_VALIDATOR: &str = "the file's origin sends no ETag or Last-Modified that identifies its version, or only a date that is recent or in 1970, so two versions could mix";

/// Sorted by path, and each with its length.
pub async fn files(source: &Source, url: &str, choice: &Choice) -> Result<Vec<Found>> {
    let (origin, checksums) = (crate::origin(choice)?, choice.checksums()?);
    let mut files = source.select(url, choice, checksums.as_ref()).await?;
    let is_volume = choice.purpose == Purpose::Volume;
    if is_volume {
        limits::check_files(&files)?;
    }
    files.sort_by(|one, other| one.path.cmp(&other.path));
    let fixing = files.into_iter().map(async |mut file| {
        file.digest =
            found::agreed([checksums.as_ref().map(|sums| sums.of(&file.path)).transpose()?, file.digest])?;
        fix(&mut file, source, &origin).await.with_context(|| format!("{:?}", file.path))?;
        if is_volume {
            limits::check_version(&file.version)?;
        }
        Ok(file)
    });
    stream::iter(fixing).buffered(SIDE_BY_SIDE).try_collect().await
}

/// The origin has to give the file to this user, in the version that was listed. Headers are kept only if the file may depend on them.
pub async fn admit(source: &Source, origin: &Origin, found: &Found) -> Result<Download> {
    let mut download = source.locate(found).await?;
    // It was fixed by the answer of the file's own URL.
    let is_listed = download.version.as_ref().is_some_and(|version| !version.is_named());
    let is_fixed = is_listed || matches!(source, Source::Web(_) | Source::Tree(_));
    if is_fixed {
        if matches!(source, Source::Web(_)) && !download.headers.is_empty() {
            let now = source.identify(origin, &download).await;
            if now.is_ok_and(|now| now.sharing == Sharing::Cluster && now.version == found.version) {
                download.headers.clear();
            }
        }
        return Ok(Download { version: Some(found.version.clone()), ..download });
    }
    let is_denied = |it: &Error| matches!(it.downcast_ref(), Some(d7y_origin::OriginError::NoAccess { .. }));
    let identity = match source.identify(origin, &download).await {
        Err(error) if matches!(source, Source::Hub(_)) && download.url != found.name && is_denied(&error) => {
            download = source.locate(found).await?;
            source.identify(origin, &download).await.map_err(of_new_url)?
        }
        identity => identity?,
    };
    // Without a digest or a validator, only the URL that names the commit fixes the content.
    if !identity.version.is_named() && download.digest.is_none() && source.revision(found).is_some() {
        download.url.clone_from(&found.name);
    }
    if identity.sharing == Sharing::Cluster {
        download.headers.clear();
    }
    // Azure's listings have them without quotes.
    let bare = |of: &FileVersion| FileVersion {
        entity_tag: entity_tag_of(of).trim_matches('"').into(),
        ..of.clone()
    };
    ensure!(
        bare(&identity.version).may_be(&bare(&found.version)),
        "the file has changed since it was listed"
    );
    // The URL of a hub's file names a commit.
    ensure!(
        identity.version.is_named() || download.digest.is_some() || matches!(source, Source::Hub(_)),
        unversioned(NO_VALIDATOR)
    );
    Ok(Download { version: Some(FileVersion { bytes: found.version.bytes, ..pin(identity) }), ..download })
}

/// No header of the user's can help when storage refuses a URL that the hub has just signed.
fn of_new_url(error: Error) -> Error {
    let Some(d7y_origin::OriginError::NoAccess { host, status }) = error.downcast_ref() else { return error };
    let cause = format!("the hub's storage, {host}, answered {status} to a new URL too");
    Problem::new(Reason::Denied, cause, "ask the hub's operator").into()
}

/// The version, with a step of its own if the origin forbids sharing it.
fn pin(FileIdentity { version, sharing }: FileIdentity) -> FileVersion {
    let is_forbidden = matches!(
        sharing,
        Sharing::Never(
            Unshareable::NoStore | Unshareable::Private | Unshareable::VariesAlways | Unshareable::NoSamples
        )
    );
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    FileVersion { step: (is_forbidden && version.is_named()).then_some(now.as_nanos() as u64), ..version }
}

pub async fn admit_all(
    source: &Source,
    origin: &Origin,
    files: impl IntoIterator<Item = &Found>,
) -> Result<Vec<Download>> {
    let admitting = files
        .into_iter()
        .map(async |file| admit(source, origin, file).await.with_context(|| format!("{:?}", file.path)));
    stream::iter(admitting).buffered(SIDE_BY_SIDE).try_collect().await
}

async fn fix(file: &mut Found, source: &Source, origin: &Origin) -> Result<()> {
    if file.version.bytes.is_some() {
        return Ok(());
    }
    let download = source.locate(file).await?;
    (file.version, file.digest) = (pin(source.identify(origin, &download).await?), download.digest);
    let is_vouched = file.digest.is_some() && matches!(source, Source::Hub(_));
    if file.version.bytes.is_some() && !file.version.is_named() && !is_vouched {
        // The file may have just been written.
        tokio::time::sleep(DATE_SETTLES_AFTER).await;
        file.version = pin(source.identify(origin, &download).await?);
    }
    if file.version.bytes.is_none() {
        let (url, access) = download.request()?;
        let first = origin.open_url(&url, &access)?.next().await.transpose()?;
        ensure!(first.is_none(), unversioned("the file's origin does not report its length"));
        file.version.bytes = Some(0);
        return Ok(());
    }
    ensure!(file.version.is_named() || is_vouched, unversioned(NO_VALIDATOR));
    Ok(())
}

fn unversioned(cause: &str) -> Problem {
    Problem::new(Reason::Unversioned, cause, "use `d7y get`")
}
