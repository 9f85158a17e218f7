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

/// The imports of `document`, which is the file `path`, in the order in which containerd merges them.
/// Unreadable files are left out, because containerd itself reports them.
pub fn list(path: &Path, document: &Document) -> Vec<Import> {
    let (mut pending, mut found) = (VecDeque::from(named_in(path, document)), Vec::<Import>::new());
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
        let entries = paths.iter().filter_map(|directory| fs::read_dir(directory).ok()).flatten().flatten();
        paths = entries.filter(|entry| glob.is_match(entry.file_name())).map(|entry| entry.path()).collect();
        paths.sort();
    }
    paths
}
