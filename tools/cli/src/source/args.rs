//! The flags that say which files are meant, and how their origin is opened.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use d7y_origin::FileAccess;
use d7y_proto::local::Header;
use d7y_types::Sha256Digest;
use globset::Glob;
use http::{HeaderName, HeaderValue};

use super::checksums::Checksums;
use super::hub::HubFlags;
use super::typed;
use crate::node_peer::NodePeer;

#[derive(clap::Args, Debug, Clone)]
pub struct Choice {
    /// What the file must hash to: sha256:<64 hex digits>. Whoever asks for the same digest shares one copy, whatever the URL
    #[arg(long, value_name = "DIGEST", value_parser = digest)]
    pub digest: Option<Sha256Digest>,
    /// The same for each file, as sha256sum writes it; a file that has no line there is refused
    #[arg(long, value_name = "FILE", conflicts_with = "digest")]
    pub checksums: Option<PathBuf>,
    /// Sent to the file's own host with each request, such as 'Accept: text/plain'. Whoever lists processes sees it: put a secret
    /// into a file, a header in each line, and give @FILE, or @- for standard input
    #[arg(short = 'H', long, value_name = "NAME: VALUE")]
    pub header: Vec<String>,
    /// Query parameters that say nothing of the content, such as signatures: URLs that differ in them share one copy
    #[arg(long, visible_alias = "filtered-query-param", value_name = "NAME", value_delimiter = ',')]
    pub filter_query: Vec<String>,
    /// Keeps copies apart that would otherwise be shared
    #[arg(long, default_value = "", hide_default_value = true)]
    pub tag: String,
    /// The same, for who sorts by application
    #[arg(long, default_value = "", hide_default_value = true)]
    pub application: String,
    /// The URL is a directory: all files below it that the origin lists, as nginx and Apache do. A
    /// repository or a prefix that ends with / is one without this
    #[arg(short, long, conflicts_with = "digest")]
    pub recursive: bool,
    /// Of many files only these, such as '*.safetensors' or a directory; * also stands for slashes
    #[arg(short = 'I', long, visible_alias = "include-files", value_name = "GLOB", value_parser = glob)]
    pub include: Vec<Glob>,
    /// And none of these
    #[arg(long, value_name = "GLOB", value_parser = glob)]
    pub exclude: Vec<Glob>,
    #[command(flatten)]
    pub peer: NodePeer,
    #[command(flatten)]
    pub hubs: HubFlags,
    /// For hf://; without it the one that `hf auth login` has kept
    #[arg(long, env = "HF_TOKEN", hide_env_values = true, value_name = "TOKEN")]
    pub hf_token: Option<String>,
    /// For hf:// without @REVISION: a branch, a tag or a commit
    #[arg(long, default_value = "main", value_name = "REVISION")]
    pub hf_revision: String,
    #[command(flatten)]
    pub hdfs: Hdfs,
    #[command(flatten)]
    pub storage: Storage,
}

#[derive(clap::Args, Debug, Clone)]
pub struct Hdfs {
    /// For hdfs:// without Kerberos: the user as whom the file is read
    #[arg(long, env = "HADOOP_USER_NAME", value_name = "NAME")]
    pub hdfs_user: Option<String>,
    /// For hdfs:// with Kerberos: the urlString that GETDELEGATIONTOKEN answers. It goes to this node's peer and to no other
    #[arg(long, env = "HDFS_DELEGATION_TOKEN", hide_env_values = true, value_name = "TOKEN")]
    pub hdfs_delegation_token: Option<String>,
}

// Before what the environment says.
#[derive(clap::Args, Debug, Clone)]
#[command(
    next_help_heading = "Object stores (AWS_*, GOOGLE_* and AZURE_* in the environment keep secrets out of the list of processes)"
)]
pub struct Storage {
    /// Of a store other than the cloud's own, such as http://minio.example:9000
    #[arg(long = "storage-endpoint", value_name = "URL")]
    pub endpoint: Option<String>,
    /// Of S3, OSS, OBS and COS
    #[arg(long = "storage-region")]
    pub region: Option<String>,
    /// Of Azure the account's name
    #[arg(long = "storage-access-key-id", value_name = "ID")]
    pub access_key_id: Option<String>,
    /// Of Azure the account's key
    #[arg(long = "storage-access-key-secret", value_name = "SECRET")]
    pub access_key_secret: Option<String>,
    /// Of S3, OSS, OBS and COS
    #[arg(long = "storage-session-token", visible_alias = "storage-security-token", value_name = "TOKEN")]
    pub session_token: Option<String>,
    /// The key file of a Google service account
    #[arg(long = "storage-credential-path", value_name = "FILE")]
    pub credential_path: Option<String>,
    /// A flag of dfget that says nothing about reading.
    #[arg(long = "storage-predefined-acl", hide = true)]
    _acl: Option<String>,
}

impl Choice {
    pub fn checksums(&self) -> Result<Option<Checksums>> {
        self.checksums.as_deref().map(|path| Checksums::parse(&typed::read(path)?)).transpose()
    }
}

pub fn digest(text: &str) -> Result<Sha256Digest, &'static str> {
    text.to_ascii_lowercase().parse().map_err(|_| "a digest is sha256: and 64 hex digits")
}

fn glob(text: &str) -> Result<Glob, globset::Error> {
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
        })?;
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
        .context("a header is a name, a colon and a value")?;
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
        assert!(!format!("{refused:?}").contains("s3cret"), "{refused:?}");
    }
}
