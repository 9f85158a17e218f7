//! Compares the replies of the two nodes, and follows each file's inode numbers over time.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

/// The differences that may stay: the drivers, a call, the error that the kernel gives it, and the words that name it in
/// docs/reference/limitations.md. A row matches only that error, so a silent difference cannot be listed.
const ACCEPTED: [(&[&str], &str, &str, &str); 5] = [
    (&["erofs", "fuse"], "copy_file_range", "EXDEV", "`copy_file_range`"),
    (&["erofs"], "direct", "EINVAL", "`O_DIRECT`"),
    (&["erofs"], "lsattr", "ENOTTY", "`lsattr`"),
    (&["erofs"], "setfacl", "ENOTSUP", "`setfacl`"),
    (&["fuse"], "fiemap", "ENOTSUP", "`FIEMAP`"),
];

/// The accepted differences in calls without an error. The kernel's EROFS sets this flag of `statx` on all files, where no call acts on
/// it, and reports the mtime as the ctime.
const MISREPORTED_BY_EROFS: [&str; 2] = ["STATX_ATTR_IMMUTABLE", "ctime"];

/// The differences that may stay in workloads: the drivers, the end of the workload's name, how it differs, and the words that
/// name it in the limitations.
const ACCEPTED_IN_WORKLOADS: [(&[&str], &str, Deviation, &str); 5] = [
    // The kernel's EROFS reports the mtime as the ctime.
    (&["erofs"], "uv_local", Deviation::Stale, "`uv pip install`"),
    (&["erofs"], "ccache_stat", Deviation::Stale, "`file_stat_matches`"),
    // BuildKit merges without copying the base only if the snapshotter is named overlayfs or stargz.
    (&["erofs", "fuse"], ":link_run", Deviation::ReadsBase, "`COPY --link`"),
    // That copy splits a hard link between a file in an opaque directory and one outside it.
    (&["erofs", "fuse"], ":link_run", Deviation::HardLinks, "`COPY --link`"),
    // BuildKit exports an image with all its blobs, so it reads their links. This applies to every build.
    (&["erofs", "fuse"], "", Deviation::PullsBase, "base image's blobs"),
];

/// The most lines of a program's output that are shown for each node.
const SHOWN_LINES: usize = 5;

/// The probe's answer to one call.
#[derive(Debug, Deserialize)]
pub struct Reply {
    result: String,
    /// The files that the call named or visited, as they are afterwards.
    files: BTreeMap<String, Option<File>>,
}

impl Reply {
    pub fn result(&self) -> &str {
        &self.result
    }
}

#[derive(Debug, Deserialize)]
struct File {
    number: u64,
    /// As the first letter of `ls -l`.
    kind: char,
    /// These must be equal.
    facts: BTreeMap<String, String>,
    /// These must hold on d7y if they hold on overlayfs.
    rules: BTreeMap<String, bool>,
}

#[derive(Debug)]
pub struct Difference {
    /// The same for differences that probably have one cause.
    pub kind: String,
    pub details: String,
    pub is_accepted: bool,
}

/// How a workload differs on d7y.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deviation {
    Fails,
    WrongResult,
    /// The files are right, but not which of them are hard links to each other.
    HardLinks,
    /// The result is exactly that of the previous release.
    Stale,
    /// A build reads files of its base image that no step needs.
    ReadsBase,
    /// A build downloads the blobs of its base image from the registry.
    PullsBase,
}

/// The files below `/data`, with the inode numbers that they last had on overlayfs and on d7y.
#[derive(Default)]
pub struct Ledger(BTreeMap<String, (char, [u64; 2])>);

impl Ledger {
    /// The known paths, or those of one kind.
    pub fn paths(&self, kind: Option<char>) -> Vec<&str> {
        let wanted = self.0.iter().filter(|(_, (found, _))| kind.is_none_or(|kind| kind == *found));
        // `/data` itself may get entries, but must not be moved.
        wanted.map(|(path, _)| path.as_str()).filter(|path| kind.is_some() || *path != "/data").collect()
    }

    /// Takes a call with the replies of overlayfs and d7y.
    pub fn compare(&mut self, driver: &str, call: &[String], [plain, lazy]: &[Reply; 2]) -> Vec<Difference> {
        let call: Vec<_> = call.iter().map(String::as_str).collect();
        let mut found = Vec::from_iter(results(driver, &call, &plain.result, &lazy.result));
        if let (["rename", old, new, how], "ok") = (&call[..], plain.result.as_str()) {
            self.rename(old, new, *how == "exchange");
        }
        let mut owners = [BTreeMap::new(), BTreeMap::new()];
        for path in plain.files.keys().chain(lazy.files.keys()).collect::<BTreeSet<_>>() {
            let mut report = |aspect: &str, details: String| {
                let is_copy = path.starts_with("/tmp") || path.starts_with("/mnt");
                let kind = if is_copy { format!("{}: {aspect}", call.join(" ")) } else { aspect.to_owned() };
                let is_accepted = driver == "erofs" && MISREPORTED_BY_EROFS.contains(&aspect);
                found.push(Difference { kind, details: format!("{path}: {details}"), is_accepted });
            };
            let files = [plain, lazy].map(|reply| reply.files.get(path).and_then(Option::as_ref));
            let [Some(expected), Some(actual)] = files else {
                if files.iter().any(Option::is_some) {
                    let node = if files[0].is_some() { "overlayfs" } else { "d7y" };
                    report("existence", format!("only {node} has it"));
                }
                self.take(path);
                continue;
            };
            attributes(expected, actual, &mut report);
            let numbers = [expected.number, actual.number];
            match [0, 1].map(|node| *owners[node].entry(numbers[node]).or_insert(path)) {
                [link, same] if link == same => {}
                [link, same] if same == path => report("one file with two numbers", format!("see {link}")),
                [_, same] => report("two files with one number", format!("{same} also has {}", numbers[1])),
            }
            if path.starts_with("/data")
                && let Some((_, before)) = self.0.insert(path.clone(), (expected.kind, numbers))
                && before[0] == numbers[0]
                && before[1] != numbers[1]
            {
                let aspect = if expected.kind == 'd' { "a directory's number" } else { "a file's number" };
                report(aspect, format!("it has changed from {} to {} only on d7y", before[1], numbers[1]));
            }
        }
        found
    }

    fn rename(&mut self, old: &str, new: &str, is_exchange: bool) {
        let (moved, replaced) = (self.take(old), self.take(new));
        for (to, files) in [(new, moved), (old, if is_exchange { replaced } else { Vec::new() })] {
            self.0.extend(files.into_iter().map(|(rest, file)| (format!("{to}{rest}"), file)));
        }
    }

    /// Removes a path and everything below it, and returns them without that prefix.
    fn take(&mut self, top: &str) -> Vec<(String, (char, [u64; 2]))> {
        let mut taken = Vec::new();
        self.0.retain(|path, file| {
            let rest = path.strip_prefix(top).filter(|rest| rest.is_empty() || rest.starts_with('/'));
            taken.extend(rest.map(|rest| (rest.to_owned(), *file)));
            rest.is_none()
        });
        taken
    }
}

/// Compares a workload's output on overlayfs and on d7y. `previous` is its output for the previous release.
pub fn compare_outputs(
    plain: &str,
    lazy: &anyhow::Result<String>,
    previous: Option<&str>,
) -> Option<(Deviation, String)> {
    let files = |output| str::lines(output).filter(|line| !line.starts_with("hard link "));
    match lazy.as_deref() {
        Ok(lazy) if lazy == plain => None,
        Ok(lazy) if Some(lazy) == previous => {
            Some((Deviation::Stale, "the previous release's result".into()))
        }
        Ok(lazy) if files(lazy).eq(files(plain)) => {
            Some((Deviation::HardLinks, differing_lines(plain, lazy)))
        }
        Ok(lazy) => Some((Deviation::WrongResult, differing_lines(plain, lazy))),
        Err(error) => Some((Deviation::Fails, format!("{error:#}"))),
    }
}

pub fn accepts(driver: &str, workload: &str, deviation: Deviation) -> bool {
    let mut listed = ACCEPTED_IN_WORKLOADS.iter().filter(|(drivers, ..)| drivers.contains(&driver));
    listed.any(|(_, name, known, _)| workload.ends_with(name) && *known == deviation)
}

fn differing_lines(plain: &str, lazy: &str) -> String {
    let only = |one: &str, other: &str| {
        let lines = one.lines().filter(|line| !other.lines().any(|known| known == *line));
        lines.take(SHOWN_LINES).collect::<Vec<_>>().join(" | ")
    };
    format!("overlayfs: {}; d7y: {}", only(plain, lazy), only(lazy, plain))
}

fn results(driver: &str, call: &[&str], plain: &str, lazy: &str) -> Option<Difference> {
    // A program that fails on both nodes would compare nothing.
    if call[0] == "run" && !plain.starts_with("exit 0") {
        return Some(Difference {
            kind: format!("{}: failure on overlayfs", call.join(" ")),
            details: plain.into(),
            is_accepted: false,
        });
    }
    if plain == lazy {
        return None;
    }
    let mut listed = ACCEPTED.iter().filter(|(drivers, ..)| drivers.contains(&driver));
    let is_accepted = listed.any(|(_, name, error, _)| (*name, *error) == (call[0], lazy));
    let outcome = |result| if str::starts_with(result, 'E') { result } else { "a result" };
    let kind = match call {
        ["run", program] => format!("run {program}: output"),
        _ => format!("{}: {} instead of {}", call[0], outcome(lazy), outcome(plain)),
    };
    Some(Difference { kind, details: differing_lines(plain, lazy), is_accepted })
}

fn attributes(expected: &File, actual: &File, report: &mut impl FnMut(&str, String)) {
    for (name, value) in &expected.facts {
        if let Some(other) = actual.facts.get(name).filter(|other| *other != value) {
            report(name, format!("overlayfs: {value}; d7y: {other}"));
        }
    }
    for (rule, holds) in &expected.rules {
        if *holds && actual.rules.get(rule) == Some(&false) {
            report(rule.split(',').next().unwrap_or(rule), format!("only on overlayfs, {rule}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A result, and the numbers of `/data/a` and `/data/b`. 0 is a missing file.
    type Seen<'a> = (&'a str, [u64; 2]);

    /// Each row is a call with what both nodes saw.
    fn kinds(driver: &str, rows: &[(&str, [Seen<'_>; 2])]) -> Vec<String> {
        let reply = |(result, numbers): Seen<'_>| {
            let file = |number| File { number, kind: '-', facts: BTreeMap::new(), rules: BTreeMap::new() };
            let files = numbers.map(|number| (number > 0).then(|| file(number)));
            Reply {
                result: result.into(),
                files: ["/data/a".into(), "/data/b".into()].into_iter().zip(files).collect(),
            }
        };
        let mut ledger = Ledger::default();
        let found = rows.iter().flat_map(|(call, replies)| {
            ledger.compare(
                driver,
                &call.split(' ').map(str::to_owned).collect::<Vec<_>>(),
                &replies.map(reply),
            )
        });
        found.filter(|difference| !difference.is_accepted).map(|difference| difference.kind).collect()
    }

    #[test]
    fn identity_is_compared_and_not_the_numbers() {
        let walk = |plain, lazy| ("walk", [("ok", plain), ("ok", lazy)]);
        let rename = |lazy| ("rename /data/a /data/b replace", [("ok", [0, 1]), ("ok", lazy)]);
        assert!(kinds("erofs", &[walk([1, 2], [7, 8]), walk([3, 2], [9, 8])]).is_empty());
        assert!(kinds("erofs", &[walk([1, 2], [7, 8]), rename([0, 7])]).is_empty());
        assert_eq!(kinds("erofs", &[walk([1, 2], [7, 8]), rename([0, 8])]), ["a file's number"]);
        assert_eq!(kinds("erofs", &[walk([1, 2], [7, 7])]), ["two files with one number"]);
        assert_eq!(kinds("erofs", &[walk([1, 1], [7, 8])]), ["one file with two numbers"]);
        assert_eq!(kinds("erofs", &[walk([1, 2], [7, 0])]), ["existence"]);
    }

    #[test]
    fn the_limitations_name_each_accepted_difference() {
        let limitations = include_str!("../../../../../docs/reference/limitations.md");
        let of_workloads = ACCEPTED_IN_WORKLOADS.map(|(.., words)| words);
        for words in
            ACCEPTED.map(|(.., words)| words).into_iter().chain(MISREPORTED_BY_EROFS).chain(of_workloads)
        {
            assert!(limitations.contains(words), "{words}");
        }
    }

    #[test]
    fn a_listed_workload_may_differ_in_only_one_way() {
        for (workload, lazy, expected) in [
            ("git", Some("new"), None),
            ("git", Some("old"), Some(false)),
            ("uv_local", Some("old"), Some(true)),
            ("uv_local", Some("other"), Some(false)),
            ("docker:link_run", Some("new\nhard link a b"), Some(true)),
            ("docker:link_run", Some("other\nhard link a b"), Some(false)),
            ("uv_local", None, Some(false)),
        ] {
            let output = lazy.map(str::to_owned).ok_or_else(|| anyhow::anyhow!("exit code 1"));
            let found = compare_outputs("new", &output, Some("old"));
            assert_eq!(
                found.map(|(how, _)| accepts("erofs", workload, how)),
                expected,
                "{workload} {lazy:?}"
            );
        }
    }

    #[test]
    fn only_listed_errors_are_accepted() {
        for (drivers, call, error, _) in ACCEPTED {
            assert!(error.starts_with('E'), "{call}");
            let differences =
                |plain, lazy| kinds(drivers[0], &[(call, [(plain, [0, 0]), (lazy, [0, 0])])]).len();
            assert_eq!(
                [differences("ok", error), differences("ok", "EIO"), differences(error, "ok")],
                [0, 1, 1]
            );
        }
    }
}
