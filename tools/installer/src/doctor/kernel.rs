//! What the kernel can do, by doing it.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use d7y_fuse::mounts::{self, FileBackedErofs, IdMappedMounts};
use d7y_snapshotter::config::DriverChoice;

use super::check::{Check, Mend};
use super::machine::Machine;
use super::settings::Settings;
use super::{storage, system};

/// The file system must take whiteouts and give EROFS pages of its own.
const ROOT_ELSEWHERE: &str = "rootDirectory: DIRECTORY ON EXT4, XFS OR BTRFS";

pub fn check(settings: &Settings, machine: &impl Machine, id_mapped: Option<&IdMappedMounts>) -> Vec<Check> {
    if !machine.is_root() {
        let detail = "EROFS, FUSE and overlayfs were not tried: mounting needs root";
        return vec![Check::warning("kernel", detail, Mend::sudo())];
    }
    let scratch = match Scratch::near(&settings.snapshotter.root_directory) {
        Ok(scratch) => scratch,
        Err(error) => {
            let mend = match error.downcast_ref().map(io::Error::kind) {
                Some(io::ErrorKind::StorageFull) => storage::free_space(&settings.snapshotter.root_directory),
                _ => settings.set_snapshotter("rootDirectory: DIRECTORY THAT ROOT CAN WRITE IN"),
            };
            return vec![Check::failed("kernel", format!("cannot test mounts: {error:#}"), mend)];
        }
    };
    let newer_kernel = system::newer_kernel(&machine.read(system::RELEASE_FILE), &settings.snapshotter_file);
    let mut checks = vec![
        erofs(settings, machine.erofs(&scratch), newer_kernel),
        fuse(machine.fuse(&scratch)),
        overlay(settings, machine.overlay(&scratch)),
        other_owners(id_mapped),
    ];
    checks.extend(system::selinux(&machine.read(system::SELINUX_FILE)));
    checks
}

/// What the snapshotter would find at its start; nothing where that cannot be tried.
pub fn id_mapped_mounts(config: &d7y_snapshotter::Config, machine: &impl Machine) -> Option<IdMappedMounts> {
    if config.driver == DriverChoice::Fuse {
        return Some(IdMappedMounts::Refused("driver is fuse".into()));
    }
    if !machine.is_root() {
        return None;
    }
    let (layers, mounts) =
        (Scratch::near(&config.root_directory).ok()?, Scratch::near(&config.run_directory).ok()?);
    machine.id_mapped(&layers, &mounts).ok()
}

/// A directory for probes on the file system that the snapshotter uses; whatever is mounted in it goes with it.
pub struct Scratch(tempfile::TempDir);

impl Scratch {
    pub fn near(directory: &Path) -> Result<Self> {
        let existing = directory.ancestors().find(|ancestor| ancestor.exists()).unwrap_or(Path::new("/"));
        let made = tempfile::Builder::new().prefix(".d7y-doctor-").tempdir_in(existing);
        Ok(Self(made.with_context(|| format!("cannot write in {}", existing.display()))?))
    }

    pub fn path(&self) -> &Path {
        self.0.path()
    }

    pub fn directory(&self, name: &str) -> io::Result<PathBuf> {
        let path = self.0.path().join(name);
        fs::create_dir_all(&path)?;
        Ok(path)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        for mount in mounts::mount_points_below(self.0.path()).into_iter().flatten() {
            if let Err(error) = mounts::unmount_lazy(&mount.path) {
                eprintln!("d7y: failed to clean up after a mount test: {error}");
            }
        }
    }
}

fn erofs(settings: &Settings, found: io::Result<FileBackedErofs>, newer_kernel: Mend) -> Check {
    const NAME: &str = "kernel.erofs";
    // Where only the module was missing, the probe's mount has loaded it.
    let (problem, mend) = match found {
        Ok(FileBackedErofs::Mounts) => return Check::ok(NAME, "EROFS can mount an image from a file"),
        Ok(FileBackedErofs::KernelRefuses(why)) => (why, newer_kernel),
        Ok(FileBackedErofs::FileSystemRefuses(why)) => (why, settings.set_snapshotter(ROOT_ELSEWHERE)),
        Err(error) => (format!("the probe failed: {error}"), newer_kernel),
    };
    match settings.snapshotter.driver {
        DriverChoice::Erofs => Check::failed(NAME, format!("{problem}, and driver is erofs"), mend),
        DriverChoice::Auto => {
            Check::warning(NAME, format!("{problem}: even complete images are served through FUSE"), mend)
        }
        DriverChoice::Fuse => Check::ok(NAME, format!("{problem}; driver is fuse")),
    }
}

fn fuse(tried: Result<()>) -> Check {
    match tried {
        Ok(()) => Check::ok("kernel.fuse", "/dev/fuse was opened and mounted"),
        Err(error) => Check::failed("kernel.fuse", format!("{error:#}"), Mend::run("modprobe fuse")),
    }
}

fn overlay(settings: &Settings, tried: Result<()>) -> Check {
    let Err(error) = tried else {
        return Check::ok("kernel.overlayfs", "overlayfs works on this file system");
    };
    let causes = error.chain().filter_map(|cause| cause.downcast_ref::<io::Error>());
    let mend = match causes.filter_map(io::Error::raw_os_error).any(is_unknown_file_system) {
        true => Mend::run("modprobe overlay"),
        false => settings.set_snapshotter(ROOT_ELSEWHERE),
    };
    Check::failed("kernel.overlayfs", format!("{error:#}"), mend)
}

fn other_owners(found: Option<&IdMappedMounts>) -> Check {
    const NAME: &str = "kernel.idmap";
    match found {
        Some(IdMappedMounts::Work) => {
            Check::ok(NAME, "idmapped mounts work, so containers with user namespaces start lazily")
        }
        // Said by containerd.config, if containerd takes it for anything else.
        Some(IdMappedMounts::Refused(why)) => {
            Check::ok(NAME, format!("{why}: containerd copies images for containers with user namespaces"))
        }
        None => Check::ok(NAME, "idmapped mounts were not checked"),
    }
}

fn is_unknown_file_system(os_error: i32) -> bool {
    os_error == rustix::io::Errno::NODEV.raw_os_error()
}
