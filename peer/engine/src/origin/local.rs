//! Files that stay on the caller's node: those that depend on the caller's headers, and those that no validator identifies
//! (`docs/explanation/file-identity.md`).
//!
//! No other peer is asked for such a file, and none is given it. Other files may be guarded: peers share them after a proof of access.

use d7y_origin::TreeProtocol;
use d7y_types::{Content, FileRef};

/// In a file's tag, precedes the fingerprint of the request headers. No HTTP header can hold it, so no client of the proxy can send it.
pub const FINGERPRINT: &str = "\nheaders ";

/// The file that `content` names, unless it is a layer or another blob of a registry.
pub fn plain_file(content: &Content) -> Option<&FileRef> {
    match content {
        Content::File(file) if !content.is_blob() => Some(file),
        _ => None,
    }
}

/// True for a file that is neither requested from other peers nor given to them. That includes what older peers request or have
/// stored under a `step` or as private without a fingerprint, because another caller's copy could be other content.
pub fn is_local(content: &Content) -> bool {
    let Content::File(file) = content else { return false };
    let is_private = file.is_private && TreeProtocol::of(&file.url).is_none();
    file.tag.contains(FINGERPRINT) || (file.digest.is_none() && (is_private || file.version.step.is_some()))
}

/// True for a file that peers give only to a peer that can read it at its origin: one that a signature or a login opens. The name
/// of a file with a digest leaves the query out, so any query may be the secret there.
pub fn is_guarded(content: &Content) -> bool {
    let Content::File(file) = content else { return false };
    if content.is_blob() || !content.has_origin() {
        return false;
    }
    if TreeProtocol::of(&file.url).is_some() {
        return file.is_private;
    }
    // A hub's endpoint is the tag of its files.
    let may_be_secret = file.url.contains('?') || file.tag.contains("://");
    !file.ignored_parameters.is_empty() || (file.digest.is_some() && may_be_secret)
}
