//! Circles of files: files of one crate that name each other's items, directly or through other files. They may only shrink.
//!
//! Every path counts, in a `use` statement or in code, and leads through re-exports to the file that defines the item.

use std::collections::{BTreeMap, BTreeSet};

use super::{paths::Paths, ratchet::ratchet, sources::Tree};

/// The largest circle of each source directory that has one.
const LARGEST: &[(&str, usize)] = &[
    ("peer", 2),
    ("peer/config", 2),
    ("peer/core", 5),
    ("peer/engine", 2),
    ("peer/origin", 5),
    ("peer/store", 6),
    ("proto/runtime/chassis", 6),
    ("proto/runtime/identity", 2),
    ("proto/image", 4),
    ("scheduler", 8),
    ("snapshotter", 2),
    ("snapshotter/fuse", 5),
    ("tools/mount", 3),
    ("tests/support/rig", 12),
    ("tests/sim", 5),
    ("tests/long/suites", 4),
    ("tools/bench", 2),
    ("tools/cli", 3),
    ("tools/installer", 5),
    ("tools/sources", 2),
];
const TABLE: &str = "LARGEST in tools/xtask/src/tidy/circles.rs";

/// The imports that are followed for one path. `use anyhow::anyhow` would lead to itself for ever.
const MAX_IMPORTS: u32 = 8;

type Arrows<'a> = BTreeMap<&'a str, BTreeSet<&'a str>>;

pub fn check(tree: &Tree) -> Vec<String> {
    let mut by_crate: BTreeMap<&str, Vec<(&str, &str)>> = BTreeMap::new();
    for (path, text) in tree.with_extension("rs") {
        let is_test = |file: &str| file.split(['/', '.']).any(|name| name == "tests");
        if let Some((place, file)) = path.split_once("/src/").filter(|(_, file)| !is_test(file)) {
            by_crate.entry(place).or_default().push((file, text));
        }
    }
    let faults = by_crate.iter().filter_map(|(place, files)| {
        let circle = largest(&arrows(files));
        let allowed = LARGEST.iter().find(|(known, _)| known == place).map_or(1, |(_, allowed)| *allowed);
        let names = circle.iter().copied().collect::<Vec<_>>().join(", ");
        ratchet(
            &format!("files of {place} that depend on each other ({names})"),
            TABLE,
            (circle.len().max(1), allowed),
        )
    });
    faults.collect()
}

/// The files whose items each file names outside of its tests.
fn arrows<'a>(files: &[(&'a str, &'a str)]) -> Arrows<'a> {
    let mut modules = Modules(BTreeMap::new());
    for (file, text) in files {
        // Where a package has both, `lib.rs` comes before `main.rs` and is the root.
        modules.0.entry(module(file)).or_insert_with(|| (*file, Paths::of(text)));
    }
    let arrows = modules.0.iter().map(|(own, (file, paths))| {
        let found = paths.used.iter().filter_map(|path| modules.file_of(own, path, MAX_IMPORTS));
        (*file, found.filter(|found| found != file).collect())
    });
    arrows.collect()
}

/// The module that a file is: `a::b` for `a/b.rs` and `a/b/mod.rs`, nothing for the root.
fn module(file: &str) -> Vec<&str> {
    let stem = file.strip_suffix(".rs").unwrap_or(file);
    let is_root = matches!(stem, "lib" | "main");
    stem.split('/').filter(|name| !is_root && *name != "mod").collect()
}

/// The files of a crate and their paths, by module.
struct Modules<'a>(BTreeMap<Vec<&'a str>, (&'a str, Paths<'a>)>);

impl<'a> Modules<'a> {
    /// The file that defines the item at `path`. `None` for a module, a local name and an item of another crate.
    fn file_of(&self, from: &[&'a str], path: &[&'a str], imports_left: u32) -> Option<&'a str> {
        let mut module = from.to_vec();
        for (at, segment) in path.iter().enumerate() {
            let (child, rest) = ([&module[..], &[*segment]].concat(), &path[at + 1..]);
            match *segment {
                "crate" => module.clear(),
                "super" => _ = module.pop(),
                "self" => {}
                _ if !rest.is_empty() && self.0.contains_key(&child) => module = child,
                _ => {
                    let (file, paths) = self.0.get(&module)?;
                    return match paths.imports.iter().find(|(name, _)| name == segment && *name != "*") {
                        Some((_, import)) => {
                            self.file_of(&module, &[import, rest].concat(), imports_left.checked_sub(1)?)
                        }
                        None => (at > 0 && !self.0.contains_key(&child)).then_some(*file),
                    };
                }
            }
        }
        None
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
    fn circles_are_found_around_corners() {
        let files = [
            ("lib.rs", "mod a;\npub use a::A;"),
            ("a.rs", "use crate::b::{C, c};\nuse std::fs;"),
            ("b/mod.rs", "pub(crate) use self::c::C;"),
            ("b/c.rs", "use super::super::d::D;\n// we use crate::e;"),
            ("d.rs", "use crate::a::A;\n#[cfg(test)]\nmod tests { use crate::e::E; }"),
            ("e.rs", "use crate::a::A;"),
        ];
        let arrows = arrows(&files);
        assert_eq!(arrows["b/c.rs"], BTreeSet::from(["d.rs"]));
        assert_eq!(largest(&arrows), BTreeSet::from(["a.rs", "b/c.rs", "d.rs"]));
    }

    #[test]
    fn paths_in_code_and_re_exports_close_circles() {
        let files = [
            ("a.rs", "struct A { b: crate::b::C }"),
            ("b/c.rs", "fn c() { super::f() }"),
            ("b/d.rs", "use crate::e;\nfn g() { e::h() }"),
            ("b/mod.rs", "mod c;\nmod d;\npub use c::C;\nfn f() { d::g() }"),
            ("e.rs", "fn h(a: crate::A) {}"),
            ("lib.rs", "mod a;\npub use a::A;"),
        ];
        assert_eq!(
            largest(&arrows(&files)),
            BTreeSet::from(["a.rs", "b/c.rs", "b/d.rs", "b/mod.rs", "e.rs"])
        );
    }
}
