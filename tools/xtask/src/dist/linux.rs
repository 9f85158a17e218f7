//! The .deb and the .rpm. Both hold the same files; their metadata and scripts are in `deploy/packages`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use super::files::{self, VERSION};
use super::options::Options;
use super::programs::Programs;
use crate::{packages, run};

pub fn write_deb(programs: &Programs, options: &Options, made: &Path) -> Result<()> {
    let root = stage(programs, "deb")?;
    let usage = files::output(Command::new("du").args(["-sk", "--apparent-size", "."]).current_dir(&root))?;
    let control =
        template("control", programs)?.replace("@SIZE@", usage.split('\t').next().unwrap_or_default());
    files::write(&root.join("DEBIAN/control"), control)?;
    for script in ["postinst", "prerm"] {
        let path = root.join("DEBIAN").join(script);
        files::write(&path, template(script, programs)?)?;
        run::to_end(Command::new("chmod").arg("u+x").arg(path))?;
    }
    files::normalize_modes(&root)?;
    let file = made.join(format!("d7y_{VERSION}_{}.deb", programs.architecture().name()));
    let compression = if options.is_quick() { "-Znone" } else { "-Zxz" };
    files::output(
        Command::new("dpkg-deb").args(["--root-owner-group", compression, "--build"]).arg(root).arg(file),
    )
    .map(drop)
}

pub fn write_rpm(programs: &Programs, options: &Options, made: &Path) -> Result<()> {
    if !run::in_path("rpmbuild") {
        packages::ensure(&["rpm"])?;
    }
    let (root, top) = (stage(programs, "rpm")?, programs.staging("rpmbuild")?);
    files::normalize_modes(&root)?;
    let mut spec = template("d7y.spec", programs)?;
    for script in ["postinst", "prerm"] {
        spec = spec.replace(
            &format!("@{}@", script.to_uppercase()),
            &template(script, programs)?.replace('%', "%%"),
        );
    }
    files::write(&top.join("d7y.spec"), spec)?;
    let mut rpmbuild = Command::new("rpmbuild");
    rpmbuild.args(["-bb", "--quiet", "--target", &format!("{}-linux", programs.architecture().machine())]);
    for definition in [
        format!("_topdir {}", top.display()),
        format!("_dbpath {}", top.join("database").display()),
        format!("_rpmdir {}", made.display()),
        format!("d7y_files {}", root.display()),
        format!("_binary_payload {}", if options.is_quick() { "w0.gzdio" } else { "w6.xzdio" }),
    ] {
        rpmbuild.arg("--define").arg(definition);
    }
    files::output(rpmbuild.arg(top.join("d7y.spec"))).map(drop)
}

fn stage(programs: &Programs, name: &str) -> Result<PathBuf> {
    let root = programs.staging(name)?;
    programs.install(&root.join("usr/bin"))?;
    files::add_documents(&root.join("usr/share/doc/d7y"))?;
    Ok(root)
}

fn template(name: &str, programs: &Programs) -> Result<String> {
    let text = fs::read_to_string(run::workspace().join("deploy/packages").join(name))?;
    let text = text.replace("@VERSION@", VERSION).replace("@GLIBC@", &programs.glibc());
    Ok(text.replace("@ARCHITECTURE@", programs.architecture().name()))
}
