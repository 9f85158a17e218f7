//! The five programs as they are shipped: stripped, with their symbols in separate files.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use super::architecture::{Architecture, check_search_path};
use super::files;
use crate::{run, sbom};

/// The glibc of Ubuntu 20.04, the oldest supported host. RHEL 9 has 2.34.
const OLDEST_GLIBC: (u32, u32) = (2, 31);

pub struct Programs {
    architecture: Architecture,
    directory: PathBuf,
    /// The newest glibc version of which a program needs a symbol.
    glibc: (u32, u32),
    libraries: BTreeSet<String>,
}

impl Programs {
    /// Splits the programs in `built` into a new directory below `work`.
    pub fn strip(built: &Path, work: &Path) -> Result<Self> {
        let architecture = Architecture::of_program(&built.join("d7y"))?;
        let directory = work.join(architecture.name());
        let mut programs = Self { architecture, directory, glibc: (0, 0), libraries: BTreeSet::new() };
        ["bin", "symbols"].iter().try_for_each(|name| fs::create_dir_all(programs.directory.join(name)))?;
        for (_, name) in sbom::PROGRAMS {
            let from = built.join(name);
            ensure!(
                Architecture::of_program(&from)? == architecture,
                "{} is not built for {}, as d7y is",
                from.display(),
                architecture.name()
            );
            programs.add(&from, name)?;
        }
        Ok(programs)
    }

    pub fn check_glibc(&self) -> Result<()> {
        ensure!(
            self.glibc <= OLDEST_GLIBC,
            "the programs need glibc {}, but the oldest supported host has {}.{}; let cargo xtask dist build them, or pass --quick for a test",
            self.glibc(),
            OLDEST_GLIBC.0,
            OLDEST_GLIBC.1
        );
        Ok(())
    }

    pub fn architecture(&self) -> Architecture {
        self.architecture
    }

    /// The oldest glibc that runs the programs, such as `2.28`.
    pub fn glibc(&self) -> String {
        format!("{}.{}", self.glibc.0, self.glibc.1)
    }

    /// The file names of the shared libraries that the programs load.
    pub fn libraries(&self) -> &BTreeSet<String> {
        &self.libraries
    }

    /// The directory with a `NAME.debug` file for each program.
    pub fn symbols(&self) -> PathBuf {
        self.directory.join("symbols")
    }

    /// Creates a directory in which an artifact's files can be put together.
    pub fn staging(&self, name: &str) -> Result<PathBuf> {
        let directory = self.directory.join(name);
        fs::create_dir(&directory)?;
        Ok(directory)
    }

    pub fn install(&self, into: &Path) -> Result<()> {
        fs::create_dir_all(into)?;
        for (_, name) in sbom::PROGRAMS {
            fs::hard_link(self.directory.join("bin").join(name), into.join(name))?;
        }
        Ok(())
    }

    fn add(&mut self, from: &Path, name: &str) -> Result<()> {
        let (to, symbols) =
            (self.directory.join("bin").join(name), self.symbols().join(format!("{name}.debug")));
        run::to_end(self.architecture.binutil("objcopy")?.arg("--only-keep-debug").arg(from).arg(&symbols))?;
        let mut strip = self.architecture.binutil("objcopy")?;
        run::to_end(strip.args(["--strip-all", "--add-gnu-debuglink"]).arg(symbols).arg(from).arg(&to))?;
        let mut readelf = self.architecture.binutil("readelf")?;
        let text = files::output(
            readelf.args(["--wide", "--dynamic", "--version-info"]).arg(to).env("LC_ALL", "C"),
        )?;
        check_search_path(&text).with_context(|| format!("cannot ship {}", from.display()))?;
        let glibc =
            newest_glibc(&text).with_context(|| format!("{} is not linked with glibc", from.display()))?;
        self.glibc = self.glibc.max(glibc);
        let needed =
            text.lines().filter_map(|line| line.split_once("Shared library: [")?.1.strip_suffix(']'));
        self.libraries.extend(needed.map(str::to_owned));
        Ok(())
    }
}

/// Finds the highest version among readelf's lines such as `0x0010: Name: GLIBC_2.2.5 Flags: none`.
fn newest_glibc(readelf: &str) -> Option<(u32, u32)> {
    let versions = readelf.split("Name: GLIBC_").skip(1).filter_map(|rest| {
        let mut numbers = rest.split_whitespace().next()?.split('.').map(|number| number.parse().ok());
        numbers.next()?.zip(numbers.next()?)
    });
    versions.max()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn glibc_versions_compare_as_numbers() {
        let text =
            "Name: GCC_4.2.0 Flags\nName: GLIBC_2.9 Flags\nName: GLIBC_2.28 Flags\nName: GLIBC_2.3.4 Flags";
        assert_eq!(newest_glibc(text), Some((2, 28)));
        assert_eq!(newest_glibc("There is no dynamic section in this file."), None);
    }
}
