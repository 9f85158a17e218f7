//! The command line of `d7y get`, with the names that dfget has for the same.

use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{FromArgMatches, ValueEnum};
use d7y_chassis::config::ByteSize;
use d7y_command::files::Choice;
use d7y_proto::local::{self, GetFile};

use super::checksum::Checksum;
use super::dfget::DfgetFlags;
use super::output::Target;
use crate::node_peer::NodePeer;
use crate::source::{Source, full_name, origin};

#[derive(clap::Args, Debug, Clone)]
#[command(version, args_override_self = true)]
pub struct Args {
    /// http(s)://HOST/PATH, hf:// or ms:// with ORG/NAME[@REVISION][/PATH], oci://REFERENCE, s3://, gs://, abs://, oss://,
    /// obs://, cos:// with BUCKET/KEY, hdfs://, ftp://, ftps://, ftpes:// or sftp:// with HOST/PATH, or file:///PATH. A user
    /// and password in the URL are sent only to that host
    #[arg(value_name = "URL", required_unless_present = "input_file")]
    url: Option<String>,
    /// Download every URL in this file, or `-` for standard input. Each line is URL [PATH] [sha256:DIGEST] [# COMMENT]
    #[arg(short, long, value_name = "FILE", conflicts_with_all = ["url", "recursive"])]
    pub input_file: Option<PathBuf>,
    /// Output file or directory, or `-` for standard output. Default: the URL's last name. An existing file is replaced when the
    /// download is complete
    #[arg(short, long, visible_short_alias = 'O', value_name = "PATH")]
    output: Option<PathBuf>,
    /// Output directory, as for `hf download`
    #[arg(long, value_name = "DIRECTORY", conflicts_with = "output")]
    local_dir: Option<PathBuf>,
    /// List the files and their sizes, and download nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Number of files to download in parallel, at most 32
    #[arg(short, long, visible_alias = "max-concurrent-requests", default_value_t = 8, value_parser = clap::value_parser!(u16).range(1..))]
    pub jobs: u16,
    /// Fail without downloading if the directory has more files than this
    #[arg(long, value_name = "COUNT")]
    pub max_files: Option<usize>,
    /// Download limit for each file on this node in bytes per second, such as 20MiB
    #[arg(long, value_name = "SIZE", default_value = "0", hide_default_value = true)]
    pub rate: ByteSize,
    /// Priority on this node: high is that of prefetching for containers, normal that of preheats, and low is below every waiting client
    #[arg(short, long, value_name = "PRIORITY", default_value = "normal")]
    pub priority: Priority,
    /// Download from the origin again, even if the file is cached or the output is already complete
    #[arg(long)]
    pub no_cache: bool,
    /// Fail if the peer cannot provide the file, instead of downloading directly from the origin
    #[arg(long)]
    pub disable_back_to_source: bool,
    /// Time limit; the exit code is 3 if it is exceeded. Run the command again to resume
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    pub timeout: Option<Duration>,
    /// Receive the data over the peer's socket. Use this if the socket is forwarded from another machine or into a sandbox
    #[arg(long, visible_alias = "transfer-from-dfdaemon")]
    pub transfer_from_peer: bool,
    /// Checksum of a single file, verified before the output is replaced: sha512:<128 hex digits> or crc32:<decimal>
    #[arg(long, value_name = "SUM")]
    pub checksum: Option<Checksum>,
    /// Hide the progress bars
    #[arg(long)]
    pub no_progress: bool,
    #[command(flatten)]
    pub dfget: DfgetFlags,
    #[command(flatten)]
    pub choice: Choice,
}

#[derive(ValueEnum, Clone, Copy, Debug)]
pub enum Priority {
    #[value(aliases = ["6"])]
    High = local::Priority::High as isize,
    #[value(aliases = ["0", "4", "5"])]
    Normal = local::Priority::Normal as isize,
    #[value(aliases = ["1", "2", "3"])]
    Low = local::Priority::Low as isize,
}

/// Adds a tip to the error for a word after the URL, where `hf download` takes file names.
pub fn with_tip(mut error: clap::Error) -> clap::Error {
    let word = error.get(ContextKind::InvalidArg).map(ToString::to_string).unwrap_or_default();
    if error.kind() == ErrorKind::UnknownArgument && !word.starts_with('-') {
        let tip = format!(
            "give one URL; to select files of a model or a directory, use --include '{word}' for each"
        );
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}

impl Args {
    /// As `d7y get URL -o DIRECTORY`.
    pub fn of(url: &str, directory: &Path, peer: &NodePeer) -> Result<Self> {
        let command = <Self as clap::Args>::augment_args(clap::Command::new("get"));
        let mut args = Self::from_arg_matches(&command.try_get_matches_from(["get", url])?)?;
        (args.output, args.choice.peer) = (Some(directory.to_owned()), peer.clone());
        Ok(args)
    }

    /// Adds the organisation to a URL such as `hf://gpt2` or `hf://gpt2@main/config.json`.
    pub async fn with_owner(&self) -> Result<Self> {
        let named = self.url().strip_prefix("hf://").unwrap_or_default();
        let model = named.split('@').next().unwrap_or_default().trim_end_matches('/');
        if model.is_empty() || model.contains('/') {
            return Ok(self.clone());
        }
        let (_, choice) = self.resolve()?;
        let name = full_name(model, &choice, origin(&choice)?.forwarder()?).await?;
        Ok(Self { url: Some(format!("hf://{name}{}", &named[model.len()..])), ..self.clone() })
    }

    /// The peer's configuration, and the options for the source.
    pub fn resolve(&self) -> Result<(d7y_peer::Config, crate::source::args::Choice)> {
        let mut config = self.choice.peer.config_for_downloads()?;
        if let Some(socket) = self.dfget.socket() {
            config.local.socket = socket.to_owned();
        }
        let choice = self.choice.resolve(&config);
        Ok((config, choice))
    }

    /// A path that ends with a slash is a directory. `--local-dir` keeps the directories of a repository.
    pub fn output(&self, source: &Source) -> Option<PathBuf> {
        let Some(top) = &self.local_dir else { return self.output.clone() };
        let Source::Hub(repository) = source else { return Some(top.join("")) };
        let path = Path::new(repository.path());
        let is_file = repository.file().is_some() && !self.choice.recursive;
        Some(top.join(path.parent().filter(|_| is_file).unwrap_or(path)).join(""))
    }

    /// The request for a file, with the options of this command.
    pub fn request(&self, file: GetFile, target: &Target) -> GetFile {
        GetFile {
            fresh: self.no_cache,
            rate: self.rate.as_u64(),
            priority: self.priority as i32,
            // The peer reads a public file without the caller's headers, which may have a quota of their own.
            reports_rate_limit: file.headers.is_empty(),
            ahead: !self.transfer_from_peer && !target.is_stream(),
            send_from: self.transfer_from_peer.then_some(0),
            ..file
        }
    }

    /// True if progress bars would mix with the file.
    pub fn writes_to_terminal(&self) -> bool {
        self.output.as_deref() == Some(Path::new("-")) && std::io::stdout().is_terminal()
    }

    /// Empty beside `--input-file`.
    pub fn url(&self) -> &str {
        self.url.as_deref().unwrap_or_default()
    }
}
