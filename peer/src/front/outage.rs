//! The rules for giving out kept manifests and configs while a registry is down or has deleted an image (`docs/adr/0066`).

use std::time::Duration;

use d7y_origin::image::{ImageName, Version};
use d7y_origin::{Origin, PassthroughRequest};
use d7y_peer_engine::documents::age_of;
use d7y_proto::local::KeptDocument;
use http::StatusCode;

use crate::services::Services;

/// A kept document that the settings allow to stand in for the registry's.
pub async fn find(services: &Services, name: &ImageName) -> Option<KeptDocument> {
    let offline = &services.offline;
    if matches!(name.version, Version::Tag(_)) && !offline.tags {
        return None;
    }
    let found = Box::pin(services.engine.documents.find(name)).await?;
    let lifetime = match found.is_public {
        true => offline.public_for.get(),
        false if offline.private_for.get().is_zero() => Duration::ZERO,
        false => services.proof_lifetime,
    };
    (age_of(&found) < lifetime).then_some(found)
}

/// True if a 404 means that the image was deleted. A deleted tag stays deleted. Some registries hide a private repository behind
/// 404, so `caller` must then be able to list its tags.
pub async fn is_deleted(caller: &Origin, name: &ImageName, is_public: bool) -> bool {
    if matches!(name.version, Version::Tag(_)) {
        return false;
    }
    let (path, query) = ("tags/list".to_owned(), Some("n=1".to_owned()));
    let question = PassthroughRequest { path, query, accept: Vec::new(), head: false };
    is_public
        || Box::pin(caller.pass_on(&name.registry, &name.repository, &question))
            .await
            .is_ok_and(|passed| passed.status == StatusCode::OK)
}

/// 501 is none: a registry that is well answers so to a HEAD that it does not implement.
pub fn is_outage(status: StatusCode) -> bool {
    status.is_server_error() && status != StatusCode::NOT_IMPLEMENTED
}
