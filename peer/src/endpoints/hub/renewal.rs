//! New signed URLs for the hub's files whose download outlasts the first one.

use d7y_origin::{Hub, Renewal, Resolved};
use d7y_types::FileRef;
use futures_util::FutureExt;
use http::header::{AUTHORIZATION, COOKIE};
use http::{HeaderMap, HeaderValue};
use url::Url;

/// Resolves `url` again with the client's token. The digest has to be the same, because a branch may have moved.
pub fn of(hub: &Hub, url: &Url, token: Option<&HeaderValue>, file: &FileRef) -> Option<Renewal> {
    let (digest, asked) = (file.digest?, (hub.clone(), url.clone(), token.cloned()));
    Some(Box::new(move || {
        let (hub, url, token) = asked.clone();
        let resolve = async move {
            let resolved = hub.resolve(url, token.as_ref(), Some(digest)).await.ok()?;
            let Resolved::File(found) = resolved else { return None };
            (found.file.digest == Some(digest)).then_some(found.file.url)
        };
        resolve.boxed()
    }))
}

/// The same at ModelScope, whose clients send their token in either header.
pub fn at_modelscope(hub: &Hub, url: &Url, headers: &HeaderMap, file: &FileRef) -> Renewal {
    let login = headers.iter().filter(|(name, _)| **name == AUTHORIZATION || **name == COOKIE);
    let login: HeaderMap = login.map(|(name, value)| (name.clone(), value.clone())).collect();
    let (digest, asked) = (file.digest, (hub.clone(), url.clone(), login));
    Box::new(move || {
        let (hub, url, login) = asked.clone();
        let resolve = async move {
            let storage = hub.storage_of(&url, &hub.peek(url.as_str(), login).await.ok()?)?;
            hub.stored(storage).await.filter(|file| file.digest == digest).map(|file| file.url)
        };
        resolve.boxed()
    })
}
