//! Where setup puts its files, relative to the root directory.

pub const SECRET: &str = "etc/d7y/cluster.secret";
pub const INDEX_KEY: &str = "etc/d7y/index.key";
pub const PROXY_VARIABLES: &str = "etc/d7y/containerd-proxy.env";
pub const UNIT_DIRECTORY: &str = "etc/systemd/system";
pub const PACKAGED_UNITS: &str = "usr/lib/systemd/system";
pub const PACKAGED_PROGRAMS: &str = "usr/bin";
/// The second is for hosts whose /usr is read-only.
pub const PROGRAM_DIRECTORIES: [&str; 2] = ["usr/local/bin", "opt/d7y/bin"];
pub const TMPFILES_PATHS: [&str; 2] = ["usr/lib/tmpfiles.d/d7y.conf", "etc/tmpfiles.d/d7y.conf"];
