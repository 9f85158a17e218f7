//! Says which driver mounts the layers, why, and what would change it.

use std::io;

use d7y_fuse::mounts::FileBackedErofs;
use d7y_snapshotter::config::DriverChoice;
use d7y_snapshotter::layers::Driver;

use super::check::{Check, Mend};
use super::machine::Machine;
use super::settings::Settings;
use super::system;

const NAME: &str = "kernel.erofs";
/// The file system must take whiteouts and give EROFS pages of its own.
pub const ROOT_ELSEWHERE: &str = "rootDirectory: DIRECTORY ON EXT4, XFS OR BTRFS";

pub fn check(settings: &Settings, machine: &impl Machine, probed: io::Result<FileBackedErofs>) -> Vec<Check> {
    let kernel =
        probed.unwrap_or_else(|error| FileBackedErofs::KernelRefuses(format!("the probe failed: {error}")));
    let (choice, run) = (settings.snapshotter.driver, &settings.snapshotter.run_directory);
    let advice = || way_to_erofs(settings, machine, &kernel);
    let Some(driver) = Driver::of(choice, &kernel) else {
        return vec![Check::failed(NAME, format!("{kernel}, and driver is erofs"), advice())];
    };
    let restart = Mend::run("systemctl restart d7y-snapshotter");
    let mut checks = vec![match (choice, &kernel, machine.driver_in_use(run)) {
        (_, _, Some(used)) if used != driver => {
            let detail = format!("the driver is {used}, but a restart would choose {driver}; {kernel}");
            Check::warning(NAME, detail, restart)
        }
        (DriverChoice::Fuse, ..) => Check::ok(NAME, format!("the driver is FUSE, as configured; {kernel}")),
        (_, FileBackedErofs::Mounts, _) => Check::ok(NAME, format!("the driver is EROFS, because {kernel}")),
        (DriverChoice::Erofs, ..) => {
            let auto =
                Mend::set("driver: auto", &settings.snapshotter_file, "d7y setup  # or update the kernel");
            Check::warning(NAME, format!("the driver is EROFS, as configured, but {kernel}"), auto)
        }
        (DriverChoice::Auto, ..) => {
            Check::warning(NAME, format!("the driver is FUSE, because {kernel}"), advice())
        }
    }];
    if kernel == FileBackedErofs::ZeroFills && driver == Driver::Fuse && machine.has_erofs_containers(run) {
        let list =
            format!("grep -F {}/m/ /proc/mounts | grep ^overlay  # replace these containers", run.display());
        checks.push(Check::warning(
            NAME,
            "older containers still use EROFS, and can read zeros",
            Mend::run(list),
        ));
    }
    checks
}

fn way_to_erofs(settings: &Settings, machine: &impl Machine, kernel: &FileBackedErofs) -> Mend {
    let release = machine.read(system::RELEASE_FILE);
    match kernel {
        FileBackedErofs::FileSystemRefuses(_) => settings.set_snapshotter(ROOT_ELSEWHERE),
        // An older kernel's module would not mount files.
        FileBackedErofs::NoModule if is_6_12_or_newer(&machine.read(system::KERNEL_FILE)) => {
            system::erofs_module(&release)
        }
        _ => system::newer_kernel(&release, &settings.snapshotter_file),
    }
}

fn is_6_12_or_newer(version: &str) -> bool {
    let mut numbers =
        version.split(|letter: char| !letter.is_ascii_digit()).map(|number| number.parse::<u32>().ok());
    (numbers.next().flatten(), numbers.next().flatten()) >= (Some(6), Some(12))
}
