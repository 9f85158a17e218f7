//! Reads ranges from the node's peer.

use anyhow::Result;
use d7y_proto::local::{self, ReadFile};
use tokio::time::sleep;

use super::liveness::Late;
use super::{Files, Got, Mute, NotYet, RETRY_EVERY};

impl Files {
    pub(super) async fn of_peer(&self, ask: ReadFile) -> Result<Got> {
        if self.liveness.is_mute() {
            return Err(Mute.into());
        }
        let before = self.liveness.contact();
        match self.peer.read_file(ask, self.read_timeout).await {
            Ok((_, Some(file))) => Ok(Got::In(file.into())),
            Ok((local::FileBytes { bytes }, _)) if !bytes.is_empty() => Ok(Got::Bytes(bytes)),
            Ok(_) => Err(NotYet.into()),
            Err(error) => Err(self.liveness.note_failure(error, before)),
        }
    }

    /// Runs beside a slow read from the origin. The peer cancels a download for which no client waits, and that may have the only
    /// response that the origin gives.
    pub(super) async fn wait_at_peer(&self, ask: ReadFile) -> Option<Got> {
        loop {
            sleep(RETRY_EVERY).await;
            match self.of_peer(ReadFile { waits_far_ahead: true, ..ask.clone() }).await {
                Err(error) if error.is::<NotYet>() || error.is::<Late>() => {}
                got => return got.ok(),
            }
        }
    }
}
