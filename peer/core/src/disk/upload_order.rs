//! Tells uploads in order from scattered ones, so that a seed reads ahead only where a reader will follow (`docs/adr/0063`).

use std::collections::VecDeque;

use d7y_types::TaskId;

use crate::policy::{NEAR_PIECES, RECENT_UPLOADS, RUN_PIECES};

#[derive(Debug, Default)]
pub struct UploadOrder(VecDeque<(TaskId, u32)>);

impl UploadOrder {
    /// Notes the upload of a piece. True if it is at the beginning of its file, or continues a run.
    pub fn note(&mut self, task: TaskId, piece: u32) -> bool {
        self.0.truncate(RECENT_UPLOADS - 1);
        self.0.push_front((task, piece));
        piece.checked_sub(NEAR_PIECES).is_none_or(|first| {
            (first..piece).filter(|before| self.0.contains(&(task, *before))).count() >= RUN_PIECES
        })
    }
}

#[cfg(test)]
mod tests {
    use d7y_types::Sha256Digest;

    use super::*;

    #[test]
    fn only_beginnings_and_runs_are_in_order() {
        for (pieces, expected) in [
            (&[2][..], true),
            (&[41, 40, 43, 44], true),
            (&[40, 90, 17, 42], false),
            (&[40, 40, 40, 41], false),
        ] {
            let mut order = UploadOrder::default();
            let last = pieces.iter().fold(false, |_, piece| order.note(Sha256Digest([1; 32]), *piece));
            assert_eq!(last, expected, "{pieces:?}");
        }
    }
}
