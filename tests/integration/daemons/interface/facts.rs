//! The description of an interface, its text form, and the comparison of two descriptions.

use std::collections::BTreeMap;
use std::fmt;

/// The type of a protobuf number that must never be used again.
pub const RESERVED: &str = "reserved";
/// The type of one allowed value of a flag, key, label or field.
pub const CHOICE: &str = "choice";

/// Names with their types. The text form is one sorted `NAME = TYPE` line for each.
#[derive(Default)]
pub struct Facts(BTreeMap<String, String>);

impl Facts {
    pub fn parse(text: &str) -> Self {
        let split = |line: &str| {
            let (name, kind) = line.split_once(" = ").unwrap_or_else(|| panic!("not NAME = TYPE: {line}"));
            (name.to_owned(), kind.to_owned())
        };
        Self(lines(text).map(split).collect())
    }

    pub fn add(&mut self, name: impl Into<String>, kind: impl Into<String>) {
        self.0.insert(name.into(), kind.into());
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns one line for each of these facts that `today` has removed or changed.
    pub fn breaks(&self, today: &Self) -> Vec<String> {
        let compare = |(name, old): (&String, &String)| match (old.as_str(), today.get(name)) {
            (old, Some(new)) if old == new => None,
            (RESERVED, Some(new)) => Some(format!("{name}: reserved number reused for {new}")),
            (RESERVED, None) => Some(format!("{name}: no longer reserved")),
            (old, None | Some(RESERVED)) => Some(format!("{name}: {old} removed")),
            (old, Some(new)) => Some(format!("{name}: changed from {old} to {new}")),
        };
        self.0.iter().filter_map(compare).collect()
    }
}

impl fmt::Display for Facts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(name, kind)| writeln!(f, "{name} = {kind}"))
    }
}

/// The lines of a file in `tests/compat`, without comments and empty lines.
pub fn lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'))
}

/// Checks a table of edits to the source of an interface: the text to replace, its replacement, and the expected breaks.
pub fn check_edits(source: &str, describe: impl Fn(&str) -> Facts, table: &[(&str, &str, &[&str])]) {
    let recorded = Facts::parse(&describe(source).to_string());
    for (old, new, expected) in table {
        assert!(source.contains(old), "the source has no {old:?}");
        assert_eq!(recorded.breaks(&describe(&source.replace(old, new))), *expected, "{old:?} -> {new:?}");
    }
}

#[test]
fn only_additions_pass() {
    check_edits(
        "a = text\nb = reserved\n",
        Facts::parse,
        &[
            ("a = text", "a = text\nc = size", &[]),
            ("a = text", "", &["a: text removed"]),
            ("a = text", "a = size", &["a: changed from text to size"]),
            ("a = text", "a = reserved", &["a: text removed"]),
            ("b = reserved", "b = text", &["b: reserved number reused for text"]),
            ("b = reserved", "", &["b: no longer reserved"]),
        ],
    );
}
