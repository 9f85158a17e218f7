//! Decides whether a preheat fits into the store, and tells the user what to do if it does not.

use std::collections::HashMap;

use bytesize::ByteSize;
use d7y_peer_engine::blob_of;
use d7y_store::{Hold, Misfit, Shortage, Store, StoreError};
use d7y_types::{Compression, Content, Role, TaskId};

const TOO_SMALL: &str =
    "this peer's store is too small to hold all layers at once; raise store.limit, or preheat fewer images";
const CROWDED: &str = "it does not fit into this peer's store beside the pinned content and that of other preheats; \
                       remove one with `d7y preheat rm NAME`, preheat less at once, or raise store.limit";

/// Counts the `missing` tasks towards the store's limit, or returns the reason why none of them is downloaded.
pub(super) fn admit(store: &Store, role: Role, hold: &Hold, missing: &[&Content]) -> Result<(), String> {
    let sizes: HashMap<TaskId, u64> =
        missing.iter().map(|it| (it.task(), sure_bytes(store, role, it))).collect();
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

/// The space that a task takes even in the best case. A higher estimate would refuse preheats that fit.
fn sure_bytes(store: &Store, role: Role, content: &Content) -> u64 {
    let bytes = content.bytes().unwrap_or(0);
    let Some(layer) = blob_of(content).filter(|_| !content.is_verbatim()) else { return bytes };
    match (role, store.keeps_uncompressed(bytes), layer.compression == Compression::None) {
        // Only the frames are stored, and their size is unknown.
        (Role::Seed, false, true) => 0,
        // The layer is stored both compressed and unpacked.
        (Role::Node, false, false) => bytes.saturating_mul(2),
        _ => bytes,
    }
}
