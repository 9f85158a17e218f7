//! What a snapshot is for, by the key that containerd or its client gives it.

use d7y_types::Sha256Digest;

use crate::resolve::namespace_of;

/// Whether a container is to start on the snapshot; its client asks for the mounts once more then. Where containerd
/// unpacks a layer (`extract-`), or gives all files to another owner (`-remap`), it mounts what Prepare answers; and where
/// it mounts an image into a directory (image volumes of the CRI, `ctr images mount`), whose path is the key.
pub(crate) fn is_container(key: &str) -> bool {
    !is_for_all_images(key) && !client_key(key).contains('/')
}

/// Whether containerd keeps what is made in the snapshot, for all images that have its chain id.
pub(crate) fn is_for_all_images(key: &str) -> bool {
    is_unpacking(key) || key.ends_with("-remap")
}

pub(crate) fn is_unpacking(key: &str) -> bool {
    client_key(key).starts_with("extract-")
}

/// The manifest of an image volume of the CRI, whose key is `STATE/image-volumes/SANDBOX/DIGEST`. Containers get such a volume read-only.
pub(crate) fn image_volume(key: &str) -> Option<Sha256Digest> {
    let mut parts = client_key(key).rsplit('/');
    let (digest, directory) = (parts.next()?, parts.nth(1)?);
    format!("sha256:{digest}").parse().ok().filter(|_| directory == "image-volumes")
}

/// Without what containerd puts before it.
pub(crate) fn client_key(key: &str) -> &str {
    match namespace_of(key) {
        Some(_) => key.splitn(3, '/').nth(2).unwrap_or(key),
        None => key,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extractions_are_no_containers() {
        let table = [
            ("default/3/extract-259151147--maZ sha256:d9a9", false),
            ("extract-1", false),
            ("default/6/c1", true),
            ("k8s.io/6/extract", true),
            ("k8s.io/6//run/containerd/image-volumes/1/2", false),
            ("default/8/mnt/image", false),
            ("k8s.io/7/sha256:d9a9-0-65536-remap", false),
        ];
        for (key, expected) in table {
            assert_eq!(is_container(key), expected, "{key}");
        }
    }
}
