//! What depends on the host's distribution: the advice to install something, and SELinux.

use std::path::Path;

use super::check::{Check, Fix};
use crate::containerd::release_field;

pub const RELEASE_FILE: &str = "/etc/os-release";
pub const KERNEL_FILE: &str = "/proc/sys/kernel/osrelease";
pub const SELINUX_FILE: &str = "/sys/fs/selinux/enforce";

/// How to get a kernel that mounts EROFS from files safely. `release` is the text of [`RELEASE_FILE`].
pub fn newer_kernel(release: &str, snapshotter_file: &Path) -> Fix {
    const NEEDED: &str = "6.12.80, 6.18.21, 7.0 or a later update, with CONFIG_EROFS_FS_BACKED_BY_FILE";
    match release_field(release, "ID") {
        Some("debian") => Fix::run(format!(
            "apt-get install linux-image-$(dpkg --print-architecture)  # {NEEDED}; on Debian 12 from bookworm-backports"
        )),
        // Managed nodes get their kernel with their image.
        _ => Fix::set(
            "driver: auto",
            snapshotter_file,
            format!("d7y setup  # to use FUSE; for EROFS, use a node image or kernel with Linux {NEEDED}"),
        ),
    }
}

/// How to get the running kernel's erofs module.
pub fn erofs_module(release: &str) -> Fix {
    Fix::run(match release_field(release, "ID") {
        Some("ubuntu") => "apt-get install linux-modules-extra-$(uname -r) && d7y doctor",
        _ => {
            "modprobe erofs  # if it is missing, install the kernel's extra modules, or set `driver: auto` to use FUSE"
        }
    })
}

/// The command that installs or upgrades containerd.
pub fn containerd_package(release: &str, is_upgrade: bool) -> &'static str {
    let names = ["ID", "ID_LIKE"].map(|key| release_field(release, key).unwrap_or_default()).join(" ");
    let is_like = |family: &str| names.split(' ').any(|name| name == family);
    match is_upgrade {
        false if is_like("debian") => "apt-get install containerd",
        true if is_like("debian") => "apt-get install --only-upgrade containerd",
        false if is_like("suse") => "zypper install containerd",
        true if is_like("suse") => "zypper update containerd",
        false => "dnf install containerd",
        true => "dnf upgrade 'containerd*'",
    }
}

/// Nothing unless SELinux is enforcing. `mode` is the text of [`SELINUX_FILE`].
pub fn selinux(mode: &str) -> Option<Check> {
    (mode.trim() == "1").then(|| {
        Check::warning(
            "kernel.selinux",
            "SELinux is enforcing and d7y has no SELinux policy; a policy that confines containerd, such as Debian's, denies it d7y's socket and layers",
            Fix::run("ausearch -m avc -ts recent  # lists denials; if they name d7y's files, make containerd's domain permissive or use d7y as a registry mirror"),
        )
    })
}
