use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, bail};
use d7y_fuse::mounts::{FileBackedErofs, IdMappedMounts};
use d7y_snapshotter::layers::Driver;

use super::GIB;
use crate::containerd::CriSettings;
use crate::containerd::images::Findings;
use crate::doctor::machine::{Machine, PluginState, Space};
use crate::doctor::scratch::Scratch;
use crate::doctor::system;

/// A machine on which everything is well until a row says otherwise.
pub struct FakeMachine {
    pub is_root: bool,
    pub erofs: FileBackedErofs,
    pub kernel: &'static str,
    pub driver_in_use: Option<Driver>,
    pub has_erofs_containers: bool,
    pub id_mapped: IdMappedMounts,
    pub id_mapped_fuse: IdMappedMounts,
    pub has_fuse: bool,
    pub programs: Vec<PathBuf>,
    pub overlay_errno: Option<i32>,
    pub space: Space,
    pub clock_ahead: Duration,
    /// None: nobody answers.
    pub plugin: Option<PluginState>,
    pub images: Findings,
    pub starts_sandboxes: bool,
    pub os_release: &'static str,
    pub selinux: Option<&'static str>,
    /// The mount points of further disks.
    pub disks: Vec<PathBuf>,
}

impl FakeMachine {
    pub fn well() -> Self {
        Self {
            is_root: true,
            erofs: FileBackedErofs::Mounts,
            kernel: "6.17.0-1007-aws\n",
            driver_in_use: None,
            has_erofs_containers: false,
            id_mapped: IdMappedMounts::Work,
            id_mapped_fuse: IdMappedMounts::Refused("before Linux 6.12".into()),
            has_fuse: true,
            programs: vec!["/sbin/mkfs.ext4".into()],
            overlay_errno: None,
            space: Space {
                size_bytes: 200 * GIB,
                free_bytes: 100 * GIB,
                inodes: 1 << 20,
                inodes_free: 1 << 19,
            },
            clock_ahead: Duration::ZERO,
            plugin: Some(PluginState::Loaded),
            images: Findings { has_cri: true, has_sandbox_image: true, ..Findings::default() },
            starts_sandboxes: true,
            os_release: "ID=debian\n",
            selinux: None,
            disks: Vec::new(),
        }
    }
}

impl Machine for FakeMachine {
    fn is_root(&self) -> bool {
        self.is_root
    }

    fn erofs(&self, _: &Scratch) -> io::Result<FileBackedErofs> {
        Ok(self.erofs.clone())
    }

    fn driver_in_use(&self, _: &Path) -> Option<Driver> {
        self.driver_in_use
    }

    fn has_erofs_containers(&self, _: &Path) -> bool {
        self.has_erofs_containers
    }

    fn fuse(&self, _: &Scratch) -> Result<()> {
        if self.has_fuse { Ok(()) } else { bail!("cannot open /dev/fuse") }
    }

    fn id_mapped(&self, fuse: Option<&Path>, _: &Scratch, _: &Scratch) -> io::Result<IdMappedMounts> {
        Ok(if fuse.is_some() { &self.id_mapped_fuse } else { &self.id_mapped }.clone())
    }

    fn overlay(&self, _: &Scratch) -> Result<()> {
        let tried = self.overlay_errno.map_or(Ok(()), |errno| Err(io::Error::from_raw_os_error(errno)));
        tried.context("cannot mount overlay")
    }

    fn space(&self, _: &Path) -> io::Result<Space> {
        Ok(self.space)
    }

    fn find_program(&self, name: &str) -> Option<PathBuf> {
        self.programs.iter().find(|program| program.ends_with(name)).cloned()
    }

    fn device(&self, path: &Path) -> Option<u64> {
        Some(self.disks.iter().position(|disk| path.starts_with(disk)).map_or(0, |index| index as u64 + 1))
    }

    fn read(&self, path: &str) -> String {
        let text = match path {
            system::RELEASE_FILE => self.os_release,
            system::KERNEL_FILE => self.kernel,
            _ => self.selinux.unwrap_or_default(),
        };
        text.to_owned()
    }

    async fn image_names(&self, _: &Path) -> Vec<String> {
        Vec::new()
    }

    fn now(&self) -> SystemTime {
        SystemTime::now() + self.clock_ahead
    }

    async fn images(&self, _: &Path, _: &CriSettings) -> Result<Findings> {
        Ok(self.images.clone())
    }

    async fn sandbox(&self, _: &Path) -> Result<()> {
        self.starts_sandboxes.then_some(()).context("runc is missing")
    }

    async fn plugin(&self, _: &Path) -> Result<PluginState> {
        self.plugin.clone().context("connection refused")
    }
}
