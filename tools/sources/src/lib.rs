//! Turns a URL into a list of files, for `d7y get`, `d7y mount` and `d7y preheat`.
//!
//! [`Source`] has a variant for each kind of origin, such as a hub's `Repository` or a `Bucket`. It lists the files (`Found`), and gives for
//! each one the `Download` that the peer reads. `pinned` fixes the versions of files that are read later, and `Located` renews a signed URL.

#[macro_use]
mod notices;

pub mod args;
pub mod artifact;
mod bucket;
pub mod checksums;
mod download;
pub mod found;
mod hub;
mod input_file;
pub mod limits;
mod listing;
mod located;
mod modelscope;
pub mod node_peer;
pub mod pinned;
mod pod_token;
mod problem;
mod s3;
mod ssh;
mod tree;
pub mod typed;
mod vendor;

pub use download::{Download, pairs};
pub use hub::{full_name, last_hub_wait};
pub use located::Located;
pub use notices::on_notice;
pub use problem::Problem;
pub use ssh::end_ssh;

use std::ffi::OsString;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use anyhow::{Context, Result, bail, ensure};
use d7y_origin::image::{ImageName, Version};
use d7y_origin::{
    FileAccess, FileIdentity, Origin, OriginConfig, OriginError, RepositoryName, TreeProtocol, file_url,
};
use d7y_proto::file_to_wire;
use d7y_proto::local::{File, GetFile, Header};
use d7y_volume::Reason;
use globset::GlobSet;

use self::args::{Choice, Purpose};
use self::bucket::{Bucket, SCHEMES};
use self::checksums::Checksums;
use self::found::{Found, agreed, file_name, file_name_of, name_of};
use self::hub::Repository;
use self::limits::{ListingBudget, OverLimit};
use self::modelscope::Model;

pub enum Source {
    /// A file or a directory of an HTTP server.
    Web(Download),
    /// The same of a mounted path, of HDFS, FTP or SFTP.
    Tree(Download),
    /// The files of `--input-file`, and the headers for all of them.
    List(Vec<Found>, Vec<Header>),
    Hub(Box<Repository>),
    Bucket(Box<Bucket>),
    ModelScope(Box<Model>),
    /// With the digest of its manifest, once it is listed.
    Artifact(ImageName, OnceLock<String>),
}

impl Source {
    pub fn new(url: &str, args: &Choice, mut headers: Vec<Header>) -> Result<Self> {
        let forwarder = || anyhow::Ok(Arc::new(origin(args)?.forwarder()?));
        if TreeProtocol::of(url).is_some() {
            return tree::top(url, args, headers).map(Self::Tree);
        }
        let (scheme, name) = url.split_once("://").unwrap_or_default();
        Ok(match scheme.to_ascii_lowercase().as_str() {
            "http" | "https" => {
                // The URLs in a listing are without it.
                let (url, login) = file_url(url)?;
                headers.splice(..0, login.map(|value| Header { name: "Authorization".into(), value }));
                Self::Web(Download::new(url, headers))
            }
            "hf" => {
                ensure!(!name.starts_with("buckets/"), "buckets are not supported; use `hf buckets sync`");
                args.hf_warnings.iter().for_each(|warning| notice!("d7y: {warning}"));
                Self::Hub(Box::new(Repository::new(name, &args.hugging_face, args, forwarder()?)?))
            }
            "opencsg" => Self::Hub(Box::new(Repository::new(name, &args.opencsg, args, forwarder()?)?)),
            "ms" | "modelscope" => Self::ModelScope(Box::new(Model::new(name, args, forwarder()?)?)),
            "oci" => {
                let mut name: ImageName = name.parse()?;
                if let Some(digest) = &args.pinned {
                    name.version = Version::Digest(digest.parse()?);
                }
                Self::Artifact(name, OnceLock::new())
            }
            scheme if SCHEMES.contains(&scheme) => {
                Self::Bucket(Box::new(Bucket::new(scheme, name, args, forwarder()?)?))
            }
            "" if is_repository(url) => {
                bail!("{url} is not a URL; for a Hugging Face repository, write hf://{url}")
            }
            _ => bail!(
                "not a supported URL; it must begin with http://, https://, hf://, ms://, oci://, s3://, \
                 gs://, abs://, oss://, obs://, cos://, hdfs://, webhdfs://, swebhdfs://, ftp://, ftps://, \
                 ftpes://, sftp:// or file://"
            ),
        })
    }

    /// Reads `--input-file`.
    pub fn from_list(path: &Path, headers: Vec<Header>) -> Result<Self> {
        let files = input_file::parse(&typed::read(path)?)?;
        ensure!(!files.is_empty(), "no files are listed in {path:?}");
        Ok(Self::List(files, headers))
    }

    /// The name of the one file that is meant, where the URL may be that of a file.
    pub fn file(&self, choice: &Choice) -> Option<String> {
        match self {
            _ if choice.recursive => None,
            Self::Web(download) => Some(download.url.clone()),
            Self::Tree(top) => Some(top.url.clone()).filter(|url| !tree::is_directory(url)),
            Self::List(..) | Self::Artifact(..) => None,
            Self::ModelScope(model) => model.file(),
            Self::Hub(repository) => repository.file(),
            Self::Bucket(bucket) => bucket.file(),
        }
    }

    /// True for a key that names no object, but is a prefix of some if a slash is added. KServe and vLLM write a model's prefix so.
    pub async fn is_prefix(&self, choice: &Choice) -> bool {
        let Self::Bucket(bucket) = self else { return false };
        let is_missing = async {
            let url = bucket.locate(&bucket.file()?).await.ok()?.url;
            Some(match origin(choice).ok()?.find_file(&url, &FileAccess::default()).await {
                // An empty object may stand for a folder.
                Ok(version) => version.bytes == Some(0),
                // S3 answers 403 for a missing key if the caller may list only a prefix.
                Err(error) => matches!(error, OriginError::NoFile { .. } | OriginError::NoAccess { .. }),
            })
        };
        if is_missing.await != Some(true) {
            return false;
        }
        let listed = bucket.list(&ListingBudget::new(choice)).await;
        listed.map_or_else(|error| error.is::<OverLimit>(), |files| !files.is_empty())
    }

    /// The local name of the one file that `url` names. Keys and paths of hubs are not percent-encoded.
    pub fn file_name(&self, url: &str) -> Result<OsString> {
        match self {
            Self::Web(_) | Self::Tree(_) => file_name_of(url),
            Self::Bucket(bucket) => bucket.last_name().map(OsString::from),
            _ => name_of(url).map(OsString::from),
        }
    }

    /// The local name of the directory that `url` names.
    pub fn directory_name(&self, url: &str) -> Option<OsString> {
        if let Self::Bucket(bucket) = self {
            return bucket.last_name().ok().map(OsString::from);
        }
        if matches!(self, Self::Hub(_) | Self::ModelScope(_))
            && let Some(name) = RepositoryName::parse(url.split_once("://")?.1, "main")
            && name.path.is_empty()
        {
            return Some(file_name(&name.repository));
        }
        let name = name_of(url.split(['?', '#']).next().unwrap_or_default().trim_end_matches('/'));
        name.ok().map(|name| file_name(&name))
    }

    /// The file of that name.
    pub async fn find(&self, name: String, url: &str, choice: &Choice) -> Result<Found> {
        if !(choice.include.is_empty() && choice.exclude.is_empty()) {
            let message = "--include and --exclude apply only to directories; add -r".to_owned();
            bail!(Problem::with_message(Reason::Selection, "the source is a single file", message));
        }
        let found = match self {
            Self::ModelScope(model) => model.find().await?,
            _ => Found::new(name, self.file_name(url).unwrap_or_default().into()),
        };
        Ok(Found { digest: agreed([choice.digest, found.digest])?, ..found })
    }

    /// The one file that `url` names, or else the chosen files of its directory.
    pub async fn select(&self, url: &str, choice: &Choice, sums: Option<&Checksums>) -> Result<Vec<Found>> {
        match self.file(choice).filter(|_| !url.ends_with('/')) {
            Some(name) if !self.is_prefix(choice).await => {
                let file = self.find(name, url, choice).await?;
                // As a listing would have named it.
                Ok(vec![if let Self::Hub(repository) = self { repository.pin(file).await? } else { file }])
            }
            _ => self.choose(choice, sums).await,
        }
    }

    /// The files of a directory that the patterns leave. Without `--include`, each line of `sums` must be for one of them or be excluded.
    pub async fn choose(&self, choice: &Choice, sums: Option<&Checksums>) -> Result<Vec<Found>> {
        ensure!(choice.digest.is_none(), "--digest applies to a single file; use --checksums for several");
        let exclude = &match choice.purpose {
            Purpose::Volume => limits::glob_set(&choice.exclude)?,
            _ => GlobSet::new(&choice.exclude)?,
        };
        let budget = &ListingBudget::new(choice);
        let files = match self {
            Self::Web(top) => listing::files_below(top, &origin(choice)?, exclude, budget).await,
            Self::Tree(top) => tree::files_below(top, &origin(choice)?, exclude).await,
            Self::List(files, _) => Ok(files.clone()),
            Self::Hub(repository) => repository.list().await,
            Self::Bucket(bucket) => bucket.list(budget).await,
            Self::ModelScope(model) => model.list().await,
            Self::Artifact(name, listed) => artifact::list(name, &origin(choice)?, listed).await,
        };
        let files = found::choose(files?, &choice.include, &choice.exclude)?;
        if let Some(sums) = sums.filter(|_| choice.include.is_empty()) {
            sums.require_all(&files, exclude)?;
        }
        Ok(files)
    }

    /// The commit or the digest to which this listed file belongs. As [`Choice::pinned`], it selects the same files again.
    pub fn revision(&self, listed: &Found) -> Option<String> {
        match self {
            Self::Hub(repository) => repository.commit_of(&listed.name),
            Self::Artifact(_, digest) => digest.get().cloned(),
            _ => None,
        }
    }

    /// To be asked right before the file is read: signatures end.
    pub async fn locate(&self, found @ Found { name, digest, version, .. }: &Found) -> Result<Download> {
        let download = match self {
            Self::Web(Download { headers, .. })
            | Self::Tree(Download { headers, .. })
            | Self::List(_, headers) => Download::new(name.clone(), headers.clone()),
            Self::Hub(repository) => repository.locate(found).await?,
            Self::Bucket(bucket) => bucket.locate(name).await?,
            Self::ModelScope(model) => model.locate(name).await?,
            Self::Artifact(..) => {
                Download { version: Some(version.clone()), ..Download::new(name.clone(), Vec::new()) }
            }
        };
        Ok(Download { digest: agreed([*digest, download.digest])?, ..download })
    }

    /// A file as the peer is asked for it.
    pub fn wanted(&self, found: &Found, download: &Download, choice: &Choice) -> GetFile {
        let file = file_to_wire(&download.file());
        let file = File {
            ignored_parameters: choice.filter_query.clone(),
            tag: if choice.tag.is_empty() { self.tag() } else { &choice.tag }.to_owned(),
            application: choice.application.clone(),
            title: self.title(found).unwrap_or_default(),
            version: file.version.filter(|_| download.version.is_some()),
            ..file
        };
        let for_pod = choice.purpose == Purpose::Volume;
        GetFile { file: Some(file), headers: download.headers.clone(), for_pod, ..GetFile::default() }
    }

    /// The name under which `d7y task` shows a file, where that is not its URL.
    fn title(&self, Found { name, path, .. }: &Found) -> Option<String> {
        match self {
            Self::Web(_) | Self::Tree(_) | Self::List(..) => None,
            Self::Hub(repository) => repository.hub().title(&name.parse().ok()?),
            Self::Bucket(bucket) => Some(format!("{}/{name}", bucket.url)),
            Self::ModelScope(model) => model.hub.title_at_modelscope(&name.parse().ok()?),
            Self::Artifact(artifact, _) => Some(format!("oci://{artifact}/{}", path.display())),
        }
    }

    /// The tag of its files where the user names none. A hub's word on a digest is to open nothing from elsewhere.
    fn tag(&self) -> &str {
        match self {
            Self::Hub(repository) => repository.hub().endpoint(),
            Self::ModelScope(model) => model.hub.endpoint(),
            _ => "",
        }
    }

    /// Replaces the error for a refused URL with the object store's own reason.
    pub async fn denied(&self, url: &str, error: anyhow::Error) -> anyhow::Error {
        let Self::Bucket(bucket) = self else { return error };
        bucket.refusal(url).await.map_or(error, Into::into)
    }

    /// The version that the origin has now.
    pub async fn identify(&self, origin: &Origin, download: &Download) -> Result<FileIdentity> {
        let (url, access) = download.request()?;
        match origin.identify_file(&url, &access).await {
            Err(error @ OriginError::NoAccess { .. }) => Err(self.denied(&url, error.into()).await),
            identity => Ok(identity?),
        }
    }
}

/// True for `ORG/NAME` and what may follow it. A host name has a dot or a port.
fn is_repository(text: &str) -> bool {
    let is_word = |owner: &str| {
        !owner.is_empty() && owner.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
    };
    text.split_once('/').is_some_and(|(owner, _)| is_word(owner)) && !text.contains([':', '?'])
}

pub fn origin(config: impl Into<OriginConfig>) -> Result<Origin> {
    Origin::new(config.into()).context("the `origin` section of the peer's configuration is invalid")
}
