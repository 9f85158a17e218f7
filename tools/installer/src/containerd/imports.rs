//! The files that containerd's configuration imports.
//!
//! containerd 1.x replaces a plugin's whole table on import. Programs that add a runtime, such as NVIDIA's container toolkit, therefore
//! copy the CRI plugin's table into their own file, and that copy then selects the snapshotter.

use std::collections::VecDeque;
use std::fs;
use std::path::{Path, PathBuf};

use globset::Glob;
use toml_edit::{Item, Value};

use super::document::Document;
use super::install::read;
use super::stanza::CRI_1;
use super::version::Version;
use crate::disk::entries;

pub struct Import {
    pub path: PathBuf,
    pub text: String,
    pub document: Document,
}

impl Import {
    /// None if the file is missing or not valid.
    pub fn read(path: &Path) -> Option<Self> {
        let text = read(path).ok()??;
        Some(Self { path: path.to_owned(), document: Document::parse(&text).ok()?, text })
    }

    pub fn has_cri_table(&self) -> bool {
        self.document.get(&["plugins", CRI_1]).is_some()
    }
}

/// The files that containerd imports if its main file is missing or has no `imports` key, wherever that file is. `root` is `/` except in tests.
/// From 2.2 on, `containerd config dump` shows this pattern, but only 2.3.9 and 2.4.4 began to load it.
pub fn default_pattern(Version { major, minor, patch }: Version, root: &Path) -> Option<PathBuf> {
    let is_loaded = (major, minor, patch) >= (2, 4, 4) || ((major, minor) == (2, 3) && patch >= 9);
    is_loaded.then(|| root.join("etc/containerd/conf.d/*.toml"))
}

/// The imports of `document`, which is the main file `path`, in the order in which containerd merges them.
/// `default` is the [`default_pattern`]. Unreadable files are left out, because containerd itself reports them.
pub fn list(path: &Path, document: &Document, default: Option<PathBuf>) -> Vec<Import> {
    let default = default.filter(|_| document.get(&["imports"]).is_none());
    let first = default.map_or_else(|| named_in(path, document), |pattern| expand(&pattern));
    let (mut pending, mut found) = (VecDeque::from(first), Vec::<Import>::new());
    let main = fs::canonicalize(path).ok();
    while let Some(next) = pending.pop_front() {
        let Ok(real) = fs::canonicalize(&next) else { continue };
        if Some(&real) == main.as_ref() || found.iter().any(|known| known.path == real) {
            continue;
        }
        let Some(import) = Import::read(&real) else { continue };
        pending.extend(named_in(&next, &import.document));
        found.push(import);
    }
    found
}

fn named_in(path: &Path, document: &Document) -> Vec<PathBuf> {
    let patterns = document.get(&["imports"]).and_then(Item::as_array).into_iter().flatten();
    let directory = path.parent().unwrap_or(path);
    patterns.filter_map(Value::as_str).flat_map(|pattern| expand(&directory.join(pattern))).collect()
}

fn expand(pattern: &Path) -> Vec<PathBuf> {
    let mut paths = vec![PathBuf::new()];
    for part in pattern {
        let glob = part.to_str().filter(|part| part.contains('*')).and_then(|part| Glob::new(part).ok());
        let Some(glob) = glob.map(|glob| glob.compile_matcher()) else {
            paths.iter_mut().for_each(|path| path.push(part));
            continue;
        };
        paths = paths.iter().flat_map(|directory| entries(directory)).collect();
        paths.retain(|path| glob.is_match(path.file_name().unwrap_or_default()));
    }
    paths
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conf_d_is_loaded_by_new_versions_unless_the_main_file_has_imports() {
        let root = tempfile::tempdir().unwrap();
        let etc = root.path().join("etc/containerd");
        fs::create_dir_all(etc.join("conf.d")).unwrap();
        for name in ["conf.d/b.toml", "conf.d/a.toml", "conf.d/c.toml.old", "own.toml"] {
            fs::write(etc.join(name), "").unwrap();
        }
        for (version, main, expected) in [
            ("2.4.4", "", "a.toml b.toml"),
            ("v2.3.9-k3s1", "version = 3", "a.toml b.toml"),
            ("2.5.0-beta.0", "", "a.toml b.toml"),
            ("2.4.4", "imports = []", ""),
            ("2.4.4", "imports = ['own.toml']", "own.toml"),
            ("2.4.3", "", ""),
            ("2.4", "", ""),
            ("2.3.8", "", ""),
            ("2.2.10", "", ""),
            ("1.7.27", "", ""),
        ] {
            let default = default_pattern(version.parse().unwrap(), root.path());
            let found = list(&etc.join("config.toml"), &Document::parse(main).unwrap(), default);
            let names: Vec<_> =
                found.iter().map(|it| it.path.file_name().unwrap().to_str().unwrap()).collect();
            assert_eq!(names.join(" "), expected, "{version}: {main}");
        }
    }
}
