//! What a user without root may download through the peer: only files that the origin would give to that user.
//!
//! A refusal here has the code `Unavailable`, on which `d7y get` reads the origin with the user's own rights.

use d7y_origin::{FileAccess, TreeProtocol};
use d7y_types::{Content, FileRef};

use super::Access;
use crate::failure::{OpenFailure, unavailable};
use crate::origin::is_guarded;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Requester {
    /// Root, or the peer's own user. The HTTP endpoints read as the owner too, once the origin has admitted their client.
    Owner,
    /// A member of `local.group`.
    User,
    /// The mount of a pod's volume. It runs as root, and has checked the pod's access at the origin itself.
    Pod,
}

impl Requester {
    /// A volume's mount connects as root, and marks each of its reads.
    pub(crate) fn reading_with(self, access: &FileAccess) -> Self {
        if access.is_for_pod() { Self::Pod } else { self }
    }
}

/// Refuses what the peer would read with its own logins or file permissions, or with another user's `ssh`.
pub async fn admit(access: &Access, file: &FileRef, reach: &FileAccess) -> Result<(), OpenFailure> {
    let problem = if file.blob().is_some() {
        if let Ok(origin) = access.origin.for_access(reach)
            && access.is_given_by(&origin, &file.clone().into()).await
        {
            return Ok(());
        }
        "the peer serves only public artifacts to users without root and to pods"
    } else if !file.has_origin() || TreeProtocol::of(&file.url).is_some() {
        "without root the peer reads only HTTP origins"
    } else {
        return Ok(());
    };
    Err(unavailable(problem))
}

/// Ties a download that is not shared to the whole URL, including its signature. It then needs no proof, which a link that is valid for
/// one GET could not give.
pub fn bind_to_url(file: &mut FileRef) {
    if is_unshared(file) {
        file.tag = format!("{}\n{}", file.tag, blake3::hash(file.url.as_bytes()).to_hex());
    }
}

/// True when the name alone could find a copy that was downloaded with another user's signature or login.
pub fn needs_proof(content: &Content) -> bool {
    let Content::File(file) = content else { return true };
    !content.is_blob() && !is_unshared(file) && (content.claims_digest() || is_guarded(content))
}

fn is_unshared(file: &FileRef) -> bool {
    file.digest.is_none() && file.version.step.is_some()
}
