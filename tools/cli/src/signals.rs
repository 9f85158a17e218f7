//! The signals by which people and service managers end a command.

use anyhow::Result;
use tokio::signal::unix::{SignalKind, signal};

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
