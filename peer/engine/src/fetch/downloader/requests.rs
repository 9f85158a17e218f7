//! Single requests to other peers about a task whose index is known.

use std::sync::Arc;

use bytes::Bytes;
use d7y_peer_core::policy::{PARENT_GREETS, SILENT_PARENT};
use d7y_store::StoredTask;
use d7y_transfer::{ClientError, Grant, Open, OpenStream, Opened};
use d7y_types::Content;

use super::Downloader;
use crate::failure::{OpenFailure, internal, unavailable, unreachable};
use crate::origin::key::KeyKind;

/// The reason why a peer that was asked does not go back to source for a layer.
#[derive(Debug, thiserror::Error)]
pub enum NoConsent {
    #[error("{0}")]
    Refused(String),
    /// It was not reached, or gave no answer.
    #[error("the peer does not answer")]
    Unanswered(#[from] ClientError),
}

impl Downloader {
    /// Asks a peer to read a layer again of which no peer holds what this one wants, this chunk first. Ok when it sees to it.
    pub(crate) async fn request_read(
        &self,
        at: &str,
        content: &Content,
        first: Option<u32>,
        grant: Option<Grant>,
    ) -> Result<(), NoConsent> {
        let open = Open {
            grant,
            for_pod: self.context.reads.names.is_for_pod(content),
            ..Open::back_to_source(content, first)
        };
        let stream = OpenStream::connect(at, &self.context.parts.identity, &open, PARENT_GREETS);
        match stream.await?.next(SILENT_PARENT).await? {
            Opened::Failed { message, .. } => Err(NoConsent::Refused(message)),
            _ => Ok(()),
        }
    }

    /// The unverified index of a layer that this node does not open. Only a seed that has the layer is asked, because any other would
    /// download it.
    pub(crate) async fn index_at_seed(&self, layer: &Content) -> Option<Bytes> {
        let told = self.context.parts.cluster.holders(layer.task()).await?;
        let mut holders = told.whereabouts?.holders;
        holders.retain(|holder| holder.is_whole);
        let seed = told.seeds.iter().find(|seed| holders.iter().any(|it| it.peer_id == seed.peer_id))?;
        self.request_index(&seed.address, layer, KeyKind::of(layer)[0]).await.ok()
    }

    async fn request_index(&self, from: &str, content: &Content, key: KeyKind) -> Result<Bytes, OpenFailure> {
        let (open, identity) = (Open::new(content), &self.context.parts.identity);
        let ask = async |key| {
            let stream = OpenStream::connect_with(from, identity, &open, key, PARENT_GREETS);
            stream.await.map_err(unreachable)?.next(SILENT_PARENT).await.map_err(unreachable)
        };
        let answer = match ask(None).await? {
            Opened::TicketWanted => ask(Some(self.access.key_by(content, key).await?)).await?,
            answer => answer,
        };
        match answer {
            Opened::Index(signed) => Ok(signed),
            Opened::Failed { code, message } => Err(OpenFailure::new(code, message)),
            _ => Err(unavailable("the requested peer does not have the layer or file yet")),
        }
    }

    /// Takes the index of a layer that is here from a peer that has the same chunks, in place of one that the disk has
    /// damaged.
    pub(super) async fn receive_index(&self, from: &str, task: &Arc<StoredTask>) -> Result<(), OpenFailure> {
        let signed = self.request_index(from, task.reference(), KeyKind::MiddleAndEnd).await?;
        let room = self.decoding.room_for(&signed).await;
        let (this, task) = (self.context.reads.clone(), task.clone());
        let repair = move || {
            this.trust.open(task.reference(), &signed, &room).map_err(internal)?;
            this.store.repair_index(&task, &signed).map_err(internal)
        };
        tokio::task::spawn_blocking(repair).await.map_err(internal)?
    }
}
