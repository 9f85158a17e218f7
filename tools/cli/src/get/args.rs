//! The command line of `d7y get`, with the names that dfget has for the same.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use clap::{FromArgMatches, ValueEnum};
use d7y_chassis::config::ByteSize;

use super::checksum::Checksum;
use super::dfget::DfgetFlags;
use crate::node_peer::NodePeer;
use crate::source::args::Choice;

#[derive(clap::Args, Debug, Clone)]
#[command(version, args_override_self = true)]
pub struct Args {
    /// http(s)://HOST/PATH, hf:// or ms:// with ORG/NAME[@REVISION][/PATH], oci://REFERENCE, s3://, gs://, abs://, oss://, obs://, cos:// with
    /// BUCKET/KEY, hdfs://, ftp://, ftps://, ftpes:// or sftp:// with HOST/PATH, or file:///PATH. A user and a password in it are sent to that host only
    #[arg(value_name = "URL", required_unless_present = "input_file")]
    url: Option<String>,
    /// Get all that this file lists, `-` for standard input; a line is URL [PATH] [sha256:DIGEST] [# COMMENT]
    #[arg(short, long, value_name = "FILE", conflicts_with_all = ["url", "recursive"])]
    pub input_file: Option<PathBuf>,
    /// Where to put the file, `-` for standard output; without it, under its own name, here. What is there is replaced once
    /// all has come
    #[arg(short, long, visible_short_alias = 'O', value_name = "FILE")]
    pub output: Option<PathBuf>,
    /// Files that come side by side, 32 at most
    #[arg(short, long, visible_alias = "max-concurrent-requests", default_value_t = 8, value_parser = clap::value_parser!(u16).range(1..))]
    pub jobs: u16,
    /// Get nothing of a directory that has more files than this
    #[arg(long, value_name = "COUNT")]
    pub max_files: Option<usize>,
    /// Most bytes per second of each file that this node receives, such as 20MiB
    #[arg(long, value_name = "SIZE", default_value = "0", hide_default_value = true)]
    pub rate: ByteSize,
    /// Behind what of this node's work the file stands
    #[arg(short, long, value_name = "PRIORITY", default_value = "normal")]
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
    /// Have the bytes sent over the peer's socket: for one that is forwarded from another machine or into a sandbox
    #[arg(long, visible_alias = "transfer-from-dfdaemon")]
    pub transfer_from_peer: bool,
    /// The sum of one file, checked before it takes its place: sha512:<128 hex digits> or crc32:<decimal>
    #[arg(long, value_name = "SUM")]
    pub checksum: Option<Checksum>,
    /// Show no bars
    #[arg(long)]
    pub no_progress: bool,
    #[command(flatten)]
    pub dfget: DfgetFlags,
    #[command(flatten)]
    pub choice: Choice,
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

impl Args {
    /// As `d7y get URL -o DIRECTORY`.
    pub fn of(url: &str, directory: &Path, peer: &NodePeer) -> Result<Self> {
        let command = <Self as clap::Args>::augment_args(clap::Command::new("get"));
        let mut args = Self::from_arg_matches(&command.try_get_matches_from(["get", url])?)?;
        (args.output, args.choice.peer) = (Some(directory.to_owned()), peer.clone());
        Ok(args)
    }

    /// Empty beside `--input-file`.
    pub fn url(&self) -> &str {
        self.url.as_deref().unwrap_or_default()
    }
}
