//! The CRI plugin's `config_path`, which lists the directories with registries' mirrors and CAs.
//!
//! A local pull splits the value at colons. The transfer service takes it as one path, and so ignores all registry settings if it
//! lists several directories, as the default does from containerd 2.2 on. Local pulls would bypass image verifiers. So d7y keeps only
//! the first directory, and [links](super::links) the others' settings into it.
//!
//! The user's value is kept among the plugin's exports, where it survives programs that rewrite the file.

use std::path::{Path, PathBuf};

use anyhow::Result;

use super::document::Document;
use super::imports::{self, Import};
use super::stanza::{self, CRI_1, CRI_2, NAME};
use super::version::Version;
use crate::disk::entries_with;

/// containerd uses this if the value is empty. From 2.2.2 on, `containerd config dump` does not show it.
pub const DEFAULT: &str = "/etc/containerd/certs.d:/etc/docker/certs.d";
const DEFAULT_SINCE: Version = Version { major: 2, minor: 2, patch: 0 };
const OLD_KEY: [&str; 4] = ["plugins", CRI_1, "registry", "config_path"];
const NEW_KEY: [&str; 4] = ["plugins", CRI_2, "registry", "config_path"];
/// containerd's migration replaces the new table with the old one.
const KEYS: [[&str; 4]; 2] = [OLD_KEY, NEW_KEY];
const RECORD: [&str; 4] = ["proxy_plugins", NAME, "exports", "replaced_config_path"];
/// The record for a configuration without the key.
const UNSET: &str = "unset";

/// containerd's main file and its imports, in the order in which containerd merges them.
pub struct Files<'a> {
    pub main: &'a mut Document,
    pub imports: &'a mut [Import],
    pub latest_backup: &'a dyn Fn(&Import) -> Option<Document>,
}

impl Files<'_> {
    /// The value that containerd uses. `effective` is the output of `containerd config dump`, if containerd can be asked.
    pub fn in_effect(&self, version: Version, effective: Option<&Document>) -> String {
        let of_imports = self.imports.iter().rev().find_map(|import| value(&import.document));
        or_default(version, effective.and_then(value).or(of_imports).or(value(self.main))).to_owned()
    }

    /// Makes `current`, the value in effect, usable for the transfer service. Returns the user's value if d7y has replaced it.
    pub fn narrow(&mut self, current: &str, before: &Document) -> Result<Option<String>> {
        if let Some(record) = self.record().filter(|record| first(meaning(record)) == Some(current)) {
            self.main.set(&RECORD, record.as_str())?;
            return Ok(Some(meaning(&record).to_owned()));
        }
        // The user has changed the value since.
        self.restore(before)?;
        let Some(first) = first(current).filter(|first| *first != current) else { return Ok(None) };
        let is_current = |found: &str| found == current || (found.is_empty() && current == DEFAULT);
        let has_old_table = |file: &Document| file.get(&OLD_KEY[..3]).is_some();
        let has_old_table =
            has_old_table(self.main) || self.imports.iter().any(|it| has_old_table(&it.document));
        let file = last_with(self.imports, is_current).unwrap_or(&mut *self.main);
        let mut keys = keys_with(file, is_current);
        let record = keys.first().and_then(|key| file.text(key)).unwrap_or(UNSET).to_owned();
        if keys.is_empty() {
            keys.push(NEW_KEY);
            keys.extend((has_old_table && file.get(&OLD_KEY).is_none()).then_some(OLD_KEY));
        }
        keys.iter().try_for_each(|key| file.set(key, first))?;
        self.main.set(&RECORD, record)?;
        Ok(Some(current.to_owned()))
    }

    /// Gives the user's value back, unless the user has set another. `before` is the main file as it was without d7y.
    pub fn restore(&mut self, before: &Document) -> Result<()> {
        let Some(record) = self.record() else { return Ok(()) };
        self.main.remove(&RECORD);
        let changed = self.changed_import();
        let (file, before) = match &changed {
            Some((index, backup)) => (&mut self.imports[*index].document, backup),
            None => (&mut *self.main, before),
        };
        for key in keys_with(file, |found| Some(found) == first(meaning(&record))) {
            match before.text(&key) {
                _ if record == UNSET => file.remove(&key),
                Some(same) if same == record => file.restore(&key, before)?,
                _ => file.set(&key, record.as_str())?,
            }
        }
        Ok(())
    }

    /// A distribution that rewrites the main file removes the record, but leaves an import as d7y wrote it.
    fn record(&self) -> Option<String> {
        let of_import = || value(&self.changed_import()?.1).map(str::to_owned);
        self.main.text(&RECORD).map(str::to_owned).or_else(of_import)
    }

    /// The index and the backup of the import in which d7y has replaced the value.
    fn changed_import(&self) -> Option<(usize, Document)> {
        self.imports.iter().enumerate().rev().find_map(|(index, import)| {
            let (now, backup) = (value(&import.document)?, (self.latest_backup)(import)?);
            let is_replaced =
                value(&backup).is_some_and(|own| own != now && first(meaning(own)) == Some(now));
            is_replaced.then_some((index, backup))
        })
    }
}

/// The value that containerd uses, by the output of `containerd config dump`.
pub fn in_effect(version: Version, effective: &Document) -> &str {
    or_default(version, value(effective))
}

/// The user's value, if d7y's replacement for it is in effect.
pub fn replaced(effective: &Document) -> Option<&str> {
    recorded(effective).filter(|own| first(own) == value(effective))
}

/// The user's value at the time when d7y replaced it.
pub fn recorded(document: &Document) -> Option<&str> {
    document.text(&RECORD).map(meaning)
}

/// The user's value and its file, where d7y has a file of its own. The dump would show d7y's value.
pub fn beside(
    version: Version,
    root: &Path,
    config: &Path,
    drop_in: Option<&Path>,
) -> (String, Option<PathBuf>) {
    let (main, empty) = (Import::read(config), Document::default());
    let document = main.as_ref().map_or(&empty, |main| &main.document);
    let imported = imports::list(config, document, imports::default_pattern(version, root));
    // k0s imports a merged copy of the drop-ins.
    let others = drop_in.and_then(Path::parent).map(|it| entries_with(it, "toml")).unwrap_or_default();
    let files = main.into_iter().chain(imported).chain(others.iter().filter_map(|path| Import::read(path)));
    let files = files.filter(|file| file.document.get(stanza::PROXY).is_none());
    let last = files.filter_map(|file| Some((value(&file.document)?.to_owned(), file.path))).next_back();
    let (value, path) = last.unzip();
    (or_default(version, value.as_deref()).to_owned(), path)
}

pub fn first(value: &str) -> Option<&str> {
    value.split(':').find(|path| !path.is_empty())
}

/// The directories of a value, below `root`.
pub fn directories(root: &Path, value: &str) -> Vec<PathBuf> {
    let paths = value.split(':').filter(|path| !path.is_empty());
    paths.map(|path| root.join(path.trim_start_matches('/'))).collect()
}

fn or_default(version: Version, value: Option<&str>) -> &str {
    match value.unwrap_or_default() {
        "" if version >= DEFAULT_SINCE => DEFAULT,
        value => value,
    }
}

fn meaning(record: &str) -> &str {
    if record.is_empty() || record == UNSET { DEFAULT } else { record }
}

fn value(document: &Document) -> Option<&str> {
    KEYS.iter().find_map(|key| document.text(key))
}

fn keys_with(file: &Document, matches: impl Fn(&str) -> bool) -> Vec<[&'static str; 4]> {
    KEYS.into_iter().filter(|key| file.text(key).is_some_and(&matches)).collect()
}

fn last_with(imports: &mut [Import], matches: impl Fn(&str) -> bool) -> Option<&mut Document> {
    imports.iter_mut().map(|import| &mut import.document).rfind(|file| !keys_with(file, &matches).is_empty())
}
