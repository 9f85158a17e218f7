//! Answers a peer whose readers want pieces that no peer has.

use std::sync::Arc;

use d7y_store::StoredTask;
use d7y_transfer::{Feeder, Opening};
use tokio::sync::watch;

use crate::failure::{declined, failed};
use crate::fetch::downloader::Downloader;
use crate::progress::{self, Progress};

/// Another peer's request that this one reads the origin again.
#[derive(Clone)]
pub struct OriginRequest {
    pub asker: Arc<str>,
    /// The piece that its readers wait for.
    pub first: Option<u32>,
}

impl OriginRequest {
    pub async fn answer(self, downloader: &Downloader, task: Arc<StoredTask>) -> Opening {
        let consent = downloader.asked_to_read(task, self.asker, self.first).await;
        consent.map_or_else(failed, |()| Opening::Working)
    }

    /// The asker hears once that this peer is at work and follows nothing: it has the index. The task may come here without
    /// pieces, from a peer that has no more of it than the asker.
    pub async fn answer_once_open(
        self,
        downloader: &Downloader,
        mut progress: watch::Receiver<Progress>,
        send: &Feeder,
    ) -> Opening {
        let ended = async {
            let has_news = |now: &Progress| now.signs > 0 || now.outcome.is_some();
            let is_working = progress.wait_for(has_news).await.is_ok_and(|now| now.outcome.is_none());
            if is_working {
                // The task is seen to whether or not the asker is still there.
                let _ = send.send(Opening::Working).await;
            }
            progress::outcome(progress).await
        };
        let outcome = tokio::select! {
            biased;
            outcome = ended => outcome,
            () = send.closed() => return declined("the requesting peer disconnected"),
        };
        match outcome {
            Ok(ready) => self.answer(downloader, ready).await,
            Err(failure) => failed(failure),
        }
    }
}
