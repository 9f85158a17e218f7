//! The flags of Dragonfly's dfget that `d7y get` would not have otherwise.

use std::path::{Path, PathBuf};

/// The socket of Dragonfly's daemon, which speaks another protocol.
const DFDAEMON_SOCKET: &str = "dfdaemon.sock";

// Flags that are taken so that scripts run as they are.
#[derive(clap::Args, Debug, Clone)]
pub struct DfgetFlags {
    /// The peer's socket, in place of the one that its configuration names
    #[arg(short = 'e', long = "endpoint", value_name = "SOCKET")]
    socket: Option<PathBuf>,
    /// Always done.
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
        let no_log = "this command has no log; the peer's has what becomes of a file";
        let flags = [
            (
                self.force_hard_link,
                "--force-hard-link",
                "a file is a copy, or shares its blocks where the file system can",
            ),
            (
                self.content_for_calculating_task_id.is_some(),
                "--content-for-calculating-task-id",
                "URLs share one copy by --digest or --filter-query",
            ),
            (self.piece_length.is_some(), "--piece-length", "a file's length says how long its pieces are"),
            (self.log_level.is_some(), "--log-level", no_log),
            (self.console, "--console", no_log),
            (
                self.socket.is_some() && self.socket().is_none(),
                "--endpoint",
                "that is the socket of Dragonfly's daemon, and the peer is asked at its own",
            ),
        ];
        for (_, flag, why) in flags.into_iter().filter(|(is_given, ..)| *is_given) {
            eprintln!("d7y: {flag} is ignored: {why}");
        }
    }
}
