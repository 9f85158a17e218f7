use d7y_types::{Compression, Format, MediaTypeError, Sha256Digest};
use oci_spec::image::{Descriptor, ImageManifest};
use serde::Deserialize;

/// More layers than overlayfs can stack (`OVL_MAX_STACK`) are not remembered.
pub(super) const MAX_LAYERS: usize = 500;
/// The 32-bit architectures that x86-64 and arm64 hosts can run, under every name that containerd accepts.
const ARCHITECTURES_32_BIT: [&str; 5] = ["386", "i386", "arm", "armhf", "armel"];

/// What a blob of the content store turned out to be.
#[derive(Debug)]
pub(super) enum Document {
    Manifest(Manifest),
    Config(Config),
    /// A manifest of so many layers that no container could stand on them.
    TooManyLayers {
        config: Sha256Digest,
        layers: usize,
    },
    Other,
}

/// An image manifest (OCI image specification, manifest.md; Docker image manifest v2, schema 2).
#[derive(Debug)]
pub(super) struct Manifest {
    pub config: Sha256Digest,
    /// Those that containerd takes for layers: one for each diff id.
    pub layers: Vec<LayerBlob>,
}

#[derive(Debug)]
pub(super) struct LayerBlob {
    pub digest: Sha256Digest,
    pub size: u64,
    pub format: Result<(Format, Compression), MediaTypeError>,
}

/// An image's config (OCI image specification, config.md). Only the layers are required, so that a config that lacks
/// something else is no obstacle.
#[derive(Debug)]
pub(super) struct Config {
    pub diff_ids: Vec<Sha256Digest>,
    pub is_32_bit: bool,
}

#[derive(Deserialize)]
struct ConfigJson {
    rootfs: RootFs,
    #[serde(default)]
    architecture: serde_json::Value,
}

#[derive(Deserialize)]
struct RootFs {
    diff_ids: Vec<Sha256Digest>,
}

impl Document {
    pub fn parse(blob: &[u8]) -> Self {
        if let Ok(manifest) = serde_json::from_slice::<ImageManifest>(blob) {
            let layers =
                manifest.layers().iter().filter(|blob| Format::is_layer(blob.media_type().as_ref())).count();
            let config = manifest.config().digest().to_string().parse();
            if let (true, Ok(config)) = (layers > MAX_LAYERS, config) {
                return Self::TooManyLayers { config, layers };
            }
            if let Some(manifest) = Manifest::of(manifest) {
                return Self::Manifest(manifest);
            }
        }
        match serde_json::from_slice(blob) {
            Ok(ConfigJson { rootfs: RootFs { diff_ids }, architecture }) if diff_ids.len() <= MAX_LAYERS => {
                let is_32_bit = ARCHITECTURES_32_BIT.iter().any(|name| architecture == *name);
                Self::Config(Config { diff_ids, is_32_bit })
            }
            _ => Self::Other,
        }
    }
}

/// Of a config, however many.
pub(super) fn diff_ids(blob: &[u8]) -> Option<Vec<Sha256Digest>> {
    let ConfigJson { rootfs: RootFs { diff_ids }, .. } = serde_json::from_slice(blob).ok()?;
    Some(diff_ids)
}

/// The digest and the chain id of each layer of an image, bottom first.
pub fn chained_layers(manifest: &[u8], config: &[u8]) -> Option<Vec<(Sha256Digest, Sha256Digest)>> {
    let Document::Manifest(manifest) = Document::parse(manifest) else { return None };
    let diff_ids = diff_ids(config).filter(|ids| ids.len() == manifest.layers.len())?;
    Some(manifest.layers.iter().map(|layer| layer.digest).zip(super::chain_ids(&diff_ids)).collect())
}

impl Manifest {
    /// None when a digest is no SHA-256.
    fn of(manifest: ImageManifest) -> Option<Self> {
        let layers = manifest.layers().iter().filter(|blob| Format::is_layer(blob.media_type().as_ref()));
        let digest = |descriptor: &Descriptor| descriptor.digest().to_string().parse().ok();
        let layer = |descriptor: &Descriptor| {
            let annotation = |name: &str| descriptor.annotations().as_ref()?.get(name);
            let format =
                Format::of(descriptor.media_type().as_ref(), annotation).map(|(format, compression)| {
                    let of_image = |name: &str| manifest.annotations().as_ref()?.get(name);
                    (format.in_image(compression, descriptor.size(), of_image), compression)
                });
            Some(LayerBlob { digest: digest(descriptor)?, size: descriptor.size(), format })
        };
        let layers = layers.map(layer).collect::<Option<Vec<_>>>()?;
        Some(Self { config: digest(manifest.config())?, layers })
    }
}

/// What holds of every blob that is understood.
#[cfg(feature = "fuzzing")]
pub fn exercise(blob: &[u8]) {
    match Document::parse(blob) {
        Document::Manifest(manifest) => assert!(manifest.layers.len() <= MAX_LAYERS),
        Document::Config(config) => assert!(config.diff_ids.len() <= MAX_LAYERS),
        Document::TooManyLayers { layers, .. } => assert!(layers > MAX_LAYERS),
        Document::Other => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn architecture_tells_32_bit_images() {
        for (architecture, expected) in
            [("\"386\"", true), ("\"arm\"", true), ("\"arm64\"", false), ("32", false)]
        {
            let blob = format!(r#"{{"architecture":{architecture},"rootfs":{{"diff_ids":[]}}}}"#);
            let Document::Config(config) = Document::parse(blob.as_bytes()) else { panic!("{blob}") };
            assert_eq!(config.is_32_bit, expected, "{architecture}");
        }
    }

    #[test]
    fn documents_are_told_apart() {
        let digest = format!("sha256:{}", "0a".repeat(32));
        let layer =
            |media_type: &str| format!(r#"{{"mediaType":"{media_type}","digest":"{digest}","size":7}}"#);
        let tar = "application/vnd.oci.image.layer.v1.tar+gzip";
        let manifest = |layers: &[String]| {
            format!(r#"{{"schemaVersion":2,"config":{},"layers":[{}]}}"#, layer("x"), layers.join(","))
        };
        let config = format!(r#"{{"config":{{}},"rootfs":{{"type":"layers","diff_ids":["{digest}"]}}}}"#);
        let kind = |blob: &str| match Document::parse(blob.as_bytes()) {
            Document::Manifest(m) => {
                format!(
                    "manifest {:?}",
                    m.layers
                        .iter()
                        .map(|l| l.format.clone().ok().map(|(_, compression)| compression))
                        .collect::<Vec<_>>()
                )
            }
            Document::Config(c) => format!("config {}", c.diff_ids.len()),
            Document::TooManyLayers { layers, .. } => format!("{layers} layers"),
            Document::Other => "other".into(),
        };
        let table = [
            (manifest(&[layer(tar), layer(&format!("{tar}+encrypted"))]), "manifest [Some(Gzip), None]"),
            (manifest(&[layer("application/wasm"), layer(tar)]), "manifest [Some(Gzip)]"),
            (manifest(&[]), "manifest []"),
            (manifest(&vec![layer(tar); MAX_LAYERS + 1]), "501 layers"),
            (manifest(&[layer(tar).replace("sha256", "sha512")]), "other"),
            (
                manifest(&[layer("application/vnd.docker.image.rootfs.diff.tar.gzip")]),
                "manifest [Some(Gzip)]",
            ),
            (manifest(&[layer("application/vnd.oci.image.layer.v1.tar+zstd")]), "manifest [Some(Zstd)]"),
            (manifest(&[layer("application/vnd.oci.image.layer.v1.tar")]), "manifest [Some(None)]"),
            (config, "config 1"),
            (r#"{"manifests":[]}"#.into(), "other"),
            ("[]".into(), "other"),
            ("\u{1f}\u{8b}".into(), "other"),
            ("[".repeat(100_000), "other"),
        ];
        for (blob, expected) in table {
            assert_eq!(kind(&blob), expected, "{}", &blob[..blob.len().min(100)]);
        }
    }
}
