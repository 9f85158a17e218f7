//! What the kernel can do, by doing it.

use std::io;

use anyhow::Result;
use d7y_fuse::mounts::IdMappedMounts;
use d7y_snapshotter::config::DriverChoice;
use rustix::io::Errno;

use super::check::{Check, Fix};
use super::driver::{self, ROOT_ELSEWHERE};
use super::machine::Machine;
use super::scratch::Scratch;
use super::settings::Settings;
use super::{storage, system};

pub fn check(settings: &Settings, machine: &impl Machine, id_mapped: Option<&IdMappedMounts>) -> Vec<Check> {
    if !machine.is_root() {
        let detail = "EROFS, FUSE and overlayfs were not tried: mounting needs root";
        return vec![Check::warning("kernel", detail, Fix::sudo())];
    }
    let scratch = match Scratch::near(&settings.snapshotter.root_directory) {
        Ok(scratch) => scratch,
        Err(error) => {
            let fix = match error.downcast_ref().map(io::Error::kind) {
                Some(io::ErrorKind::StorageFull) => storage::free_space(&settings.snapshotter.root_directory),
                _ => settings.set_snapshotter("rootDirectory: DIRECTORY THAT ROOT CAN WRITE IN"),
            };
            return vec![Check::failed("kernel", format!("cannot test mounts: {error:#}"), fix)];
        }
    };
    let mut checks = vec![
        driver::check(settings, machine, &scratch),
        fuse(machine.fuse(&scratch)),
        overlay(settings, machine.overlay(&scratch)),
        other_owners(id_mapped),
    ];
    checks.extend(system::selinux(&machine.read(system::SELINUX_FILE)));
    checks
}

/// What the snapshotter would find at its start; nothing where that cannot be tried.
pub fn id_mapped_mounts(config: &d7y_snapshotter::Config, machine: &impl Machine) -> Option<IdMappedMounts> {
    if !machine.is_root() {
        return None;
    }
    let (layers, mounts) =
        (Scratch::near(&config.root_directory).ok()?, Scratch::near(&config.run_directory).ok()?);
    let fuse = (config.driver != DriverChoice::Erofs).then(|| config.run_directory.join("fuse"));
    machine.id_mapped(fuse.as_deref(), &layers, &mounts).ok()
}

fn fuse(tried: Result<()>) -> Check {
    match tried {
        Ok(()) => Check::ok("kernel.fuse", "/dev/fuse was opened and mounted"),
        Err(error) => Check::failed("kernel.fuse", format!("{error:#}"), Fix::run("modprobe fuse")),
    }
}

fn overlay(settings: &Settings, tried: Result<()>) -> Check {
    let Err(error) = tried else {
        return Check::ok("kernel.overlayfs", "overlayfs works on this file system");
    };
    let mut causes = error.chain().filter_map(|cause| cause.downcast_ref::<io::Error>());
    let fix = match causes.any(|cause| Errno::from_io_error(cause) == Some(Errno::NODEV)) {
        true => Fix::run("modprobe overlay"),
        false => settings.set_snapshotter(ROOT_ELSEWHERE),
    };
    Check::failed("kernel.overlayfs", format!("{error:#}"), fix)
}

fn other_owners(found: Option<&IdMappedMounts>) -> Check {
    let detail = match found {
        Some(IdMappedMounts::Work) => "idmapped mounts work, so containers with user namespaces start lazily",
        // Said by containerd.config, if containerd takes it for anything else.
        Some(IdMappedMounts::Refused(why)) => {
            &format!("{why}: containerd copies images for containers with user namespaces")
        }
        None => "idmapped mounts were not checked",
    };
    Check::ok("kernel.idmap", detail)
}
