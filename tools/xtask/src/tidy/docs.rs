//! Documents: links lead somewhere, files and keys that are named exist, and every reason code has an entry in docs/reference/errors.md.

use std::path::{Component, Path, PathBuf};

use super::sources::{Tree, backticked};

const CONFIGURATION: &str = "docs/reference/configuration.md";
const ERRORS: &str = "docs/reference/errors.md";
/// Where reason codes are made: the file, and the enum of which each value is one.
const REASONS: &[(&str, &str)] = &[
    ("proto/api/protos/local.proto", "enum Reason {"),
    ("snapshotter/src/metrics.rs", "pub enum PrepareOutcome {"),
    ("proto/api/types/src/failure.rs", "pub enum FailureCode {"),
];
/// Values that are no failure.
const NO_FAILURE: &[&str] = &["Unspecified", "Lazy"];
/// First words of dotted names that are no keys of ours: labels of containerd, its plugins, domains.
const FOREIGN: &[&str] = &["cri", "snapshot", "remote", "containerd", "io", "plugins", "proxy_plugins"];

pub fn check(tree: &Tree) -> Vec<String> {
    let documents = tree.with_extension("md");
    let of_documents = documents.flat_map(|(path, text)| {
        let links = links(text).filter_map(move |link| broken_link(tree, path, link));
        let names = backticked(text).into_iter().filter_map(move |name| unknown_name(tree, path, name));
        links.chain(names).collect::<Vec<_>>()
    });
    of_documents.chain(reasons_without_entry(tree)).collect()
}

/// The targets of `[text](target)`.
fn links(text: &str) -> impl Iterator<Item = &str> {
    text.split("](").skip(1).filter_map(|rest| rest.split_once(')').map(|(target, _)| target))
}

fn broken_link(tree: &Tree, document: &str, link: &str) -> Option<String> {
    let (path, heading) = link.split_once('#').unwrap_or((link, ""));
    if link.contains("://") || link.starts_with("mailto:") {
        return None;
    }
    let target = if path.is_empty() { document.to_owned() } else { beside(document, path) };
    if !tree.has(&target) {
        return Some(format!("{document} links to {link}, which is not there"));
    }
    let headings = tree.get(&target).unwrap_or_default().lines().filter(|line| line.starts_with('#'));
    let found = heading.is_empty() || headings.map(anchor).any(|anchor| anchor == heading);
    (!found).then(|| format!("{document} links to {link}, and {target} has no such heading"))
}

fn beside(document: &str, path: &str) -> String {
    let mut target = PathBuf::from(document);
    target.pop();
    for part in Path::new(path).components() {
        match part {
            Component::ParentDir => drop(target.pop()),
            Component::Normal(name) => target.push(name),
            Component::CurDir | Component::RootDir | Component::Prefix(_) => {}
        }
    }
    target.to_string_lossy().into_owned()
}

/// As the usual renderers make a heading's anchor.
fn anchor(heading: &str) -> String {
    let text = heading.trim_start_matches('#').trim().to_lowercase();
    let kept = text.chars().filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'));
    kept.map(|c| if c == ' ' { '-' } else { c }).collect()
}

/// A file of ours, or a configuration key, that there is not.
fn unknown_name(tree: &Tree, document: &str, name: &str) -> Option<String> {
    let is_source = name.ends_with(".rs") && name.contains('/');
    if is_source && !tree.has(name) {
        return Some(format!("{document} names {name}, which is not there"));
    }
    let known = tree.get(CONFIGURATION)?;
    let key = name.split(['=', ':', ' ']).next().unwrap_or(name);
    let unknown = is_key(key) && !known.contains(&format!("`{key}")) && !known.contains(&format!("{key}`"));
    unknown.then(|| format!("{document} names the key {key}, which {CONFIGURATION} does not have"))
}

/// `section.keyName`, in the case that our keys have.
fn is_key(name: &str) -> bool {
    let mut parts = name.split('.');
    let first = parts.next().unwrap_or_default();
    let is_word = |part: &str| {
        part.starts_with(|c: char| c.is_ascii_lowercase()) && part.chars().all(|c| c.is_ascii_alphabetic())
    };
    let sections =
        ["fetch", "indexTrust", "local", "manager", "origin", "scheduler", "store", "transfer", "shutdown"];
    let rest: Vec<_> = parts.collect();
    let is_file = rest
        .last()
        .is_some_and(|last| matches!(*last, "rs" | "md" | "json" | "proto" | "sock" | "yaml" | "db"));
    !FOREIGN.contains(&first)
        && sections.contains(&first)
        && !rest.is_empty()
        && !is_file
        && rest.iter().copied().all(is_word)
}

fn reasons_without_entry(tree: &Tree) -> Vec<String> {
    let Some(errors) = tree.get(ERRORS) else { return vec![format!("{ERRORS} is not there")] };
    let mut faults = Vec::new();
    for (file, start) in REASONS {
        let values = tree.get(file).and_then(|text| text.split_once(start)).map(|(_, rest)| rest);
        let Some(values) = values.and_then(|rest| rest.split_once('}')).map(|(values, _)| values) else {
            faults.push(format!(
                "{file} has no `{start}` any more; mend REASONS in tools/xtask/src/tidy/docs.rs"
            ));
            continue;
        };
        let missing =
            values.lines().filter_map(reason).filter(|reason| !NO_FAILURE.contains(&reason.as_str()));
        let missing = missing.filter(|reason| !errors.contains(&format!("`{reason}`")));
        faults.extend(missing.map(|reason| format!("{ERRORS} has no entry for `{reason}` ({file})")));
    }
    faults
}

/// The value of a line of an enum, as metrics show it: of `REASON_NOT_FOUND = 3;` and of `NotFound,` it is `NotFound`.
fn reason(line: &str) -> Option<String> {
    let name = line.trim().split([' ', ',', '=']).next()?;
    if let Some(words) = name.strip_prefix("REASON_") {
        let word = |word: &str| word[..1].to_owned() + &word[1..].to_lowercase();
        return Some(words.split('_').filter(|word| !word.is_empty()).map(word).collect());
    }
    name.starts_with(|c: char| c.is_ascii_uppercase()).then(|| name.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reasons_are_read_from_both_languages() {
        let table = [
            ("  REASON_NOT_FOUND = 3;", Some("NotFound")),
            ("    UnknownImage,", Some("UnknownImage")),
            ("    Corrupt = 4,", Some("Corrupt")),
            ("    /// A comment.", None),
            ("  // Another.", None),
            ("", None),
        ];
        for (line, expected) in table {
            assert_eq!(reason(line).as_deref(), expected, "{line}");
        }
    }

    #[test]
    fn names_in_documents_are_there() {
        let document = |text| {
            let mut files = vec![
                ("docs/a.md", text),
                (CONFIGURATION, "| `store.limit` | size |"),
                ("docs/b.md", "# One: two\n"),
                (ERRORS, "`Gone`"),
            ];
            files
                .extend(REASONS.iter().map(|(file, _)| (*file, "enum Reason { pub enum PrepareOutcome { }")));
            let tree = Tree::of(&files);
            check(&tree).into_iter().filter(|fault| fault.starts_with("docs/a.md")).count()
        };
        let table = [
            ("[b](b.md) [b](b.md#one-two) [c](https://c.example/)", 0),
            ("[b](c.md)", 1),
            ("[b](b.md#three)", 1),
            ("`store.limit=5GiB` `store.rs` `cri.image-ref`", 0),
            ("`store.limits`", 1),
            ("`peer/src/gone.rs`", 1),
        ];
        for (text, faults) in table {
            assert_eq!(document(text), faults, "{text}");
        }
    }
}
