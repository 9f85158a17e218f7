//! What d7y's builds, demo and tests need from Debian.

use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};

use crate::run;

/// Needed to compile.
pub const BUILD: &[&str] = &["g++", "gcc", "libc6-dev", "protobuf-compiler"];

/// Needed to run the demo, the benches and the privileged tests.
pub const RIG: &[&str] = &[
    "attr",
    "busybox-static",
    "ca-certificates",
    "cmake",
    "containerd",
    "docker-registry",
    "erofs-utils",
    "iproute2",
    "libcap2-bin",
    "libfaketime",
    "libseccomp-dev",
    "libssl-dev",
    "mmdebstrap",
    "pkg-config",
    "procps",
    "runc",
    "skopeo",
    "tar",
    "umoci",
    "util-linux",
    "xfsprogs",
];

/// Origins and clients for the tests of the proxy and the mirror.
pub const WEB: &[&str] = &[
    "aria2",
    "curl",
    "docker-registry",
    "nginx",
    "openssh-client",
    "openssl",
    "python3-openssl",
    "python3-pyftpdlib",
    "python3-venv",
    "skopeo",
    "util-linux",
    "wget",
];

/// Linters that Debian has.
pub const LINTERS: &[&str] = &["shellcheck"];

/// The libraries of slapd, which is only unpacked: its package would start a service.
pub const FOR_SLAPD: &[&str] = &["ldap-utils", "libltdl7", "libwrap0"];

/// Clients that the tests run only as root.
pub const AS_ROOT: &[&str] = &["git-lfs", "jq", "podman", "python3-numpy", "rpm", "xz-utils"];

/// Needed by tests/kubernetes/cluster.sh, besides [`RIG`].
pub const KUBERNETES: &[&str] = &["curl", "e2fsprogs", "iptables", "jq", "openssl", "python3", "systemd"];

/// QEMU with its virtiofsd, and mkfs.ext4, for the tests with a guest.
pub const GUEST: &[&str] = &["e2fsprogs", "qemu-system-x86"];

/// Installs those that are missing, after naming them.
///
/// # Errors
/// Not root, no apt-get, or apt-get failed.
pub fn ensure(packages: &[&str]) -> Result<()> {
    let missing = missing(packages);
    if missing.is_empty() {
        return Ok(());
    }
    let list = missing.join(" ");
    if !run::in_path("apt-get") {
        bail!("please install these (this machine has no apt-get): {list}");
    }
    if !run::is_root() {
        bail!("please install these first, or run this as root: apt-get install {list}");
    }
    eprintln!("This installs from Debian: {list}");
    eprintln!(
        "(containerd, docker-registry and nginx start as services where systemd runs; demo and tests use their own instances.)"
    );
    run::step("apt-get install", || {
        if !all_known(&missing) {
            run::to_end(&mut apt_get(&["update", "-qq"]))?;
        }
        // A list that is too old names files that the mirror no longer has: once more with a fresh one.
        install(&missing).or_else(|_| {
            run::to_end(&mut apt_get(&["update", "-qq"]))?;
            install(&missing)
        })
    })
    .context(run::Unavailable::new(&list))
}

/// Puts the files of a package into a directory: no service is started, and no package of the same program is removed for it.
///
/// # Errors
/// It cannot be downloaded or unpacked.
pub fn unpack(package: &str, directory: &Path) -> Result<()> {
    unpack_with(&[], package, directory)
}

/// The same from another Debian release on the machine's mirror, for packages separated by spaces. The machine's own package lists stay as they are.
///
/// # Errors
/// As [`unpack`].
pub fn unpack_from(release: &str, package: &str, directory: &Path) -> Result<()> {
    let mut sites = Command::new("apt-get");
    let sites = sites.args(["indextargets", "--format", "$(SITE)", "Label: Debian"]).output()?.stdout;
    let sites = String::from_utf8(sites)?;
    let Some(site) = sites.lines().next() else { bail!("apt knows no Debian mirror") };
    let state = tempfile::tempdir()?;
    let keys = "/usr/share/keyrings/debian-archive-keyring.gpg";
    std::fs::write(
        state.path().join("sources.list"),
        format!("deb [signed-by={keys}] {site} {release} main\n"),
    )?;
    std::fs::create_dir_all(state.path().join("lists/partial"))?;
    let places = [
        ("Dir::Etc::SourceList", "sources.list"),
        ("Dir::Etc::SourceParts", "none"),
        ("Dir::State::Lists", "lists"),
        ("Dir::Cache", ""),
    ];
    let options = places.map(|(key, name)| format!("-o{key}={}", state.path().join(name).display()));
    unpack_with(&options, package, directory)
}

fn unpack_with(options: &[String], package: &str, directory: &Path) -> Result<()> {
    if directory.exists() {
        return Ok(());
    }
    let unfinished = directory.with_extension("new");
    let _ = std::fs::remove_dir_all(&unfinished);
    std::fs::create_dir_all(&unfinished)?;
    run::step("apt-get download", || {
        let download = || {
            let mut download = apt_get(&["download", "-qq"]);
            run::to_end(download.args(package.split(' ')).args(options).current_dir(&unfinished))
        };
        download()
            .or_else(|_| run::to_end(apt_get(&["update", "-qq"]).args(options)).and_then(|()| download()))?;
        let unpack = "for deb in *.deb; do dpkg -x $deb .; rm $deb; done";
        run::to_end(Command::new("sh").args(["-ec", unpack]).current_dir(&unfinished))?;
        Ok(std::fs::rename(&unfinished, directory)?)
    })
    .context(run::Unavailable::new(package))
}

/// Like [`unpack`], for the package that a metapackage currently depends on.
///
/// # Errors
/// apt does not know the metapackage, or those of [`unpack`].
pub fn unpack_dependency(metapackage: &str, directory: &Path) -> Result<()> {
    if directory.exists() {
        return Ok(());
    }
    if !all_known(&[metapackage]) {
        run::to_end(&mut apt_get(&["update", "-qq"]))?;
    }
    let listed = Command::new("apt-cache").env("LC_ALL", "C").args(["depends", metapackage]).output()?.stdout;
    match String::from_utf8_lossy(&listed).lines().find_map(|line| line.trim().strip_prefix("Depends: ")) {
        Some(package) => unpack(package, directory),
        None => bail!("apt does not know {metapackage}"),
    }
}

fn install(packages: &[&str]) -> Result<()> {
    let mut args = vec!["install", "-y", "-qq", "--no-install-recommends"];
    args.extend(packages);
    run::to_end(&mut apt_get(&args))
}

fn apt_get(args: &[&str]) -> Command {
    let mut command = Command::new("apt-get");
    command.args(args).env("DEBIAN_FRONTEND", "noninteractive").stdout(Stdio::null());
    command
}

fn missing<'a>(packages: &[&'a str]) -> Vec<&'a str> {
    packages.iter().copied().filter(|package| !installed(package)).collect()
}

fn installed(package: &str) -> bool {
    Command::new("dpkg-query")
        .args(["-W", "-f", "${db:Status-Status}", package])
        .stderr(Stdio::null())
        .output()
        .is_ok_and(|output| output.stdout == b"installed")
}

/// Whether apt's lists, possibly empty on a fresh machine, have all of these.
fn all_known(packages: &[&str]) -> bool {
    packages.iter().all(|package| {
        Command::new("apt-cache")
            .args(["show", "--no-all-versions", package])
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .status()
            .is_ok_and(|status| status.success())
    })
}
