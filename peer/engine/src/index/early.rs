//! A parent as the source of a file's early pieces.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use d7y_identity::Identity;
use d7y_image::Chunk;
use d7y_peer_core::Parent;
use d7y_peer_core::policy::{PARENT_GREETS, SILENT_PARENT};
use d7y_store::Staging;
use d7y_transfer::{AccessKey, Open, OpenStream, Opened};
use d7y_types::{BLOCK_BYTES, Content};
use futures_util::{StreamExt, stream};

use crate::metrics::Source;
use crate::origin::OriginReads;
use crate::progress::early::{EarlyPieces, Layout, Signed};

/// The way to ask the parent that this peer follows.
pub(super) struct EarlyParent {
    pub reads: OriginReads,
    pub identity: Identity,
    pub parent: Parent,
    pub content: Content,
    pub key: Option<AccessKey>,
}

impl EarlyParent {
    pub fn into_pieces(self, staging: &Staging) -> Option<Arc<EarlyPieces>> {
        let (layout, store) = (self.reads.early_layout(staging)?, self.reads.store.clone());
        let (task, this) = (self.content.task(), Arc::new(self));
        let source = move |numbers: Range<u32>| {
            let next = move |(this, stream, mut numbers): (Arc<Self>, Option<OpenStream>, Range<u32>)| async move {
                let rest = numbers.clone();
                numbers.next()?;
                // A parent frees a piece's scratch space when it stages the piece, perhaps while sending it. It then has it in order.
                let (piece, stream) = match this.take(stream, layout, rest.clone()).await {
                    None => this.take(None, layout, rest).await?,
                    taken => taken?,
                };
                Some((piece, (this, Some(stream), numbers)))
            };
            stream::unfold((this.clone(), None, numbers), next).boxed()
        };
        Some(EarlyPieces::new(store, task, layout, staging.len(), Box::new(source)))
    }

    /// The first of these pieces, from a new request unless one is open.
    async fn take(
        &self,
        stream: Option<OpenStream>,
        layout: Layout,
        numbers: Range<u32>,
    ) -> Option<((u32, Signed, Bytes), OpenStream)> {
        let mut stream = match stream {
            Some(stream) => stream,
            None => self.request(numbers.clone()).await?,
        };
        Some((self.receive(&mut stream, layout, numbers.start).await?, stream))
    }

    async fn request(&self, numbers: Range<u32>) -> Option<OpenStream> {
        let open = Open { from: numbers.start, early: numbers.len() as u32, ..Open::new(&self.content) };
        OpenStream::connect_with(&*self.parent.address, &self.identity, &open, self.key, PARENT_GREETS)
            .await
            .ok()
    }

    /// The next piece and its signature, if both are right.
    async fn receive(
        &self,
        stream: &mut OpenStream,
        layout: Layout,
        number: u32,
    ) -> Option<(u32, Signed, Bytes)> {
        let mut next = async || loop {
            match stream.next(SILENT_PARENT).await.ok()? {
                Opened::Working => {}
                answer => break Some(answer),
            }
        };
        let Opened::Staged { record, frame, .. } = next().await? else { return None };
        let Opened::Signature { signature, .. } = next().await? else { return None };
        let OriginReads { trust, rates, metrics, .. } = &self.reads;
        rates.download.pay(frame.len()).await;
        metrics.received(if self.parent.seed { Source::seed } else { Source::node }, frame.len() as u64);
        let chunk = Chunk::decode(&record, None)?;
        let is_right = chunk.bytes() == layout.range(number).length.next_multiple_of(BLOCK_BYTES)
            && [0, chunk.bytes()].contains(&(frame.len() as u64))
            && frame.len() == chunk.frame_bytes as usize
            && trust.proves(self.content.task(), &layout.statement(number, &chunk), &signature);
        let verify = move || {
            let is_right = is_right && (frame.is_empty() || *blake3::hash(&frame).as_bytes() == chunk.hash.0);
            is_right.then_some((number, Signed { chunk, signature }, frame))
        };
        tokio::task::spawn_blocking(verify).await.ok()?
    }
}
