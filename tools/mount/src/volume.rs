//! `d7y mount --volume`, which the snapshotter's CSI driver runs for a pod (`docs/adr/0060`).

use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use d7y_command::files::Choice;
use d7y_fuse::mounts;
use d7y_origin::Origin;
use d7y_proto::local::Header;
use d7y_sources::args::{Purpose, glob};
use d7y_volume::{AUTHORIZATION, Access, Admission, Progress, Reason, Request};
use futures_util::{StreamExt, TryStreamExt, stream};

use d7y_sources::found::Found;
use d7y_sources::limits::{MAX_URL_BYTES, check_version};
use d7y_sources::{Download, Problem, Source, last_hub_wait, pinned};

/// For the listing and the checks of all files. The driver waits 100 s.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(95);
/// The names, URLs, headers and versions of all files. The peer gets them in one message of at most 16 MiB.
const MAX_REQUEST_BYTES: usize = 14 << 20;

pub fn read_request() -> Result<Request> {
    let mut line = String::new();
    io::stdin().read_line(&mut line)?;
    // The parser's message could quote a credential.
    serde_json::from_str(&line).ok().context("--volume is internal to the CSI driver of the same release")
}

/// `defaults` with the volume's settings and credentials.
pub fn choice(defaults: &Choice, request: &Request) -> Result<Choice> {
    let Access { location, credentials } = &request.access;
    let globs = |patterns: &[String]| patterns.iter().map(|it| glob(it)).collect::<Result<Vec<_>, _>>();
    let mut choice = Choice {
        include: globs(&location.include)?,
        exclude: globs(&location.exclude)?,
        hf_token: credentials.get("HF_TOKEN").cloned(),
        purpose: Purpose::Volume,
        pinned: request.pin.as_ref().and_then(|pin| pin.revision.clone()),
        ..defaults.clone()
    };
    let (hubs, storage) = (&mut choice.hubs, &mut choice.storage);
    for endpoint in [&mut hubs.hf_base_url, &mut hubs.ms_base_url, &mut storage.endpoint] {
        endpoint.clone_from(&location.endpoint);
    }
    hubs.ms_token = credentials.get("MODELSCOPE_API_TOKEN").cloned();
    storage.region.clone_from(&location.region);
    storage.identity_agent.clone_from(&location.identity_agent);
    storage.variables = location.variables.clone().into_iter().chain(credentials.clone()).collect();
    Ok(choice)
}

pub fn headers(access: &Access) -> Vec<Header> {
    let header = |value: &String| Header { name: AUTHORIZATION.to_owned(), value: value.clone() };
    access.credentials.get(AUTHORIZATION).map(header).into_iter().collect()
}

/// Ends `mounting` at its deadline, or when the driver closes the standard input. Nothing would remove a mount that came later.
pub async fn while_awaited(mounting: impl Future<Output = Result<()>>) -> Result<()> {
    tokio::select! {
        mounted = mounting => mounted,
        _ = tokio::task::spawn_blocking(|| io::stdin().read(&mut [0])) => bail!("the driver has ended"),
        () = tokio::time::sleep(MOUNT_TIMEOUT) => {
            let (reason, cause) = match last_hub_wait() {
                Some((status, pause)) if status == 429 => {
                    (Reason::RateLimited, format!("the hub answers {status}, and the next attempt had to wait {} s", pause.as_secs()))
                }
                Some((status, _)) => (Reason::Other, format!("timed out listing its files: the hub answers {status}")),
                None => (Reason::TimedOut, "timed out listing its files".to_owned()),
            };
            bail!(Problem::new(reason, cause, "try again"))
        }
    }
}

/// Binds the first of the `others` that has this content at `target`. Returns false if none has.
pub fn share(others: &[PathBuf], content: &str, target: &Path) -> Result<bool> {
    // A failing mount may have credentials that have expired.
    let is_usable = |mount: &Path| {
        Progress::of(mount).is_ok_and(|found| {
            found.content == content && found.admission == Admission::Admitted && found.error.is_none()
        })
    };
    for other in others.iter().filter(|other| is_usable(other)) {
        mounts::unmount_lazy(target)?;
        // The other pod may have gone meanwhile, and left an empty directory or none.
        if mounts::bind_data(other, target).is_ok() && is_usable(target) {
            return Ok(true);
        }
        mounts::unmount_lazy(target)?;
    }
    Ok(false)
}

/// As [`pinned::admit_all`], and fails as soon as the origin's answers exceed a limit.
pub async fn admit_all(
    source: &Source,
    origin: &Origin,
    files: impl Iterator<Item = &Found>,
) -> Result<Vec<Download>> {
    let admit = async |file: &Found| {
        let download =
            pinned::admit(source, origin, file).await.with_context(|| format!("{:?}", file.path))?;
        anyhow::Ok((file.name.len(), download))
    };
    let mut admitted = stream::iter(files).map(admit).buffered(pinned::SIDE_BY_SIDE);
    let (mut downloads, mut bytes) = (Vec::new(), 0);
    while let Some((name_bytes, download)) = admitted.try_next().await? {
        let Download { url, headers, version, .. } = &download;
        ensure!(url.len() <= MAX_URL_BYTES, "a file's URL exceeds a volume's limit of {MAX_URL_BYTES} bytes");
        bytes += name_bytes + url.len() + version.as_ref().map_or(Ok(0), check_version)?;
        bytes += headers.iter().map(|header| header.value.len()).sum::<usize>();
        ensure!(
            bytes <= MAX_REQUEST_BYTES,
            "the files' URLs and headers exceed a volume's limit of {MAX_REQUEST_BYTES} bytes; select fewer files with include"
        );
        downloads.push(download);
    }
    Ok(downloads)
}
