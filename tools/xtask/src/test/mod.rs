//! `cargo xtask test`: every check and every test, or the tests of one package.
//!
//! [`Plan`] is the command line. The build hands each test executable to the [`Pool`], which runs every test in a
//! process of its own. [`Tally`] counts the results and prints the closing line.

mod plan;
mod pool;
mod skips;
mod slots;
mod tally;

use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::time::Instant;

use anyhow::{Result, ensure};

pub use plan::Plan;
use plan::{Privileges, Selection};
use pool::{CLUSTER_SUITE, Pool};
use tally::Tally;

use crate::cache::Dependencies;
use crate::compile::{self, Unit};
use crate::lint::Linter;
use crate::{console, deny, packages, run, setup, tidy};

/// The suites that start daemons. They spend most of their time waiting, so they are built first and run while the
/// other tests compile.
const SLOW_SUITES: [&str; 7] = ["e2e", "daemons", "swarm", "lazy", "it", "cli", CLUSTER_SUITE];
/// Everything that a full run compiles.
const ALL_TARGETS: [&str; 5] = ["--workspace", "--lib", "--bins", "--tests", "--examples"];
/// The package whose tests start the programs of other packages.
const END_TO_END: &str = "d7y-tests";

/// Runs all steps, also after one has failed. The last line of output is `N passed, N failed, N skipped`.
///
/// # Errors
/// The machine cannot be prepared, or the selection matches no test.
pub fn run(plan: &Plan) -> Result<ExitCode> {
    let mut tally = Tally::new(plan);
    let began = Instant::now();
    match plan.selection() {
        Selection::Everything => everything(plan, &mut tally)?,
        Selection::Package { name, .. } => one_package(plan, name, &mut tally)?,
    }
    Ok(tally.close(began.elapsed()))
}

/// Installs and compiles all that `cargo xtask test --full` needs, and runs no test.
///
/// # Errors
/// An installation or the build fails.
pub fn prepare_full() -> Result<()> {
    let plan = Plan::parse(&["--full".to_owned()])?;
    let mut tally = Tally::new(&plan);
    prepare(&mut tally)?;
    let units = with_tools(&plan, &mut tally, || compile::run(build(ALL_TARGETS), |_| ()))?;
    dependencies().save_or_warn(&units);
    Ok(())
}

/// Builds all programs into `target/debug` as the tests do, so that no crate is compiled a second time.
///
/// # Errors
/// The build fails.
pub fn build_programs() -> Result<()> {
    run::to_end(&mut build(["--workspace", "--bins"]))
}

/// A cargo that compiles d7y's crates with clippy's driver. The lints then cost no second build.
fn linted() -> Command {
    let mut cargo = run::cargo();
    // The real driver is beside cargo. The one in PATH is rustup's proxy, which looks up the toolchain for every crate.
    let beside = std::env::var_os("CARGO").map(|cargo| PathBuf::from(cargo).with_file_name("clippy-driver"));
    let driver = beside.filter(|driver| driver.exists()).unwrap_or_else(|| "clippy-driver".into());
    // As `cargo clippy -- -D warnings` sets them.
    cargo.env("RUSTC_WORKSPACE_WRAPPER", driver).env("CLIPPY_ARGS", "-D__CLIPPY_HACKERY__warnings");
    // CI builds each clone once, so incremental state would only cost time.
    if std::env::var_os("CI").is_some() {
        cargo.env("CARGO_INCREMENTAL", "0").env("CARGO_PROFILE_DEV_CODEGEN_UNITS", "4");
    }
    cargo
}

fn everything(plan: &Plan, tally: &mut Tally) -> Result<()> {
    ensure!(
        plan.privileges() == Privileges::None || run::is_root(),
        "the end-to-end tests create namespaces and mounts and need root; without root, run cargo xtask test --unprivileged"
    );
    prepare(tally)?;
    if plan.runs_checks() {
        tally.check("formatting", || run::to_end(run::cargo().args(["fmt", "--all", "--check"])));
        tally.check("tidy", || tidy::run().map(drop));
    }
    let mut first = build(["--workspace", "--bins"]);
    first.args(SLOW_SUITES.iter().flat_map(|suite| ["--test", suite]));
    let slow = with_tools(plan, tally, || compile::run(first, |_| ()));
    let pool = Pool::start(plan);
    if let Some(mut slow) = tally.check("build the programs and the end-to-end tests", || slow) {
        slow.sort_by_key(|unit| unit.target() == CLUSTER_SUITE);
        slow.iter().for_each(|unit| pool.add(unit));
        let rest = run::aside(&build(ALL_TARGETS));
        let all = tally.check("build the other tests", || compile::run(rest, |unit| pool.add(unit)));
        all.inspect(|units| dependencies().save_or_warn(units));
    }
    if plan.runs_checks() {
        other_languages_and_licenses(tally);
    }
    tally.tests(pool.finish());
    Ok(())
}

fn one_package(plan: &Plan, package: &str, tally: &mut Tally) -> Result<()> {
    let known = packages_of_workspace()?;
    ensure!(
        known.iter().any(|name| name == package),
        "no package {package:?}; there are: {}",
        known.join(", ")
    );
    prepare(tally)?;
    let units: Vec<Unit> = with_tools(plan, tally, || {
        if package == END_TO_END {
            build_programs()?;
        }
        // See tests/support/features/main.rs.
        compile::run(build(["--tests", "-p", package, "-p", "d7y-features"]), |_| ())
    })?;
    let pool = Pool::start(plan);
    units.iter().for_each(|unit| pool.add(unit));
    let results = pool.finish();
    ensure!(!results.is_empty(), "no test of {package} matches");
    tally.tests(results);
    Ok(())
}

fn prepare(tally: &mut Tally) -> Result<()> {
    tally.timed("install packages and restore the cache", || {
        packages::ensure(packages::BUILD)?;
        dependencies().restore()
    })
}

/// Runs `build` while the programs that tests need are installed: downloads and compilers then share the time.
fn with_tools<T>(plan: &Plan, tally: &mut Tally, build: impl FnOnce() -> Result<T>) -> Result<T> {
    tally.timed("install tools and compile", || {
        std::thread::scope(|scope| {
            let installing = scope.spawn(|| {
                setup::for_tests(plan.privileges() == Privileges::Root)?;
                if plan.is_full_size() { setup::for_full_tests() } else { Ok(()) }
            });
            let built = build();
            installing.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)).and(built)
        })
    })
}

fn dependencies() -> Dependencies {
    Dependencies::of("test", "debug")
}

fn build<const N: usize>(selection: [&str; N]) -> Command {
    let mut build = linted();
    build.args(["build", "--locked"]).args(selection);
    build
}

fn other_languages_and_licenses(tally: &mut Tally) {
    const CONSOLE: &str = "the console: build, types, formatting";
    const DENY: &str = "cargo-deny: bans, licenses, sources";
    match console::has_node() {
        true => drop(tally.check(CONSOLE, console::check)),
        false => tally.skip(CONSOLE, console::NEEDS),
    }
    for linter in Linter::ALL {
        match linter.is_installed() {
            true => drop(tally.check(linter.title(), || linter.check(&run::workspace()))),
            false => tally.skip(linter.title(), linter.title()),
        }
    }
    match deny::install() {
        Ok(()) => drop(tally.check(DENY, deny::check)),
        Err(error) => tally.skip(DENY, &format!("cargo-deny ({error:#})")),
    }
}

fn packages_of_workspace() -> Result<Vec<String>> {
    let listed = run::cargo().args(["metadata", "--no-deps", "--format-version=1"]).output()?;
    ensure!(listed.status.success(), "cargo metadata: {}", String::from_utf8_lossy(&listed.stderr).trim());
    let metadata: serde_json::Value = serde_json::from_slice(&listed.stdout)?;
    let packages = metadata["packages"].as_array().into_iter().flatten();
    Ok(packages.filter_map(|package| Some(package["name"].as_str()?.to_owned())).collect())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Otherwise `cargo xtask test PACKAGE` compiles dependencies a second time.
    #[test]
    fn features_package_enables_all_features_of_the_workspace() {
        let resolved = |selection: &[&str]| {
            let tree = ["tree", "--locked", "--prefix=none", "--edges=normal,build,dev", "--format={p} {f}"];
            let output = run::cargo().args(tree).args(selection).output().unwrap();
            assert!(output.status.success(), "{output:?}");
            let lines = String::from_utf8(output.stdout).unwrap().replace(" (*)", "");
            // A crate without features is listed with a blank at the end.
            lines.lines().filter(|line| !line.is_empty() && !line.ends_with(' ')).map(str::to_owned).collect()
        };
        let (all, unified): (BTreeSet<String>, _) =
            (resolved(&["--workspace"]), resolved(&["-p", "d7y-features"]));
        let missing: Vec<_> = all.difference(&unified).collect();
        assert!(missing.is_empty(), "add to tests/support/features/Cargo.toml what enables {missing:?}");
    }
}
