//! `cargo xtask conformance`: other people's suites and clients that are too dear for `cargo xtask test`.

use std::process::{Command, ExitCode};

use anyhow::{Context, Result, ensure};

use crate::{packages, run, setup, test};

pub const GROUPS: [Group; 5] = [
    Group {
        name: "endpoints",
        directory: "tests/long/conformance/endpoints",
        installer: "install",
        tests: &["conformance", "redbot", "autobahn", "tls", "h2load", "java", "buildkit", "vsftpd"],
    },
    Group {
        name: "modelpack",
        directory: "tests/long/conformance/models",
        installer: "install-modelpack",
        tests: &["modelpack"],
    },
    Group {
        name: "loaders",
        directory: "tests/long/conformance/models",
        installer: "install-loaders",
        tests: &["csi-sanity", "interrupted"],
    },
    Group {
        name: "stargz",
        directory: "tests/long/conformance/stargz",
        installer: "install-stargz",
        tests: &["stargz"],
    },
    Group {
        name: "kubernetes",
        directory: "tests/long/conformance/kubernetes",
        installer: "install-kubernetes",
        tests: &["kubernetes"],
    },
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

/// Test scripts in one directory, and the script there that installs their tools.
#[derive(Clone, Copy)]
pub struct Group {
    name: &'static str,
    directory: &'static str,
    installer: &'static str,
    tests: &'static [&'static str],
}

/// Runs those that are named, or all, also after one has failed.
///
/// # Errors
/// An unknown name, or the machine cannot be prepared.
pub fn run(names: &[String]) -> Result<ExitCode> {
    let known = GROUPS.map(|group| group.tests).concat();
    let find = |name: &str| {
        let found = GROUPS.into_iter().find(|group| group.tests.contains(&name));
        found.with_context(|| {
            format!("there is no conformance test {name:?}; there are: {}", known.join(", "))
        })
    };
    let names = if names.is_empty() { known.clone() } else { names.iter().map(String::as_str).collect() };
    let chosen = names.into_iter().map(|name| Ok((name, find(name)?))).collect::<Result<Vec<_>>>()?;
    prepare()?;
    let run_group = |name: &str, group: &Group| {
        run::step(name, || group.install().and_then(|()| script(group.directory, name)))
    };
    let failed: Vec<_> = chosen.iter().filter(|(name, group)| run_group(name, group).is_err()).collect();
    failed.iter().for_each(|(name, _)| eprintln!("FAILED cargo xtask conformance {name}"));
    println!("{} passed, {} failed", chosen.len() - failed.len(), failed.len());
    Ok(if failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Installs and builds all that the group of this name needs.
///
/// # Errors
/// An installation or the build fails.
pub fn prepare_group(name: &str) -> Result<()> {
    prepare()?;
    GROUPS.iter().filter(|group| group.name == name).try_for_each(Group::install)
}

impl Group {
    pub fn name(&self) -> &'static str {
        self.name
    }

    pub fn tests(&self) -> &'static [&'static str] {
        self.tests
    }

    fn install(&self) -> Result<()> {
        script(self.directory, self.installer)
            .context(run::Unavailable::new("the tools of the conformance tests"))
    }
}

fn prepare() -> Result<()> {
    ensure!(run::is_root(), "cargo xtask conformance makes namespaces and mounts: run it as root");
    ensure!(
        run::in_path("go") && run::in_path("micromamba"),
        "the conformance tests need go and micromamba; install both"
    );
    packages::ensure(&[packages::BUILD, packages::WEB, PACKAGES].concat())?;
    setup::lock_tools().map(|_lock| setup::conformance())?;
    run::step("build the programs", test::build_programs)
}

fn script(directory: &str, name: &str) -> Result<()> {
    let mut bash = Command::new("bash");
    bash.arg(run::workspace().join(format!("{directory}/{name}.sh")));
    run::to_end(bash.env("BIN", run::target_dir().join("debug")).env("TOOLS", run::tools_dir()))
}
