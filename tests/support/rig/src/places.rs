//! Where things are on this machine.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};

use super::node::Containerd;

/// Directories that the rig reads and writes.
#[derive(Clone, Debug)]
pub struct Places {
    /// d7y's daemons, as built beside the program that runs.
    pub binaries: PathBuf,
    /// True when `binaries` holds an earlier release, which refuses newer configuration keys.
    pub is_release: bool,
    /// nerdctl and other tools that `cargo xtask setup` builds.
    pub tools: PathBuf,
    /// Images that are costly to build; survives between runs.
    pub cache: PathBuf,
    /// Results of benches.
    pub results: PathBuf,
    /// One directory per running lab. Short, because Unix socket paths are cut at 108 bytes.
    pub labs: PathBuf,
}

impl Places {
    /// Derives all from the running program, which cargo put into `TARGET/PROFILE` or
    /// `TARGET/PROFILE/build/PACKAGE/HASH/out`. `D7Y_TARGET_DIR` and `D7Y_LAB_DIR` override, and `D7Y_BIN_DIR` names
    /// other daemons.
    ///
    /// # Errors
    /// The program is in neither.
    pub fn find() -> Result<Self> {
        let program = std::env::current_exe().context("cannot tell where this program is")?;
        let mut binaries = program.parent().context("this program has no directory")?;
        if binaries.ends_with("out")
            && let Some(build) = binaries.ancestors().nth(3).filter(|build| build.ends_with("build"))
        {
            binaries = build.parent().context("build has no parent")?;
        }
        let target = match std::env::var_os("D7Y_TARGET_DIR") {
            Some(target) => PathBuf::from(target),
            None => binaries.parent().context("a profile's directory has a parent")?.to_path_buf(),
        };
        Ok(Self {
            binaries: std::path::absolute(std::env::var_os("D7Y_BIN_DIR").unwrap_or(binaries.into()))?,
            is_release: false,
            tools: target.join("tools"),
            cache: target.join("demo"),
            results: target.join("bench"),
            labs: std::env::var_os("D7Y_LAB_DIR").map_or_else(|| "/var/tmp/d7y-lab".into(), PathBuf::from),
        })
    }

    /// One of d7y's own programs.
    ///
    /// # Errors
    /// It has not been built with the profile of the running program.
    pub fn daemon(&self, name: &str) -> Result<PathBuf> {
        let path = self.binaries.join(name);
        if !path.is_file() {
            bail!("{} is missing: build it with cargo build -p {name}", path.display());
        }
        Ok(path)
    }

    /// containerd 2.x, where Go was there to build it: its programs stand in this directory.
    pub fn containerd_2(&self) -> Option<Containerd> {
        let all = ["containerd", "containerd-shim-runc-v2", "ctr"];
        let here = all.iter().all(|name| self.tools.join(name).is_file());
        here.then(|| Containerd::Built(self.tools.clone()))
    }

    /// containerd 1.7, which `cargo xtask test --full` unpacks.
    pub fn containerd_1_7(&self) -> Option<Containerd> {
        let directory = self.tools.join("containerd-1.7/usr/bin");
        directory.join("containerd").is_file().then_some(Containerd::Unpacked(directory))
    }

    /// Whether containerd 2.x finds a runc that makes user namespaces.
    pub fn has_runc(&self) -> bool {
        self.tools.join("runc").is_file()
    }

    /// A skopeo that writes zstd:chunked as Podman does today, where it was installed.
    pub fn recent_skopeo(&self) -> Option<PathBuf> {
        Some(self.tools.join("skopeo/bin/skopeo")).filter(|path| path.is_file())
    }

    /// Nydus's builder, where it was installed.
    pub fn nydus_image(&self) -> Option<PathBuf> {
        Some(self.tools.join("bin/nydus-image")).filter(|path| path.is_file())
    }

    /// Nydus's daemon, where it was installed. Its builder stands beside it.
    pub fn nydusd(&self) -> Option<PathBuf> {
        Some(self.tools.join("bin/nydusd")).filter(|path| path.is_file())
    }

    /// nerdctl, where Go was there to build it.
    pub fn nerdctl(&self) -> Option<PathBuf> {
        Some(self.tools.join("nerdctl")).filter(|path| path.is_file())
    }
}

/// Makes a directory and its parents.
///
/// # Errors
/// Names the directory.
pub fn make_dir(path: impl AsRef<Path>) -> Result<()> {
    let path = path.as_ref();
    std::fs::create_dir_all(path).with_context(|| format!("cannot make {}", path.display()))
}
