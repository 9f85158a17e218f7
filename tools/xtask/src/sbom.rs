//! The parts of the five programs as a CycloneDX 1.5 document: crates for this machine's target, and the console's packages.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use anyhow::{Context, Result, ensure};

use crate::run;

/// Packages, and the programs that they make.
pub const PROGRAMS: [(&str, &str); 5] = [
    ("d7y-cli", "d7y"),
    ("d7y-manager", "d7y-manager"),
    ("d7y-peer", "d7y-peer"),
    ("d7y-scheduler", "d7y-scheduler"),
    ("d7y-snapshotter", "d7y-snapshotter"),
];
const VERSION: &str = env!("CARGO_PKG_VERSION");

/// By package URL.
type Parts = BTreeMap<String, Part>;

#[derive(Debug, Default)]
struct Part {
    name: String,
    version: String,
    /// An SPDX expression.
    license: String,
    sha256: Option<String>,
    uses: BTreeSet<String>,
}

/// # Errors
/// Lock files that cannot be read, or that cargo would change.
pub fn make() -> Result<String> {
    let read =
        |path| fs::read_to_string(run::workspace().join(path)).with_context(|| format!("cannot read {path}"));
    let mut parts = crates(&tree("{p}|{l}|")?, &read("Cargo.lock")?)?;
    let console = console(&read("manager/console/package-lock.json")?);
    ensure!(!console.is_empty(), "no package was found in the console's lock file");
    let manager = parts.get_mut(&crate_url("d7y-manager", VERSION)).context("cargo names no manager")?;
    manager.uses.extend(console.keys().cloned());
    parts.extend(console);
    Ok(document(&parts))
}

/// Normal dependencies, with the features of a release build; each line begins with its depth.
fn tree(format: &str) -> Result<String> {
    let mut cargo = run::cargo();
    cargo.args(["tree", "--locked", "--color=never", "--edges=normal", "--prefix=depth", "--format", format]);
    let said = cargo.args(PROGRAMS.iter().flat_map(|(package, _)| ["-p", package])).output()?;
    ensure!(said.status.success(), "cargo tree: {}", String::from_utf8_lossy(&said.stderr).trim());
    Ok(String::from_utf8(said.stdout)?)
}

fn crates(tree: &str, lock: &str) -> Result<Parts> {
    let (mut parts, mut path) = (Parts::new(), Vec::<String>::new());
    for line in tree.lines().filter(|line| !line.is_empty()) {
        let (depth, part) = crate_of(line).with_context(|| format!("cargo tree says {line:?}"))?;
        let url = crate_url(&part.name, &part.version);
        path.truncate(depth);
        if let Some(user) = path.last().and_then(|user| parts.get_mut(user)) {
            user.uses.insert(url.clone());
        }
        path.push(url.clone());
        parts.entry(url).or_insert(part);
    }
    for package in lock.split("[[package]]") {
        let field = |key| package.lines().find_map(|line| text_after(line, key));
        let url = field("name = ").zip(field("version = ")).map(|(name, version)| crate_url(name, version));
        if let Some(part) = url.and_then(|url| parts.get_mut(&url)) {
            part.sha256 = field("checksum = ").map(str::to_owned);
        }
    }
    Ok(parts)
}

/// Of `2bytes v1.12.1|MIT|`.
fn crate_of(line: &str) -> Option<(usize, Part)> {
    let (depth, rest) = line.split_at(line.find(|letter: char| !letter.is_ascii_digit())?);
    let mut fields = rest.rsplitn(3, '|').skip(1);
    let (license, mut words) = (fields.next()?, fields.next()?.split(' '));
    let (name, version) = (words.next()?.to_owned(), words.next()?.strip_prefix('v')?.to_owned());
    // Older crates write MIT/Apache-2.0.
    let license = license.split('/').map(str::trim).collect::<Vec<_>>().join(" OR ");
    Some((depth.parse().ok()?, Part { name, version, license, ..Part::default() }))
}

fn crate_url(name: &str, version: &str) -> String {
    format!("pkg:cargo/{name}@{}", version.replace('+', "%2B"))
}

/// Those that are not for development alone. npm writes one key to a line, two blanks deeper for each level.
fn console(lock: &str) -> Parts {
    let packages = lock.split("\n    \"node_modules/").skip(1).filter_map(|entry| {
        let name = entry.split('"').next()?.rsplit("node_modules/").next()?.to_owned();
        let field = |key| entry.lines().find_map(|line| text_after(line.strip_prefix("      ")?, key));
        let (version, license) =
            (field("\"version\": ")?.to_owned(), field("\"license\": ").unwrap_or_default().to_owned());
        let url = format!("pkg:npm/{}@{version}", name.replace('@', "%40"));
        let is_shipped = !entry.contains("\n      \"dev\": true");
        is_shipped.then(|| (url, Part { name, version, license, ..Part::default() }))
    });
    packages.collect()
}

fn text_after<'a>(line: &'a str, key: &str) -> Option<&'a str> {
    line.strip_prefix(key)?.split('"').nth(1)
}

/// Without a time and a serial number: the same tree gives the same bytes. Names, versions and licenses are printable ASCII, which
/// Rust quotes as JSON does.
fn document(parts: &Parts) -> String {
    let components: Vec<_> = parts.iter().map(|(url, part)| component(url, part)).collect();
    let programs = PROGRAMS.map(|(package, _)| crate_url(package, VERSION));
    let mut dependencies = vec![format!(r#"{{"ref":"d7y","dependsOn":{programs:?}}}"#)];
    // An entry without any would say that a package of the console uses none.
    for (url, part) in parts.iter().filter(|(url, _)| url.starts_with("pkg:cargo/")) {
        dependencies.push(format!(r#"{{"ref":{url:?},"dependsOn":{:?}}}"#, Vec::from_iter(&part.uses)));
    }
    format!(
        r#"{{"bomFormat":"CycloneDX","specVersion":"1.5","version":1,
"metadata":{{"component":{{"type":"application","bom-ref":"d7y","name":"d7y","version":"{VERSION}"}}}},
"components":[
{}
],
"dependencies":[
{}
]}}
"#,
        components.join(",\n"),
        dependencies.join(",\n")
    )
}

fn component(url: &str, Part { name, version, license, sha256, .. }: &Part) -> String {
    let kind = if PROGRAMS.iter().any(|(package, _)| package == name) { "application" } else { "library" };
    let mut fields = vec![format!(
        r#""type":"{kind}","bom-ref":{url:?},"purl":{url:?},"name":{name:?},"version":{version:?}"#
    )];
    fields.extend((!license.is_empty()).then(|| format!(r#""licenses":[{{"expression":{license:?}}}]"#)));
    fields.extend(sha256.iter().map(|hash| format!(r#""hashes":[{{"alg":"SHA-256","content":{hash:?}}}]"#)));
    format!("{{{}}}", fields.join(","))
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    #[test]
    fn the_sbom_has_what_is_shipped_and_nothing_that_only_builds_or_tests_it() {
        let sbom: Value = serde_json::from_str(&make().unwrap()).unwrap();
        let list = |value: &Value| value.as_array().unwrap().clone();
        let components = list(&sbom["components"]);
        let named = |name: &str| components.iter().find(|component| component["name"] == name);
        for name in ["d7y-peer", "rustls", "libsqlite3-sys", "react", "@mantine/core"] {
            assert!(named(name).unwrap()["licenses"][0]["expression"].is_string(), "{name}");
        }
        for name in ["proptest", "protox", "d7y-bench", "xtask", "vite", "typescript"] {
            assert_eq!(named(name), None);
        }
        let rustls = named("rustls").unwrap();
        assert_eq!(rustls["hashes"][0]["content"].as_str().unwrap().len(), 64);
        let dependencies = list(&sbom["dependencies"]);
        let of_identity =
            dependencies.iter().find(|entry| entry["ref"] == crate_url("d7y-identity", VERSION));
        assert!(list(&of_identity.unwrap()["dependsOn"]).contains(&rustls["purl"]));
        let used: BTreeSet<_> = dependencies
            .iter()
            .flat_map(|entry| list(&entry["dependsOn"]))
            .map(|url| url.to_string())
            .collect();
        assert_eq!(used, components.iter().map(|component| component["bom-ref"].to_string()).collect());
    }

    #[test]
    fn cve_2022_47747_no_program_has_the_servers_of_the_tests() {
        let tree = tree("{p}|{f}").unwrap();
        let ours: Vec<_> = tree
            .lines()
            .filter(|line| line.trim_start_matches(char::is_numeric).starts_with("d7y-"))
            .collect();
        assert!(ours.iter().any(|line| line.contains("d7y-origin")), "{tree}");
        for line in ours {
            let features = line.rsplit('|').next().unwrap();
            assert!(!features.contains("testing") && !features.contains("fuzzing"), "{line}");
        }
    }
}
