//! Layers of Python packages from PyPI, above the layers of a recipe.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use flate2::Compression;

use super::layer::{LayerBlob, pack};
use super::{Image, Layout};
use crate::command::{command, run};
use crate::lab::Lab;

/// The machine's own Python installs the packages, so it must have the image's version, as on Debian 12.
pub(super) const PYTHON: &str = "/usr/bin/python3.11";
const SITE: &str = "usr/local/lib/python3.11/dist-packages";

/// The tree of one layer, into which pip installs.
pub(super) struct Site {
    venv: PathBuf,
    tree: PathBuf,
}

impl Site {
    pub fn create(scratch: &Path, name: &str) -> Result<Self> {
        let venv = scratch.join("venv");
        if !venv.exists() {
            run(command(PYTHON, ["-m", "venv"]).arg(&venv))?;
        }
        Ok(Self { venv, tree: scratch.join(name) })
    }

    pub fn packages(&self) -> PathBuf {
        self.tree.join(SITE)
    }

    /// Adds packages, gives all files this time in seconds since 1970, and packs the tree.
    pub fn install(&self, packages: &[&str], modified: u64, layout: &Layout) -> Result<LayerBlob> {
        let mut pip = command(self.venv.join("bin/pip"), ["install", "-q", "--no-compile", "--no-cache-dir"]);
        run(pip.args(packages).arg("--target").arg(self.packages()))?;
        // This byte code is not checked against the file times, which change below. Some packages have files that do not compile.
        let mut compile = command(PYTHON, ["-m", "compileall", "-qq", "-j0", "-s"]);
        compile.arg(&self.tree).args(["--invalidation-mode=unchecked-hash"]).arg(self.packages()).status()?;
        let touch = ["-exec", "touch", "-h", "-d", &format!("@{modified}"), "{}", "+"];
        run(command("find", [&self.tree]).args(touch))?;
        pack(&self.tree, layout, Compression::new(4))
    }
}

/// Returns the layout of this name in the cache. If it is missing, `build` fills an empty directory, which then gets the name.
///
/// # Errors
/// Those of `build`, and the disk's.
pub fn cached_layout(lab: &Lab, name: &str, build: impl FnOnce(&Path) -> Result<()>) -> Result<PathBuf> {
    let layout = lab.places.cache.join("images").join(name);
    if !layout.join("index.json").is_file() {
        let partial = layout.with_extension("unfinished");
        let _ = fs::remove_dir_all(&partial);
        fs::create_dir_all(&partial)?;
        build(&partial)?;
        fs::rename(&partial, &layout).with_context(|| format!("failed to keep {}", layout.display()))?;
    }
    Ok(layout)
}

/// Links the lowest layers of an image into another layout.
pub(super) fn lowest_layers(image: &Image, count: usize, layout: &Layout) -> Result<Vec<LayerBlob>> {
    let link = |((digest, size), diff_id): (&(String, u64), String)| {
        fs::hard_link(image.blob(digest), layout.blob(digest))?;
        Ok(LayerBlob { digest: digest.clone(), diff_id, size: *size })
    };
    image.layers.iter().zip(image.diff_ids()?).take(count).map(link).collect()
}
