//! The command line of `d7y get`, with the names that dfget has for the same.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use clap::ValueEnum;
use d7y_chassis::config::ByteSize;
use d7y_proto::local::Header;
use d7y_types::Sha256Digest;
use globset::Glob;

use crate::node_peer::NodePeer;

#[derive(clap::Args, Debug, Clone)]
pub struct Args {
    /// http(s)://HOST/PATH, hf://ORG/NAME[@REVISION][/PATH], or s3://, gs://, abs:// with BUCKET/KEY. A user and a password in it are
    /// sent to that host only
    #[arg(value_name = "URL", required_unless_present = "input_file")]
    url: Option<String>,
    /// Get all that this file lists, `-` for standard input; a line is URL [PATH] [sha256:DIGEST]
    #[arg(short, long, value_name = "FILE", conflicts_with_all = ["url", "recursive"])]
    pub input_file: Option<PathBuf>,
    /// Where to put the file, `-` for standard output; without it, under its own name, here. What is there is replaced once
    /// all has come
    #[arg(short, long, visible_short_alias = 'O', value_name = "FILE")]
    pub output: Option<PathBuf>,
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
    /// The URL is a directory: get all files below it that the origin lists, as nginx and Apache do, into a directory. A
    /// repository or a prefix that ends with / is one without this
    #[arg(short, long, conflicts_with = "digest")]
    pub recursive: bool,
    /// Of many files only these, such as '*.safetensors' or a directory; * also stands for slashes
    #[arg(long, visible_alias = "include-files", value_name = "GLOB", value_parser = glob)]
    pub include: Vec<Glob>,
    /// And none of these
    #[arg(long, value_name = "GLOB", value_parser = glob)]
    pub exclude: Vec<Glob>,
    /// Files that come side by side
    #[arg(short, long, visible_alias = "max-concurrent-requests", default_value_t = 8, value_parser = clap::value_parser!(u8).range(1..=32))]
    pub jobs: u8,
    /// Most bytes per second of each file that this node receives, such as 20MiB
    #[arg(long, value_name = "SIZE", default_value = "0", hide_default_value = true)]
    pub rate: ByteSize,
    /// Behind what of this node's work the file stands
    #[arg(long, value_name = "PRIORITY", default_value = "normal")]
    pub priority: Priority,
    /// Read the origin anew, whatever copies there are
    #[arg(long)]
    pub no_cache: bool,
    /// Fail when the peer cannot help, rather than read the origin from here
    #[arg(long)]
    pub disable_back_to_source: bool,
    /// Give up after this long, with exit code 3; what has come stays with the peer
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    pub timeout: Option<Duration>,
    #[command(flatten)]
    pub peer: NodePeer,
    /// For hf://; without it the one that `hf auth login` has kept
    #[arg(long, env = "HF_TOKEN", hide_env_values = true, value_name = "TOKEN")]
    pub hf_token: Option<String>,
    /// For hf:// without @REVISION: a branch, a tag or a commit
    #[arg(long, default_value = "main", value_name = "REVISION")]
    pub hf_revision: String,
    #[command(flatten)]
    pub storage: Storage,
    /// What dfget does when it is asked to, and this always.
    #[arg(long = "overwrite", alias = "transfer-from-dfdaemon", hide = true, action = clap::ArgAction::Count)]
    _always: u8,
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
    /// Of S3
    #[arg(long = "storage-region")]
    pub region: Option<String>,
    /// Of Azure the account's name
    #[arg(long = "storage-access-key-id", value_name = "ID")]
    pub access_key_id: Option<String>,
    /// Of Azure the account's key
    #[arg(long = "storage-access-key-secret", value_name = "SECRET")]
    pub access_key_secret: Option<String>,
    /// Of S3
    #[arg(long = "storage-session-token", value_name = "TOKEN")]
    pub session_token: Option<String>,
    /// The key file of a Google service account
    #[arg(long = "storage-credential-path", value_name = "FILE")]
    pub credential_path: Option<String>,
}

#[derive(ValueEnum, Clone, Copy, Debug)]
pub enum Priority {
    /// Beside what containers will read soon
    #[value(aliases = ["6"])]
    High,
    /// Behind what containers read, beside preheats
    #[value(aliases = ["0", "4", "5"])]
    Normal,
    /// Behind all that somebody waits for
    #[value(aliases = ["1", "2", "3"])]
    Low,
}

/// One file, as an HTTP server is asked for it.
pub struct Download {
    pub url: String,
    pub headers: Vec<Header>,
    pub digest: Option<Sha256Digest>,
}

impl Args {
    /// Empty beside `--input-file`.
    pub fn url(&self) -> &str {
        self.url.as_deref().unwrap_or_default()
    }
}

pub fn digest(text: &str) -> Result<Sha256Digest, &'static str> {
    text.to_ascii_lowercase().parse().map_err(|_| "a digest is sha256: and 64 hex digits")
}

fn glob(text: &str) -> Result<Glob, globset::Error> {
    Glob::new(text.trim_start_matches("./").trim_end_matches('/'))
}

/// A file, or standard input for `-`.
pub fn read(path: &Path) -> Result<String> {
    let text = if path == Path::new("-") {
        std::io::read_to_string(std::io::stdin())
    } else {
        std::fs::read_to_string(path)
    };
    text.with_context(|| format!("cannot read {}", path.display()))
}

/// As curl takes them. What is wrong with one is said without it: it may be a secret.
pub fn headers(given: &[String]) -> Result<Vec<Header>> {
    let mut lines = Vec::new();
    for text in given {
        let text = match text.strip_prefix('@') {
            None => text.clone(),
            Some(file) => read(Path::new(file))?,
        };
        lines.extend(text.lines().map(header));
    }
    lines.into_iter().collect()
}

fn header(text: &str) -> Result<Header> {
    let (name, value) = text.split_once(':').context("a header is a name, a colon and a value")?;
    Ok(Header { name: name.trim().to_owned(), value: value.trim().to_owned() })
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
        let Header { name, value } = header("X: a:b ").unwrap();
        assert_eq!((name.as_str(), value.as_str()), ("X", "a:b"));
        let refused = headers(&["Bearer s3cret".into()]).unwrap_err();
        assert!(!format!("{refused:?}").contains("s3cret"), "{refused:?}");
    }
}
