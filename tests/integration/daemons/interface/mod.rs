//! Compares today's interfaces with those of the last release, which are recorded in `tests/compat`.
//!
//! The same code describes both sides as `Facts`. A recorded fact that is gone or has another type fails the test; a new
//! fact passes. `tests/compat/README.md` says how to record the next release.

mod chart;
mod commands;
mod facts;
mod http;
mod pages;
mod protos;
mod rest;

use std::fs;
use std::path::{Path, PathBuf};

use d7y_rig::command::{command, output};

use crate::daemon::{MANAGER, PEER, SCHEDULER, SNAPSHOTTER};
use facts::Facts;

/// Names the checkout of a release. The tests then record that release before they compare.
const RECORD: &str = "D7Y_RECORD_RELEASE";

#[test]
fn commands_and_flags_are_kept() {
    check("commands", |tree| commands::describe(&tree.programs()));
}

#[test]
fn configuration_keys_are_kept() {
    check("configuration", |tree| pages::configuration(&tree.page("configuration.md")));
}

#[test]
fn metrics_are_kept() {
    check("metrics", |tree| pages::metrics(&tree.page("metrics.md")));
}

#[test]
fn rest_routes_are_kept() {
    check("rest", |tree| rest::describe(&serde_json::from_str(&tree.page("openapi.json")).unwrap()));
}

#[test]
fn http_routes_are_kept() {
    check("http", |tree| http::describe(&tree.programs(), vec![PEER, SCHEDULER, MANAGER]));
}

#[test]
fn chart_values_are_kept() {
    check("chart", |tree| chart::describe(&tree.read("deploy/helm/values.schema.json")));
}

#[test]
fn protos_are_kept() {
    check("protos", |tree| protos::describe(&tree.protos()));
}

/// Releases that dropped these numbers did not reserve them, so the recorded `.proto` files do not show them.
#[test]
fn retired_numbers_are_not_reused() {
    let (today, retired) = (protos::describe(&Tree::today().protos()), read("retired-numbers"));
    let reused: Vec<_> = facts::lines(&retired)
        .filter(|number| today.get(number).is_some_and(|kind| kind != facts::RESERVED))
        .collect();
    assert!(reused.is_empty(), "an earlier release used these numbers; choose new ones: {reused:?}");
}

mod privileged {
    use super::*;

    #[test]
    fn http_routes_of_the_snapshotter_are_kept() {
        if !nix::unistd::geteuid().is_root() {
            return d7y_skip::test("root");
        }
        check("http-snapshotter", |tree| http::describe(&tree.programs(), vec![SNAPSHOTTER]));
    }
}

fn check(name: &str, describe: impl Fn(&Tree) -> Facts) {
    if let Some(release) = std::env::var_os(RECORD) {
        let release = Tree(Tree::today().0.join(release).canonicalize().unwrap());
        let commit = output(command("git", ["rev-parse", "HEAD"]).current_dir(&release.0)).unwrap();
        fs::write(file(name), describe(&release).to_string()).unwrap();
        fs::write(file("release"), commit).unwrap();
    }
    let recorded = Facts::parse(&read(name));
    assert!(!recorded.is_empty(), "tests/compat/{name}.txt records nothing");
    let accepted = read("accepted");
    let mut breaks = recorded.breaks(&describe(&Tree::today()));
    breaks.retain(|found| !facts::lines(&accepted).any(|line| line == found));
    assert!(
        breaks.is_empty(),
        "these changes break users of the last release (see tests/compat/README.md):\n{}",
        breaks.join("\n")
    );
}

fn file(name: &str) -> PathBuf {
    Tree::today().0.join(format!("tests/compat/{name}.txt"))
}

fn read(name: &str) -> String {
    fs::read_to_string(file(name)).unwrap_or_else(|error| panic!("tests/compat/{name}.txt: {error}"))
}

/// The root of a checkout.
#[derive(PartialEq)]
struct Tree(PathBuf);

impl Tree {
    fn today() -> Self {
        Self(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").canonicalize().unwrap())
    }

    /// The directory of its debug programs. Only today's are built on demand.
    fn programs(&self) -> PathBuf {
        if *self == Self::today() { d7y_tests::built().binaries.clone() } else { self.0.join("target/debug") }
    }

    /// A generated reference page, which another test compares with the code.
    fn page(&self, name: &str) -> String {
        self.read(&format!("docs/reference/{name}"))
    }

    fn read(&self, path: &str) -> String {
        fs::read_to_string(self.0.join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
    }

    fn protos(&self) -> PathBuf {
        self.0.join("proto/api/protos")
    }
}
