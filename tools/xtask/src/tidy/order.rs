//! Which top-level module of a crate may use which. Each crate's `lib.rs` explains its modules.

use super::paths::Paths;
use super::sources::Tree;

/// A module uses only those after it. Modules that are joined by `|` do not use each other.
const ORDERS: &[(&str, &str)] = &[
    (
        "snapshotter/src/",
        "program start service pods pull container report volumes prefetch images parts containerd status vm snapshots error \
         layers metrics keys resolve place config meta",
    ),
    (
        "tools/installer/src/",
        "node kubernetes setup containerd_command mirror cluster doctor installed containerd",
    ),
    ("peer/core/src/", "peer planner pieces origin|serving|jobs|disk plan|bits policy"),
    ("peer/origin/src/", "bucket|hub|image forward file origin registry|tree web read net error config"),
    ("peer/src/", "program start endpoints|maintenance|jobs cluster reloadable services config overview"),
    // The peer's folders share the engine and are independent, except that jobs arrive over the cluster's session.
    ("peer/src/", "endpoints|maintenance|cluster"),
];
const TABLE: &str = "ORDERS in tools/xtask/src/tidy/order.rs";

pub fn check(tree: &Tree) -> Vec<String> {
    let files = ORDERS.iter().flat_map(|(place, order)| {
        let files = tree.with_extension("rs").filter(move |(path, _)| path.starts_with(place));
        files.map(move |(path, text)| (path, upward(order, &path[place.len()..], text)))
    });
    let faults = files.filter_map(|(path, above)| Some((path, above?)));
    faults.map(|(path, above)| format!("{path} uses `{above}`, which is not below it ({TABLE})")).collect()
}

/// Returns a module that `file` uses and that is above or beside its own.
fn upward<'a>(order: &str, file: &str, text: &'a str) -> Option<&'a str> {
    let level =
        |module: &str| order.split_whitespace().position(|level| level.split('|').any(|name| name == module));
    let own = file.split(['/', '.']).next()?;
    let own_level = level(own)?;
    // `Paths` stops at a test module, but tests keep the order too.
    let files = text.split("#[cfg(test)]").map(Paths::of);
    let paths = files.flat_map(|paths| paths.imports.into_iter().map(|(_, path)| path).chain(paths.used));
    let mut used = paths.filter_map(|path| path.strip_prefix(&["crate"])?.first().copied());
    used.find(|module| *module != own && level(module).is_some_and(|level| level <= own_level))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_module_uses_only_those_after_it() {
        let text = "use crate::b::B;\nfn f() { crate::c_d::g() }";
        let found =
            ["a.rs", "b/mod.rs", "c_d/e.rs", "c.rs", "lib.rs"].map(|file| upward("a b c_d c", file, text));
        assert_eq!(found, [None, None, Some("b"), Some("b"), None]);
    }

    #[test]
    fn modules_of_one_level_do_not_use_each_other() {
        assert_eq!(upward("a|b c", "a/x.rs", "use crate::b::B;"), Some("b"));
        assert_eq!(upward("a|b c", "b/x.rs", "use crate::a::A;"), Some("a"));
        assert_eq!(upward("a|b c", "a/x.rs", "use crate::a::A;\nuse crate::c::C;"), None);
    }

    #[test]
    fn groups_re_exports_and_tests_count_as_uses() {
        for text in
            ["use crate::{c::C, a::A};", "pub use crate::a::A;", "#[cfg(test)]\nmod tests { use crate::a; }"]
        {
            assert_eq!(upward("a b c", "b.rs", text), Some("a"), "{text}");
        }
    }
}
