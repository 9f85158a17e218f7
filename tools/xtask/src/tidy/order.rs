//! Crates whose top-level modules have an order: each uses only those after it. Their `lib.rs` explains the modules.

use super::sources::Tree;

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
];
const TABLE: &str = "ORDERS in tools/xtask/src/tidy/order.rs";

pub fn check(tree: &Tree) -> Vec<String> {
    let files = ORDERS.iter().flat_map(|(place, order)| {
        let files = tree.with_extension("rs").filter(move |(path, _)| path.starts_with(place));
        files.map(move |(path, text)| (path, upward(order, &path[place.len()..], text)))
    });
    let faults = files.filter_map(|(path, above)| Some((path, above?)));
    faults.map(|(path, above)| format!("{path} uses `{above}`, which is above it ({TABLE})")).collect()
}

fn upward<'a>(order: &'a str, file: &str, text: &str) -> Option<&'a str> {
    let is_end = |letter: char| !letter.is_alphanumeric() && letter != '_';
    let modules: Vec<_> = order.split_whitespace().collect();
    let own = modules.iter().position(|module| file.split(is_end).next() == Some(module))?;
    let used: Vec<_> = text.split("crate::").skip(1).filter_map(|rest| rest.split(is_end).next()).collect();
    modules[..own].iter().copied().find(|above| used.contains(above))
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
}
