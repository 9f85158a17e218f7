//! All that the servers of a mount go by, found out once: neither an origin that is away nor a changed configuration stops a later one.

use std::cmp::Reverse;

use anyhow::{Result, bail, ensure};
use d7y_origin::TreeProtocol;
use d7y_peer::Config;
use d7y_proto::local::Header;
use serde::{Deserialize, Serialize};

use d7y_sources::args::{Choice, Purpose};
use d7y_sources::found::Found;
use d7y_sources::{Download, Source, pinned, room};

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
    pub is_volume: bool,
}

impl Plan {
    pub async fn new(url: &str, choice: &Choice, headers: Vec<Header>, config: &Config) -> Result<Self> {
        ensure!(
            TreeProtocol::of(url).is_none_or(TreeProtocol::gives_parts_of_one_version),
            "FTP and SFTP cannot be mounted, because a change to a file is detected only at its end, so two versions could mix; use `d7y get`"
        );
        let text = choice.peer.text()?;
        let source = Source::new(url, choice, headers.clone(), config)?;
        let files = pinned::files(&source, url, choice, config).await?;
        if let Some(Found { path, .. }) = files.iter().find(|file| file.is_archive) {
            bail!(
                "{path:?} is packed in a tar; build the model with `modctl build --raw`, or use --exclude, or `d7y get`"
            );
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
        Ok(Self {
            admitted,
            files,
            headers,
            config: text,
            cache_bytes,
            is_volume: choice.purpose == Purpose::Volume,
        })
    }

    /// A hash of the files' names and versions.
    pub fn content(&self) -> Result<String> {
        Ok(blake3::hash(&serde_json::to_vec(&self.files)?).to_string())
    }
}
