//! The pages on guarantees, security and performance: the tests, files and commands that they name are there.

use std::collections::BTreeSet;

use super::sources::{Tree, backticked};

const SPECIFICATION: &str = "docs/explanation/guarantees.md";
/// Further pages whose tests are there.
const PAGES: [&str; 3] =
    ["tests/advisories.md", "docs/explanation/security.md", "docs/explanation/performance.md"];
/// Commands of xtask and of the bench, as their usage names them.
const USAGE: &str = "tools/xtask/src/main.rs";

pub fn check(tree: &Tree) -> Vec<String> {
    let Some(specification) = tree.get(SPECIFICATION) else {
        return vec![format!("{SPECIFICATION} is not there")];
    };
    let functions: BTreeSet<&str> = tree.with_extension("rs").flat_map(|(_, text)| functions(text)).collect();
    let unheld = promises(specification).filter_map(promise_without_test);
    let pages = PAGES.into_iter().chain([SPECIFICATION]);
    let named = pages.flat_map(|page| {
        backticked(tree.get(page).unwrap_or_default()).into_iter().map(move |name| (page, name))
    });
    let missing = named.filter_map(|(page, name)| match kind(name) {
        Kind::Test if !functions.contains(name) => {
            Some(format!("{page} names the test {name}, which is not there"))
        }
        Kind::Modules if !tests_modules(tree, name) => {
            Some(format!("{page} names the tests {name}, which are not there"))
        }
        Kind::Command(command) if !tree.get(USAGE).is_some_and(|usage| is_command(usage, command)) => {
            Some(format!("{page} names the command `{name}`, which {USAGE} does not have"))
        }
        _ => None,
    });
    unheld.chain(missing).collect::<BTreeSet<_>>().into_iter().collect()
}

enum Kind<'a> {
    Test,
    /// `containerds::`: all tests of a module.
    Modules,
    Command(&'a str),
    Other,
}

fn kind(name: &str) -> Kind<'_> {
    if let Some(command) = name.strip_prefix("cargo xtask ") {
        return Kind::Command(command.split(' ').next().unwrap_or(command));
    }
    let is_word = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
    if name.strip_suffix("::").is_some_and(|module| !module.is_empty() && module.chars().all(is_word)) {
        return Kind::Modules;
    }
    // Tests are sentences; shorter names are keys, columns and programs, and metrics begin with d7y_.
    let is_sentence = name.matches('_').count() >= 3 && !name.starts_with("d7y_");
    if is_sentence && name.chars().all(is_word) { Kind::Test } else { Kind::Other }
}

/// The rows of the promises' table, below its head.
fn promises(specification: &str) -> impl Iterator<Item = &str> {
    let sections = specification.split("\n## ");
    let table = sections
        .filter_map(|section| section.strip_prefix("Guarantees and their tests\n"))
        .flat_map(str::lines);
    table.skip_while(|line| !line.starts_with("|---")).skip(1)
}

/// Each has a test or a command in its last column.
fn promise_without_test(line: &str) -> Option<String> {
    let mut cells = line.strip_prefix("| ")?.splitn(3, "| ");
    let (_, promise) = (cells.next()?, cells.next()?.trim());
    let held = backticked(cells.next().unwrap_or_default());
    held.is_empty().then(|| format!("{SPECIFICATION}: nothing holds {promise:?}"))
}

fn functions(text: &str) -> impl Iterator<Item = &str> {
    let named = text.lines().filter_map(|line| line.trim_start().split_once("fn ").map(|(_, rest)| rest));
    named.filter_map(|rest| rest.split(['(', '<']).next())
}

fn tests_modules(tree: &Tree, name: &str) -> bool {
    let module = name.trim_end_matches("::");
    let (file, directory) = (format!("/{module}.rs"), format!("/{module}/"));
    tree.with_extension("rs").any(|(path, _)| path.ends_with(&file) || path.contains(&directory))
}

fn is_command(usage: &str, command: &str) -> bool {
    usage
        .lines()
        .any(|line| line.strip_prefix("  ").is_some_and(|line| line.split(' ').next() == Some(command)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checked(specification: &str) -> Vec<String> {
        check(&Tree::of(&[
            (SPECIFICATION, specification),
            (USAGE, "const USAGE: &str = \"\n  demo [OPTIONS]  does\n\";"),
            ("tests/e2e/start.rs", "#[test]\nfn a_start_is_seen_whole() {}"),
        ]))
    }

    #[test]
    fn the_test_of_an_advisory_is_there() {
        let tree = Tree::of(&[(SPECIFICATION, ""), (PAGES[0], "| CVE-2025-1 | `cve_2025_1_is_gone` |")]);
        assert_eq!(check(&tree).len(), 1);
    }

    #[test]
    fn what_a_promise_names_is_there() {
        let table = [
            ("| I1 | all is well | `a_start_is_seen_whole`, `start::` |", 0),
            ("| I1 | all is well | by trust |", 1),
            ("| | all is well | by trust |", 1),
            ("| I1 | all is well | `a_start_is_seen_twice_over` |", 1),
            ("`ends::`", 1),
            ("`cargo xtask demo --rate 5` and `store.limit`, `startup_probe`", 0),
            ("`cargo xtask dance`", 1),
        ];
        for (promise, faults) in table {
            let specification = format!(
                "# All\n\n## Guarantees and their tests\n\n| | Promise | Held by |\n|---|---|---|\n{promise}"
            );
            assert_eq!(checked(&specification).len(), faults, "{promise}");
        }
    }
}
