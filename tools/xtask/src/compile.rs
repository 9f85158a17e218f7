//! Runs a cargo build and reports each compiled [`Unit`] as soon as cargo has finished it.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

/// One result of a build: a library, a program, a test executable or the output of a build script.
#[derive(Debug, Clone)]
pub struct Unit(Value);

/// Runs `cargo`, a complete `build` or `test --no-run` command. Compiler messages go to the terminal.
///
/// # Errors
/// Cargo cannot be started, or the build fails.
pub fn run(mut cargo: Command, mut each: impl FnMut(&Unit)) -> Result<Vec<Unit>> {
    cargo.arg("--message-format=json-render-diagnostics").stdout(Stdio::piped());
    let mut child = cargo.spawn().context("failed to start cargo")?;
    let lines = BufReader::new(child.stdout.take().context("cargo has no output")?).lines();
    let messages = lines.map_while(Result::ok).filter_map(|line| serde_json::from_str::<Value>(&line).ok());
    let units = messages.filter(|message| message["package_id"].is_string()).map(Unit);
    let units = units.inspect(|unit| each(unit)).collect();
    let status = child.wait().context("failed to wait for cargo")?;
    ensure!(status.success(), "the build failed: cargo ended with {status}");
    Ok(units)
}

impl Unit {
    /// The name of the unit's package.
    pub fn package(&self) -> &str {
        // An id is `SOURCE#NAME@VERSION`, or `SOURCE/NAME#VERSION` if the directory has the package's name.
        let (source, package) = self.id().rsplit_once('#').unwrap_or_default();
        let named = package.split_once('@').map(|(name, _)| name);
        named.or_else(|| source.rsplit('/').next()).unwrap_or_default()
    }

    /// Whether the package comes from a registry, where the source of a version never changes.
    pub fn is_third_party(&self) -> bool {
        self.id().starts_with("registry+")
    }

    /// Whether the unit is a build script or its output.
    pub fn is_build_script(&self) -> bool {
        self.0["out_dir"].is_string() || self.0["target"]["kind"][0] == "custom-build"
    }

    /// Whether cargo reused the unit instead of compiling it.
    pub fn was_fresh(&self) -> bool {
        self.0["fresh"] == true
    }

    /// `PACKAGE/HASH`, the directory with the unit's files below the profile's `build`.
    pub fn build_directory(&self) -> Option<String> {
        let path = self.0["out_dir"].as_str().or_else(|| self.0["filenames"][0].as_str())?;
        let (_, below) = path.rsplit_once(&format!("/build/{}/", self.package()))?;
        Some(format!("{}/{}", self.package(), below.split('/').next()?))
    }

    /// The executable, if the unit is a test.
    pub fn test_executable(&self) -> Option<PathBuf> {
        self.0["executable"].as_str().filter(|_| self.0["profile"]["test"] == true).map(PathBuf::from)
    }

    /// The name of the library, program or test.
    pub fn target(&self) -> &str {
        self.0["target"]["name"].as_str().unwrap_or_default()
    }

    /// The directory of the package, in which cargo would run its tests.
    pub fn directory(&self) -> Option<&Path> {
        Path::new(self.0["manifest_path"].as_str()?).parent()
    }

    fn id(&self) -> &str {
        self.0["package_id"].as_str().unwrap_or_default()
    }
}
