//! Circles of files: files of one crate that import each other, directly or around corners. They may only shrink.

use std::collections::{BTreeMap, BTreeSet};

use super::{ratchet, sources::Tree};

/// The largest circle of each source directory that has one.
const LARGEST: &[(&str, usize)] = &[
    ("manager", 2),
    ("peer", 2),
    ("peer/engine", 2),
    ("peer/origin", 7),
    ("peer/store", 3),
    ("proto/chassis", 6),
    ("snapshotter", 2),
    ("snapshotter/fuse", 5),
    ("proto/image", 2),
    ("tools/bench", 7),
    ("tools/cli", 2),
];
const TABLE: &str = "LARGEST in tools/xtask/src/tidy/circles.rs";

type Arrows<'a> = BTreeMap<&'a str, BTreeSet<&'a str>>;

pub fn check(tree: &Tree) -> Vec<String> {
    let mut by_crate: BTreeMap<&str, Vec<(&str, &str)>> = BTreeMap::new();
    for (path, text) in tree.with_extension("rs") {
        if let Some((place, file)) = path.split_once("/src/") {
            by_crate.entry(place).or_default().push((file, text));
        }
    }
    let faults = by_crate.iter().filter_map(|(place, files)| {
        let circle = largest(&arrows(files));
        let allowed = LARGEST.iter().find(|(known, _)| known == place).map_or(1, |(_, allowed)| *allowed);
        let names = circle.iter().copied().collect::<Vec<_>>().join(", ");
        ratchet(
            &format!("files of {place} that import each other ({names})"),
            TABLE,
            (circle.len().max(1), allowed),
        )
    });
    faults.collect()
}

/// Which files each file imports from, by `crate::`, `super::` and `self::` paths outside of its tests.
fn arrows<'a>(files: &[(&'a str, &'a str)]) -> Arrows<'a> {
    let modules: BTreeMap<String, &str> = files.iter().map(|(file, _)| (module(file), *file)).collect();
    let find = |path: &str| {
        // The longest part of the path that is a file; of the crate's root nothing but itself is known.
        let mut path = path;
        loop {
            if let Some(file) = modules.get(path) {
                return Some(*file);
            }
            path = path.rsplit_once("::")?.0;
        }
    };
    let imports = |(file, text): &(&'a str, &'a str)| {
        let own = module(file);
        let found = imported(&own, text).into_iter().filter_map(|path| find(&path));
        (*file, found.filter(|found| found != file).collect())
    };
    files.iter().map(imports).collect()
}

/// The module that a file is: `a::b` for `a/b.rs` and `a/b/mod.rs`, nothing for the root.
fn module(file: &str) -> String {
    let stem = file.strip_suffix(".rs").unwrap_or(file);
    let stem = stem.strip_suffix("/mod").unwrap_or(stem);
    if matches!(stem, "lib" | "main" | "mod") { String::new() } else { stem.replace('/', "::") }
}

/// Paths that are imported by `use`, resolved against the module that does.
fn imported(own: &str, text: &str) -> Vec<String> {
    let text = text.split("#[cfg(test)]\nmod ").next().unwrap_or(text);
    let mut statements = Vec::new();
    let mut rest = text;
    while let Some(start) = rest.find("use ") {
        let at_line_start = rest[..start].lines().last().is_none_or(|line| {
            let line = line.trim();
            line.is_empty() || line == "pub" || line.starts_with("pub(")
        });
        let (statement, after) = rest[start + 4..].split_once(';').unwrap_or((&rest[start + 4..], ""));
        if at_line_start && !rest[..start].ends_with(char::is_alphanumeric) {
            statements.extend(leaves(statement));
            rest = after;
        } else {
            rest = &rest[start + 4..];
        }
    }
    statements.iter().filter_map(|path| resolve(own, path)).collect()
}

/// Each path of a `use` with its braces multiplied out.
fn leaves(statement: &str) -> Vec<String> {
    let statement = statement.trim();
    let Some((prefix, inner)) = statement.split_once('{') else {
        return vec![statement.split(" as ").next().unwrap_or(statement).trim().to_owned()];
    };
    let inner = inner.rsplit_once('}').map_or(inner, |(inner, _)| inner);
    let (mut depth, mut start, mut parts) = (0_usize, 0, Vec::new());
    for (at, character) in inner.char_indices() {
        match character {
            '{' => depth += 1,
            '}' => depth = depth.saturating_sub(1),
            ',' if depth == 0 => {
                parts.push(&inner[start..at]);
                start = at + 1;
            }
            _ => {}
        }
    }
    parts.push(&inner[start..]);
    let parts = parts.into_iter().map(str::trim).filter(|part| !part.is_empty());
    parts.flat_map(leaves).map(|leaf| format!("{}{leaf}", prefix.trim())).collect()
}

fn resolve(own: &str, path: &str) -> Option<String> {
    if let Some(path) = path.strip_prefix("crate::") {
        return Some(path.to_owned());
    }
    let (mut base, mut rest) = (own, path);
    let mut relative = false;
    while let Some(up) = rest.strip_prefix("super::") {
        base = base.rsplit_once("::").map_or("", |(parent, _)| parent);
        (rest, relative) = (up, true);
    }
    if let Some(within) = rest.strip_prefix("self::") {
        (rest, relative) = (within, true);
    }
    match (relative, base) {
        (false, _) => None,
        (true, "") => Some(rest.to_owned()),
        (true, base) => Some(format!("{base}::{rest}")),
    }
}

/// The largest set of files of which each reaches all others.
fn largest<'a>(arrows: &Arrows<'a>) -> BTreeSet<&'a str> {
    let reach: BTreeMap<&str, BTreeSet<&str>> =
        arrows.keys().map(|file| (*file, reached(arrows, file))).collect();
    let circle = |file: &&'a str| {
        let mutual = reach[file].iter().filter(|other| reach[*other].contains(file));
        mutual.copied().collect::<BTreeSet<_>>()
    };
    arrows.keys().map(circle).max_by_key(BTreeSet::len).unwrap_or_default()
}

fn reached<'a>(arrows: &Arrows<'a>, file: &'a str) -> BTreeSet<&'a str> {
    let (mut found, mut next) = (BTreeSet::new(), vec![file]);
    while let Some(file) = next.pop() {
        let Some(direct) = arrows.get(file) else { continue };
        next.extend(direct.iter().copied().filter(|file| found.insert(*file)));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn braces_are_multiplied_out() {
        assert_eq!(leaves("crate::{a::{B, C as D}, e}"), ["crate::a::B", "crate::a::C", "crate::e"]);
    }

    #[test]
    fn circles_are_found_around_corners() {
        let files = [
            ("lib.rs", "mod a;\npub use a::A;"),
            ("a.rs", "use crate::b::{B, c};\nuse std::fs;"),
            ("b/mod.rs", "pub(crate) use self::c::C;"),
            ("b/c.rs", "use super::super::d::D;\n// we use crate::e;"),
            ("d.rs", "use crate::a::A;\n#[cfg(test)]\nmod tests { use crate::e::E; }"),
            ("e.rs", "use crate::a::A;"),
        ];
        let arrows = arrows(&files);
        assert_eq!(arrows["b/c.rs"], BTreeSet::from(["d.rs"]));
        assert_eq!(largest(&arrows), BTreeSet::from(["a.rs", "b/c.rs", "b/mod.rs", "d.rs"]));
    }
}
