//! The tarball of the programs, and that of their symbols.

use std::fs;
use std::path::Path;

use anyhow::Result;

use super::architecture::Architecture;
use super::files::{self, VERSION};
use super::options::Options;
use super::programs::Programs;
use crate::run;

pub fn write(programs: &Programs, options: &Options, made: &Path) -> Result<()> {
    let (staging, name) = (programs.staging("tarball")?, name(programs.architecture()));
    let top = staging.join(&name);
    programs.install(&top.join("bin"))?;
    for unit in fs::read_dir(run::workspace().join("deploy/systemd"))? {
        let unit = unit?;
        files::write(&top.join("systemd").join(unit.file_name()), files::read(&unit.path())?)?;
    }
    files::add_documents(&top)?;
    files::write_checksums(&top)?;
    archive(&staging, &name, options, made)
}

pub fn write_symbols(programs: &Programs, options: &Options, made: &Path) -> Result<()> {
    let (staging, name) =
        (programs.staging("symbols-tarball")?, format!("{}-symbols", name(programs.architecture())));
    fs::rename(programs.symbols(), staging.join(&name))?;
    archive(&staging, &name, options, made)
}

/// The name of the tarball's top directory, and of its file without the extension.
pub fn name(architecture: Architecture) -> String {
    format!("d7y-{VERSION}-linux-{}", architecture.machine())
}

fn archive(staging: &Path, name: &str, options: &Options, made: &Path) -> Result<()> {
    files::normalize_modes(staging)?;
    let file = made.join(format!("{name}.{}", if options.is_quick() { "tar" } else { "tar.gz" }));
    run::to_end(files::tar(staging).args(["--create", "--auto-compress", "--file"]).arg(file).arg(name))
}
