//! Tells object storage and CDNs, which are built for parallel ranges, from all other servers (`docs/adr/0021`).

use std::sync::atomic::Ordering;

use d7y_types::FileRef;
use url::Url;

use crate::net::transport::{Transport, host_and_port};

/// S3 and MinIO, Google Cloud Storage, and Azure Blob Storage send these with every object.
pub(crate) const STORAGE_HEADERS: [&str; 3] = ["x-amz-request-id", "x-goog-generation", "x-ms-blob-type"];

impl Transport {
    /// The class of `url`, to which the redirects of `asked` have led so far: by `origin.parallelRanges`, else by the URL, else by the
    /// headers of the host's last response. A redirect alone shows nothing, because it may lead to a mirror or a pull-through cache.
    pub fn is_storage(&self, asked: &Url, url: &Url) -> bool {
        self.configured_class(asked, url).unwrap_or_else(|| {
            // Docker Hub's CDN and Artifact Registry sign their URLs in ways of their own.
            let paths = ["/registry-v2/docker/registry/v2/blobs/", "/artifacts-downloads/namespaces/"];
            paths.iter().any(|path| url.path().starts_with(path))
                || is_signed(url.as_str())
                || url.query_pairs().any(|(name, _)| matches!(&*name, "auth_key" | "X-Amz-Signature"))
                || self.hosts.get(&host_and_port(url)).sends_storage_headers.load(Ordering::Relaxed)
        })
    }

    pub fn configured_class(&self, asked: &Url, url: &Url) -> Option<bool> {
        let names = [url, asked].map(|url| [host_and_port(url), url.host_str().unwrap_or_default().into()]);
        names.iter().flatten().find_map(|name| self.parallel_ranges.get(name)).copied()
    }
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
        let at = |host: &str, rest: &str| format!("https://{host}/{rest}");
        for (asked, url, expected) in [
            (blob, blob.to_owned(), false),
            (blob, at("registry.example", "downloads/00"), false),
            (blob, at("content.example", "pulp/container/app/blobs/sha256:00?expires=1&token=2"), false),
            (blob, at("mirror.example", "v2/team/app/blobs/sha256%3A00"), false),
            // Artifact Registry, Docker Hub, GitHub, Amazon ECR and Quay, and ECR Public.
            (
                blob,
                at("registry.example", "artifacts-downloads/namespaces/a/repositories/b/downloads/c"),
                true,
            ),
            (
                blob,
                at("cdn.example", "registry-v2/docker/registry/v2/blobs/sha256/00/00/data?verify=1"),
                true,
            ),
            (blob, at("cdn.example", "ghcr1/blobs/sha256:00?se=1&sig=2&sp=r&sv=3"), true),
            (blob, format!("https://cdn.example/sha256/00/00{signed}&akamai_signature=3"), true),
            (blob, at("cdn.example", "00?Expires=1&Signature=2&Key-Pair-Id=3"), true),
            (blob, format!("https://mirror.example/v2/app/blobs/sha256:00{signed}"), true),
            (blob, format!("https://cache.example:8443/00{signed}"), false),
            (blob, format!("https://cache.example/00{signed}"), true),
            ("https://cache.example:8443/a", format!("https://bucket.example/a{signed}"), false),
            ("https://registry-1.docker.io/a", at("registry-1.docker.io", "a"), true),
            ("https://web.example/a", at("mirror.example", "a"), false),
            ("https://hub.example/a", at("cdn.example", "a?auth_key=1"), true),
            ("https://fast.example:5000/a", at("fast.example:5000", "a"), true),
        ] {
            let (asked, url): (Url, Url) = (asked.parse().unwrap(), url.parse().unwrap());
            assert_eq!(origin.fetcher.transport.is_storage(&asked, &url), expected, "{url}");
        }
    }
}
