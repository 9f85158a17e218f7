//! The references in an index or manifest, for a caller that has the document and no registry.

use d7y_types::{Format, Sha256Digest};
use serde::Deserialize;

use super::documents::{self, Document, Platform};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outline {
    pub media_type: String,
    /// An index's entry for this host's platform.
    pub entry: Option<Sha256Digest>,
    /// Only a manifest has a config and layers.
    pub config: Option<Sha256Digest>,
    pub layers: Vec<Sha256Digest>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct TypeJson {
    media_type: Option<String>,
}

impl Outline {
    /// Returns `None` for a config, and for anything else that is neither an index nor a manifest.
    pub fn of(body: &[u8]) -> Option<Self> {
        let (kind, entry, config, layers) = match Document::parse(body)? {
            Document::Index(entries) => {
                let entry = documents::candidates(&entries, &Platform::own()).first().map(|it| it.digest);
                ("index", entry, None, Vec::new())
            }
            Document::Manifest(manifest) => {
                let layers = manifest.layers.iter().filter(|blob| Format::is_layer(&blob.media_type));
                ("manifest", None, Some(manifest.config.digest), layers.map(|blob| blob.digest).collect())
            }
        };
        // Only OCI documents may omit their type. It becomes the value of a header.
        let named = serde_json::from_slice::<TypeJson>(body).ok()?.media_type;
        let named = named.filter(|text| text.bytes().all(|byte| byte.is_ascii_graphic()));
        let media_type = named.unwrap_or_else(|| format!("application/vnd.oci.image.{kind}.v1+json"));
        Some(Self { media_type, entry, config, layers })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_outline_leads_to_the_own_platform_and_its_config() {
        let ([own, other], host) = ([1, 2].map(|byte| Sha256Digest([byte; 32])), Platform::own());
        let entry =
            |digest, of: &str| json!({"digest": digest, "platform": {"os": host.os, "architecture": of}});
        let index = json!({"manifests": [entry(other, "s390x"), entry(own, &host.architecture)]});
        let found = Outline::of(index.to_string().as_bytes()).unwrap();
        assert_eq!((&*found.media_type, found.entry), ("application/vnd.oci.image.index.v1+json", Some(own)));

        let layer =
            json!({"mediaType": "application/vnd.oci.image.layer.v1.tar", "digest": other, "size": 1});
        let manifest = json!({"mediaType": "a/b", "config": {"digest": own, "size": 1}, "layers": [layer]});
        let expected =
            Outline { media_type: "a/b".into(), entry: None, config: Some(own), layers: vec![other] };
        assert_eq!(Outline::of(manifest.to_string().as_bytes()), Some(expected));
        assert_eq!(Outline::of(br#"{"config": {}, "rootfs": {}}"#), None);
    }
}
