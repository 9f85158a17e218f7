//! Runs the commands of the README and the tutorials on systemd hosts (`tests/e2e/manual/run.sh`).

use std::process::{Command, Stdio};

const TESTS: &str = env!("CARGO_MANIFEST_DIR");

fn run(page: &str) {
    let places = d7y_tests::built();
    let needed = [
        places.tools.join("nerdctl"),
        places.tools.join("python/bin/python"),
        places.tools.with_file_name("kubernetes").join("lib/cni/bridge"),
    ];
    if let Some(missing) = needed.iter().find(|tool| !tool.exists()) {
        return d7y_skip::test(missing.display());
    }
    let status = Command::new("bash")
        .args([format!("{TESTS}/e2e/manual/run.sh").as_str(), page])
        .env("BIN", &places.binaries)
        .env("TOOLS", &places.tools)
        .stdin(Stdio::null())
        .status()
        .expect("bash starts");
    assert!(status.success(), "{page}: {status}");
}

#[test]
fn readme_commands_run() {
    run("README.md");
}

#[test]
fn first_cluster_commands_run() {
    run("docs/tutorial/first-cluster.md");
}

#[test]
fn first_model_commands_run() {
    run("docs/tutorial/first-model.md");
}

#[test]
fn every_tutorial_has_a_test() {
    let entries = std::fs::read_dir(format!("{TESTS}/../docs/tutorial")).expect("the tutorials exist");
    let mut pages: Vec<_> =
        entries.map(|entry| entry.expect("the directory is readable").file_name()).collect();
    pages.sort();
    assert_eq!(
        pages,
        ["first-cluster.md", "first-model.md"],
        "add the page here and to tests/e2e/manual/run.sh"
    );
}
