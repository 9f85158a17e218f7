//! The signals by which people and service managers end a command.

use std::process::ExitCode;

use anyhow::Result;
use tokio::signal::unix::{SignalKind, signal};

/// A shell adds this to the number of the signal that has ended a command.
const SIGNALLED: u8 = 128;

/// Waits as [`ended`] does, and also for the terminal to close. Returns the exit code for that signal.
pub async fn interrupted() -> Result<ExitCode> {
    let hangup = SignalKind::hangup();
    let hung_up = async {
        signal(hangup)?.recv().await;
        anyhow::Ok(hangup.as_raw_value() as u8)
    };
    let number = tokio::select! {
        number = ended() => number,
        // A handler would undo `nohup`.
        number = hung_up, if is_ignored(hangup) == Some(false) => number,
    };
    Ok(ExitCode::from(SIGNALLED + number?))
}

/// The number of the first that comes.
pub async fn ended() -> Result<u8> {
    let (interrupt, terminate) = (SignalKind::interrupt(), SignalKind::terminate());
    let (mut interrupted, mut terminated) = (signal(interrupt)?, signal(terminate)?);
    let by = tokio::select! {
        _ = interrupted.recv() => interrupt,
        _ = terminated.recv() => terminate,
    };
    Ok(by.as_raw_value() as u8)
}

fn is_ignored(kind: SignalKind) -> Option<bool> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"))?;
    Some(u128::from_str_radix(mask.trim(), 16).ok()? & (1 << (kind.as_raw_value() - 1)) != 0)
}
