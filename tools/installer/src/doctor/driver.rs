//! Says which driver mounts the layers, and whether the kernel supports `driver: erofs` if that is set.

use d7y_fuse::mounts::FileBackedErofs;
use d7y_snapshotter::config::DriverChoice;
use d7y_snapshotter::layers::Driver;

use super::check::{Check, Fix, State};
use super::machine::Machine;
use super::scratch::Scratch;
use super::settings::Settings;
use super::system;
use crate::containerd::Version;

const NAME: &str = "kernel.erofs";
/// The file system must take whiteouts and give EROFS pages of its own.
pub const ROOT_ELSEWHERE: &str = "rootDirectory: DIRECTORY ON EXT4, XFS OR BTRFS";

pub fn check(settings: &Settings, machine: &impl Machine, scratch: &Scratch) -> Check {
    let run = &settings.snapshotter.run_directory;
    let (driver, check) = match settings.snapshotter.driver {
        DriverChoice::Erofs => (Driver::Erofs, erofs(settings, machine, scratch)),
        DriverChoice::Auto | DriverChoice::Fuse => (Driver::Fuse, fuse(settings, machine)),
    };
    match machine.driver_in_use(run) {
        Some(used) if used != driver && check.state != State::Failed => {
            let detail = format!("the driver is {used}, but a restart would choose {driver}");
            Check::warning(NAME, detail, Fix::run("systemctl restart d7y-snapshotter"))
        }
        _ => check,
    }
}

fn fuse(settings: &Settings, machine: &impl Machine) -> Check {
    let run = &settings.snapshotter.run_directory;
    if !machine.has_erofs_containers(run) {
        return Check::ok(NAME, "the driver is FUSE, which needs no EROFS");
    }
    let detail =
        "the driver is FUSE, but older containers still use EROFS, where a cache can miss a changed file";
    let list =
        format!("grep -F {}/m/ /proc/mounts | grep ^overlay  # replace these containers", run.display());
    Check::warning(NAME, detail, Fix::run(list))
}

fn erofs(settings: &Settings, machine: &impl Machine, scratch: &Scratch) -> Check {
    let failed = |error| FileBackedErofs::KernelRefuses(format!("the probe failed: {error}"));
    match machine.erofs(scratch).unwrap_or_else(failed) {
        kernel @ FileBackedErofs::Mounts => {
            Check::ok(NAME, format!("the driver is EROFS, as configured; {kernel}"))
        }
        kernel @ FileBackedErofs::ZeroFills => {
            let auto =
                Fix::set("driver: auto", &settings.snapshotter_file, "d7y setup  # or update the kernel");
            Check::warning(NAME, format!("the driver is EROFS, as configured, but {kernel}"), auto)
        }
        kernel => Check::failed(
            NAME,
            format!("{kernel}, and driver is erofs"),
            way_to_erofs(settings, machine, &kernel),
        ),
    }
}

fn way_to_erofs(settings: &Settings, machine: &impl Machine, kernel: &FileBackedErofs) -> Fix {
    let release = machine.read(system::RELEASE_FILE);
    let version = machine.read(system::KERNEL_FILE).parse::<Version>();
    let mounts_files = version.is_ok_and(|version| (version.major, version.minor) >= (6, 12));
    match kernel {
        FileBackedErofs::FileSystemRefuses(_) => settings.set_snapshotter(ROOT_ELSEWHERE),
        // An older kernel's module would not mount files.
        FileBackedErofs::NoModule if mounts_files => system::erofs_module(&release),
        _ => system::newer_kernel(&release, &settings.snapshotter_file),
    }
}
