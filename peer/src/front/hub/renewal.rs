//! New signed URLs for the hub's files whose download outlasts the first one.

use d7y_origin::{Hub, Resolved};
use d7y_peer_engine::deliver::Renewal;
use d7y_types::FileRef;
use futures_util::FutureExt;
use http::HeaderValue;
use url::Url;

/// Resolves `url` again with the client's token. The digest has to be the same, because a branch may have moved.
pub fn of(hub: &Hub, url: &Url, token: Option<&HeaderValue>, file: &FileRef) -> Option<Renewal> {
    let (digest, asked) = (file.digest?, (hub.clone(), url.clone(), token.cloned()));
    Some(Box::new(move || {
        let (hub, url, token) = asked.clone();
        let resolve = async move {
            let Resolved::File(found) = hub.resolve(url, token.as_ref()).await.ok()? else { return None };
            (found.file.digest == Some(digest)).then_some(found.file.url)
        };
        resolve.boxed()
    }))
}
