//! Gives a job's peers the index, manifest and config that the manager has read, for an outage of the registry (`docs/adr/0066`).
//!
//! An order has only an encrypted [`Handle`], so the documents pass neither the scheduler nor the database.

use d7y_origin::image::{ImageName, Platform, Version};
use d7y_proto::local::KeepImage;
use d7y_proto::manager::{DocumentsRequest, documents_server};
use d7y_types::Sha256Digest;
use serde::{Deserialize, Serialize};
use tonic::{Request, Response, Status};

use super::known_documents::bodies_of;
use super::resolve::{Reader, ResolveError};
use crate::manager::{App, Manager};

/// The associated data of a handle, so that no other encrypted value is taken for one.
const PURPOSE: &str = "documents for peers";

/// The right to the documents of one variant of a job.
#[derive(Serialize, Deserialize)]
pub(super) struct Handle {
    pub reader: Reader,
    /// As the job names it.
    pub image: String,
    pub root: Sha256Digest,
    pub manifest: Sha256Digest,
    /// `None` for an image without an index.
    pub platform: Option<String>,
}

impl Handle {
    pub fn seal(&self, manager: &Manager) -> Option<Vec<u8>> {
        manager.vault.seal_bytes(PURPOSE, serde_json::to_vec(self).ok()?).ok()
    }
}

/// The gRPC service.
pub(crate) struct Documents(pub App);

#[tonic::async_trait]
impl documents_server::Documents for Documents {
    async fn get(&self, request: Request<DocumentsRequest>) -> Result<Response<KeepImage>, Status> {
        let refusal = || Status::permission_denied("the handle is not valid");
        let text = self.0.vault.open_bytes(PURPOSE, &request.into_inner().handle).map_err(|_| refusal())?;
        let Handle { reader, image, root, manifest, platform } =
            serde_json::from_slice(&text).map_err(|_| refusal())?;
        let name: ImageName = image.parse().map_err(|_| refusal())?;
        let name = ImageName { version: Version::Digest(root), ..name };
        let platform = platform.and_then(|text| text.parse().ok()).unwrap_or_else(Platform::own);
        // Another replica may have resolved the job.
        let resolve = || async { self.0.resolve(reader, &name, &platform).await.map(bodies_of) };
        let known = self.0.documents.of(root, manifest);
        let failed = |error: ResolveError| Status::unavailable(error.sentence());
        let documents = known.get_or_try_init(resolve).await.map_err(failed)?.clone();
        Ok(Response::new(KeepImage { image, documents, login: None }))
    }
}
