//! Whether the host's Kata runtimes accept the mounts that they get, and the Kata settings that lazy images depend on.

mod installed;

use std::path::Path;

use d7y_fuse::mounts::FileBackedErofs;
use d7y_snapshotter::config::Rootfs;
use toml_edit::Item;

use super::check::{Check, Fix};
use super::machine::Machine;
use super::scratch::Scratch;
use super::settings::Settings;
use crate::containerd::{Document, NAME as PLUGIN};
use installed::{KataConfig, Runtime, Shim};

const RUNTIME: &str = "kata.runtime";
const CONFIG: &str = "kata.config";
const CONFIDENTIAL: &str = "kata.confidential";
const EROFS: &str = "kata.erofs";
const VIRTIO_FS: &str = "kata.virtiofs";
const TIMEOUT: &str = "kata.timeout";
const MKFS: &str = "kata.mkfs";
const APPLY: &str = "new pods use it";

/// The first Kata releases that accept `layerDisk`, `disk`, and `disk` without a writable disk.
const LAYER_DISK_SINCE: (u32, u32) = (3, 23);
const DISK_SINCE: (u32, u32) = (3, 29);
const MEMORY_UPPER_SINCE: (u32, u32) = (3, 32);
/// With one thread, every request of a pod waits behind a read of missing data.
const VIRTIO_FS_ARGS: [&str; 2] = ["--thread-pool-size=16", "--xattr"];
const THREADS: &str = "--thread-pool-size";
/// Added to `readDeadline`, in seconds, so that a failed read is reported before Kata gives up.
const TIMEOUT_MARGIN: u64 = 60;

/// Returns nothing on a host without Kata.
pub fn check(containerd: &Document, settings: &Settings, machine: &impl Machine) -> Vec<Check> {
    let vm = &settings.snapshotter.vm;
    let runtimes = installed::runtimes(containerd, vm, machine);
    let mut checks: Vec<_> =
        runtimes.iter().flat_map(|runtime| examine(runtime, settings, machine)).collect();
    let formats = vm.writable_disk_size.as_u64() > 0
        && vm.runtimes.iter().any(|runtime| runtime.rootfs == Rootfs::Disk);
    if formats && machine.find_program("mkfs.ext4").is_none() {
        let detail =
            "mkfs.ext4 is missing, so containers with `rootfs: disk` get no writable disk and do not start";
        checks.push(Check::failed(MKFS, detail, Fix::run("apt-get install e2fsprogs")));
    }
    checks
}

fn examine(runtime: &Runtime, settings: &Settings, machine: &impl Machine) -> Vec<Check> {
    let name = &runtime.name;
    if let Some(other) = runtime.snapshotter.as_ref().filter(|snapshotter| *snapshotter != PLUGIN) {
        return vec![Check::ok(
            RUNTIME,
            format!("{name} uses the snapshotter {other}, so d7y does not serve it"),
        )];
    }
    let Some(shim) = runtime.shim.as_deref().and_then(Shim::ask) else {
        return vec![without_shim(runtime)];
    };
    let mut checks = vec![form(runtime, shim, settings)];
    checks.extend(host_mount(runtime, settings, machine));
    let config = match KataConfig::read(runtime, shim) {
        Ok(config) => config,
        Err((cause, fix)) => {
            let detail = format!("the settings of {name} were not checked: {cause}");
            checks.push(Check::warning(CONFIG, detail, fix));
            return checks;
        }
    };
    let is_set = |section, key| config.get(section, key).0.and_then(Item::as_bool) == Some(true);
    if is_set("hypervisor", "confidential_guest") || is_set("runtime", "experimental_force_guest_pull") {
        let detail = format!(
            "{name} runs confidential containers, which d7y does not serve lazily: their guests pull whole images"
        );
        return vec![Check::ok(CONFIDENTIAL, detail)];
    }
    checks.extend(firecracker(runtime, &config).or_else(|| virtio_fs(runtime, &config)));
    checks.extend(timeout(name, &config, settings));
    checks
}

fn without_shim(Runtime { name, rootfs, shim, has_entry, .. }: &Runtime) -> Check {
    if shim.is_none() && !has_entry {
        let detail = format!(
            "vm.runtimes lists {name}, but containerd has no runtime with that runtime_type; correct or remove the entry"
        );
        return Check::warning(RUNTIME, detail, Fix::run("containerd config dump | grep runtime_type"));
    }
    let program = shim.as_ref().map_or_else(|| installed::shim_name(name), |path| path.display().to_string());
    let detail =
        format!("{name} gets `rootfs: {rootfs}`, but its shim {program} is missing or reports no version");
    Check::warning(RUNTIME, detail, Fix::run(format!("{program} --version")))
}

/// Whether the shim accepts the configured form.
fn form(Runtime { name, rootfs, .. }: &Runtime, shim: Shim, settings: &Settings) -> Check {
    let has_writable_disk = settings.snapshotter.vm.writable_disk_size.as_u64() > 0;
    let disk_since = if has_writable_disk { DISK_SINCE } else { MEMORY_UPPER_SINCE };
    let best = match shim.is_rust {
        true if shim.version >= disk_since => Rootfs::Disk,
        false if shim.version >= LAYER_DISK_SINCE => Rootfs::LayerDisk,
        _ => Rootfs::Share,
    };
    let detail = format!("{name} is {shim} and gets `rootfs: {rootfs}`");
    match rootfs {
        _ if *rootfs == best => Check::ok(RUNTIME, detail),
        Rootfs::Share => {
            Check::ok(RUNTIME, format!("{detail}; it also accepts `{best}` (docs/how-to/kata.md)"))
        }
        _ => {
            let fix = set_form(name, best, settings);
            Check::failed(RUNTIME, format!("{detail}, which {}", requirement(*rootfs, shim)), fix)
        }
    }
}

/// What a shim lacks for a disk form that it does not accept.
fn requirement(rootfs: Rootfs, shim: Shim) -> String {
    let since = |(major, minor): (u32, u32)| format!("{major}.{minor} or newer");
    match (rootfs == Rootfs::Disk, shim.is_rust) {
        (true, false) => "only runtime-rs accepts".to_owned(),
        (false, true) => "only the Go runtime accepts".to_owned(),
        (false, false) => format!("needs version {}", since(LAYER_DISK_SINCE)),
        (true, true) if shim.version < DISK_SINCE => format!("needs version {}", since(DISK_SINCE)),
        (true, true) => {
            format!("needs version {}, or a vm.writableDiskSize above 0", since(MEMORY_UPPER_SINCE))
        }
    }
}

/// `layerDisk` needs the host's kernel to mount the disk. That file is in the FUSE mount, so neither the driver nor the file system of
/// `rootDirectory` matters.
fn host_mount(
    Runtime { name, rootfs, .. }: &Runtime,
    settings: &Settings,
    machine: &impl Machine,
) -> Option<Check> {
    if *rootfs != Rootfs::LayerDisk || !machine.is_root() {
        return None;
    }
    let scratch = Scratch::near(&settings.snapshotter.root_directory).ok()?;
    let why @ (FileBackedErofs::KernelRefuses(_) | FileBackedErofs::NoModule) =
        machine.erofs(&scratch).ok()?
    else {
        return None;
    };
    let detail = format!(
        "{name} always falls back from `layerDisk` to `share`, because {why}; it needs Linux 6.12 or newer"
    );
    Some(Check::warning(EROFS, detail, set_form(name, Rootfs::Share, settings)))
}

/// The line replaces all of `vm.runtimes`, so it repeats the other entries.
fn set_form(name: &str, rootfs: Rootfs, settings: &Settings) -> Fix {
    let entries = settings.snapshotter.vm.runtimes.iter().map(|listed| {
        let rootfs = if listed.name == name { rootfs } else { listed.rootfs };
        format!("{{name: {}, rootfs: {rootfs}}}", listed.name)
    });
    settings.set_snapshotter(format!("vm.runtimes: [{}]", entries.collect::<Vec<_>>().join(", ")))
}

/// Firecracker has no virtio-fs, and its configuration has no `shared_fs` that would say so.
fn firecracker(Runtime { name, rootfs, .. }: &Runtime, config: &KataConfig) -> Option<Check> {
    (*rootfs == Rootfs::Share && config.has_hypervisor("firecracker")).then(|| {
        let detail = format!(
            "{name} gets `rootfs: share`, but Firecracker has no virtio-fs; use another snapshotter, or try a disk form (untested)"
        );
        let entry = format!("containerd's entry for {name}");
        let fix = Fix::set("snapshotter = \"devmapper\"", Path::new(&entry), "systemctl restart containerd");
        Check::warning(VIRTIO_FS, detail, fix)
    })
}

fn virtio_fs(Runtime { name, rootfs, .. }: &Runtime, config: &KataConfig) -> Option<Check> {
    let (shared_fs, file) = config.get("hypervisor", "shared_fs");
    let detail = match (rootfs, shared_fs.and_then(Item::as_str)?) {
        (Rootfs::Share, "none") => format!(
            "{name} gets `rootfs: share` but has no virtio-fs; enable that, or give it a disk in vm.runtimes"
        ),
        (_, "none") => format!(
            "{name} has no virtio-fs, so a container that falls back from `{rootfs}` to `share` does not start, for example on a layer that containerd unpacked"
        ),
        (Rootfs::Share, "virtio-fs-nydus") => format!(
            "{name} gets `rootfs: share` through nydusd, which is untested with d7y; use virtiofsd, in virtio_fs_daemon too"
        ),
        (Rootfs::Share, "virtio-fs") => return virtiofsd_arguments(name, config),
        _ => return None,
    };
    Some(Check::warning(VIRTIO_FS, detail, Fix::set("shared_fs = \"virtio-fs\"", file, APPLY)))
}

fn virtiofsd_arguments(name: &str, config: &KataConfig) -> Option<Check> {
    let (args, file) = config.get("hypervisor", "virtio_fs_extra_args");
    let args = args.and_then(Item::as_array).into_iter().flatten();
    let mut args: Vec<_> = args.filter_map(|arg| arg.as_str()).map(str::to_owned).collect();
    // virtiofsd also takes the number as a separate argument.
    if let Some(at) = args.windows(2).position(|pair| pair[0] == THREADS) {
        let count = args.remove(at + 1);
        args[at] = format!("{THREADS}={count}");
    }
    let threads = |arg: &str| arg.strip_prefix(THREADS)?.strip_prefix('=')?.parse::<u32>().ok();
    let has_threads = args.iter().any(|arg| threads(arg).is_some_and(|threads| threads > 1));
    let has_xattrs = args.iter().any(|arg| ["--xattr", "xattr"].contains(&arg.as_str()));
    let mut problems = Vec::new();
    if !has_threads {
        args.retain(|arg| threads(arg).is_none());
        args.push(VIRTIO_FS_ARGS[0].to_owned());
        problems.push("has one thread, so all requests wait behind a read of missing data");
    }
    if !has_xattrs {
        args.push(VIRTIO_FS_ARGS[1].to_owned());
        problems.push("hides extended attributes, including file capabilities");
    }
    let detail = format!("the virtiofsd of {name} {}", problems.join(", and "));
    let fix = Fix::set(format!("virtio_fs_extra_args = {args:?}"), file, APPLY);
    (!problems.is_empty()).then(|| Check::warning(VIRTIO_FS, detail, fix))
}

/// runtime-rs has the key in `[agent.kata]`, and the Go runtime in `[runtime]`.
fn timeout(name: &str, config: &KataConfig, settings: &Settings) -> Option<Check> {
    let found = ["agent", "runtime"].map(|section| config.get(section, "create_container_timeout"));
    let (seconds, file) = found.into_iter().find_map(|(value, file)| Some((value?.as_integer()?, file)))?;
    let deadline = settings.snapshotter.read_deadline.get().as_secs();
    let detail = format!(
        "{name} gives up creating a container after {seconds} s, but a read may wait {deadline} s (readDeadline)"
    );
    let fix = Fix::set(format!("create_container_timeout = {}", deadline + TIMEOUT_MARGIN), file, APPLY);
    u64::try_from(seconds)
        .is_ok_and(|seconds| seconds <= deadline)
        .then(|| Check::warning(TIMEOUT, detail, fix))
}
