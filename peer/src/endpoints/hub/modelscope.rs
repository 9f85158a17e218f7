//! An endpoint for the clients of ModelScope (`MODELSCOPE_ENDPOINT`).
//!
//! Every request goes to the hub as it is. Where that sends the client to its storage for a file, the swarm gives the file.

use d7y_origin::{FileAccess, Hub};
use d7y_types::FileRef;
use http::header::{CONTENT_TYPE, ETAG, HOST, LOCATION};
use http::{HeaderMap, HeaderName, Method, Request, StatusCode};
use hyper::body::Incoming;
use url::Url;

use super::renewal;
use crate::endpoints::gateway::{Bypass, Gateway, Offer};
use crate::endpoints::web::{self, Visit, WebAnswer};

pub const PREFIX: &str = "/-/modelscope";

pub async fn answer(
    gateway: &Gateway,
    hub: &Hub,
    path: &str,
    mut request: Request<Incoming>,
    visit: &Visit,
) -> WebAnswer {
    let Some((uri, url)) = hub.url(path).and_then(|url| Some((url.as_str().parse().ok()?, url))) else {
        return gateway.refuse(StatusCode::BAD_REQUEST, "this is not a valid hub path");
    };
    *request.uri_mut() = uri;
    request.headers_mut().remove(HOST);
    let (title, asked) = (
        hub.title_at_modelscope(&url).filter(|_| request.method() == Method::GET),
        request.headers().clone(),
    );
    let mut answer = gateway.pass(request, Bypass("no-rule"), visit).await;
    if let Some((title, storage)) = title.zip(hub.storage_of(&url, &answer))
        && let Some(offer) = offer(hub, storage, title).await
    {
        let renewal = Some(renewal::at_modelscope(hub, &url, &asked, &offer.file));
        if let Ok(given) = gateway.give(&asked, Offer { renewal, ..offer }).await {
            return given;
        }
    }
    // A path alone would lead the client, and its token, to the other hub.
    if let Some(next) = web::text(answer.headers(), LOCATION).and_then(|location| url.join(location).ok()) {
        let next = hub.path_of(&next).map_or_else(|| next.to_string(), |path| format!("{PREFIX}{path}"));
        answer.headers_mut().insert(LOCATION, web::value(next));
    }
    answer
}

async fn offer(hub: &Hub, storage: Url, title: String) -> Option<Offer> {
    let file = FileRef { title, ..hub.stored(storage).await? };
    let tag = web::value(format!("\"{}\"", file.digest?.to_hex()));
    let headers = [
        (CONTENT_TYPE, web::value("application/octet-stream")),
        (ETAG, tag.clone()),
        (HeaderName::from_static("x-linked-etag"), tag),
    ];
    Some(Offer::new(file, FileAccess::of_stranger(), HeaderMap::from_iter(headers)))
}
