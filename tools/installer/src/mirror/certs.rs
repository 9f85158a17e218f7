//! The mirror's entry in containerd's `config_path`, a list of directories in the form of `certs.d`.
//!
//! For each registry, containerd takes the first directory that has a subdirectory for that registry or a `_default`, and reads only
//! that subdirectory. A new `_default` therefore hides every later directory, and a new `hosts.toml` hides the certificates beside it.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use toml_edit::{Array, DocumentMut, Value};

use super::{HEADING, url};
use crate::containerd::links::registry_of;
use crate::containerd::read;
use crate::disk::entries;

const DEFAULT: &str = "_default";
const HOSTS: &str = "hosts.toml";
const CERTIFICATES_HEADING: &str = "# d7y mirror config: this directory's certificates, which containerd ignores unless they are listed here.\n";

/// The `hosts.toml` for all registries without settings of their own.
pub fn file(directory: &Path) -> PathBuf {
    directory.join(DEFAULT).join(HOSTS)
}

/// The directory in which the entry takes effect and hides nothing: the first with a `_default` of the node's own, or else the last.
pub fn place<'a>(directories: &'a [PathBuf], at: &str) -> Option<&'a Path> {
    let has_own_default = |directory: &&PathBuf| {
        let file = file(directory);
        let is_ours = |path: &PathBuf| {
            *path == file && read(path).is_ok_and(|text| without(&text.unwrap_or_default(), at).is_empty())
        };
        !entries(&directory.join(DEFAULT)).iter().all(is_ours)
    };
    directories.iter().find(has_own_default).or(directories.last()).map(PathBuf::as_path)
}

/// The directories to assume if `config_path` is unknown: the first candidate, and the others up to the last one with settings.
pub fn assumed(candidates: &[PathBuf]) -> &[PathBuf] {
    let last = candidates.iter().rposition(|directory| !entries(directory).is_empty()).unwrap_or(0);
    candidates.get(..=last).unwrap_or_default()
}

/// The registries that have a subdirectory of their own up to `place`. containerd does not read `_default` for them.
pub fn bypassing(directories: &[PathBuf], place: &Path, at: &str) -> Vec<String> {
    let searched = directories.iter().take_while(|directory| *directory != place).map(PathBuf::as_path);
    let lists_mirror =
        |path: &Path| read(&path.join(HOSTS)).ok().flatten().is_some_and(|text| lists(&text, at));
    let mut names: Vec<_> = (searched.chain([place]).flat_map(entries))
        .filter(|path| path.is_dir() && !path.ends_with(DEFAULT) && !lists_mirror(path))
        .filter_map(|path| Some(registry_of(path.file_name()?.to_str()?)))
        .collect();
    names.sort_unstable();
    names.dedup();
    names
}

/// `text`, the content of `file`, with the mirror as its first host.
pub fn with(text: &str, file: &Path, at: &str) -> Result<String> {
    let own = without(text, at);
    own.parse::<DocumentMut>().context("the file is not valid TOML")?;
    if lists(&own, at) {
        return Ok(own);
    }
    let own = if own.is_empty() { certificates(file.parent().unwrap_or(file)) } else { own };
    // Keys of the top level must stay above every table. A line of a list or a string may begin with a bracket too.
    let mut starts = std::iter::once(0).chain(own.match_indices('\n').map(|(end, _)| end + 1));
    let is_table = |start: &usize| {
        own[*start..].trim_start_matches([' ', '\t']).starts_with('[')
            && own[..*start].parse::<DocumentMut>().is_ok()
    };
    let (before, after) = own.split_at(starts.find(is_table).unwrap_or(own.len()));
    let gap = if before.is_empty() || before.ends_with('\n') { "" } else { "\n" };
    let new = format!("{before}{gap}{}{after}", entry(at));
    new.parse::<DocumentMut>()
        .context("cannot add a host to this file; write its hosts as [host.\"URL\"] tables")?;
    Ok(new)
}

/// `text` without all that [`with`] has added.
pub fn without(text: &str, at: &str) -> String {
    let text = text.replace(&entry(at), "");
    let Some((before, rest)) = text.split_once(CERTIFICATES_HEADING) else { return text };
    let is_listed = |line: &&str| line.starts_with("ca = ") || line.starts_with("client = ");
    before.to_owned() + &rest.split_inclusive('\n').skip_while(is_listed).collect::<String>()
}

/// Removes the file's directory if it is empty, because even an empty `_default` hides the later directories.
pub fn remove_empty_directory(file: &Path) {
    if let Some(directory) = file.parent() {
        let _ = std::fs::remove_dir(directory);
    }
}

fn entry(at: &str) -> String {
    format!("{HEADING}[host.\"{}\"]\n  capabilities = [\"pull\", \"resolve\"]\n", url(at))
}

fn lists(text: &str, at: &str) -> bool {
    text.parse::<DocumentMut>()
        .is_ok_and(|file| file.get("host").and_then(|hosts| hosts.get(url(at))).is_some())
}

/// The keys that stand for the certificates of a directory in Docker's form: `*.crt`, and `*.cert` with an optional `*.key`.
fn certificates(directory: &Path) -> String {
    let (mut authorities, mut clients) = (Array::new(), Array::new());
    let name = |path: &Path| Value::from(&*path.file_name().unwrap_or_default().to_string_lossy());
    for path in entries(directory).iter().filter(|path| !path.is_dir()) {
        match path.extension().and_then(|extension| extension.to_str()) {
            Some("crt") => authorities.push(name(path)),
            Some("cert") => {
                let key = Some(path.with_extension("key")).filter(|key| key.exists());
                clients.push(Array::from_iter([name(path), name(key.as_ref().unwrap_or(path))]));
            }
            _ => {}
        }
    }
    let keys = [("ca", authorities), ("client", clients)].into_iter().filter(|(_, files)| !files.is_empty());
    let lines: String = keys.map(|(key, files)| format!("{key} = {files}\n")).collect();
    if lines.is_empty() { lines } else { format!("{CERTIFICATES_HEADING}{lines}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_is_the_first_host_and_leaves_no_trace() {
        let (file, at) = (Path::new("/nonexistent/_default/hosts.toml"), "[::1]:4001");
        for own in [
            "",
            "[host.'https://a']\n",
            "server = 'https://s'\n\n  [host.'https://a']\n    skip_verify = true\n",
            "client = [\n['a.cert', 'a.key'],\n]\n[host.'https://a']\n",
            "ca = 'a.crt'\r\n[header]\r\nx = 'y'\r\n[host.'https://a']\r\n",
        ] {
            let new = with(own, file, at).unwrap();
            let parsed: DocumentMut = new.parse().unwrap();
            let (first, settings) = parsed["host"].as_table().unwrap().iter().next().unwrap();
            assert_eq!((first, settings.as_table().unwrap().len()), ("http://[::1]:4001", 1), "{new}");
            assert_eq!((with(&new, file, at).unwrap(), without(&new, at)), (new.clone(), own.to_owned()));
        }
        let by_hand = "[host.'http://[::1]:4001']\n";
        assert_eq!(with(by_hand, file, at).unwrap(), by_hand);
    }
}
