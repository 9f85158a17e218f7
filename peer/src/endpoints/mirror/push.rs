//! Pushes and deletions, passed on to the registries that `mirror.pushTo` names.

use std::io;

use d7y_origin::{Push, Pushed};
use http::header::{CONTENT_RANGE, CONTENT_TYPE, IF_MATCH, IF_NONE_MATCH, LOCATION};
use http::{HeaderName, Request, StatusCode, header};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use url::form_urlencoded;

use super::admission::Client;
use super::paths::{MirrorPath, MirrorRequest, Naming};
use super::{Mirror, PASSED, only, refuse, refuse_for};
use crate::endpoints::web::{WebAnswer, whole};

/// The headers of a client's request that are passed on, beside its login.
const SENT: [HeaderName; 4] = [CONTENT_TYPE, CONTENT_RANGE, IF_MATCH, IF_NONE_MATCH];
/// Those of the answer, beside [`PASSED`].
const OF_PUSHES: [HeaderName; 7] = [
    LOCATION,
    header::RANGE,
    header::ALLOW,
    HeaderName::from_static("docker-upload-uuid"),
    HeaderName::from_static("oci-chunk-min-length"),
    HeaderName::from_static("oci-subject"),
    HeaderName::from_static("oci-tag"),
];

impl Mirror {
    /// A login proves nothing here: a registry that lets this host write by its address or certificate may not look at it.
    pub(super) fn takes_pushes(&self, client: &Client) -> bool {
        self.config.push_to.iter().any(|name| name.eq_ignore_ascii_case(&client.registry))
    }

    pub(super) async fn push(&self, asked: &MirrorRequest<'_>, request: Request<Incoming>) -> WebAnswer {
        let MirrorRequest { client, what, naming, query } = asked;
        if !self.takes_pushes(client) {
            let problem =
                format!("push directly to {}, or add it to this peer's mirror.pushTo", client.registry);
            return refuse(StatusCode::METHOD_NOT_ALLOWED, "UNSUPPORTED", &problem);
        }
        let (head, body) = request.into_parts();
        let mut headers = only(&head.headers, SENT);
        let login = client.authorization.as_ref().and_then(|login| login.parse().ok());
        headers.extend(login.map(|login| (header::AUTHORIZATION, login)));
        let (query, mounts_from) = mounting(query.as_deref(), naming, &client.registry);
        let body = body.map_err(io::Error::other).boxed_unsync();
        let push = Push { method: head.method, path: what.path(), query, mounts_from, headers, body };
        let publisher = self.services.origin.publisher();
        let pushed = publisher.pass_push_on(&client.registry, &client.repository, push).await;
        let Pushed { answer, location_below } = match pushed {
            Ok(pushed) => pushed,
            Err(error) => return refuse_for(&error),
        };
        match what {
            _ if !answer.status.is_success() => {}
            MirrorPath::Blob(digest) => self.admissions.forget_size(client, *digest),
            MirrorPath::Manifest(name) => self.manifests.forget(client, name),
            _ => {}
        }
        let mut headers = only(&answer.headers, PASSED.into_iter().chain(OF_PUSHES));
        // To any other place the client goes itself: nothing but the registry's own API is asked from here.
        let here = location_below.and_then(|below| naming.target(&client.registry, &below)?.parse().ok());
        if let Some(here) = here {
            headers.insert(LOCATION, here);
        }
        whole(answer.status, headers, answer.body)
    }
}

/// The query with the source of a mount as the registry calls it, and that name. No registry mounts from another one: without `mount` it
/// begins an upload, as it does when it cannot mount (distribution specification, "Mounting a blob from another repository").
fn mounting(query: Option<&str>, naming: &Naming<'_>, registry: &str) -> (Option<String>, Option<String>) {
    let mut pairs: Vec<_> = form_urlencoded::parse(query.unwrap_or_default().as_bytes()).collect();
    let Some((_, from)) = pairs.iter().find(|(key, _)| key == "from") else {
        return (query.map(str::to_owned), None);
    };
    let (there, source) = naming.place(from);
    let source = there.eq_ignore_ascii_case(registry).then_some(source);
    pairs.retain(|(key, _)| key != "from" && (key != "mount" || source.is_some()));
    let mut query = form_urlencoded::Serializer::new(String::new());
    query.extend_pairs(pairs).extend_pairs(source.iter().map(|source| ("from", source)));
    (Some(query.finish()).filter(|query| !query.is_empty()), source)
}
