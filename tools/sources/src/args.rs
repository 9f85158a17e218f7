//! The flags that say which files are meant, and how their origin is opened.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, ensure};
use d7y_origin::FileAccess;
use d7y_proto::local::Header;
use d7y_types::Sha256Digest;
use globset::{Glob, GlobSet};
use http::{HeaderName, HeaderValue};

use super::checksums::Checksums;
use super::found::Found;
use super::typed;
use crate::node_peer::NodePeer;

#[derive(clap::Args, Debug, Clone)]
pub struct Choice {
    /// Expected digest of the file: sha256:<64 hex digits>. Downloads with the same digest share one copy, even from different URLs
    #[arg(long, value_name = "DIGEST", value_parser = digest)]
    pub digest: Option<Sha256Digest>,
    /// File with the expected digest of each file, in sha256sum's format. A file that is not listed there is refused
    #[arg(long, value_name = "FILE", conflicts_with = "digest")]
    pub checksums: Option<PathBuf>,
    /// Header to send to the file's own host, such as 'Accept: text/plain'. Other users can see it in the process list, so put
    /// secret headers in a file, one per line, and pass @FILE, or @- for standard input
    #[arg(short = 'H', long, value_name = "NAME: VALUE")]
    pub header: Vec<String>,
    /// Query parameters that do not affect the content, such as signatures. URLs that differ only in them share one copy
    #[arg(long, visible_alias = "filtered-query-param", value_name = "NAME", value_delimiter = ',')]
    pub filter_query: Vec<String>,
    /// Cache tag. Downloads with different tags do not share a copy
    #[arg(long, default_value = "", hide_default_value = true)]
    pub tag: String,
    /// Application name, for priorities, quotas and rate limits. Like --tag, it keeps copies separate
    #[arg(long, default_value = "", hide_default_value = true)]
    pub application: String,
    /// Treat the URL as a directory, and use all files in its nginx or Apache listing. A repository does not need this, nor does a URL that ends with /, except an http(s) URL in `d7y get`
    #[arg(short, long, conflicts_with = "digest")]
    pub recursive: bool,
    /// Use only files that match this pattern, such as '*.safetensors' or a directory; * also matches slashes
    #[arg(short = 'I', long, visible_alias = "include-files", value_name = "GLOB", value_parser = glob)]
    pub include: Vec<Glob>,
    /// Skip files that match this pattern
    #[arg(long, value_name = "GLOB", value_parser = glob)]
    pub exclude: Vec<Glob>,
    #[command(flatten)]
    pub peer: NodePeer,
    #[command(flatten)]
    pub hubs: HubFlags,
    /// Token for hf://. Default: the one that `hf auth login` saved
    #[arg(long, env = "HF_TOKEN", hide_env_values = true, value_name = "TOKEN")]
    pub hf_token: Option<String>,
    /// Branch, tag or commit for an hf:// URL without @REVISION
    #[arg(long, default_value = "main", value_name = "REVISION")]
    pub hf_revision: String,
    #[command(flatten)]
    pub hdfs: Hdfs,
    #[command(flatten)]
    pub storage: Storage,
    #[arg(skip)]
    pub purpose: Purpose,
    /// The commit or digest that takes the place of the URL's revision or tag.
    #[arg(skip)]
    pub pinned: Option<String>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Purpose {
    #[default]
    Download,
    /// A pod's author has named the files.
    Volume,
    Preheat,
    /// The manager of f4b37489 takes no file that only its URL and length identify.
    PreheatAtOlderManager,
}

// In place of what the peer's configuration and the environment say.
#[derive(clap::Args, Debug, Clone)]
pub struct HubFlags {
    /// Hub URL for hf://. Default: the peer's hub.endpoint
    #[arg(long, value_name = "URL")]
    pub hf_base_url: Option<String>,
    /// Hub URL for ms://. Default: the peer's hub.modelscopeEndpoint
    #[arg(long, value_name = "URL")]
    pub ms_base_url: Option<String>,
    /// Token for ms://. Default: MODELSCOPE_API_TOKEN
    #[arg(long, value_name = "TOKEN")]
    pub ms_token: Option<String>,
    /// Revision for an ms:// URL without @REVISION
    #[arg(long, default_value = "master", value_name = "REVISION")]
    pub ms_revision: String,
    /// URL of the Hugging Face-compatible API for opencsg://
    #[arg(long, default_value = "https://hub.opencsg.com/csg/", value_name = "URL")]
    pub csg_base_url: String,
    /// Token for opencsg://
    #[arg(long, value_name = "TOKEN")]
    pub csg_token: Option<String>,
    /// Revision for an opencsg:// URL without @REVISION
    #[arg(long, default_value = "main", value_name = "REVISION")]
    pub csg_revision: String,
    /// The hub is not the user's choice, and gets none of the user's tokens.
    #[arg(skip)]
    pub is_anonymous: bool,
}

#[derive(clap::Args, Debug, Clone)]
pub struct Hdfs {
    /// User name for hdfs:// without Kerberos
    #[arg(long, env = "HADOOP_USER_NAME", value_name = "NAME")]
    pub hdfs_user: Option<String>,
    /// Delegation token for hdfs:// with Kerberos: the urlString that GETDELEGATIONTOKEN returns. No peer other than this node's receives it
    #[arg(long, env = "HDFS_DELEGATION_TOKEN", hide_env_values = true, value_name = "TOKEN")]
    pub hdfs_delegation_token: Option<String>,
}

// Before what the environment says.
#[derive(clap::Args, Debug, Clone)]
#[command(
    next_help_heading = "Object stores (set AWS_*, GOOGLE_* or AZURE_* in the environment to keep secrets out of the process list)"
)]
pub struct Storage {
    /// Endpoint of the store, if it is not the cloud's default, such as http://minio.example:9000
    #[arg(long = "storage-endpoint", value_name = "URL")]
    pub endpoint: Option<String>,
    /// Region, for S3, OSS, OBS and COS
    #[arg(long = "storage-region")]
    pub region: Option<String>,
    /// Access key id; for Azure, the account name
    #[arg(long = "storage-access-key-id", value_name = "ID")]
    pub access_key_id: Option<String>,
    /// Secret access key; for Azure, the account key
    #[arg(long = "storage-access-key-secret", value_name = "SECRET")]
    pub access_key_secret: Option<String>,
    /// Session token, for S3, OSS, OBS and COS
    #[arg(long = "storage-session-token", visible_alias = "storage-security-token", value_name = "TOKEN")]
    pub session_token: Option<String>,
    /// The key file of a Google service account
    #[arg(long = "storage-credential-path", value_name = "FILE")]
    pub credential_path: Option<String>,
    /// Ignored; accepted for compatibility with dfget.
    #[arg(long = "storage-predefined-acl", hide = true)]
    _acl: Option<String>,
    /// A volume's settings and keys, which count as environment variables.
    #[arg(skip)]
    pub variables: BTreeMap<String, String>,
    /// The URL of the node's agent for EKS Pod Identity.
    #[arg(skip)]
    pub identity_agent: Option<String>,
}

impl Choice {
    /// Fails if `checksums` has a line for none of the `files`. With `--include`, or for an excluded path, that is intended.
    pub fn require_listed(&self, checksums: &Checksums, files: &[Found]) -> Result<()> {
        if self.include.is_empty() {
            checksums.require_all(files, &GlobSet::new(&self.exclude)?)
        } else {
            Ok(())
        }
    }

    pub fn checksums(&self) -> Result<Option<Checksums>> {
        self.checksums.as_deref().map(Checksums::read).transpose()
    }
}

pub fn digest(text: &str) -> Result<Sha256Digest, &'static str> {
    text.to_ascii_lowercase().parse().map_err(|_| "a digest must be sha256: and 64 hex digits")
}

pub fn glob(text: &str) -> Result<Glob, globset::Error> {
    Glob::new(text.trim_start_matches("./").trim_end_matches('/'))
}

/// Parses `-H` as curl does. An error does not repeat the header, which may be a secret.
pub fn headers(given: &[String]) -> Result<Vec<Header>> {
    let mut headers = Vec::new();
    for text in given {
        let is_file = text.starts_with('@');
        let (text, source) = match text.strip_prefix('@') {
            None => (text.clone().into_bytes(), "--header"),
            Some(file) => (typed::read(Path::new(file))?, file),
        };
        let mut lines = 0;
        typed::parse_lines(&text, source, |line| {
            lines += 1;
            headers.extend(header(typed::utf8(line)?)?);
            Ok(())
        })
        .map_err(|error| if is_file { error } else { anyhow!("invalid --header: {}", error.root_cause()) })?;
        // A failed export of a token leaves such a file, and the origin might answer with a sign-in page.
        ensure!(lines > 0 || !is_file, "{source} has no header");
    }
    Ok(headers)
}

/// `Name:` sends no header, and `Name;` sends an empty one.
fn header(text: &str) -> Result<Option<Header>> {
    let parts = text.split_once(':').or_else(|| text.strip_suffix(';').map(|name| (name, "")));
    let (name, value) = parts
        .map(|(name, value)| (name.trim(), value.trim()))
        .filter(|(name, value)| name.parse::<HeaderName>().is_ok() && HeaderValue::from_str(value).is_ok())
        .context("a header must have the form NAME: VALUE")?;
    if value.is_empty() && text.ends_with(':') {
        return Ok(None);
    }
    ensure!(
        FileAccess::with_headers([(name, value)]).is_ok(),
        "d7y controls the {name} header itself; leave it out"
    );
    Ok(Some(Header { name: name.to_owned(), value: value.to_owned() }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digests_and_headers_are_told_from_what_is_none() {
        assert_eq!(digest(&format!("sha256:{}", "0a".repeat(32))), Ok(Sha256Digest([10; 32])));
        for bad in ["", "sha256:00", &"a".repeat(71), &format!("sha256:{}", "zz".repeat(32)), "sha256:é"] {
            assert!(digest(bad).is_err(), "{bad}");
        }
        let Header { name, value } = header("X: a:b ").unwrap().unwrap();
        assert_eq!((name.as_str(), value.as_str()), ("X", "a:b"));
        assert_eq!(headers(&["@/dev/null".into()]).unwrap_err().to_string(), "/dev/null has no header");
        let refused = headers(&["Bearer s3cret".into()]).unwrap_err();
        assert_eq!(format!("{refused:#}"), "invalid --header: a header must have the form NAME: VALUE");
        assert!(!format!("{refused:?}").contains("s3cret"), "{refused:?}");
    }
}
