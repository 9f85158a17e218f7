use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{Compression, Format, LayerRef, Sha256Digest};

/// The name of a task, in stores, in the swarm and at the scheduler: the sha256 of a layer's blob, and that of a description for
/// what is no layer (docs/reference/tasks.md).
pub type TaskId = Sha256Digest;

/// How the origin of a task is asked, and what the answer has to be. Never its identity: a task may have several.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Content {
    /// A layer of an image, unpacked.
    Layer(LayerRef),
    /// A file as it is.
    File(FileRef),
}

/// One version of a file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct FileRef {
    /// Its place at an origin of any kind, without user, password and fragment.
    pub url: String,
    /// Names of query parameters that say nothing of the content, such as signatures and dates; sorted.
    #[serde(default)]
    pub ignored_parameters: Vec<String>,
    /// Two words that keep apart what would otherwise be one task.
    #[serde(default)]
    pub tag: String,
    #[serde(default)]
    pub application: String,
    pub version: FileVersion,
    /// What its bytes must hash to, if the caller knows.
    #[serde(default)]
    pub digest: Option<Sha256Digest>,
    /// It is read with the caller's headers, and so may be another file than the one that anybody gets.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_private: bool,
    /// A client of the proxy has named it. Whoever reads it follows no redirect, reaches no address of his own machine, and takes no
    /// answer that does not name the version. No part of the task's name.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_proxied: bool,
    /// Its name for people where that is not its URL, such as `hf://org/model/config.json`. No part of the task's name.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub title: String,
}

/// What an origin says of a file without sending it; empty where it does not say.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct FileVersion {
    /// As in the ETag header, without `W/`; after a redirect, followed by a hash of the final path.
    pub entity_tag: String,
    /// As in the Last-Modified header.
    pub modified: String,
    pub bytes: Option<u64>,
    /// A number that sets one download apart from all others. Without a digest, such a file is not shared between peers.
    pub step: Option<u64>,
}

impl Content {
    pub fn task(&self) -> TaskId {
        match self {
            Self::Layer(layer) => layer.task(),
            Self::File(file) => file.task(),
        }
    }

    /// Whether both say the same of what the bytes have to be.
    pub fn is_same_as(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Layer(one), Self::Layer(other)) => {
                let what = |layer: &LayerRef| (layer.task(), layer.digest, layer.diff_id, layer.size);
                what(one) == what(other)
            }
            (Self::File(one), Self::File(other)) => one.task() == other.task(),
            _ => false,
        }
    }

    /// False where pieces that were read under one name of a task say nothing of the other, until the digest of all is checked: anybody
    /// can claim that digest for a URL of his own, also on the same host.
    pub fn is_at_same_place(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::File(one), Self::File(other)) if one.blob().is_some() && other.blob().is_some() => {
                one.host() == other.host()
            }
            (Self::File(one), Self::File(other)) if one.is_in_hub_storage() => {
                one.without_query() == other.without_query()
            }
            (Self::File(one), Self::File(other)) => {
                one.name() == other.name() && one.ignored_parameters == other.ignored_parameters
            }
            _ => true,
        }
    }

    /// Whether its uncompressed bytes may have this digest.
    pub fn accepts(&self, digest: Sha256Digest) -> bool {
        match self {
            Self::Layer(layer) => layer.content_digest() == digest,
            Self::File(file) => file.digest.is_none_or(|wanted| wanted == digest),
        }
    }

    /// False where the name of a task is given as the digest of something else.
    pub fn is_of_kind(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Layer(one), Self::Layer(other)) => one.digest == other.digest,
            (Self::File(_), Self::File(_)) => true,
            _ => false,
        }
    }

    /// True when its pieces are the origin's bytes as they are. Then they are of use before its table is whole, and a read that has
    /// ended goes on where it stood.
    pub fn is_verbatim(&self) -> bool {
        matches!(self, Self::File(_))
    }

    /// The application that has asked for it; empty where none is named, as for all layers.
    pub fn application(&self) -> &str {
        match self {
            Self::Layer(_) => "",
            Self::File(file) => &file.application,
        }
    }

    /// True when a registry has it, under its digest.
    pub fn is_blob(&self) -> bool {
        match self {
            Self::Layer(_) => true,
            Self::File(file) => file.blob().is_some(),
        }
    }

    /// False of what only peers have: no seed has read it, and it is gone with its last holder.
    pub fn has_origin(&self) -> bool {
        !matches!(self, Self::File(file) if !file.has_origin())
    }

    /// True when its caller names a digest for which no manifest vouches.
    pub fn claims_digest(&self) -> bool {
        matches!(self, Self::File(file) if file.digest.is_some())
    }

    /// The URL of all its versions; a layer has none.
    pub fn url(&self) -> Option<&str> {
        match self {
            Self::Layer(_) => None,
            Self::File(file) => Some(&file.url),
        }
    }

    /// Its length at the origin, where that is known.
    pub fn bytes(&self) -> Option<u64> {
        match self {
            Self::Layer(layer) => Some(layer.size),
            Self::File(file) => file.version.bytes,
        }
    }

    /// The content of an entry in an image's manifest: that of an artifact is a file.
    pub fn of_entry(layer: LayerRef) -> Self {
        if layer.format == Format::File { Self::File(FileRef::of_blob(&layer)) } else { Self::Layer(layer) }
    }

    pub fn is_seekable(&self) -> bool {
        matches!(self, Self::Layer(layer) if layer.format.is_seekable())
    }

    /// The host that is asked first, as its user names it: with the port where one is given.
    pub fn host(&self) -> &str {
        match self {
            Self::Layer(layer) => &layer.registry,
            Self::File(file) => file.host(),
        }
    }

    /// Within the registry; files that are no blobs have none.
    pub fn repository(&self) -> &str {
        match self {
            Self::Layer(layer) => &layer.repository,
            Self::File(file) => file.repository(),
        }
    }
}

impl From<LayerRef> for Content {
    fn from(layer: LayerRef) -> Self {
        Self::Layer(layer)
    }
}

impl From<FileRef> for Content {
    fn from(file: FileRef) -> Self {
        Self::File(file)
    }
}

impl From<&LayerRef> for Content {
    fn from(layer: &LayerRef) -> Self {
        Self::Layer(layer.clone())
    }
}

impl From<&Content> for Content {
    fn from(content: &Content) -> Self {
        content.clone()
    }
}

impl FileVersion {
    /// True when the origin tells its versions apart.
    pub fn is_named(&self) -> bool {
        !self.entity_tag.is_empty() || !self.modified.is_empty()
    }

    /// Whether an answer is of this version, as far as both say.
    pub fn may_be(&self, other: &Self) -> bool {
        let same = |one: &str, other: &str| one.is_empty() || other.is_empty() || one == other;
        let same_length = self.bytes.is_none() || other.bytes.is_none() || self.bytes == other.bytes;
        same(&self.entity_tag, &other.entity_tag) && same(&self.modified, &other.modified) && same_length
    }
}

/// The query parameters of signed URLs. A URL is signed in one of these ways when it has the first two.
const SIGNATURES: [&str; 8] = [
    "X-Amz-Signature X-Amz-Credential X-Amz-Algorithm X-Amz-Date X-Amz-Expires X-Amz-Security-Token X-Amz-SignedHeaders",
    "X-Goog-Signature X-Goog-Credential X-Goog-Algorithm X-Goog-Date X-Goog-Expires X-Goog-SignedHeaders",
    // The older way of S3, Google, Alibaba and Huawei.
    "Signature Expires AWSAccessKeyId GoogleAccessId OSSAccessKeyId AccessKeyId security-token x-amz-security-token x-obs-security-token",
    // CloudFront.
    "Signature Key-Pair-Id Expires Policy",
    // Azure.
    "sig sv se st sp spr sr srt ss sip si skoid sktid skt ske sks skv",
    "x-oss-signature x-oss-credential x-oss-signature-version x-oss-date x-oss-expires x-oss-security-token",
    // Tencent.
    "q-signature q-ak q-sign-algorithm q-sign-time q-key-time q-header-list q-url-param-list x-cos-security-token",
    // OpenStack Swift.
    "temp_url_sig temp_url_expires",
];

/// How the URL of a blob in a registry begins.
const BLOB: &str = "oci://";
/// The URL of an imported file, before its digest.
const IMPORT: &str = "import://cluster/";

impl FileRef {
    pub fn new(url: String, version: FileVersion) -> Self {
        Self { url, version, ..Self::default() }
    }

    /// The names in a URL's query that say nothing of the content, sorted: these, and those of a signature.
    pub fn ignorable(url: &str, named: &[String]) -> Vec<String> {
        let pairs = url.split_once('?').into_iter().flat_map(|(_, query)| query.split('&'));
        let keys: BTreeSet<&str> = pairs.filter_map(|pair| pair.split('=').next()).collect();
        let signatures = SIGNATURES.iter().map(|names| names.split(' '));
        let found = signatures.filter(|names| names.clone().take(2).all(|name| keys.contains(name)));
        let names = found.flatten().collect::<Vec<_>>();
        let ignored = keys.iter().filter(|key| names.contains(key) || named.iter().any(|name| name == *key));
        ignored.map(|key| (*key).to_owned()).collect()
    }

    /// A blob of a registry as it is: `oci://registry.example/team/app@sha256:…`.
    pub fn of_blob(blob: &LayerRef) -> Self {
        let url = format!("{BLOB}{}/{}@{}", blob.registry, blob.repository, blob.digest);
        let version = FileVersion { bytes: Some(blob.size), ..FileVersion::default() };
        Self { digest: Some(blob.digest), ..Self::new(url, version) }
    }

    /// The blob that it is, where it is one.
    pub fn blob(&self) -> Option<LayerRef> {
        let (name, digest) = self.url.strip_prefix(BLOB)?.split_once('@')?;
        let (registry, repository) = name.split_once('/')?;
        let digest = digest.parse().ok().filter(|digest| self.digest == Some(*digest))?;
        let (size, compression) = (self.version.bytes?, Compression::None);
        let (registry, repository) = (registry.to_owned(), repository.to_owned());
        Some(LayerRef {
            registry,
            repository,
            digest,
            diff_id: digest,
            size,
            compression,
            format: Format::Tar,
        })
    }

    /// A file that somebody has put into a peer, and that no origin has: `import://cluster/sha256:…`.
    pub fn imported(digest: Sha256Digest) -> Self {
        Self { digest: Some(digest), ..Self::new(format!("{IMPORT}{digest}"), FileVersion::default()) }
    }

    /// As [`Content::has_origin`].
    pub fn has_origin(&self) -> bool {
        let named = self.url.strip_prefix(IMPORT).and_then(|digest| digest.parse().ok());
        named.is_none() || named != self.digest
    }

    pub fn task(&self) -> TaskId {
        Sha256Digest::of_fields(self.description())
    }

    /// The same task, without the signature in its URL.
    #[must_use]
    pub fn unsigned(self) -> Self {
        Self {
            url: if self.digest.is_some() { self.without_query().to_owned() } else { self.name() },
            ..self
        }
    }

    /// What says which file is meant. Its digest does, wherever it is read. Stores and other releases depend on these fields.
    ///
    /// - In `file://`, `hdfs://` and `ftp://` URLs, every byte except letters, digits and `-._~` is escaped.
    /// - The ignored parameters are those that the URL has. The parameters of common signed URLs are always ignored.
    /// - Files of a hub have its endpoint as their tag, so that a digest from one hub gives no access to content from elsewhere.
    /// - If a file is read with HTTP headers, its tag ends with a newline, `headers ` and a keyed hash of those headers.
    /// - After a redirect, the ETag is followed by ` via ` and 16 hex digits of a hash of the final path and query. For origins other than
    ///   HTTP, that field holds the file's version.
    fn description(&self) -> Vec<String> {
        let of = "d7y file 1".to_owned();
        if let Some(digest) = self.digest {
            // Its digest alone opens it, and so must open nothing that an origin guards.
            if !self.has_origin() {
                return vec!["d7y import 1".to_owned(), digest.to_string()];
            }
            let tag = Some(self.tag.clone()).filter(|tag| !tag.is_empty());
            return [of, digest.to_string()].into_iter().chain(tag).collect();
        }
        let number = |number: Option<u64>| number.map_or_else(String::new, |number| number.to_string());
        let FileVersion { entity_tag, modified, bytes, step } = &self.version;
        let fields = [
            of,
            self.name(),
            self.ignored_parameters.join("&"),
            self.tag.clone(),
            self.application.clone(),
            entity_tag.clone(),
            modified.clone(),
            number(*bytes),
            number(*step),
        ];
        fields.into_iter().chain(self.is_private.then(|| "private".to_owned())).collect()
    }

    /// The URL without what says nothing of the content.
    fn name(&self) -> String {
        let Some((path, query)) = self.url.split_once('?') else { return self.url.clone() };
        let is_told = |pair: &&str| {
            let key = pair.split('=').next().unwrap_or_default();
            !self.ignored_parameters.iter().any(|ignored| ignored == key)
        };
        let told: Vec<_> = query.split('&').filter(is_told).collect();
        if told.is_empty() { path.to_owned() } else { format!("{path}?{}", told.join("&")) }
    }

    /// True when a hub, whose endpoint is the tag, has redirected here. The path then names the content, and the query is per user.
    fn is_in_hub_storage(&self) -> bool {
        self.tag.contains("://") && self.url.strip_prefix(&self.tag).is_none_or(|path| !path.starts_with('/'))
    }

    /// With the port where the URL has one.
    pub fn host(&self) -> &str {
        let rest = self.url.split_once("://").map_or(self.url.as_str(), |(_, rest)| rest);
        rest.split(['/', '?']).next().unwrap_or_default()
    }

    fn repository(&self) -> &str {
        let name = self.url.strip_prefix(BLOB).and_then(|rest| rest.split('@').next());
        name.and_then(|name| name.split_once('/')).map_or("", |(_, repository)| repository)
    }

    /// Fit for logs: a query may hold what opens the file.
    pub fn without_query(&self) -> &str {
        self.url.split('?').next().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn layer() -> LayerRef {
        LayerRef {
            registry: "registry.example:5000".into(),
            repository: "team/app".into(),
            digest: Sha256Digest([7; 32]),
            diff_id: Sha256Digest([2; 32]),
            size: 9,
            compression: Compression::Gzip,
            format: Format::Tar,
        }
    }

    #[test]
    fn a_blob_is_a_file_with_its_own_digest() {
        let blob = LayerRef { diff_id: Sha256Digest([7; 32]), compression: Compression::None, ..layer() };
        let file = FileRef::of_blob(&blob);
        assert_eq!((file.host(), file.blob()), ("registry.example:5000", Some(blob.clone())));
        assert_eq!(Content::File(file.clone()).repository(), blob.repository);
        assert_eq!(FileRef { digest: Some(Sha256Digest([8; 32])), ..file.clone() }.blob(), None);
        assert_eq!(FileRef { url: "https://registry.example/a@b".into(), ..file }.blob(), None);
    }

    fn file(url: &str) -> FileRef {
        FileRef::new(url.into(), FileVersion { entity_tag: "\"1\"".into(), ..FileVersion::default() })
    }

    /// Each line has a task's ID, and the JSON with which one peer requests that task from another.
    #[test]
    fn the_vectors_hold() {
        let rows: Vec<_> = include_str!("task-ids.txt").lines().collect();
        assert_eq!(rows.len(), 6);
        for row in rows {
            let (task, json) = row.split_once(' ').unwrap();
            let content: Content = serde_json::from_str(json).unwrap();
            assert_eq!(content.task().to_string(), task, "{json}");
        }
    }

    #[test]
    fn what_says_nothing_of_the_content_changes_no_task_and_all_else_does() {
        let ignored = vec!["date".to_owned(), "signature".to_owned()];
        let signed = |query: &str| FileRef {
            ignored_parameters: ignored.clone(),
            ..file(&format!("https://files.example/a{query}"))
        };
        let one = signed("?signature=1&id=7&date=x");
        assert_eq!(one.task(), signed("?id=7&signature=2").task());
        assert_eq!(one.host(), "files.example");
        let others = [
            signed("?id=8"),
            signed(""),
            file("https://files.example/a?id=7"),
            FileRef { tag: "b".into(), ..one.clone() },
            FileRef { is_private: true, ..one.clone() },
            FileRef { application: "b".into(), ..one.clone() },
            FileRef { version: FileVersion::default(), ..one.clone() },
            FileRef { digest: Some(Sha256Digest([0; 32])), ..one.clone() },
        ];
        assert!(others.iter().all(|other| other.task() != one.task()));
        let digest = Some(Sha256Digest([1; 32]));
        let [here, there] = ["https://a/x", "https://b/y"].map(|url| FileRef { digest, ..file(url) });
        assert_eq!(here.task(), there.task(), "its digest says which file it is");
        assert_ne!(here.task(), FileRef { tag: "b".into(), ..here }.task());
    }

    #[test]
    fn a_signature_is_known_by_two_of_its_parameters() {
        for (query, expected) in [
            (
                "versionId=3&X-Amz-Signature=a&X-Amz-Date=b&X-Amz-Credential=c",
                "X-Amz-Credential X-Amz-Date X-Amz-Signature",
            ),
            ("sv=1&sp=r&sig=a&snapshot=7", "sig sp sv"),
            ("sp=r&Policy=privacy&Expires=1", ""),
            ("id=1&own=2", "own"),
        ] {
            assert_eq!(
                FileRef::ignorable(&format!("http://h/a?{query}"), &["own".into()]).join(" "),
                expected
            );
        }
    }

    #[test]
    fn contents_are_told_apart_on_the_wire() {
        for content in [Content::Layer(layer()), Content::File(file("https://files.example/a"))] {
            let text = serde_json::to_string(&content).unwrap();
            assert_eq!(serde_json::from_str::<Content>(&text).unwrap(), content, "{text}");
        }
    }
}
