//! The tasks that this peer needs for the layers and files of an order.

use d7y_peer_engine::blob_of;
use d7y_proto::local::{File, Layer};
use d7y_store::PreheatContent;
use d7y_types::{Content, FileRef};

use super::listings;
use crate::services::Forms;

pub(super) struct JobPlan {
    pub forms: Forms,
    /// One for each layer and file, in the order's sequence. A part has one task, or a layer followed by its blob.
    pub parts: Vec<Vec<Content>>,
    pub snapshots: Vec<FileRef>,
    /// All of these tasks, under an id that does not depend on the forms.
    pub content: PreheatContent,
}

impl JobPlan {
    /// Returns `None` if a layer or file is malformed.
    pub fn new(layers: &[Layer], files: &[File], forms: Forms) -> Option<Self> {
        let layers = layers.iter().map(|it| d7y_proto::layer_from_wire(it.clone()).map(Content::of_entry));
        let files = files.iter().map(|it| d7y_proto::file_from_wire(it.clone()).map(Content::from));
        let named: Vec<Content> = layers.chain(files).collect::<Result<_, _>>().ok()?;
        let snapshots = listings::of(&named);
        let of_snapshots = || snapshots.iter().map(FileRef::task);
        let content = PreheatContent::new(named.iter().map(Content::task).chain(of_snapshots()));
        let parts: Vec<_> = named.into_iter().map(|content| in_forms(content, forms)).collect();
        let content = content.stored_as(parts.iter().flatten().map(Content::task).chain(of_snapshots()));
        Some(Self { forms, parts, snapshots, content })
    }

    pub fn tasks(&self) -> impl Iterator<Item = &Content> {
        self.parts.iter().flatten()
    }
}

fn in_forms(content: Content, forms: Forms) -> Vec<Content> {
    let Some(layer) = blob_of(&content).filter(|_| !content.is_verbatim()) else { return vec![content] };
    let blob = Content::from(FileRef::of_blob(&layer));
    match forms {
        Forms::Layers => vec![content],
        Forms::Blobs => vec![blob],
        Forms::Both => vec![content, blob],
    }
}
