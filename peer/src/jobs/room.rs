//! Decides whether a preheat fits into the store, and tells the user what to do if it does not.

use std::collections::HashMap;

use bytesize::ByteSize;
use d7y_store::{Hold, Misfit, Shortage, Store, StoreError};
use d7y_types::{Content, TaskId};

const TOO_SMALL: &str =
    "this peer's store is too small to hold all layers at once; raise store.limit, or preheat fewer images";
const CROWDED: &str = "it does not fit into this peer's store beside the pinned content and that of other preheats; \
                       remove one with `d7y preheat rm NAME`, preheat less at once, or raise store.limit";

/// Counts the `missing` tasks towards the store's limit, or returns the reason why none of them is downloaded.
pub(super) fn admit(store: &Store, hold: &Hold, missing: &[&Content]) -> Result<(), String> {
    // A layer takes at least as much as its blob. A higher estimate would refuse preheats that fit.
    let sizes: HashMap<TaskId, u64> = missing.iter().map(|it| (it.task(), it.bytes().unwrap_or(0))).collect();
    store.budget().admit_preheat(hold, &sizes).map_err(|misfit| match misfit {
        Misfit::TooLarge(bytes) if missing.iter().all(|it| it.is_verbatim() && !it.is_blob()) => {
            let [bytes, limit] = [bytes, store.usage().limit_bytes].map(|bytes| ByteSize(bytes).display().si());
            format!(
                "the files have {bytes}, and this peer's store is too small with {limit}, so none was downloaded; raise store.limit, \
                 or select fewer with --include"
            )
        }
        Misfit::TooLarge(_) => TOO_SMALL.to_owned(),
        Misfit::Crowded => CROWDED.to_owned(),
    })
}

/// The message for a download that the store has refused.
pub(super) fn explain(store: &Store, hold: &Hold, shortage: Shortage) -> String {
    match (shortage, store.budget().has_other_preheats(hold)) {
        (Shortage::Limit, true) => CROWDED.to_owned(),
        (Shortage::Limit, false) => TOO_SMALL.to_owned(),
        (_, true) => {
            format!("{}, or remove another preheat with `d7y preheat rm NAME`", StoreError::Full(shortage))
        }
        (_, false) => StoreError::Full(shortage).to_string(),
    }
}
