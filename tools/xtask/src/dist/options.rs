//! The command line of `cargo xtask dist`.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};

use super::architecture::Architecture;
use crate::run;

/// What to pack, from which programs, and where to put it.
#[derive(Debug)]
pub struct Options {
    artifacts: Vec<Artifact>,
    architectures: Vec<Architecture>,
    programs: Option<PathBuf>,
    extra_ca: Option<PathBuf>,
    output: PathBuf,
    quick: bool,
    any_glibc: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Artifact {
    Tarball,
    Symbols,
    Deb,
    Rpm,
    Image,
    NodeImage,
    Chart,
    Sbom,
}

impl Artifact {
    const ALL: [Self; 8] = [
        Self::Tarball,
        Self::Symbols,
        Self::Deb,
        Self::Rpm,
        Self::Image,
        Self::NodeImage,
        Self::Chart,
        Self::Sbom,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Tarball => "tarball",
            Self::Symbols => "symbols",
            Self::Deb => "deb",
            Self::Rpm => "rpm",
            Self::Image => "image",
            Self::NodeImage => "node-image",
            Self::Chart => "chart",
            Self::Sbom => "sbom",
        }
    }
}

impl Options {
    /// # Errors
    /// An unknown option, artifact or architecture, or a missing value.
    pub fn parse(args: &[String]) -> Result<Self> {
        let mut options = Self {
            artifacts: Artifact::ALL.into(),
            architectures: vec![Architecture::of_host()?],
            programs: None,
            extra_ca: None,
            output: run::target_dir().join("dist"),
            quick: false,
            any_glibc: false,
        };
        let mut rest = args.iter();
        while let Some(flag) = rest.next() {
            let mut value = || rest.next().with_context(|| format!("{flag} needs a value"));
            match flag.as_str() {
                "--only" => options.artifacts = choose(flag, value()?, &Artifact::ALL, Artifact::name)?,
                "--arch" => {
                    options.architectures = choose(flag, value()?, &Architecture::ALL, Architecture::name)?;
                }
                "--programs" => options.programs = Some(std::path::absolute(value()?)?),
                "--extra-ca" => options.extra_ca = Some(std::path::absolute(value()?)?),
                "--output" => options.output = std::path::absolute(value()?)?,
                "--quick" => options.quick = true,
                "--any-glibc" => options.any_glibc = true,
                "--sbom-only" => options.artifacts = vec![Artifact::Sbom],
                _ => bail!("cargo xtask dist has no option {flag}; see cargo xtask help"),
            }
        }
        ensure!(
            options.programs.is_none() || !args.iter().any(|arg| arg == "--arch"),
            "--arch cannot be used with --programs, which packs for the architecture of those programs"
        );
        Ok(options)
    }

    pub fn wants(&self, artifact: Artifact) -> bool {
        self.artifacts.contains(&artifact)
    }

    pub fn needs_programs(&self) -> bool {
        self.artifacts.iter().any(|artifact| !matches!(artifact, Artifact::Chart | Artifact::Sbom))
    }

    pub fn architectures(&self) -> &[Architecture] {
        &self.architectures
    }

    /// A directory with programs that are already built.
    pub fn programs(&self) -> Option<&Path> {
        self.programs.as_deref()
    }

    /// A PEM file with more authorities for the image to trust.
    pub fn extra_ca(&self) -> Option<&Path> {
        self.extra_ca.as_deref()
    }

    pub fn output(&self) -> &Path {
        &self.output
    }

    /// Whether the artifacts are for a test: nothing is compressed, and the programs may need any glibc.
    pub fn is_quick(&self) -> bool {
        self.quick
    }

    pub fn checks_glibc(&self) -> bool {
        !self.quick && !self.any_glibc
    }
}

/// Returns the members of `all` that a comma-separated list names.
fn choose<T: Copy>(flag: &str, list: &str, all: &[T], name: fn(T) -> &'static str) -> Result<Vec<T>> {
    let known: Vec<&str> = all.iter().copied().map(name).collect();
    if let Some(unknown) = list.split(',').find(|word| !known.contains(word)) {
        bail!("{flag} has no value {unknown:?}; use {}", known.join(", "));
    }
    Ok(all.iter().copied().filter(|each| list.split(',').any(|word| word == name(*each))).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Options> {
        Options::parse(&line.split_whitespace().map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn options_select_artifacts_and_reject_mistakes() {
        let options = parse("--only rpm,deb --arch arm64,amd64,arm64").unwrap();
        assert_eq!(options.artifacts, [Artifact::Deb, Artifact::Rpm]);
        assert_eq!(options.architectures, Architecture::ALL);
        assert!(options.needs_programs() && !parse("--sbom-only").unwrap().needs_programs());
        for (line, message) in [
            ("--only zip", "no value \"zip\""),
            ("--arch riscv64", "use amd64, arm64"),
            ("--output", "needs a value"),
            ("--programs . --arch arm64", "cannot be used with"),
            ("--fast", "no option --fast"),
        ] {
            let error = parse(line).unwrap_err().to_string();
            assert!(error.contains(message), "{line}: {error}");
        }
    }
}
