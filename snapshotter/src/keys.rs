//! What a snapshot is for, by the key that containerd or its client gives it.

use std::sync::Arc;

use d7y_types::Sha256Digest;

use crate::meta::Snapshot;
use crate::resolve::namespace_of;

/// Docker prepares `ID-init-key` on the image, and commits it as `ID-init`, the parent of the container `ID`.
const DOCKER_INIT_KEY: &str = "-init-key";
const DOCKER_INIT: &str = "-init";
/// With `userns-remap`, Docker appends the user and the group.
const DOCKER_NAMESPACE: &str = "moby";

/// What a client does with the mounts that Prepare returns (`docs/adr/0005`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Answer {
    /// It drops them, and calls Mounts before the container starts.
    Dropped,
    /// It creates files in them, and needs none of the image's.
    Written,
    /// It needs the image's files in them.
    Read,
}

impl Answer {
    pub(crate) fn of(key: &str, parent: &str) -> Self {
        // The key of a step of Docker's classic builder looks like a container's, but has no init layer below it.
        let is_docker = namespace_of(key).is_some_and(|namespace| namespace.starts_with(DOCKER_NAMESPACE));
        let is_build_step = is_docker && is_docker_id(key, "") && !is_docker_init(parent);
        match () {
            () if is_docker_id(key, DOCKER_INIT_KEY) => Self::Written,
            () if is_container(key) && !is_build_step => Self::Dropped,
            () => Self::Read,
        }
    }
}

/// Whether a container is to start on the snapshot. Its key is then the container's id, which has neither a slash nor a colon.
/// A key with a slash is the directory of an image volume or of `ctr images mount`. One with a colon holds the chain id of a commit.
pub(crate) fn is_container(key: &str) -> bool {
    !is_for_all_images(key) && !client_key(key).contains(['/', ':']) && !is_docker_id(key, DOCKER_INIT_KEY)
}

pub(crate) fn is_docker_init(name: &str) -> bool {
    is_docker_id(name, DOCKER_INIT)
}

/// The image's layers among a container's parents, the topmost first.
pub(crate) fn without_docker_init(parents: &[Arc<Snapshot>]) -> &[Arc<Snapshot>] {
    match parents {
        [init, image @ ..] if is_docker_init(&init.name) => image,
        image => image,
    }
}

fn is_docker_id(key: &str, suffix: &str) -> bool {
    let id = client_key(key).strip_suffix(suffix);
    id.is_some_and(|id| id.len() == 64 && id.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// Whether BuildKit made the snapshot. Its ids have 25 digits of base 36.
pub(crate) fn is_buildkit(key: &str) -> bool {
    is_buildkit_id(client_key(key)) || is_buildkit_view(key)
}

/// BuildKit keeps the view `PARENT-view` of an image or a finished step for as long as it uses them.
pub(crate) fn is_buildkit_view(key: &str) -> bool {
    let parent = client_key(key).strip_suffix("-view");
    parent.is_some_and(|parent| is_buildkit_id(parent) || parent.parse::<Sha256Digest>().is_ok())
}

fn is_buildkit_id(id: &str) -> bool {
    id.len() == 25 && id.bytes().all(|byte| byte.is_ascii_digit() || byte.is_ascii_lowercase())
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

    #[test]
    fn the_answer_to_prepare_depends_on_key_and_parent() {
        let (image, init) = ("sha256:d9a9", "moby/4/ID-init");
        for (key, parent, expected) in [
            ("k8s.io/3/ID", image, Answer::Dropped),
            ("default/3/my-init-key", image, Answer::Dropped),
            ("moby/3/ID-init-key", image, Answer::Written),
            ("other/3/ID-init-key", image, Answer::Written),
            ("moby/5/ID", init, Answer::Dropped),
            // Docker's classic builder, and BuildKit.
            ("moby/5/ID", image, Answer::Read),
            ("moby/5/k3v8ojd0yq6m1x7c2rfe9wz4t", image, Answer::Dropped),
            // `docker commit` and `nerdctl commit`.
            ("moby/6/259151147-maZ1-sha256:d9a9", init, Answer::Read),
            ("default/3/extract-1", image, Answer::Read),
        ] {
            let [key, parent] = [key, parent].map(|name| name.replace("ID", &"0f".repeat(32)));
            assert_eq!(Answer::of(&key, &parent), expected, "{key} on {parent}");
        }
    }
}
