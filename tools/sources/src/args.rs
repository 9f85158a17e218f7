//! The options that select files and open their origin, and the parsers of their values.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use d7y_origin::{FileAccess, OriginConfig};
use d7y_proto::local::Header;
use d7y_types::Sha256Digest;
use globset::Glob;
use http::{HeaderName, HeaderValue};

use super::checksums::Checksums;
use super::typed;

pub const STORAGE_HEADING: &str = "Object stores (set AWS_*, GOOGLE_* or AZURE_* in the environment to keep secrets out of the process list)";

/// The files that are meant, and the means to open their origin.
#[derive(Clone)]
pub struct Choice {
    pub digest: Option<Sha256Digest>,
    pub checksums: Option<PathBuf>,
    pub filter_query: Vec<String>,
    pub tag: String,
    pub application: String,
    pub recursive: bool,
    pub include: Vec<Glob>,
    pub exclude: Vec<Glob>,
    pub purpose: Purpose,
    /// The commit or digest that takes the place of the URL's revision or tag.
    pub pinned: Option<String>,
    pub hugging_face: HubAccess,
    /// About settings of `hf` that are not followed. They are shown when an `hf://` URL is opened.
    pub hf_warnings: Vec<String>,
    pub modelscope: HubAccess,
    pub opencsg: HubAccess,
    pub hdfs: Hdfs,
    pub storage: Storage,
    pub origin: OriginConfig,
    pub peer_socket: PathBuf,
    pub proof_lifetime: Duration,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Purpose {
    #[default]
    Download,
    /// A pod's author has named the files.
    Volume,
    Preheat,
}

#[derive(Clone)]
pub struct HubAccess {
    pub endpoint: String,
    pub token: Option<String>,
    /// For an error: where the token came from and how to renew it, or why there is none.
    pub token_advice: String,
    /// For a URL that names none.
    pub revision: String,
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

// These flags override the environment.
#[derive(clap::Args, Debug, Clone)]
#[command(next_help_heading = STORAGE_HEADING)]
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
    pub fn checksums(&self) -> Result<Option<Checksums>> {
        self.checksums.as_deref().map(Checksums::read).transpose()
    }
}

impl From<&Choice> for OriginConfig {
    fn from(choice: &Choice) -> Self {
        choice.origin.clone()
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
        .filter(|(name, value)| {
            name.parse::<HeaderName>().is_ok() && HeaderValue::from_bytes(value.as_bytes()).is_ok()
        })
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
