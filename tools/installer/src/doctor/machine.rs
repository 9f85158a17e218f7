//! What only a real machine can say; tests put another one in its place.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Context, Result};
use containerd_client::Client;
use containerd_client::services::v1::PluginsRequest;
use containerd_client::services::v1::introspection_client::IntrospectionClient;
use d7y_fuse::mounts::{self, FileBackedErofs, IdMappedMounts, OverlayUpper, Stacked};
use d7y_fuse::{FuseDevice, Privileges};
use d7y_snapshotter::layers::Driver;

use super::network::TIMEOUT;
use super::scratch::Scratch;
use crate::containerd::images::{self, Findings};
use crate::containerd::{Api, CriSettings, NAME as PLUGIN, cri};

pub trait Machine {
    /// Whether mounting may be tried.
    fn is_root(&self) -> bool;
    fn erofs(&self, scratch: &Scratch) -> io::Result<FileBackedErofs>;
    /// The driver of new mounts, if a snapshotter has recorded it in this run directory.
    fn driver_in_use(&self, run: &Path) -> Option<Driver>;
    /// Whether an overlay stands on an EROFS mount in this run directory.
    fn has_erofs_containers(&self, run: &Path) -> bool;
    fn fuse(&self, scratch: &Scratch) -> Result<()>;
    fn overlay(&self, scratch: &Scratch) -> Result<()>;
    /// With mounts on the file system of `mounts`.
    /// `fuse` is the snapshotter's mount point, if it has the FUSE driver.
    fn id_mapped(
        &self,
        fuse: Option<&Path>,
        scratch: &Scratch,
        mounts: &Scratch,
    ) -> io::Result<IdMappedMounts>;
    /// Of the file system that holds an existing directory.
    fn space(&self, directory: &Path) -> io::Result<Space>;
    /// The file system that holds the path, or its nearest existing ancestor.
    fn device(&self, path: &Path) -> Option<u64>;
    /// A file that describes the system; empty if it is missing.
    fn read(&self, path: &str) -> String;
    /// The names of Kubernetes' images, if containerd answers.
    async fn image_names(&self, socket: &Path) -> Vec<String>;
    fn now(&self) -> SystemTime;
    /// Looks for a program where systemd's services find it, and then on PATH.
    fn find_program(&self, name: &str) -> Option<PathBuf>;
    /// What the containerd at `socket` says of its plugin d7y.
    async fn plugin(&self, socket: &Path) -> Result<PluginState>;
    async fn images(&self, socket: &Path, settings: &CriSettings) -> Result<Findings>;
    /// Starts and removes an empty pod.
    async fn sandbox(&self, socket: &Path) -> Result<()>;
}

#[derive(Debug, Clone, Copy)]
pub struct Space {
    pub size_bytes: u64,
    pub free_bytes: u64,
    /// 0 where inodes are made as they are needed.
    pub inodes: u64,
    pub inodes_free: u64,
}

#[derive(Debug, Clone)]
pub enum PluginState {
    Loaded,
    Missing,
    Broken(String),
}

/// The machine that `d7y` runs on. What is tried is removed again.
pub struct ThisMachine;

impl Machine for ThisMachine {
    fn is_root(&self) -> bool {
        rustix::process::geteuid().is_root()
    }

    fn erofs(&self, scratch: &Scratch) -> io::Result<FileBackedErofs> {
        mounts::probe_file_backed_erofs(scratch.path())
    }

    fn driver_in_use(&self, run: &Path) -> Option<Driver> {
        Driver::in_use(run)
    }

    fn has_erofs_containers(&self, run: &Path) -> bool {
        let stacked = Stacked::read().unwrap_or_default();
        let layers = mounts::mount_points_below(&run.join("m")).unwrap_or_default();
        layers.iter().any(|layer| layer.file_system == "erofs" && stacked.has(&layer.path))
    }

    fn fuse(&self, scratch: &Scratch) -> Result<()> {
        let target = scratch.directory("fuse")?;
        let device = FuseDevice::mount(&target, Privileges::Restricted)?;
        drop(device);
        Ok(mounts::unmount_lazy(&target)?)
    }

    /// Two lower layers, a file made and one removed: the upper directory must take whiteouts.
    fn overlay(&self, scratch: &Scratch) -> Result<()> {
        let [one, two, upper, work, target] =
            ["one", "two", "upper", "work", "target"].map(|name| scratch.directory(name));
        let (one, two, upper, work, target) = (one?, two?, upper?, work?, target?);
        fs::write(one.join("removed"), "")?;
        let writable = OverlayUpper { upper: &upper, work: &work };
        mounts::mount_overlay(&[&two, &one], Some(writable), &target)?;
        fs::write(target.join("made"), "").context("cannot write through overlayfs")?;
        fs::remove_file(target.join("removed")).context("cannot remove through overlayfs")?;
        mounts::unmount(&target)?;
        Ok(())
    }

    fn id_mapped(
        &self,
        fuse: Option<&Path>,
        scratch: &Scratch,
        mounts: &Scratch,
    ) -> io::Result<IdMappedMounts> {
        match fuse {
            Some(fuse) => mounts::probe_id_mapped_fuse(fuse, mounts.path(), &[scratch.path(), mounts.path()]),
            None => mounts::probe_id_mapped_mounts(scratch.path(), mounts.path()),
        }
    }

    fn space(&self, directory: &Path) -> io::Result<Space> {
        let stat = rustix::fs::statvfs(directory)?;
        Ok(Space {
            size_bytes: stat.f_blocks.saturating_mul(stat.f_frsize),
            free_bytes: stat.f_bavail.saturating_mul(stat.f_frsize),
            inodes: stat.f_files,
            inodes_free: stat.f_favail,
        })
    }

    fn device(&self, path: &Path) -> Option<u64> {
        path.ancestors().find_map(|ancestor| fs::metadata(ancestor).ok()).map(|found| found.dev())
    }

    fn read(&self, path: &str) -> String {
        fs::read_to_string(path).unwrap_or_default()
    }

    async fn image_names(&self, socket: &Path) -> Vec<String> {
        let names = async { cri::image_names(&Api::connect(socket).await.ok()?).await.ok()? };
        tokio::time::timeout(TIMEOUT, names).await.ok().flatten().into_iter().flatten().collect()
    }

    fn now(&self) -> SystemTime {
        SystemTime::now()
    }

    fn find_program(&self, name: &str) -> Option<PathBuf> {
        let directories = ["/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin"];
        let on_path = std::env::var_os("PATH").unwrap_or_default();
        let directories = directories.into_iter().map(PathBuf::from).chain(std::env::split_paths(&on_path));
        directories.map(|directory| directory.join(name)).find(|path| path.is_file())
    }

    async fn images(&self, socket: &Path, settings: &CriSettings) -> Result<Findings> {
        images::examine(&Api::connect(socket).await?, settings).await
    }

    async fn sandbox(&self, socket: &Path) -> Result<()> {
        cri::try_sandbox(&Api::connect(socket).await?).await
    }

    async fn plugin(&self, socket: &Path) -> Result<PluginState> {
        let asked = async {
            let client = Client::from_path(socket).await?;
            let filters = vec![format!("id=={PLUGIN}")];
            let answer =
                IntrospectionClient::new(client.channel()).plugins(PluginsRequest { filters }).await?;
            anyhow::Ok(answer.into_inner().plugins)
        };
        let plugins = tokio::time::timeout(TIMEOUT, asked).await.context("no answer")??;
        Ok(match plugins.into_iter().find(|plugin| plugin.id == PLUGIN).map(|plugin| plugin.init_err) {
            None => PluginState::Missing,
            Some(Some(error)) => PluginState::Broken(error.message),
            Some(None) => PluginState::Loaded,
        })
    }
}
