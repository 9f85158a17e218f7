//! A task's origin, and the places of its frames.

use std::fs::File;
use std::sync::Arc;

use d7y_types::Content;
use serde::{Deserialize, Serialize};

/// The place of a frame in a pack, which an upload reads.
#[derive(Debug, Clone)]
pub struct FrameLocation {
    pub file: Arc<File>,
    pub offset: u64,
    pub length: u32,
    /// True for a chunk of a layer that is stored uncompressed, which a slow link should compress.
    pub is_compressible: bool,
}

/// `reference.json`: nothing else says whether each letter of it is as it was.
#[derive(Serialize, Deserialize)]
pub(crate) struct KeptReference {
    #[serde(flatten)]
    reference: Content,
    /// Older files have none.
    check: Option<String>,
}

impl KeptReference {
    pub fn write(reference: &Content) -> Vec<u8> {
        let kept = Self { reference: reference.clone(), check: Some(Self::check(reference)) };
        serde_json::to_vec(&kept).expect("a layer reference is plain data")
    }

    /// As older versions wrote it.
    pub fn write_unchecked(reference: &Content) -> Vec<u8> {
        serde_json::to_vec(reference).expect("a layer reference is plain data")
    }

    pub fn read(bytes: &[u8]) -> Option<Content> {
        let kept: Self = serde_json::from_slice(bytes).ok()?;
        let whole = kept.check.as_ref().is_none_or(|check| *check == Self::check(&kept.reference));
        whole.then_some(kept.reference)
    }

    fn check(reference: &Content) -> String {
        blake3::hash(&Self::write_unchecked(reference)).to_string()
    }
}
