//! Reads ranges from the node's peer.

use anyhow::Result;
use d7y_proto::local::{self, ReadFile};

use super::{Files, Got, Mute, NotYet};

impl Files {
    pub(super) async fn of_peer(&self, ask: ReadFile) -> Result<Got> {
        if self.liveness.is_mute() {
            return Err(Mute.into());
        }
        let before = self.liveness.contact();
        match self.peer.read_file(ask, self.patience).await {
            Ok((_, Some(file))) => Ok(Got::In(file.into())),
            Ok((local::FileBytes { bytes }, _)) if !bytes.is_empty() => Ok(Got::Bytes(bytes)),
            Ok(_) => Err(NotYet.into()),
            Err(error) => Err(self.liveness.note_failure(error, before)),
        }
    }
}
