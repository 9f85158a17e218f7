//! Reads ranges from the node's peer, and remembers for a while that it has not answered.

use std::time::Instant;

use anyhow::Result;
use d7y_peer_client::{ClientError, LinkState};
use d7y_peer_core::policy::DELIVERY_FAULT_STANDS;
use d7y_proto::local::{self, ReadFile};

use super::{Files, Got, Mute, NotYet};

impl Files {
    pub(super) fn is_mute(&self) -> bool {
        self.mute.lock().is_some_and(|(on, since)| {
            on == *self.peer.link().borrow()
                && (on == LinkState::Down || since.elapsed() < DELIVERY_FAULT_STANDS)
        })
    }

    pub(super) fn note_silence(&self, error: &ClientError, before: LinkState) {
        if !matches!(error, ClientError::Refused { .. }) {
            // A peer that was restarted meanwhile has not had its time.
            *self.mute.lock() = Some((*self.peer.link().borrow(), Instant::now()))
                .filter(|(now, _)| [before, LinkState::Down].contains(now));
        }
    }

    pub(super) async fn of_peer(&self, ask: ReadFile) -> Result<Got> {
        if self.is_mute() {
            return Err(Mute.into());
        }
        let before = *self.peer.link().borrow();
        match self.peer.read_file(ask, self.patience).await {
            Ok((_, Some(file))) => Ok(Got::In(file.into())),
            Ok((local::FileBytes { bytes }, _)) if !bytes.is_empty() => Ok(Got::Bytes(bytes)),
            Ok(_) => Err(NotYet.into()),
            Err(error) => {
                self.note_silence(&error, before);
                Err(error.into())
            }
        }
    }
}
