//! File operations that all artifacts share: copies, tar archives and checksums.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::{run, sbom};

pub const VERSION: &str = env!("CARGO_PKG_VERSION");
pub const SBOM: &str = "d7y.cdx.json";
const CHECKSUMS: &str = "SHA256SUMS";

/// Writes a file and creates its directories.
pub fn write(to: &Path, content: impl AsRef<[u8]>) -> Result<()> {
    to.parent().map_or(Ok(()), fs::create_dir_all)?;
    fs::write(to, content).with_context(|| format!("failed to write {}", to.display()))
}

pub fn read(from: &Path) -> Result<Vec<u8>> {
    fs::read(from).with_context(|| format!("failed to read {}", from.display()))
}

/// Puts the license and the SBOM into a directory.
pub fn add_documents(directory: &Path) -> Result<()> {
    write(&directory.join("LICENSE"), read(&run::workspace().join("LICENSE"))?)?;
    write(&directory.join(SBOM), sbom::make()?)
}

/// Gives a tree the modes 644 and 755, whatever the umask was.
pub fn normalize_modes(directory: &Path) -> Result<()> {
    run::to_end(Command::new("chmod").args(["-R", "u=rwX,go=rX"]).arg(directory))
}

/// A tar command whose archive depends neither on the time nor on the user.
pub fn tar(directory: &Path) -> Command {
    let mut tar = Command::new("tar");
    tar.args(["--sort=name", "--mtime=@0", "--owner=0", "--group=0", "--numeric-owner"])
        .current_dir(directory);
    tar
}

pub fn sha256(file: &Path) -> Result<String> {
    let line = output(Command::new("sha256sum").stdin(fs::File::open(file)?))?;
    Ok(line.split(' ').next().unwrap_or_default().to_owned())
}

/// Writes `SHA256SUMS` for all files below a directory. Returns their relative paths, and its own.
pub fn write_checksums(directory: &Path) -> Result<Vec<String>> {
    let found =
        output(Command::new("find").args([".", "-type", "f", "-printf", "%P\n"]).current_dir(directory))?;
    let mut names: Vec<String> = found.lines().map(str::to_owned).collect();
    names.sort_unstable();
    write(
        &directory.join(CHECKSUMS),
        output(Command::new("sha256sum").args(&names).current_dir(directory))?,
    )?;
    names.push(CHECKSUMS.to_owned());
    Ok(names)
}

/// Runs a command and returns its standard output.
pub fn output(command: &mut Command) -> Result<String> {
    let name = command.get_program().display().to_string();
    let ended = command.output().with_context(|| format!("failed to start {name}"))?;
    ensure!(ended.status.success(), "{name} failed: {}", String::from_utf8_lossy(&ended.stderr).trim());
    Ok(String::from_utf8(ended.stdout)?)
}
