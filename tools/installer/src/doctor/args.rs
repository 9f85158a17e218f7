//! The flags of `d7y doctor`.

use std::path::{Path, PathBuf};

use d7y_command::output::Output;

use crate::containerd::Layout;

/// The snapshotter's configuration file.
pub const DEFAULT_SNAPSHOTTER: &str = "/etc/d7y/snapshotter.yaml";

/// The peer's configuration file.
pub const DEFAULT_PEER: &str = "/etc/d7y/peer.yaml";
const DEFAULT_KUBELET: &str = "/var/lib/kubelet/config.yaml";

/// Exit codes: 0 if no check failed (there may be warnings), 1 otherwise.
#[derive(clap::Parser, Clone, Debug)]
pub struct Args {
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Output::Text)]
    pub(super) output: Output,
    /// The peer's configuration file
    #[arg(long, value_name = "PATH", default_value = DEFAULT_PEER)]
    pub(super) peer: PathBuf,
    /// The snapshotter's configuration file
    #[arg(long, value_name = "PATH", default_value = DEFAULT_SNAPSHOTTER)]
    pub(super) snapshotter: PathBuf,
    /// containerd's configuration file
    #[arg(long, value_name = "PATH", default_value = crate::containerd::DEFAULT_CONFIG)]
    pub(super) containerd_config: PathBuf,
    /// Path of the containerd program
    #[arg(long, value_name = "PROGRAM", default_value = crate::containerd::DEFAULT_PROGRAM)]
    pub(super) containerd: PathBuf,
    /// The kubelet's configuration file, if this host has a kubelet
    #[arg(long, value_name = "PATH", default_value = DEFAULT_KUBELET)]
    pub(super) kubelet_config: PathBuf,
    /// Registry to check in addition to those in the peer's configuration. Can be repeated
    #[arg(long, value_name = "HOST")]
    pub(super) registry: Vec<String>,
    /// Do not start a trial pod sandbox
    #[arg(long)]
    pub(super) no_sandbox: bool,
    /// Known if containerd's paths are not given.
    #[arg(skip)]
    pub(super) layout: Option<Layout>,
    /// Whether an uninstall waits for the last container.
    #[arg(skip)]
    pub(super) is_uninstalling: bool,
}

impl Args {
    /// Takes the paths of containerd and the kubelet from the host's distribution.
    pub(super) fn on(mut self, layout: Layout) -> Self {
        (self.containerd, self.containerd_config) =
            (layout.program.clone(), layout.active_config().to_owned());
        let file = layout.kubelet.as_ref().and_then(|kubelet| kubelet.file().ok());
        if let Some(file) = file.filter(|_| self.kubelet_config == Path::new(DEFAULT_KUBELET)) {
            self.kubelet_config = file.to_owned();
        }
        Self { layout: Some(layout), ..self }
    }

    pub(super) fn containerd_unit(&self) -> &str {
        self.layout.as_ref().map_or("containerd", |layout| &layout.unit)
    }
}
