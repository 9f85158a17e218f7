//! Answers a follower whose readers need pieces of a new file before their turn.

use std::sync::Arc;
use std::time::Duration;

use d7y_peer_core::policy::EARLY_GROUP_PIECES;
use d7y_store::{FrameLocation, Place};
use d7y_transfer::{Feeder, Open, Opening};
use tokio::sync::watch;
use tokio::time::Instant;

use super::follower::region;
use crate::access::pass::Pass;
use crate::config::EngineParts;
use crate::failure::{declined, stopping};
use crate::progress::early::{Layout, Signed};
use crate::progress::{Progress, WORKING_EVERY};

/// The time that the asker has to take the pieces. The last message would overtake them.
const TAKE_TIMEOUT: Duration = Duration::from_secs(60);

pub struct EarlyRequest<'a> {
    pub asker: Arc<str>,
    pub pass: Pass,
    pub parts: &'a EngineParts,
    pub send: &'a Feeder,
}

impl EarlyRequest<'_> {
    /// Sends each requested piece with a signature of its own, and returns the last message.
    pub async fn answer(mut self, open: &Open, mut progress: watch::Receiver<Progress>) -> Opening {
        for number in open.from..open.from.saturating_add(open.early.min(EARLY_GROUP_PIECES)) {
            let (Signed { chunk, signature }, location) = match self.find(number, &mut progress).await {
                Ok(found) => found,
                Err(refusal) => return refusal,
            };
            let piece = Opening::Staged { number, record: chunk.encode(), frame: region(location) };
            // An asker that has gone is noticed at the next wait.
            let _ = self.send.send(piece).await;
            let _ = self.send.send(Opening::Signature { pieces: number, signature }).await;
        }
        let _ = tokio::time::timeout(TAKE_TIMEOUT, self.send.closed()).await;
        declined("all requested pieces were sent")
    }

    async fn find(
        &mut self,
        number: u32,
        progress: &mut watch::Receiver<Progress>,
    ) -> Result<(Signed, FrameLocation), Opening> {
        let too_early = || declined("this peer cannot send the piece before its turn");
        let mut every = tokio::time::interval_at(Instant::now() + WORKING_EVERY, WORKING_EVERY);
        loop {
            let now = progress.borrow_and_update().clone();
            if now.outcome.is_some() || now.chain.iter().any(|peer| **peer == *self.asker) {
                return Err(too_early());
            }
            let provenance = now.provenance.as_ref().filter(|_| now.staged_chunks > 0);
            let may_have = self.pass.check_staged(provenance, progress, self.send).await?;
            let early = match &now.early {
                _ if !may_have => None,
                Some(early) => Some(early),
                None if now.staged_chunks == 0 => None,
                None => return Err(too_early()),
            };
            if let Some(staged) = early.and_then(|early| self.staged(&now, early.layout(), number)) {
                return staged.ok_or_else(too_early);
            }
            let fetched = async { Some(early?.piece_at(early?.layout().range(number).offset).await) };
            tokio::select! {
                biased;
                Some(fetched) = fetched => if fetched.is_some() || early.is_some_and(|it| it.has_failed()) {
                    return fetched.ok_or_else(too_early);
                },
                _ = every.tick() => self.send.send(Opening::Working).await.map_err(|_| too_early())?,
                changed = progress.changed() => changed.map_err(|_| stopping())?,
                () = self.send.closed() => return Err(too_early()),
            }
        }
    }

    /// `None` until the piece is staged and proven. The inner value is `None` if this peer may not sign it.
    fn staged(&self, now: &Progress, layout: Layout, number: u32) -> Option<Option<(Signed, FrameLocation)>> {
        let (staging, offset) = (now.staging.as_ref()?, layout.range(number).offset);
        let ((_, chunk, location), trust) = (staging.proven_at(offset)?, &self.parts.trust);
        // A key that others trust must not vouch for what this peer has accepted from any member.
        let may_sign = (now.reads_origin()
            || !trust.accepts_files_of_anybody()
            || (!self.parts.config.seed && trust.has_own_key()))
            && chunk.device_range().offset == offset
            && !matches!(location.place, Place::Nowhere);
        let sign = || trust.sign_pieces(staging.reference().task(), &layout.statement(number, &chunk));
        Some(may_sign.then(|| (Signed { chunk, signature: sign() }, location)))
    }
}
