//! A task as people are told of it.

use std::time::Duration;

use d7y_types::{Content, Sha256Digest, TaskId};

use crate::segments::Stored;
use crate::task::StoredTask;

#[derive(Debug, Clone)]
pub struct Summary {
    pub task: TaskId,
    pub reference: Content,
    pub content_digest: Sha256Digest,
    pub content_bytes: u64,
    pub kept_bytes: u64,
    pub pieces: u32,
    pub pieces_present: u32,
    pub is_retained: bool,
    /// Since its last use, or since the store was opened. Not known of a small file at rest.
    pub idle: Option<Duration>,
}

impl StoredTask {
    pub fn summary(&self) -> Summary {
        Summary {
            task: self.digest(),
            reference: self.reference().clone(),
            content_digest: self.content_digest(),
            content_bytes: self.content_bytes(),
            kept_bytes: self.kept_bytes(),
            pieces: self.chunk_count(),
            pieces_present: self.readable().count().max(self.shareable().count()),
            is_retained: self.is_retained(),
            idle: Some(self.last_use.ago()),
        }
    }
}

impl Stored {
    pub(crate) fn summary(self) -> Summary {
        let (index, pieces) = (&self.record.index, self.record.index.chunks.len() as u32);
        Summary {
            task: self.slot.task,
            content_digest: index.diff_id,
            content_bytes: index.content_bytes(),
            reference: self.record.reference,
            kept_bytes: self.slot.bytes.into(),
            pieces,
            pieces_present: pieces,
            is_retained: self.slot.is_pinned,
            idle: None,
        }
    }
}
