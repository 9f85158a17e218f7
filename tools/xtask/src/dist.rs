//! `cargo xtask dist`: what is copied to hosts, as one tar.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail};

use crate::{console, run, sbom};

/// Its programs are built in `target/shipped`.
const PROFILE: &str = "shipped";
const SBOM: &str = "d7y.cdx.json";
const CHECKSUMS: &str = "SHA256SUMS";

/// # Errors
/// An unknown option, or a step's.
pub fn run(options: &[String]) -> Result<()> {
    let dist = run::target_dir().join("dist");
    fs::create_dir_all(&dist).with_context(|| format!("cannot make {}", dist.display()))?;
    let made = match options {
        [] => {
            run::step("build the console", console::build)?;
            run::step("build the programs", build)?;
            let stripped = tempfile::tempdir_in(&dist)?;
            run::step("strip the programs", || strip(stripped.path()))?;
            pack(stripped.path(), &dist, &sbom::make()?)?
        }
        [only] if only == "--sbom-only" => {
            fs::write(dist.join(SBOM), sbom::make()?).map(|()| SBOM.to_owned())?
        }
        _ => bail!("dist knows no option but --sbom-only"),
    };
    println!("{}", dist.join(made).display());
    Ok(())
}

fn build() -> Result<()> {
    let packages = sbom::PROGRAMS.iter().flat_map(|(package, _)| ["-p", package]);
    run::to_end(run::cargo().args(["build", "--profile", PROFILE, "--locked", "--bins"]).args(packages))
}

/// Copies the programs without their symbols, which `target/shipped` keeps for profilers, and prints their sizes.
fn strip(into: &Path) -> Result<()> {
    for (_, program) in sbom::PROGRAMS {
        let (built, shipped) = (run::target_dir().join(PROFILE).join(program), into.join(program));
        run::to_end(Command::new("strip").arg(built).arg("-o").arg(&shipped))?;
        eprintln!("{:>8.1} MB  {program}", fs::metadata(shipped)?.len() as f64 / 1e6);
    }
    Ok(())
}

/// Returns the name of the tar, which lies in `dist` with its checksum beside it.
fn pack(programs: &Path, dist: &Path, sbom: &str) -> Result<String> {
    let name = format!("d7y-{}-linux-{}", env!("CARGO_PKG_VERSION"), std::env::consts::ARCH);
    let (top, workspace) = (dist.join(&name), run::workspace());
    if top.exists() {
        fs::remove_dir_all(&top)?;
    }
    let mut copies = vec![(workspace.join("LICENSE"), "LICENSE".to_owned())];
    copies.extend(sbom::PROGRAMS.map(|(_, program)| (programs.join(program), format!("bin/{program}"))));
    for unit in fs::read_dir(workspace.join("deploy/systemd"))? {
        let unit = unit?;
        copies.push((unit.path(), format!("systemd/{}", unit.file_name().display())));
    }
    ["bin", "systemd"].iter().try_for_each(|directory| fs::create_dir_all(top.join(directory)))?;
    for (from, to) in &copies {
        fs::copy(from, top.join(to)).with_context(|| format!("cannot copy {}", from.display()))?;
    }
    fs::write(top.join(SBOM), sbom)?;
    let mut files: Vec<_> = copies.iter().map(|(_, to)| to.as_str()).chain([SBOM]).collect();
    files.sort_unstable();
    write_checksums(&top, &files, CHECKSUMS)?;
    let tar = format!("{name}.tar.gz");
    let alike = ["--sort=name", "--owner=0", "--group=0", "--numeric-owner", "--mode=go=u-w"];
    run::to_end(Command::new("tar").args(alike).args(["-czf", &tar, &name]).current_dir(dist))?;
    write_checksums(dist, &[&tar], &format!("{tar}.sha256"))?;
    fs::remove_dir_all(top)?;
    Ok(tar)
}

fn write_checksums(directory: &Path, files: &[&str], to: &str) -> Result<()> {
    let list = fs::File::create(directory.join(to))?;
    run::to_end(Command::new("sha256sum").args(files).current_dir(directory).stdout(list))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tar_has_programs_units_and_the_sbom_under_their_checksums() {
        let place = tempfile::tempdir().unwrap();
        for (_, program) in sbom::PROGRAMS {
            fs::write(place.path().join(program), program).unwrap();
        }
        let tar = pack(place.path(), place.path(), "{}").unwrap();
        let script =
            format!("sha256sum -c {tar}.sha256 && tar xf {tar} && cd d7y-*/ && sha256sum -c {CHECKSUMS}");
        let checked = Command::new("sh").args(["-c", &script]).current_dir(place.path()).output().unwrap();
        let said = String::from_utf8_lossy(&checked.stdout);
        assert!(checked.status.success(), "{checked:?}");
        for file in ["bin/d7y:", "bin/d7y-snapshotter:", "systemd/d7y-peer.service:", "LICENSE:", SBOM] {
            assert!(said.contains(file), "{file} is not in {said}");
        }
    }
}
