//! Links that make the first of several directories in the form of `certs.d` stand for all of them.
//!
//! For each registry, containerd takes the first directory that has a subdirectory for that registry or a `_default`. So a subdirectory
//! gets a link unless an earlier directory hides it. The target of d7y's links ends in `/./NAME`, which tells them from the user's.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::disk::{entries, missing_as_none};

const DEFAULT: &str = "_default";

/// A link that must be created, changed or removed.
#[derive(Debug, PartialEq, Eq)]
pub struct Link {
    pub path: PathBuf,
    /// None removes the link.
    pub target: Option<PathBuf>,
}

impl Link {
    pub fn write(&self) -> Result<()> {
        let write = || {
            missing_as_none(fs::remove_file(&self.path))?;
            let (Some(target), Some(directory)) = (&self.target, self.path.parent()) else { return Ok(()) };
            fs::create_dir_all(directory)?;
            std::os::unix::fs::symlink(target, &self.path)
        };
        write().with_context(|| format!("cannot change the link {}", self.path.display()))
    }
}

/// The changes after which the first of `directories` stands for all, and the directories in `earlier` have no other links of d7y.
pub fn needed(directories: &[PathBuf], earlier: &[PathBuf]) -> Vec<Link> {
    let wanted = wanted(directories);
    let places = directories.first().into_iter().chain(earlier);
    let present: BTreeMap<_, _> = places
        .flat_map(|place| entries(place))
        .filter_map(|path| Some((path.clone(), our_target(&path)?)))
        .collect();
    let stale = present.keys().filter(|path| !wanted.contains_key(*path));
    let mut links: Vec<_> = stale.map(|path| Link { path: path.clone(), target: None }).collect();
    let missing = wanted.into_iter().filter(|(path, target)| present.get(path) != Some(target));
    links.extend(missing.map(|(path, target)| Link { path, target: Some(target) }));
    links
}

/// Whether a directory has settings for a registry.
pub fn has_settings(directory: &Path) -> bool {
    entries(directory).iter().any(|path| path.is_dir())
}

/// containerd also accepts `host_5000_` for `host:5000`.
pub fn registry_of(directory: &str) -> String {
    match directory.strip_suffix('_').and_then(|name| name.rsplit_once('_')) {
        Some((host, port)) => format!("{host}:{port}"),
        None => directory.to_owned(),
    }
}

/// The links' paths and targets.
fn wanted(directories: &[PathBuf]) -> BTreeMap<PathBuf, PathBuf> {
    let mut wanted = BTreeMap::new();
    let Some((first, others)) = directories.split_first() else { return wanted };
    let own_names = |directory: &Path| {
        let paths = entries(directory).into_iter().filter(|path| our_target(path).is_none());
        paths.filter_map(|path| Some(path.file_name()?.to_str()?.to_owned())).collect::<Vec<_>>()
    };
    let mut taken: BTreeSet<_> = own_names(first).iter().map(|name| registry_of(name)).collect();
    for directory in others {
        if taken.contains(DEFAULT) {
            break;
        }
        let mut names = own_names(directory);
        names.retain(|name| directory.join(name).is_dir() && !taken.contains(&registry_of(name)));
        taken.extend(names.iter().map(|name| registry_of(name)));
        wanted.extend(names.iter().map(|name| (first.join(name), directory.join(".").join(name))));
    }
    wanted
}

fn our_target(path: &Path) -> Option<PathBuf> {
    let (target, name) = (fs::read_link(path).ok()?, path.file_name()?.to_str()?);
    target.to_str()?.ends_with(&format!("/./{name}")).then_some(target)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_directory_gets_the_settings_that_containerd_would_find() {
        // Subdirectories of `a`, `b` and `c`, and those that get a link in `a`.
        for (present, linked) in [
            ("a/x", ""),
            ("b/x c/y", "b/x c/y"),
            ("a/x b/x b/y c/y", "b/y"),
            ("a/x_5000_ a/y:443 b/x:5000 b/y_443_ b/x", "b/x"),
            ("a/_default b/x", ""),
            ("a/x b/_default b/y c/z", "b/_default b/y"),
        ] {
            let root = tempfile::tempdir().unwrap();
            let at = |name: &str| root.path().join(name);
            let directories = ["a", "b", "c"].map(at);
            present.split(' ').for_each(|name| fs::create_dir_all(at(name)).unwrap());
            let before = entries(&at("a"));
            needed(&directories, &[]).iter().for_each(|link| link.write().unwrap());
            let found: Vec<_> =
                entries(&at("a")).iter().filter_map(|path| fs::read_link(path).ok()).collect();
            assert_eq!(found, linked.split_whitespace().map(at).collect::<Vec<_>>(), "{present}");
            assert_eq!(needed(&directories, &[]), [], "{present}");
            needed(&[], &directories[..1]).iter().for_each(|link| link.write().unwrap());
            assert_eq!(entries(&at("a")), before, "{present}");
        }
    }

    #[test]
    fn links_follow_their_targets_and_the_users_own_stay() {
        let root = tempfile::tempdir().unwrap();
        let at = |name: &str| root.path().join(name);
        let directories = ["a", "b", "c"].map(at);
        let update = || needed(&directories, &[]).iter().for_each(|link| link.write().unwrap());
        for name in ["a", "b/own", "b/gone", "c/moved"] {
            fs::create_dir_all(at(name)).unwrap();
        }
        std::os::unix::fs::symlink(at("b/own"), at("a/own")).unwrap();
        update();
        fs::rename(at("b/gone"), at("b/moved")).unwrap();
        update();
        assert_eq!(entries(&at("a")), ["a/moved", "a/own"].map(at));
        assert_eq!(fs::read_link(at("a/moved")).unwrap(), at("b/moved"));
        assert_eq!(needed(&[], &directories), [Link { path: at("a/moved"), target: None }]);
    }
}
