//! Holds the read that completes a program's view of a file until the file has matched its digest.
//!
//! A sha256 covers only the whole file, so earlier reads cannot wait for it. A program that reads all of a corrupt file still gets an error.

use std::time::Instant;

use anyhow::Result;
use d7y_peer_client::ClientError;
use d7y_peer_core::policy::MOUNTED_READ_DEADLINE;
use d7y_proto::local::{ReadFile, Reason};
use d7y_types::ByteRange;
use tokio::time::sleep;

use super::liveness::Late;
use super::{Files, Mounted, NotYet, RETRY_EVERY};

impl Files {
    /// Fails if the file does not match its digest. If the peer cannot tell, the read is answered unverified, as curl would.
    pub(super) async fn wait_for_digest(&self, file: &Mounted, range: ByteRange) -> Result<()> {
        let mut heard = Instant::now();
        while heard.elapsed() < MOUNTED_READ_DEADLINE {
            let download = self.locate(file).await?.located.download();
            let wanted = Some(self.wanted(file, &download));
            let (offset, length) = (range.offset, range.length);
            let ask = ReadFile {
                wanted,
                offset,
                length,
                waits_far_ahead: true,
                waits_for_digest: true,
                is_saved: false,
            };
            let Err(error) = self.of_peer(ask).await else { break };
            match error.downcast_ref() {
                Some(ClientError::Refused { reason: Reason::Misnamed | Reason::BadReply, .. }) => {
                    file.state.send_modify(|state| state.is_doubted = true);
                    return Err(error);
                }
                Some(ClientError::Refused { reason: Reason::Deadline, .. }) => sleep(RETRY_EVERY).await,
                _ if error.is::<NotYet>() => heard = Instant::now(),
                _ if error.is::<Late>() && heard.elapsed() < MOUNTED_READ_DEADLINE => {}
                _ => {
                    self.say(file, &file.said[0], &format!("is not checked against its digest: {error:#}"));
                    break;
                }
            }
        }
        Ok(())
    }
}
