//! The rules for giving out kept manifests and configs while a registry is down or has deleted an image (`docs/adr/0066`).

use std::time::Duration;

use d7y_origin::image::{ImageName, Outline, Version};
use d7y_origin::{Origin, PassthroughRequest};
use d7y_peer_client::Answer;
use d7y_peer_engine::access::logins::login_of;
use d7y_peer_engine::documents::age_of;
use d7y_proto::local::{KeepImage, KeptDocument, PutLogin, Reason, RecalledImage, response};
use http::StatusCode;

use crate::endpoints::answers::{Answered, done, failed, invalid};
use crate::endpoints::web::value;
use crate::services::Services;

/// The most documents of one image: a config, a manifest and four levels of indexes.
const MAX_DOCUMENTS: usize = 6;
const MALFORMED: &str = "the image's name is malformed";

pub fn keep_image(services: &Services, image: KeepImage) -> Answered {
    let name = image.image.parse::<ImageName>().map_err(|_| invalid(MALFORMED))?;
    let documents = services.engine.documents.clone();
    let keep = async move {
        if let Some(root) = image.documents.first() {
            documents.note_pull(&name, root, image.login.as_ref()).await;
        }
        documents.keep_image(&name, image.documents, image.login.is_some()).await;
    };
    services.tasks.background("keep an image's documents", keep);
    Ok(done())
}

/// Answers for a pull that has failed. containerd's error does not tell a refusal from an outage, so this asks the registry once
/// with the pull's login.
pub async fn recall_image(services: &Services, pull: PutLogin) -> Answered {
    let name = pull.image.parse::<ImageName>().map_err(|_| invalid(MALFORMED))?;
    let Some((image, is_public)) = documents_of(services, &name).await else {
        let problem = "no peer has a manifest and a config of the image that this node may use";
        return Err(failed(Reason::NotFound, problem));
    };
    // During an outage, only an earlier pull can show that the registry accepts this login.
    let has_login = [&pull.username, &pull.auth, &pull.identity_token].iter().any(|text| !text.is_empty());
    let (documents, login) = (&services.engine.documents, has_login.then_some(&pull));
    let is_admitted = is_public || documents.was_pulled_with(&name, &image.documents[0], login).await;
    let caller = services.origin.for_visitor(&name.registry, login_of(pull)).hurried();
    let (path, accept) = (format!("manifests/{}", name.version), vec![value(&image.media_type)]);
    let question = PassthroughRequest { path, query: None, accept, head: true };
    let asking = Box::pin(caller.pass_on(&name.registry, &name.repository, &question));
    let heard = tokio::time::timeout(services.config.mirror.offline.after.get(), asking).await;
    let is_allowed = match heard.map(|passed| passed.map(|passed| passed.status)) {
        Err(_) => is_admitted && !caller.budgets().holds_requests_back(),
        Ok(Err(error)) => is_admitted && error.is_transient(),
        Ok(Ok(StatusCode::NOT_FOUND)) => is_deleted(&caller, &name, is_public).await,
        // A caller can bring about a 429, for example with wrong passwords.
        Ok(Ok(StatusCode::TOO_MANY_REQUESTS)) => is_public,
        Ok(Ok(status)) => is_admitted && is_outage(status),
    };
    if !is_allowed {
        let problem = match is_admitted {
            true => "the registry is not down, and has not deleted the image",
            false => {
                "the image is private, and this pull lacks the login of the last successful pull on this node"
            }
        };
        return Err(failed(Reason::NotFound, problem));
    }
    services.metrics.offline_answers.inc();
    Ok(Answer::of(response::Kind::RecalledImage(image)))
}

/// The documents from a name to its config for this host's platform, and whether they all are public.
async fn documents_of(services: &Services, name: &ImageName) -> Option<(RecalledImage, bool)> {
    if services.engine.access.blocklist().has_repository(&name.registry, &name.repository) {
        return None;
    }
    let (mut name, mut image, mut is_public, mut is_config) =
        (name.clone(), RecalledImage::default(), true, false);
    for _ in 0..MAX_DOCUMENTS {
        // Like a public layer's proof, a public document does not expire. A tag may have moved.
        let public_for = match services.config.mirror.offline.public_for.get() {
            limit if limit.is_zero() || matches!(name.version, Version::Tag(_)) => limit,
            _ => Duration::MAX,
        };
        let found = find(services, &name, public_for).await?;
        let outline = Outline::of(&found.body);
        is_public &= found.is_public;
        image.documents.push(found.body);
        if is_config {
            return Some((image, is_public));
        }
        let Outline { media_type, entry, config, .. } = outline?;
        if image.media_type.is_empty() {
            image.media_type = media_type;
        }
        (name.version, is_config) = (Version::Digest(entry.or(config)?), config.is_some());
    }
    None
}

/// A kept document that the settings allow to stand in for the registry's.
pub async fn find(services: &Services, name: &ImageName, public_for: Duration) -> Option<KeptDocument> {
    let offline = &services.config.mirror.offline;
    if matches!(name.version, Version::Tag(_)) && !offline.tags {
        return None;
    }
    let found = Box::pin(services.engine.documents.find(name, public_for)).await?;
    let lifetime = match found.is_public {
        true => public_for,
        false if offline.private_for.get().is_zero() => Duration::ZERO,
        false => services.config.access.proof_lifetime.get(),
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
