//! Where setup puts its files, relative to the root directory.

use std::path::{Path, PathBuf};

pub const SECRET: &str = "etc/d7y/cluster.secret";
pub const INDEX_KEY: &str = "etc/d7y/index.key";
pub const PROXY_VARIABLES: &str = "etc/d7y/containerd-proxy.env";
pub const UNIT_DIRECTORY: &str = "etc/systemd/system";
pub const PACKAGED_UNITS: &str = "usr/lib/systemd/system";
pub const PACKAGED_PROGRAMS: &str = "usr/bin";
/// Setup takes the first that is writable and allows programs. The last is GKE's, and counts only where it exists.
pub const PROGRAM_DIRECTORIES: [&str; 3] = ["usr/local/bin", "opt/d7y/bin", "home/kubernetes/bin"];
pub const TMPFILES_PATHS: [&str; 2] = ["usr/lib/tmpfiles.d/d7y.conf", "etc/tmpfiles.d/d7y.conf"];

/// An absolute path from a configuration file, below the root directory.
pub fn below(root: &Path, path: &Path) -> PathBuf {
    if path.starts_with(root) { path.to_owned() } else { root.join(path.strip_prefix("/").unwrap_or(path)) }
}
