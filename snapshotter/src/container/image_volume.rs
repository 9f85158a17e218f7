//! Models and other artifacts as Kubernetes image volumes (`docs/adr/0034`).
//!
//! containerd downloads an artifact's blobs but takes none of them for a layer, so it asks for an empty snapshot. The snapshot's key ends
//! with the manifest's digest. This module fills that snapshot with the files that the manifest names, from containerd's content store.

use std::fs::{self, File, Permissions};
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use d7y_proto::snapshots::Mount;
use d7y_types::Sha256Digest;
use oci_spec::image::{Descriptor, ImageManifest};

use super::Containers;
use crate::containerd::differ::Differ;
use crate::error::{ModelError, SnapshotError, blocking};
use crate::meta::{Kind, NewSnapshot};
use crate::place::unless_missing;
use crate::resolve::namespace_of;

/// The annotations that name a blob's file: ModelPack's, its forerunner's, and that of the OCI image specification.
const NAMES: [&str; 3] =
    ["org.cncf.model.filepath", "org.cnai.model.filepath", "org.opencontainers.image.title"];
/// Registries refuse larger manifests.
const MAX_MANIFEST_BYTES: u64 = 4 << 20;

/// A blob that holds one file, or a tar of several.
struct ModelBlob {
    digest: Sha256Digest,
    size: u64,
    name: String,
    is_tar: bool,
    is_executable: bool,
}

impl Containers {
    /// Makes the snapshot of an image volume that has no layers. It stays empty unless the manifest names files.
    pub async fn create_model_volume(
        self: &Arc<Self>,
        new: NewSnapshot,
        manifest: Sha256Digest,
    ) -> Result<Vec<Mount>, SnapshotError> {
        let key = new.name.clone();
        let mounts = self.create(Kind::Active, new).await?;
        let (Some(differ), Some(namespace)) = (&self.parts.differ, namespace_of(&key)) else {
            return Ok(mounts);
        };
        let volume = self.parts.place.upper(self.parts.store.get(&key)?.id);
        if let Err(error) = fill(differ, namespace, manifest, volume).await {
            self.remove(key).await?;
            return Err(error);
        }
        Ok(mounts)
    }
}

async fn fill(
    differ: &Differ,
    namespace: &str,
    manifest: Sha256Digest,
    volume: PathBuf,
) -> Result<(), SnapshotError> {
    let store = differ.links().store().path().await.map_err(ModelError::from)?;
    let path = store.join(manifest.to_hex());
    let blobs = blocking(move || named_blobs(&path).map_err(SnapshotError::file(&path))).await?;
    let (tars, files): (Vec<_>, Vec<_>) = blobs.into_iter().partition(|blob| blob.is_tar);
    // Tars come first: an entry that linked to a raw file could change the mode of containerd's blob.
    for tar in tars {
        let (source, options) = (volume.display().to_string(), vec!["rbind".into(), "rw".into()]);
        let mount = Mount { r#type: "bind".into(), source, target: String::new(), options };
        differ.apply(namespace, tar.digest, tar.size, vec![mount]).await.map_err(ModelError::from)?;
    }
    let add = move |file: &ModelBlob| {
        let added = add_file(&store.join(file.digest.to_hex()), &volume, file);
        added.map_err(|source| ModelError::File { name: file.name.clone(), source }.into())
    };
    blocking(move || files.iter().try_for_each(add)).await
}

/// Empty for a document that is no manifest, such as an index.
fn named_blobs(manifest: &Path) -> io::Result<Vec<ModelBlob>> {
    let mut text = Vec::new();
    File::open(manifest)?.take(MAX_MANIFEST_BYTES).read_to_end(&mut text)?;
    let manifest = serde_json::from_slice::<ImageManifest>(&text).ok();
    Ok(manifest.iter().flat_map(ImageManifest::layers).filter_map(ModelBlob::of).collect())
}

/// Links a blob into the volume. It is copied if it is on another file system or needs another mode.
fn add_file(blob: &Path, volume: &Path, file: &ModelBlob) -> io::Result<()> {
    let path = make_parents(volume, Path::new(&file.name))?;
    fs::remove_file(&path).or_else(unless_missing)?;
    let mode = if file.is_executable { 0o555 } else { 0o444 };
    if fs::metadata(blob)?.permissions().mode() & 0o7777 == mode && fs::hard_link(blob, &path).is_ok() {
        return Ok(());
    }
    fs::copy(blob, &path)?;
    fs::set_permissions(&path, Permissions::from_mode(mode))
}

/// Returns the path of `name` in the volume. No container uses the volume yet, so a checked directory cannot become a link.
fn make_parents(volume: &Path, name: &Path) -> io::Result<PathBuf> {
    let outside = || io::Error::new(io::ErrorKind::InvalidInput, "the path must stay inside the volume");
    let parts = name.components().filter(|part| *part != Component::CurDir).map(|part| match part {
        Component::Normal(part) => Ok(part),
        _ => Err(outside()),
    });
    let parts = parts.collect::<io::Result<Vec<_>>>()?;
    let (file, directories) = parts.split_last().ok_or_else(outside)?;
    let mut path = volume.to_owned();
    for directory in directories {
        path.push(directory);
        match fs::symlink_metadata(&path) {
            Ok(found) if found.is_dir() => {}
            Ok(_) => return Err(io::ErrorKind::NotADirectory.into()),
            Err(_) => {
                fs::create_dir(&path)?;
                fs::set_permissions(&path, Permissions::from_mode(0o755))?;
            }
        }
    }
    Ok(path.join(file))
}

impl ModelBlob {
    fn of(blob: &Descriptor) -> Option<Self> {
        let (annotations, kind) = (blob.annotations().as_ref()?, blob.media_type().to_string());
        let metadata = annotations.get("org.cncf.model.file.metadata+json");
        let mode =
            metadata.and_then(|text| serde_json::from_str::<serde_json::Value>(text).ok()?["mode"].as_u64());
        let is_directory =
            annotations.get("io.deis.oras.content.unpack").is_some_and(|value| value == "true");
        Some(Self {
            digest: blob.digest().to_string().parse().ok()?,
            size: blob.size(),
            name: NAMES.iter().find_map(|key| annotations.get(*key))?.clone(),
            is_tar: is_directory || (kind.contains(".model.") && kind.contains(".v1.tar")),
            is_executable: mode.is_some_and(|mode| mode & 0o100 != 0),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_name_cannot_leave_the_volume() {
        let [volume, outside] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        std::os::unix::fs::symlink(outside.path(), volume.path().join("link")).unwrap();
        for name in ["", ".", "/a", "../a", "a/../../b", "link/a", "link/a/b"] {
            assert!(make_parents(volume.path(), Path::new(name)).is_err(), "{name:?}");
        }
        assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 0);
        assert_eq!(make_parents(volume.path(), Path::new("./a//b/c")).unwrap(), volume.path().join("a/b/c"));
    }
}
