//! The loop devices below a slow disk, and their limits in cgroup v1 or v2.
//!
//! Two loop devices are stacked. The kernel's I/O controller throttles the lower one, so the file system sees an ordinary short queue
//! on the upper one. The controller limits control groups and not devices, so all processes of such a host join one group: see
//! [`group_of`]. Limits outlast a loop device's use. The devices therefore stay attached until [`lift`] and [`release`] have run.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use super::command::{command, output, run};

const ROOT: &str = "/sys/fs/cgroup";
const EXTENSION: &str = "slow-disk";
/// The files of a cloud volume's request queue, each with its value and with the default of a loop device.
const QUEUE: [(&str, &str, &str); 2] =
    [("queue/max_sectors_kb", "256", "0"), ("queue/nr_requests", "64", "128")];
const SECTOR_BYTES: u64 = 512;

/// Reads and writes each have the whole of both rates.
#[derive(Clone, Copy, Debug)]
pub struct DiskLimits {
    pub bytes_per_second: u64,
    pub operations_per_second: u32,
    /// The bytes that may wait in the page cache before writers are blocked. Linux allows a fifth of a host's memory by default.
    pub dirty_bytes: u64,
}

/// The directories of a disk's loop devices in `/sys/block`.
pub(super) struct Devices {
    lower: PathBuf,
    upper: PathBuf,
}

#[derive(Clone, Copy, Debug)]
enum Version {
    One,
    Two,
}

impl Devices {
    /// Attaches the file that [`image_of`] names.
    pub fn attach(lab: &str, image: &Path) -> Result<Self> {
        prepare_io(lab)?;
        let lower = attach(image)?;
        let devices = Self { upper: in_sysfs(&attach(&lower)?), lower: in_sysfs(&lower) };
        QUEUE.iter().try_for_each(|(file, value, _)| write(&devices.upper.join(file), value))?;
        Ok(devices)
    }

    /// The device for the file system.
    pub fn path(&self) -> PathBuf {
        in_dev(&self.upper)
    }

    pub fn written_bytes(&self) -> Result<u64> {
        let stat = fs::read_to_string(self.upper.join("stat"))?;
        let sectors: u64 = stat.split_whitespace().nth(6).context("a device's stat is too short")?.parse()?;
        Ok(sectors * SECTOR_BYTES)
    }

    /// Finds a lab's disks by the names of their files. A run that was killed may have attached only the lower device.
    fn of(lab: &str) -> Vec<(PathBuf, Option<PathBuf>)> {
        let all = fs::read_dir("/sys/block").into_iter().flatten().flatten().map(|entry| entry.path());
        let with_file = |device: PathBuf| {
            let file = fs::read_to_string(device.join("loop/backing_file")).ok()?;
            Some((device, PathBuf::from(file.trim_end().trim_end_matches(" (deleted)"))))
        };
        let attached: Vec<_> = all.filter_map(with_file).collect();
        let is_image = |file: &Path| {
            file.extension().is_some_and(|it| it == EXTENSION)
                && file.parent().is_some_and(|it| it.ends_with(lab))
        };
        let above = |lower| attached.iter().find(|(_, file)| *file == in_dev(lower)).map(|it| it.0.clone());
        let lower = attached.iter().filter(|(_, file)| is_image(file));
        lower.map(|(lower, _)| (lower.clone(), above(lower))).collect()
    }

    pub fn limit(&self, lab: &str, limits: Option<DiskLimits>) -> Result<()> {
        let number = fs::read_to_string(self.lower.join("dev"))?;
        let version = Version::of_io().context("the machine has no I/O controller")?;
        for (file, line) in throttles(version, number.trim(), limits) {
            write(&version.io_limits(lab).join(file), &line)?;
        }
        let bdi = self.upper.join("bdi");
        write(&bdi.join("strict_limit"), if limits.is_some() { "1" } else { "0" })?;
        // The kernel refuses more than the machine's own limit, which then applies.
        match limits.map(|limits| write(&bdi.join("max_bytes"), &limits.dirty_bytes.to_string())) {
            Some(Ok(())) => Ok(()),
            _ => write(&bdi.join("max_ratio"), "100"),
        }
    }
}

impl Version {
    /// The version that has this machine's I/O controller.
    fn of_io() -> Option<Self> {
        if Path::new(ROOT).join("blkio/blkio.throttle.write_bps_device").exists() {
            return Some(Self::One);
        }
        let controllers = fs::read_to_string(Path::new(ROOT).join("cgroup.controllers")).ok()?;
        controllers.split_whitespace().any(|controller| controller == "io").then_some(Self::Two)
    }

    /// The group that has the limits of a lab's disks. Version 1 charges writeback to the root, and its limits cover no group below.
    /// Version 2 charges writeback to the writer's group, and has no limits at the root.
    fn io_limits(self, lab: &str) -> PathBuf {
        Path::new(ROOT).join(match self {
            Self::One => "blkio",
            Self::Two => lab,
        })
    }

    /// A group for processes that those limits cover. In version 2, they also cover the lab's other groups.
    fn io_members(self, lab: &str) -> PathBuf {
        match self {
            Self::One => self.io_limits(lab),
            Self::Two => self.io_limits(lab).join("slow-disks"),
        }
    }
}

/// The `cgroup.procs` that the processes of a host must join, if it has a slow disk.
pub(super) fn group_of(lab: &str, directory: &Path, host: &str) -> Option<PathBuf> {
    let version = image_of(directory, host).exists().then(Version::of_io)??;
    Some(version.io_members(lab).join("cgroup.procs"))
}

/// Lifts the limits of a lab's disks, so that its processes and mounts can end quickly.
pub(super) fn lift(lab: &str) {
    for (lower, upper) in Devices::of(lab) {
        if let Some(Err(error)) = upper.map(|upper| Devices { lower, upper }.limit(lab, None)) {
            eprintln!("warning: {error:#}");
        }
    }
}

/// Restores and detaches a lab's loop devices, after [`lift`]. The kernel detaches a busy device when its last user has gone.
pub(super) fn release(lab: &str) -> Result<()> {
    let release = |(lower, upper): (PathBuf, Option<PathBuf>)| {
        let queue = upper.iter().flat_map(|upper| QUEUE.map(|(file, _, usual)| (upper.join(file), usual)));
        let restored = queue.map(|(file, usual)| write(&file, usual)).fold(Ok(()), Result::and);
        let devices = upper.iter().chain([&lower]).map(|device| in_dev(device));
        run(command("losetup", ["--detach"]).args(devices)).and(restored)
    };
    // One failure must not keep the other disks attached.
    let results: Vec<_> = Devices::of(lab).into_iter().map(release).collect();
    results.into_iter().collect()
}

/// The controller's files for the device `MAJOR:MINOR`, each with the line that sets or lifts the limits.
fn throttles(version: Version, device: &str, limits: Option<DiskLimits>) -> Vec<(&'static str, String)> {
    let unlimited = match version {
        Version::One => "0",
        Version::Two => "max",
    };
    let [bytes, operations] = limits.map_or([unlimited; 2].map(String::from), |limits| {
        [limits.bytes_per_second.to_string(), limits.operations_per_second.to_string()]
    });
    match version {
        Version::One => vec![
            ("blkio.throttle.read_bps_device", format!("{device} {bytes}")),
            ("blkio.throttle.write_bps_device", format!("{device} {bytes}")),
            ("blkio.throttle.read_iops_device", format!("{device} {operations}")),
            ("blkio.throttle.write_iops_device", format!("{device} {operations}")),
        ],
        Version::Two => {
            vec![(
                "io.max",
                format!("{device} rbps={bytes} wbps={bytes} riops={operations} wiops={operations}"),
            )]
        }
    }
}

/// The file behind a host's disk, in the lab's directory.
pub(super) fn image_of(directory: &Path, host: &str) -> PathBuf {
    directory.join(format!("{host}.{EXTENSION}"))
}

fn attach(file: &Path) -> Result<PathBuf> {
    Ok(output(command("losetup", ["--find", "--show", "--direct-io=on"]).arg(file))?.trim().into())
}

fn in_sysfs(device: &Path) -> PathBuf {
    Path::new("/sys/block").join(device.file_name().unwrap_or_default())
}

fn in_dev(device: &Path) -> PathBuf {
    Path::new("/dev").join(device.file_name().unwrap_or_default())
}

fn write(file: &Path, value: &str) -> Result<()> {
    fs::write(file, value).with_context(|| format!("failed to write {value:?} to {}", file.display()))
}

/// Creates the groups of [`Version::io_limits`] and [`Version::io_members`].
fn prepare_io(lab: &str) -> Result<()> {
    let version = Version::of_io().context("a slow disk needs the I/O controller of cgroup v1 or v2")?;
    if let Version::Two = version {
        // The kernel finds the owner of a dirty page through the memory controller.
        fs::write(Path::new(ROOT).join("cgroup.subtree_control"), "+io +memory")
            .context("failed to enable the io and memory controllers below the root control group")?;
    }
    fs::create_dir_all(version.io_members(lab)).context("failed to create a control group")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn throttles_have_the_syntax_of_each_cgroup_version() {
        let limits = Some(DiskLimits { bytes_per_second: 1000, operations_per_second: 30, dirty_bytes: 1 });
        for (version, limits, expected) in [
            (Version::One, limits, "7:3 1000, 7:3 1000, 7:3 30, 7:3 30"),
            (Version::One, None, "7:3 0, 7:3 0, 7:3 0, 7:3 0"),
            (Version::Two, limits, "7:3 rbps=1000 wbps=1000 riops=30 wiops=30"),
            (Version::Two, None, "7:3 rbps=max wbps=max riops=max wiops=max"),
        ] {
            let lines: Vec<_> = throttles(version, "7:3", limits).into_iter().map(|(_, line)| line).collect();
            assert_eq!(lines.join(", "), expected);
        }
    }
}
