//! All that the servers of a mount go by, found out once: neither an origin that is away nor a changed configuration stops a later one.

use std::cmp::Reverse;

use anyhow::{Result, bail, ensure};
use d7y_command::files::Choice;
use d7y_command::room;
use d7y_origin::{TreeProtocol, without_samples};
use d7y_peer_config::Config;
use d7y_proto::local::Header;
use d7y_types::{FileVersion, Sha256Digest};
use d7y_volume::{Reason, Request, Version};
use serde::{Deserialize, Serialize};

use d7y_sources::args::Purpose;
use d7y_sources::found::Found;
use d7y_sources::{Download, Problem, Source, pinned};

/// The origin is asked for so many of the largest files before they are mounted, and for others at their first read: all of a model, and
/// not all of a data set.
const ADMITTED_AHEAD: usize = 256;

#[derive(Serialize, Deserialize)]
pub struct Plan {
    pub files: Vec<Found>,
    /// By the numbers of their files.
    pub admitted: Vec<(usize, Download)>,
    /// They may have come from standard input.
    #[serde(with = "d7y_sources::pairs")]
    pub headers: Vec<Header>,
    /// The text of the peer's file.
    pub config: Option<String>,
    /// The bytes that the peer's cache has room for.
    pub cache_bytes: u64,
    pub version: Version,
    pub volume: Option<Request>,
}

impl Plan {
    pub async fn new(url: &str, choice: &Choice, headers: Vec<Header>, config: &Config) -> Result<Self> {
        ensure!(
            TreeProtocol::of(url).is_none_or(TreeProtocol::gives_parts_of_one_version),
            "FTP and SFTP cannot be mounted, because a change to a file is detected only at its end, so two versions could mix; use `d7y get`"
        );
        let (text, choice) = (choice.peer.text()?, &choice.resolve(config));
        let source = Source::new(url, choice, headers.clone())?;
        let files = pinned::files(&source, url, choice).await?;
        if let Some(Found { path, .. }) = files.iter().find(|file| file.is_archive) {
            let cause = format!("{path:?} is packed in a tar; build the model with `modctl build --raw`");
            let message = format!("{cause}, or use --exclude, or `d7y get`");
            bail!(Problem::with_message(Reason::Selection, cause, message));
        }
        let mut largest: Vec<_> =
            (0..files.len()).filter(|number| files[*number].version.bytes > Some(0)).collect();
        largest.sort_by_key(|number| Reverse(files[*number].version.bytes));
        let (origin, chosen) = (d7y_sources::origin(config)?, largest.iter().map(|number| &files[*number]));
        let downloads = match choice.purpose {
            Purpose::Volume => super::volume::admit_all(&source, &origin, chosen).await?,
            _ => pinned::admit_all(&source, &origin, chosen.take(ADMITTED_AHEAD)).await?,
        };
        // The peer admits a volume only if it fits.
        let cache_bytes = match choice.purpose {
            Purpose::Volume => u64::MAX,
            _ => room::cache_bytes(config, &choice.application).await,
        };
        let admitted = largest.into_iter().zip(downloads).collect();
        let version = Version {
            revision: files.first().and_then(|it| source.revision(it)),
            files: hash(&files, |it| &it.entity_tag),
        };
        Ok(Self { admitted, files, headers, config: text, cache_bytes, version, volume: None })
    }

    /// Fails if the pod has had other files.
    pub fn for_volume(self, request: Request) -> Result<Self> {
        // The records of release 0.5.0 have no samples.
        let hashes = [self.version.files.clone(), hash(&self.files, without_samples)];
        let is_pinned = |pin: &Version| pin.revision.is_some() || hashes.contains(&pin.files);
        ensure!(
            request.pin.as_ref().is_none_or(is_pinned),
            Problem::new(Reason::Changed, "the files have changed since the pod started", "mount them again")
        );
        Ok(Self { volume: Some(request), ..self })
    }

    /// A hash of the files' names and versions.
    pub fn content(&self) -> Result<String> {
        Ok(blake3::hash(&serde_json::to_vec(&self.files)?).to_string())
    }
}

/// Unlike [`Plan::content`], it is the same whenever the origin lists the same bytes, and it depends on no URL.
fn hash(files: &[Found], tag_of: fn(&FileVersion) -> &str) -> String {
    let fields = |Found { path, digest, version, .. }: &Found| {
        let validator = if tag_of(version).is_empty() { &version.modified } else { tag_of(version) };
        let validator = digest.map_or_else(|| validator.to_owned(), |digest| digest.to_hex());
        [path.to_string_lossy().into_owned(), version.bytes.unwrap_or_default().to_string(), validator]
    };
    Sha256Digest::of_fields(files.iter().flat_map(fields)).to_hex()
}
