//! The peer's house: decisions in the core, policy in one file, and kinds of content in their rooms.

use std::collections::BTreeMap;

use super::sources::Tree;

const CORE: &str = "peer/core/src/";
const POLICY: &str = "peer/core/src/policy/";
const ENGINE: &str = "peer/engine/src/";
/// The one file of the engine that sleeps, between two tries to reach a parent.
const DIALLING: &str = "peer/engine/src/fetch/links.rs";
/// The rooms that tell one kind of content from another.
const KNOW_KINDS: [&str; 10] = [
    "peer/engine/src/access/user.rs",
    "peer/engine/src/cache/mod.rs",
    "peer/engine/src/origin/",
    "peer/engine/src/index/blob_copy.rs",
    "peer/engine/src/index/local_blob.rs",
    "peer/engine/src/index/shared_blob.rs",
    "peer/engine/src/read/",
    "peer/engine/src/traces/mod.rs",
    "peer/src/endpoints/",
    "peer/origin/",
];

/// A check of one line of a file that is no test: the fault, if there is one.
type Rule = fn(path: &str, line: &str) -> Option<&'static str>;

const RULES: [Rule; 5] = [impure, policy, sleep, kind, tuple];

pub fn check(tree: &Tree) -> Vec<String> {
    let files = tree
        .with_extension("rs")
        .filter(|(path, _)| path.starts_with("peer/") && !path.contains("/examples/"));
    let code: Vec<_> = files.map(|(path, text)| (path, without_tests(path, text))).collect();
    let mut faults: Vec<_> = code.iter().flat_map(|(path, text)| of_file(path, text)).collect();
    faults.extend(namesakes(&code));
    faults
}

/// The code of a file without its tests.
fn without_tests<'a>(path: &str, text: &'a str) -> &'a str {
    let is_test = path.contains("/tests") || path.contains("/testing");
    if is_test { "" } else { text.split_once("#[cfg(test)]\nmod tests {").map_or(text, |(code, _)| code) }
}

fn of_file(path: &str, code: &str) -> Vec<String> {
    let mut faults = Vec::new();
    for (number, line) in (1..).zip(code.lines().map(str::trim)) {
        let broken = RULES.iter().filter(|_| !line.starts_with("//")).filter_map(|rule| rule(path, line));
        faults.extend(broken.map(|rule| format!("{path}:{number}: {rule}")));
    }
    faults
}

fn impure(path: &str, line: &str) -> Option<&'static str> {
    let words =
        ["Instant", "SystemTime", "SocketAddr", "std::net", "std::fs", "std::io", "std::thread", "println!"];
    (path.starts_with(CORE) && words.iter().any(|word| line.contains(word)))
        .then_some("the core has no clock, socket, file or log")
}

fn policy(path: &str, line: &str) -> Option<&'static str> {
    let (name, rest) = line.split_once("const ")?.1.split_once(": ")?;
    if name.len() < 2 || !name.bytes().all(|byte| byte.is_ascii_uppercase() || byte == b'_') {
        return None;
    }
    let is_wait = rest.split('=').next().is_some_and(|kind| kind.contains("Duration"));
    let is_carried_out = path.starts_with(ENGINE) || path.starts_with("peer/src/jobs/");
    let is_misplaced = match path.starts_with(CORE) {
        true => !path.starts_with(POLICY),
        false => is_carried_out && is_wait && !name.ends_with("_TIMEOUT") && !name.ends_with("_EVERY"),
    };
    is_misplaced.then_some(
        "policy belongs into peer/core/src/policy; the engine has only …_TIMEOUT, and …_EVERY for its looks",
    )
}

fn sleep(path: &str, line: &str) -> Option<&'static str> {
    let sleeps = line.contains("sleep(") || line.contains("sleep_until(");
    (sleeps && path.starts_with(ENGINE) && path != DIALLING)
        .then_some("the engine sleeps only to dial; a wait is a timer of the core")
}

fn kind(path: &str, line: &str) -> Option<&'static str> {
    let names = ["LayerRef", "Content::Layer", "Content::File"].iter().any(|name| line.contains(name));
    (names && !KNOW_KINDS.iter().any(|room| path.starts_with(room)))
        .then_some("only content, origins and fronts know the kinds of content; ask `Content` for a property")
}

fn tuple(_: &str, line: &str) -> Option<&'static str> {
    let is_pattern = |before: &str| {
        let names = before.rsplit_once('(').map_or("", |(_, names)| names);
        names.contains(',') && names.chars().all(|c| c.is_ascii_lowercase() || "_, ".contains(c))
    };
    let is_parameter = line.contains("fn ") || line.starts_with('(');
    (is_parameter && line.match_indices("): ").any(|(at, _)| is_pattern(&line[..at])))
        .then_some("a tuple hides arguments")
}

/// Names of types that three files have.
fn namesakes(code: &[(&str, &str)]) -> Vec<String> {
    let mut by_name = BTreeMap::<&str, Vec<&str>>::new();
    for (path, text) in code {
        let items = text.lines().map(|line| {
            line.strip_prefix("pub").map_or(line, |rest| rest.split_once(' ').map_or(rest, |(_, item)| item))
        });
        let types = items.filter_map(|item| {
            ["struct ", "enum ", "type ", "trait "].iter().find_map(|word| item.strip_prefix(word))
        });
        for name in types.filter_map(|rest| rest.split(|c: char| !c.is_alphanumeric()).next()) {
            by_name.entry(name).or_default().push(path);
        }
    }
    let shared = by_name.into_iter().filter(|(_, paths)| paths.len() > 2);
    shared
        .map(|(name, paths)| {
            format!("{name} is a type in each of {}: a word stands for one thing", paths.join(", "))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_rule_finds_its_fault_and_no_other() {
        let (engine, core) = ("peer/engine/src/a.rs", "peer/core/src/a.rs");
        for (path, text, faults) in [
            (engine, "const CONNECT_TIMEOUT: Duration = X;\n    pub const LOOK_EVERY: Duration = X;", 0),
            (engine, "const MOST: usize = 3; // Duration\nconst fn wait(pause: Duration) {}", 0),
            (engine, "fn all<const N: usize>(pauses: [Duration; N]) {}", 0),
            (engine, "const PATIENCE: Duration = X;\npub const AFTER: [Duration; 4] = [", 2),
            (core, "const MOST: usize = 3;\nlet now = Instant::now();", 2),
            (POLICY, "pub const MOST: usize = 3;", 0),
            (engine, "tokio::time::sleep(pause).await;\n// sleep(pause)", 1),
            (DIALLING, "tokio::time::sleep(pause).await;", 0),
            (engine, "matches!(content, Content::File(_))\nfn f(layer: &LayerRef)", 2),
            ("peer/src/endpoints/get.rs", "Content::File(file)", 0),
            (engine, "fn f(&self, (one, other): (u8, u8))\n    (mut body, to): Pair,", 2),
            (engine, "let (one, other): (u8, u8) = pair;\nfn f(pairs: &[(u8, u8)])", 0),
        ] {
            assert_eq!(of_file(path, text).len(), faults, "{text}");
        }
    }

    #[test]
    fn a_type_may_have_one_namesake() {
        let code = [("a", "pub struct Pace {"), ("b", "enum Pace<T> {"), ("c", "pub(crate) type Pace = u8;")];
        assert_eq!((namesakes(&code[..2]).len(), namesakes(&code).len()), (0, 1));
    }
}
