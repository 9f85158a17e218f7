//! `oci://REGISTRY/REPOSITORY[:TAG|@DIGEST]`: the files of an artifact, such as a ModelPack or what `oras push` makes.

use std::path::{Component, Path};
use std::sync::OnceLock;

use anyhow::{Result, ensure};
use d7y_origin::Origin;
use d7y_origin::image::{ArtifactLayer, ImageName, Platform};
use d7y_types::FileRef;

use super::found::{Found, below};

pub const CACHE_LAYER: &str = "application/vnd.d7y.cache.layer.v1.tar+zstd";

/// Sets `listed` to the digest of the manifest.
pub async fn list(name: &ImageName, origin: &Origin, listed: &OnceLock<String>) -> Result<Vec<Found>> {
    let (digest, layers) = origin.artifact(name, &Platform::own()).await?;
    notice!("{name} is {digest}");
    listed.get_or_init(|| digest.to_string());
    let named: Vec<_> = layers.iter().filter_map(|layer| Some((layer, layer.path()?))).collect();
    ensure!(
        !named.is_empty() || layers.is_empty(),
        "no layer of {name} has a file name; if it is a container image, run it or mount it as an image volume"
    );
    if named.len() < layers.len() {
        notice!(
            "d7y: skipping {} of {} layers, which have no file name",
            layers.len() - named.len(),
            layers.len()
        );
    }
    let found = |(layer, path): (&ArtifactLayer, &String)| {
        // `oras push REFERENCE .` packs the working directory.
        let is_top = is_archive(layer) && Path::new(path).components().eq([Component::CurDir]);
        let FileRef { url, digest, version, .. } = FileRef::of_blob(&layer.blob);
        Ok(Found {
            digest,
            version,
            is_archive: is_archive(layer),
            is_executable: mode(layer).is_some_and(|mode| mode & 0o100 != 0),
            ..Found::new(url, if is_top { ".".into() } else { below(path)? })
        })
    };
    named.into_iter().map(found).collect()
}

fn mode(layer: &ArtifactLayer) -> Option<u64> {
    #[derive(serde::Deserialize)]
    struct Metadata {
        mode: u64,
    }
    let text = layer.annotations.get("org.cncf.model.file.metadata+json")?;
    serde_json::from_str(text).ok().map(|Metadata { mode }| mode)
}

/// oras calls every file a tar, and marks the directories.
fn is_archive(ArtifactLayer { media_type, annotations, .. }: &ArtifactLayer) -> bool {
    media_type == CACHE_LAYER
        || (media_type.contains(".model.") && media_type.contains(".v1.tar"))
        || annotations.get("io.deis.oras.content.unpack").is_some_and(|value| value == "true")
}
