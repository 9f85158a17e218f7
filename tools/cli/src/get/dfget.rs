//! The flags of Dragonfly's dfget that `d7y get` would not have otherwise.

use std::path::{Path, PathBuf};

/// The socket of Dragonfly's daemon, which speaks another protocol.
const DFDAEMON_SOCKET: &str = "dfdaemon.sock";

// Flags that are taken so that scripts run as they are.
#[derive(clap::Args, Debug, Clone)]
pub struct DfgetFlags {
    /// The peer's socket. Default: the one in the peer's configuration
    #[arg(short = 'e', long = "endpoint", value_name = "SOCKET")]
    socket: Option<PathBuf>,
    /// Has no effect: an existing file never prevents a download.
    #[arg(long = "overwrite", hide = true)]
    _overwrite: bool,
    #[arg(long, hide = true)]
    force_hard_link: bool,
    #[arg(long, hide = true)]
    content_for_calculating_task_id: Option<String>,
    #[arg(long, hide = true)]
    piece_length: Option<String>,
    #[arg(short, long, hide = true)]
    log_level: Option<String>,
    #[arg(long, hide = true)]
    console: bool,
}

impl DfgetFlags {
    pub fn socket(&self) -> Option<&Path> {
        self.socket.as_deref().filter(|socket| !socket.ends_with(DFDAEMON_SOCKET))
    }

    pub fn say_what_is_ignored(&self) {
        let no_log = "this command writes no log; see the peer's log";
        let flags = [
            (
                self.force_hard_link,
                "--force-hard-link",
                "the file is copied, or cloned if the file system supports that",
            ),
            (
                self.content_for_calculating_task_id.is_some(),
                "--content-for-calculating-task-id",
                "use --digest or --filter-query to share one copy between URLs",
            ),
            (
                self.piece_length.is_some(),
                "--piece-length",
                "the piece length is derived from the file's size",
            ),
            (self.log_level.is_some(), "--log-level", no_log),
            (self.console, "--console", no_log),
            (
                self.socket.is_some() && self.socket().is_none(),
                "--endpoint",
                "it names the socket of Dragonfly's daemon; d7y uses the peer's socket",
            ),
        ];
        for (_, flag, why) in flags.into_iter().filter(|(is_given, ..)| *is_given) {
            eprintln!("d7y: {flag} is ignored: {why}");
        }
    }
}
