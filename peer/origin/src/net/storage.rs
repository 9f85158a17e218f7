//! Tells object storage and CDNs, which are built for parallel ranges, from all other servers (`docs/adr/0053`).

use std::sync::atomic::Ordering;

use d7y_types::FileRef;
use http::HeaderMap;
use url::Url;

use crate::net::transport::{Transport, host_and_port};

/// S3 and MinIO, Google Cloud Storage, and Azure Blob Storage send these with every object.
const STORAGE_HEADERS: [&str; 3] = ["x-amz-request-id", "x-goog-generation", "x-ms-blob-type"];

/// The URL that was asked for, and the one that its redirects have led to so far.
#[derive(Clone, Copy)]
pub(crate) struct RequestUrls<'a> {
    pub asked: &'a Url,
    pub url: &'a Url,
    pub is_blob: bool,
}

impl Transport {
    /// The class by `origin.parallelRanges`, else by the URL, else by the headers of the host's last response.
    pub fn is_storage(&self, to: RequestUrls<'_>) -> bool {
        self.configured_class(to).unwrap_or_else(|| {
            // The target's host says nothing: Artifact Registry redirects to itself, and other registries to mirrors.
            let is_blob_path = repository_of(to.url).is_some_and(|path| path.contains("/v2/"));
            let has_cdn_key = to.url.query_pairs().any(|(name, _)| name == "auth_key");
            (to.is_blob && to.url != to.asked && !is_blob_path)
                || is_signed(to.url.as_str())
                || has_cdn_key
                || self.hosts.get(&host_and_port(to.url)).sends_storage_headers.load(Ordering::Relaxed)
        })
    }

    pub fn configured_class(&self, to: RequestUrls<'_>) -> Option<bool> {
        let names =
            [to.url, to.asked].map(|url| [host_and_port(url), url.host_str().unwrap_or_default().into()]);
        names.iter().flatten().find_map(|name| self.parallel_ranges.get(name)).copied()
    }
}

pub(crate) fn has_storage_headers(headers: &HeaderMap) -> bool {
    STORAGE_HEADERS.iter().any(|name| headers.contains_key(*name))
}

pub(crate) fn is_signed(url: &str) -> bool {
    !FileRef::ignorable(url, &[]).is_empty()
}

/// The path of the repository, if the URL names a blob or a manifest in one.
pub(crate) fn repository_of(url: &Url) -> Option<&str> {
    let (repository, kind) = url.path().rsplit_once('/')?.0.rsplit_once('/')?;
    ["blobs", "manifests"].contains(&kind).then_some(repository)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Origin, OriginConfig};

    #[test]
    fn storage_is_known_by_its_url_or_by_the_setting() {
        let settings = [("Fast.example", true), ("cache.example:8443", false), ("docker.io", true)];
        let parallel_ranges = settings.map(|(host, class)| (host.to_owned(), class)).into();
        let origin = Origin::new(OriginConfig { parallel_ranges, ..OriginConfig::default() }).unwrap();
        let blob = "https://registry.example/v2/app/blobs/sha256:00";
        let signed = "?X-Amz-Signature=1&X-Amz-Credential=2";
        for (asked, url, is_blob, expected) in [
            (blob, blob.to_owned(), true, false),
            (blob, "https://registry.example/artifacts-downloads/app/00".into(), true, true),
            (blob, "https://cdn.example/docker/registry/v2/blobs/sha256/00/00/data".into(), true, true),
            (blob, "https://mirror.example/v2/team/app/blobs/sha256%3A00".into(), true, false),
            (blob, format!("https://mirror.example/v2/app/blobs/sha256:00{signed}"), true, true),
            (blob, format!("https://cache.example:8443/00{signed}"), true, false),
            (blob, format!("https://cache.example/00{signed}"), true, true),
            ("https://cache.example:8443/a", format!("https://bucket.example/a{signed}"), false, false),
            ("https://registry-1.docker.io/a", "https://registry-1.docker.io/a".into(), true, true),
            ("https://web.example/a", "https://mirror.example/a".into(), false, false),
            ("https://hub.example/a", "https://cdn.example/a?auth_key=1".into(), false, true),
            ("https://fast.example:5000/a", "https://fast.example:5000/a".into(), false, true),
        ] {
            let to = RequestUrls { asked: &asked.parse().unwrap(), url: &url.parse().unwrap(), is_blob };
            assert_eq!(origin.fetcher.transport.is_storage(to), expected, "{url}");
        }
    }
}
