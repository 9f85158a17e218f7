//! How containerd's CRI plugin pulls images: through the transfer service, or by itself ("locally").
//!
//! Only the transfer service calls image verifiers. From containerd 2.1 on it is the default, and passes the image's name to a snapshotter
//! that exports `enable_remote_snapshot_annotations`. A local pull passes the name only with `disable_snapshot_annotations = false`,
//! and that setting itself makes pulls local. So d7y uses it only where pulls are local for another reason.

use std::path::PathBuf;

use toml_edit::Item;

use super::document::Document;
use super::stanza::{CRI_1, CRI_2, CriSettings};
use super::version::Version;

pub const DISABLE_ANNOTATIONS: &str = "disable_snapshot_annotations";
pub const ANNOTATIONS_EXPORT: &str = "enable_remote_snapshot_annotations";
/// The first containerd whose CRI plugin can pull through the transfer service.
pub const TRANSFER_SINCE: Version = Version { major: 2, minor: 1, patch: 0 };
const VERIFIER_DIRECTORY: [&str; 3] = ["plugins", "io.containerd.image-verifier.v1.bindir", "bin_dir"];
/// Any other value of `max_concurrent_downloads` makes pulls local.
const DEFAULT_DOWNLOADS: i64 = 3;

/// The value of [`DISABLE_ANNOTATIONS`] that this containerd needs, or None if the user's value must stay.
pub fn disable_annotations(version: Version, effective: &Document) -> Option<bool> {
    if version < TRANSFER_SINCE || local_setting(effective).is_some() {
        return Some(false);
    }
    // A runtime's own remote snapshotter may get its annotations through this setting alone.
    let lacks_export = |name: &String| {
        effective.get(&["proxy_plugins", name]).is_some()
            && effective.get(&["proxy_plugins", name, "exports", ANNOTATIONS_EXPORT]).is_none()
    };
    (!CriSettings::of(effective).of_runtimes.iter().any(lacks_export)).then_some(true)
}

/// The setting that keeps pulls away from the transfer service, as a key and the value that turns it off.
pub fn bypass(effective: &Document) -> Option<(&'static str, &'static str)> {
    let has_annotations = setting(effective, &[DISABLE_ANNOTATIONS]).and_then(Item::as_bool) == Some(false);
    local_setting(effective).or(has_annotations.then_some((DISABLE_ANNOTATIONS, "true")))
}

/// The directory of containerd's image verifiers, unless it is empty.
pub fn verifiers(effective: &Document) -> Option<PathBuf> {
    let directory = effective.text(&VERIFIER_DIRECTORY)?;
    std::fs::read_dir(directory).ok()?.next().map(|_| directory.into())
}

/// Follows containerd's `CheckLocalImagePullConfigs`, which is the same from 2.1.0 to 2.4.2.
fn local_setting(effective: &Document) -> Option<(&'static str, &'static str)> {
    let is_on = |key: &&str| setting(effective, &[key]).and_then(Item::as_bool) == Some(true);
    let is_filled = |key: &&str| {
        let table = setting(effective, &key.split('.').collect::<Vec<_>>()).and_then(Item::as_table_like);
        table.is_some_and(|table| !table.is_empty())
    };
    let switch = ["use_local_image_pull", "discard_unpacked_layers", "image_pull_with_sync_fs"];
    let tables = ["registry.mirrors", "registry.configs", "registry.auths"];
    let downloads = setting(effective, &["max_concurrent_downloads"]).and_then(Item::as_integer);
    let downloads = downloads.filter(|count| *count != DEFAULT_DOWNLOADS);
    (switch.into_iter().find(is_on).map(|key| (key, "false")))
        .or(tables.into_iter().find(is_filled).map(|key| (key, "{}")))
        .or(downloads.map(|_| ("max_concurrent_downloads", "3")))
}

/// A file of version 2 has the CRI plugin's image settings in two other tables.
fn setting<'a>(document: &'a Document, key: &[&str]) -> Option<&'a Item> {
    let tables: [&[&str]; 3] = [&["plugins", CRI_1, "containerd"], &["plugins", CRI_1], &["plugins", CRI_2]];
    tables.into_iter().find_map(|table| document.get(&[table, key].concat()))
}
