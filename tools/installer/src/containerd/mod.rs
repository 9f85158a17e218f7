//! containerd on this host: where it is, the settings with which it finds d7y, and its images.
//!
//! `Layout` finds containerd and the kubelet. `Stanza` has d7y's settings, which `Installation` or `DropIn` writes and `Record` remembers.
//! `Api` calls containerd, `images` finds the images that cannot start with the current snapshotter, and `repair` fixes them.

mod api;
pub mod config_path;
pub mod cri;
mod document;
mod drop_in;
pub mod images;
pub mod imports;
mod install;
pub mod kubelet;
mod layer_copy;
mod layout;
pub mod links;
pub mod mounts;
pub mod pulls;
pub mod purge;
mod record;
pub mod repair;
mod stanza;
mod version;

pub use api::Api;
pub use document::{Change, Document};
pub use drop_in::DropIn;
pub use install::{
    DEFAULT_CONFIG, Installation, all_backups, back_up, cri_file, dump, file_to_replace, make_image_fs, read,
    replace,
};
pub use layout::{
    DockerService, Layout, Unsupported, check_system, kubelet_flags, kubelet_reference, loses_etc,
    release_field,
};
pub use record::{RECORD, Record, Stage};
pub use stanza::{CriSettings, NAME, PROXY, Registries, Stanza, UserNamespaces};
pub use version::Version;

pub const DEFAULT_PROGRAM: &str = "containerd";
pub const DEFAULT_SOCKET: &str = "/run/d7y/snapshotter.sock";
pub const DEFAULT_ROOT: &str = "/var/lib/d7y/snapshotter";

/// The flags of all commands that change another program's configuration.
#[derive(clap::Args, Debug)]
pub struct Edit {
    /// Install the configuration. Other settings and comments are kept, and the old file is backed up in the same directory
    #[arg(long)]
    pub write: bool,
    /// Remove d7y's settings
    #[arg(long, conflicts_with = "write")]
    pub undo: bool,
    /// Print what --write or --undo would change, and change nothing
    #[arg(long)]
    pub dry_run: bool,
}

impl Edit {
    pub fn only_prints(&self) -> bool {
        !(self.write || self.undo || self.dry_run)
    }
}
