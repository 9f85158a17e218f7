//! `cargo xtask judges`: other people's suites and clients that are too dear for `cargo xtask test`.

use std::process::{Command, ExitCode};

use anyhow::{Context, Result, ensure};

use crate::{packages, run, setup, test};

const OF_DOORS: &str = "tests/doors/judges";
/// Each is a script of its name in a directory, and has one there that installs what it runs.
const JUDGES: [(&str, &str, &str); 11] = [
    ("conformance", OF_DOORS, "install"),
    ("redbot", OF_DOORS, "install"),
    ("autobahn", OF_DOORS, "install"),
    ("tls", OF_DOORS, "install"),
    ("h2load", OF_DOORS, "install"),
    ("java", OF_DOORS, "install"),
    ("buildkit", OF_DOORS, "install"),
    ("vsftpd", OF_DOORS, "install"),
    ("modelpack", "tests/models/judges", "install-modelpack"),
    ("stargz", "tests/formats/judges", "install-stargz"),
    ("kubernetes", "tests/manager/judges", "install-kubernetes"),
];
const PACKAGES: &[&str] = &[
    "apache2-utils",
    "default-jdk-headless",
    "iproute2",
    "jq",
    "libwrap0",
    "nghttp2-client",
    "runc",
    "socat",
    "testssl.sh",
];

/// Runs those that are named, or all, also after one has failed.
///
/// # Errors
/// An unknown name, or the machine cannot be prepared.
pub fn run(names: &[String]) -> Result<ExitCode> {
    let known = JUDGES.map(|(name, ..)| name);
    let find = |name: &String| {
        let found = JUDGES.into_iter().find(|(known, ..)| known == name);
        found.with_context(|| format!("there is no judge {name:?}; there are: {}", known.join(", ")))
    };
    let chosen =
        if names.is_empty() { JUDGES.into() } else { names.iter().map(find).collect::<Result<Vec<_>>>()? };
    ensure!(run::is_root(), "cargo xtask judges makes namespaces and mounts: run it as root");
    ensure!(
        run::in_path("go") && run::in_path("micromamba"),
        "the judges are installed by go and micromamba; install both"
    );
    packages::ensure(&[packages::BUILD, packages::WEB, PACKAGES].concat())?;
    setup::lock_tools().map(|_lock| setup::judges())?;
    // With a test among them, crates have the features of `cargo xtask test`, and are not compiled a second time.
    let build = "build --locked --workspace --bin d7y --bin d7y-peer --test obstacles".split(' ');
    run::step("build d7y and its peer", || run::to_end(test::linted().args(build)))?;
    let judge = |(name, directory, install): &(&str, &str, &str)| {
        run::step(name, || script(directory, install).and_then(|()| script(directory, name)))
    };
    let failed: Vec<_> = chosen.iter().filter(|one| judge(one).is_err()).collect();
    failed.iter().for_each(|(name, ..)| eprintln!("FAILED cargo xtask judges {name}"));
    println!("{} passed, {} failed", chosen.len() - failed.len(), failed.len());
    Ok(if failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn script(directory: &str, name: &str) -> Result<()> {
    let mut bash = Command::new("bash");
    bash.arg(run::workspace().join(format!("{directory}/{name}.sh")));
    run::to_end(bash.env("BIN", run::target_dir().join("debug")).env("TOOLS", run::tools_dir()))
}
