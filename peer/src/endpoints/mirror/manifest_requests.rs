//! Answers requests for manifests: from the registry, or from the kept ones while it is away.

use d7y_origin::{PassedOn, PassthroughRequest};
use d7y_types::Sha256Digest;
use http::header::{AGE, CONTENT_LENGTH, CONTENT_TYPE, HeaderName, WARNING};
use http::request::Parts;
use http::{HeaderMap, Method, StatusCode};

use super::admission::Client;
use super::manifests::{Manifest, accepts};
use super::paths::MirrorRequest;
use super::{CONTENT_DIGEST, Heard, Mirror, pass_back, question, refuse, refuse_as};
use crate::endpoints::outage::is_outage;
use crate::endpoints::web::{self, WebAnswer, value, whole};

const NO_OFFLINE_TAGS: &str = "the registry is unreachable, and the cached image of this tag may be outdated; \
                               pull it by digest, or set mirror.offline.tags";

/// The outcome of a HEAD for a kept manifest.
enum Revalidation {
    Confirmed(WebAnswer),
    /// The GET is needed this time, for example because the tag has moved.
    Unconfirmed,
    /// The registry refused the HEAD, or named no digest.
    HeadUnusable,
}

impl Mirror {
    /// Falls back on the cluster's manifests. Tells a client whose tag the cache could have resolved why it gets the registry's failure.
    pub(super) async fn manifest(&self, asked: &MirrorRequest<'_>, name: &str, request: &Parts) -> WebAnswer {
        let mut answer = self.current_manifest(asked, name, request).await.unwrap_or_else(|refusal| refusal);
        let status = answer.status();
        let is_away = is_outage(status) || status == StatusCode::TOO_MANY_REQUESTS;
        if (is_away || status == StatusCode::NOT_FOUND)
            && !self.may_precede_push(&asked.client, request)
            && let Some(kept) = Box::pin(self.kept_manifest(&asked.client, name, status)).await
            && accepts(&request.headers, &kept.media_type)
        {
            return self.stale(&asked.client, kept);
        }
        if is_away
            && !self.may_stand_in(name)
            && self.admissions.holds_offline(&asked.client, &self.config.offline)
            && self.manifests.find(&asked.client, name, &Method::HEAD, &request.headers).is_some()
        {
            let Client { registry, repository, .. } = &asked.client;
            tracing::warn!(registry, repository, tag = name, "{NO_OFFLINE_TAGS}");
            answer.headers_mut().append(WARNING, value(format!("299 - \"d7y: {NO_OFFLINE_TAGS}\"")));
        }
        answer
    }

    /// True if a kept manifest may answer for this name while the registry is away. A tag may have moved.
    fn may_stand_in(&self, name: &str) -> bool {
        self.config.offline.tags || name.contains(':')
    }

    async fn current_manifest(
        &self,
        asked: &MirrorRequest<'_>,
        name: &str,
        request: &Parts,
    ) -> Result<WebAnswer, WebAnswer> {
        let client = &asked.client;
        let kept = || self.manifests.find(client, name, &request.method, &request.headers);
        let revalidation = match request.method == Method::GET && kept().is_some() {
            true if !self.manifests.lacks_head(client) => self.revalidate(asked, name, request).await?,
            _ => Revalidation::Unconfirmed,
        };
        if let Revalidation::Confirmed(answer) = revalidation {
            return Ok(answer);
        }
        let lacks_head = matches!(revalidation, Revalidation::HeadUnusable);
        let passed = match self
            .ask(client, request, &question(asked, request), || kept().filter(|_| self.may_stand_in(name)))
            .await?
        {
            Heard::Answer(passed) => passed,
            Heard::Kept(manifest) => return Ok(self.stale(client, manifest)),
        };
        // Such as a proxy's login page, which the client may not get on its own route. It tries that only after an error.
        let is_page =
            web::text(&passed.headers, CONTENT_TYPE).is_some_and(|kind| kind.starts_with("text/html"));
        if passed.status.is_success() && is_page {
            self.manifests.forget(client, name);
            let problem = format!("{} sent a web page in place of the manifest", client.registry);
            return Err(refuse(StatusCode::BAD_GATEWAY, "UNKNOWN", &problem));
        }
        if passed.status.is_success() {
            self.admit(client);
            self.admissions.note_sizes(client, &passed.body);
            self.manifests.keep(client, name, &request.method, &passed);
            self.keep_manifest(client, &passed.body);
            // Only now: a HEAD that fails as the GET does says nothing about the registry.
            if lacks_head {
                self.manifests.note_lack_of_head(client);
            }
        } else if passed.status == StatusCode::NOT_FOUND
            && self.admissions.holds_offline(client, &self.config.offline)
            && self.manifests.find(client, name, &Method::HEAD, &request.headers).is_some()
        {
            // Any other refusal may be of this client's login or `Accept` alone.
            self.manifests.forget(client, name);
        }
        Ok(pass_back(passed, asked, request))
    }

    /// Answers a GET of a kept manifest after a HEAD with the client's login, which Docker Hub does not count as a pull.
    async fn revalidate(
        &self,
        asked: &MirrorRequest<'_>,
        name: &str,
        request: &Parts,
    ) -> Result<Revalidation, WebAnswer> {
        let client = &asked.client;
        let kept = || self.manifests.find(client, name, &Method::GET, &request.headers);
        let head = PassthroughRequest { head: true, ..question(asked, request) };
        let passed =
            match self.ask(client, request, &head, || kept().filter(|_| self.may_stand_in(name))).await? {
                Heard::Answer(passed) => passed,
                Heard::Kept(manifest) => return Ok(Revalidation::Confirmed(self.stale(client, manifest))),
            };
        if matches!(passed.status.as_u16(), 401 | 429 | 502..=504) {
            return Err(refuse_as(client, "manifest", passed.status, &passed.headers));
        }
        let digest =
            web::text(&passed.headers, CONTENT_DIGEST).and_then(|text| text.parse::<Sha256Digest>().ok());
        let is_usable = passed.status == StatusCode::OK && passed.headers.contains_key(CONTENT_LENGTH);
        let Some(digest) = digest.filter(|_| is_usable) else {
            let is_passing = is_outage(passed.status);
            return Ok(if is_passing { Revalidation::Unconfirmed } else { Revalidation::HeadUnusable });
        };
        self.manifests.keep(client, name, &Method::HEAD, &passed);
        let Some(body) = kept().filter(|kept| kept.digest == digest).and_then(|kept| kept.body) else {
            return Ok(Revalidation::Unconfirmed);
        };
        self.admit(client);
        self.admissions.note_sizes(client, &body);
        self.keep_manifest(client, &body);
        Ok(Revalidation::Confirmed(pass_back(PassedOn { body: body.into(), ..passed }, asked, request)))
    }

    /// Marked for programs (RFC 9211) and for people (distribution specification, "Warnings").
    fn stale(&self, client: &Client, manifest: Manifest) -> WebAnswer {
        manifest.body.iter().for_each(|body| self.admissions.note_sizes(client, body));
        let headers = [
            (CONTENT_TYPE, value(manifest.media_type)),
            (CONTENT_DIGEST, value(manifest.digest)),
            (CONTENT_LENGTH, manifest.length.into()),
            (AGE, manifest.given.elapsed().as_secs().into()),
            (HeaderName::from_static("cache-status"), value("d7y; hit; detail=offline")),
            (
                WARNING,
                value(
                    "299 - \"d7y: the registry is unreachable or has deleted the image; this is a cached response\"",
                ),
            ),
        ];
        whole(StatusCode::OK, HeaderMap::from_iter(headers), manifest.body.unwrap_or_default())
    }
}
