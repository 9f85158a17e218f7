//! `cargo xtask dist-test`: builds the release for one architecture, and runs it under emulation.
//!
//! The programs start on the oldest glibc, and then run a node in a guest (`tests/long/guest`). The format and store tests run too
//! if the architecture is not this machine's, because `cargo xtask test` does not cover it then.
//! For this machine's architecture, a second guest has Debian 12's Linux 6.1 and kills the snapshotter. A third has a kernel whose
//! EROFS can return zeros, and changes the driver under a running container.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};

use super::architecture::Architecture;
use super::{files, tarball};
use crate::{console, packages, run, sbom};

const USAGE: &str = "usage: cargo xtask dist-test amd64|arm64 [--programs DIR]";
/// What `tests/long/guest/run.sh` needs besides the rig's packages and QEMU.
pub const GUEST: &[&str] = &["e2fsprogs", "kmod", "python3", "xz-utils"];
/// Debian's last Linux 6.12 whose EROFS fills a short read with zeros. `tests/long/guest/node.sh` recognizes it by this version.
const UNSAFE_EROFS: &str = "6.12.74+deb12-cloud";

/// # Errors
/// A wrong argument, a missing tool, a failed build or a failed test.
pub fn run(args: &[String]) -> Result<()> {
    let (name, given) = match args {
        [name] => (name, None),
        [name, flag, directory] if flag == "--programs" => (name, Some(std::path::absolute(directory)?)),
        _ => bail!(USAGE),
    };
    let architecture = named(name)?;
    ensure!(run::is_root(), "cargo xtask dist-test creates a guest's disk and mounts: run it as root");
    install(architecture)?;
    let programs = given.map_or_else(|| build(architecture), Ok)?;
    run::step("start the programs on the oldest glibc", || start_programs(architecture, &programs))?;
    if architecture != Architecture::of_host()? {
        run::step("run the format and store tests", || run::to_end(&mut tests(architecture)?))?;
    }
    let mut guest = Command::new(run::workspace().join("tests/long/guest/run.sh"));
    guest.arg(name).arg(programs).env("D7Y_TARGET_DIR", run::target_dir());
    run::step("run a node in a guest", || run::to_end(&mut guest))?;
    if architecture == Architecture::of_host()? {
        guest.env("KERNEL_PACKAGE", debian_12_kernel(name)?);
        run::step("kill the snapshotter on Linux 6.1", || run::to_end(&mut guest))?;
        let kernel = run::target_dir().join("guest/linux-unsafe-erofs-package");
        packages::unpack_from("bookworm-backports", &format!("linux-image-{UNSAFE_EROFS}-{name}"), &kernel)?;
        guest.env("KERNEL_PACKAGE", kernel);
        run::step("leave EROFS on a kernel where it is unsafe", || run::to_end(&mut guest))?;
    }
    Ok(())
}

/// Installs and compiles all that the test of this architecture needs. Packing the artifacts is left to the test.
///
/// # Errors
/// An installation or a build fails.
pub fn prepare(name: &str) -> Result<()> {
    let architecture = named(name)?;
    install(architecture)?;
    console::build()?;
    architecture.build()?;
    if architecture != Architecture::of_host()? {
        run::to_end(tests(architecture)?.arg("--no-run"))?;
    }
    Ok(())
}

/// Downloads Linux 6.1 for an architecture, and returns the directory with the package's files.
///
/// # Errors
/// The download fails.
pub fn debian_12_kernel(architecture: &str) -> Result<PathBuf> {
    let kernel = run::target_dir().join("guest/linux-6.1-package");
    packages::unpack_dependency(&format!("linux-image-cloud-{architecture}"), &kernel).map(|()| kernel)
}

fn named(name: &str) -> Result<Architecture> {
    Architecture::ALL.into_iter().find(|each| each.name() == name).context(USAGE)
}

fn install(architecture: Architecture) -> Result<()> {
    let emulator = if architecture == Architecture::Amd64 { "qemu-system-x86" } else { "qemu-system-arm" };
    packages::ensure(&[packages::BUILD, packages::RIG, GUEST, &["qemu-user", emulator]].concat())
}

/// Builds all artifacts, and returns the programs of the unpacked tarball.
fn build(architecture: Architecture) -> Result<PathBuf> {
    let output = run::target_dir().join("dist-test").join(architecture.name());
    super::run(&["--arch", architecture.name(), "--output", &output.to_string_lossy()].map(str::to_owned))?;
    let name = tarball::name(architecture);
    run::to_end(Command::new("tar").args(["-xf", &format!("{name}.tar.gz")]).current_dir(&output))?;
    Ok(output.join(name).join("bin"))
}

fn start_programs(architecture: Architecture, programs: &Path) -> Result<()> {
    let launcher = architecture.launcher()?;
    for (_, name) in sbom::PROGRAMS {
        let mut program = Command::new(&launcher[0]);
        // The loader then resolves every symbol, and not only those that `--version` calls.
        program.args(&launcher[1..]).arg(programs.join(name)).arg("--version").env("LD_BIND_NOW", "1");
        print!("{}", files::output(&mut program)?);
    }
    Ok(())
}

fn tests(architecture: Architecture) -> Result<Command> {
    let mut cargo = architecture.cargo("test")?;
    cargo.args(["-p", "d7y-image", "-p", "d7y-store", "--lib", "--tests", "--no-fail-fast"]);
    let runner = format!("CARGO_TARGET_{}_UNKNOWN_LINUX_GNU_RUNNER", architecture.machine().to_uppercase());
    cargo.env(runner, architecture.launcher()?.join(" "));
    Ok(cargo)
}
