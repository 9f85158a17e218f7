//! The kinds of origins. Each lists files, and says for one of them what is asked of an HTTP server.

use std::sync::Arc;

use anyhow::{Context, Result, bail, ensure};
use d7y_origin::{Hub, Origin, file_url};
use d7y_peer::Config;
use d7y_proto::local::Header;

use super::args::{Args, Download, digest, read};
use super::bucket::{Bucket, SCHEMES};
use super::found::{Found, below, lines};
use super::hub::Repository;
use super::listing;
use super::output::name_of;

pub enum Source {
    /// A file or a directory of an HTTP server.
    Web(Download),
    /// The text of `--input-file`, and the headers for all of it.
    List(String, Vec<Header>),
    Hub(Box<Repository>),
    Bucket(Bucket),
}

impl Source {
    pub fn new(args: &Args, mut headers: Vec<Header>, config: &Config) -> Result<Self> {
        if let Some(list) = &args.input_file {
            return Ok(Self::List(read(list)?, headers));
        }
        let forwarder = || anyhow::Ok(Arc::new(origin(config)?.forwarder()?));
        let (scheme, name) = args.url().split_once("://").unwrap_or_default();
        Ok(match scheme.to_ascii_lowercase().as_str() {
            "http" | "https" => {
                // The URLs in a listing are without it.
                let (url, login) = file_url(args.url())?;
                headers.extend(login.map(|value| Header { name: "Authorization".into(), value }));
                Self::Web(Download { url, headers, digest: None })
            }
            "hf" => Self::Hub(Box::new(Repository::new(
                Hub::new(&config.hub.endpoint, forwarder()?)?,
                name,
                args,
            )?)),
            scheme if SCHEMES.contains(&scheme) => {
                Self::Bucket(Bucket::new(scheme, name, &args.storage, forwarder()?)?)
            }
            _ => bail!("that is no URL: it begins with http://, https://, hf://, s3://, gs:// or abs://"),
        })
    }

    /// The name of the one file that is meant, where the URL may be that of a file.
    pub fn file(&self) -> Option<String> {
        match self {
            Self::Web(download) => Some(download.url.clone()),
            Self::List(..) => None,
            Self::Hub(repository) => repository.file(),
            Self::Bucket(bucket) => bucket.file(),
        }
    }

    pub async fn list(&self, config: &Config) -> Result<Vec<Found>> {
        match self {
            Self::Web(top) => listing::files_below(top, &origin(config)?).await,
            Self::List(text, _) => lines(text)
                .map(|(number, line)| listed(line).with_context(|| format!("line {number} of --input-file")))
                .collect(),
            Self::Hub(repository) => repository.list().await,
            Self::Bucket(bucket) => bucket.list().await,
        }
    }

    /// To be asked right before the file is read: signatures end.
    pub async fn locate(&self, name: &str) -> Result<Download> {
        match self {
            Self::Web(Download { headers, .. }) | Self::List(_, headers) => {
                Ok(Download { url: name.to_owned(), headers: headers.clone(), digest: None })
            }
            Self::Hub(repository) => repository.locate(name).await,
            Self::Bucket(bucket) => bucket.locate(name).await,
        }
    }

    /// The name under which `d7y task` shows a file, where that is not its URL.
    pub fn title(&self, name: &str) -> Option<String> {
        match self {
            Self::Web(_) | Self::List(..) => None,
            Self::Hub(repository) => repository.hub().title(&name.parse().ok()?),
            Self::Bucket(bucket) => Some(format!("{}/{name}", bucket.url)),
        }
    }

    /// The tag of its files where the user names none: the one that the peer's endpoint gives them.
    pub fn tag(&self) -> &str {
        if let Self::Hub(repository) = self { repository.hub().endpoint() } else { "" }
    }

    /// The sentence for a file that its origin has refused in these words.
    pub fn denied(&self, problem: String) -> anyhow::Error {
        match self {
            Self::Bucket(bucket) => anyhow::anyhow!(
                "the store does not give the object to these credentials\n{}",
                bucket.advice()
            ),
            _ => anyhow::anyhow!(problem),
        }
    }
}

pub fn origin(config: &Config) -> Result<Origin> {
    Origin::new(config.origins()).context("the peer's configuration is faulty under `origin`")
}

/// `URL [PATH] [sha256:DIGEST]`.
fn listed(line: &str) -> Result<Found> {
    let (line, digest) = match line.rsplit_once(char::is_whitespace) {
        Some((rest, last)) if last.starts_with("sha256:") => {
            (rest.trim(), Some(digest(last).map_err(anyhow::Error::msg)?))
        }
        _ => (line, None),
    };
    let (url, path) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
    ensure!(file_url(url).is_ok(), "it does not begin with an http or https URL");
    let path = if path.is_empty() { below(&name_of(url)?)? } else { below(path.trim())? };
    Ok(Found { name: url.to_owned(), path, digest })
}
