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
        let say = |flag: &str, why: &str| eprintln!("d7y: {flag} is ignored: {why}");
        let no_log = "this command writes no log; see the peer's log";
        if self.force_hard_link {
            say("--force-hard-link", "the file is copied, or cloned if the file system supports that");
        }
        if self.content_for_calculating_task_id.is_some() {
            let why = "use --digest or --filter-query to share one copy between URLs";
            say("--content-for-calculating-task-id", why);
        }
        if self.piece_length.is_some() {
            say("--piece-length", "the piece length is derived from the file's size");
        }
        if self.log_level.is_some() {
            say("--log-level", no_log);
        }
        if self.console {
            say("--console", no_log);
        }
        if self.socket.is_some() && self.socket().is_none() {
            say("--endpoint", "it names the socket of Dragonfly's daemon; d7y uses the peer's socket");
        }
    }
}
