use serde::{Deserialize, Serialize};

use crate::{Compression, Format, Sha256Digest};

/// One layer of an image, with all that is needed to fetch and to check it.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LayerRef {
    /// Registry host, with the port where one is given: `registry.example:5000`.
    pub registry: String,
    /// Repository without the host: `library/python`.
    pub repository: String,
    /// SHA-256 of the blob as the registry stores it (manifest, `layers[].digest`).
    pub digest: Sha256Digest,
    /// SHA-256 of the uncompressed tar (config, `rootfs.diff_ids[]`).
    pub diff_id: Sha256Digest,
    /// Size of the blob as the registry stores it, in bytes.
    pub size: u64,
    pub compression: Compression,
    #[serde(default, skip_serializing_if = "Format::is_tar")]
    pub format: Format,
}

impl LayerRef {
    /// The name of its task (docs/reference/tasks.md): of a tar its digest. Of other layers all that their index is made of counts, so
    /// that no manifest and no registry can say something else under the same name.
    pub fn task(&self) -> Sha256Digest {
        let toc = match self.format {
            Format::Tar => return self.digest,
            Format::Estargz { toc } | Format::ZstdChunked { toc, .. } | Format::Soci { index: toc } => {
                toc.to_string()
            }
            Format::NydusBlob | Format::NydusBootstrap | Format::Erofs | Format::File => String::new(),
        };
        let Self { format, digest, diff_id, size, registry, .. } = self;
        let fields: [&dyn ToString; 7] =
            [&"d7y layer 1", format, digest, diff_id, size, &toc, &registry_host(registry)];
        Sha256Digest::of_fields(fields.map(ToString::to_string))
    }

    /// The digest that its index has of its content: of a tar the diff id. Other layers have that in their task's name, and not here: any
    /// manifest can call that name the digest of a tar, and is not to find proof of a diff id under it.
    pub fn content_digest(&self) -> Sha256Digest {
        if self.format.is_tar() { self.diff_id } else { self.task() }
    }

    /// The same layer, read so that its index proves its diff id, where it can be.
    pub fn without_toc(&self) -> Self {
        Self { format: if self.format.has_toc() { Format::Tar } else { self.format }, ..self.clone() }
    }
}

/// A registry as containerd notes it: without the port, and an IPv6 address without its brackets.
pub fn registry_host(registry: &str) -> &str {
    match registry.strip_prefix('[') {
        Some(address) => address.split(']').next().unwrap_or(address),
        None if registry.matches(':').count() == 1 => registry.split(':').next().unwrap_or(registry),
        None => registry,
    }
}

/// The beginning of each [`repository_trace_key`].
pub const REPOSITORY_TRACE: &[u8; 8] = b"d7y-repo";

/// The key of the latest access trace of the layer's repository. An image's own trace has its manifest's digest as its key.
pub fn repository_trace_key(layer: &LayerRef) -> Sha256Digest {
    let mut key =
        Sha256Digest::of_fields([registry_host(&layer.registry), &layer.repository].map(str::to_owned));
    key.0[..REPOSITORY_TRACE.len()].copy_from_slice(REPOSITORY_TRACE);
    key
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_layer_with_a_table_of_contents_has_the_same_name_at_any_port() {
        let [digest, diff_id, toc] = [1, 2, 3].map(|byte| Sha256Digest([byte; 32]));
        for registry in ["registry.example", "registry.example:5000"] {
            let (format, compression) = (Format::Estargz { toc }, Compression::Gzip);
            let layer = LayerRef {
                registry: registry.into(),
                repository: "app".into(),
                digest,
                diff_id,
                size: 1000,
                compression,
                format,
            };
            let expected = "14c1c1614190c30d87026670a15fb3ef1cade081b8c8bc12ad076eb3f33e0daa";
            assert_eq!(layer.task().to_hex(), expected);
            assert_eq!(layer.without_toc().task(), digest);
        }
    }
}
