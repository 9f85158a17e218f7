use std::fmt;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::PathBuf;

use d7y_chassis::{
    ByteSize, DaemonConfig, Fault, HumanDuration, LogConfig, Preflight, ShutdownConfig, TracingConfig,
    Validate,
};
use prometheus_client::encoding::EncodeLabelValue;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::meta::format::RootFormat;

/// overlayfs takes the paths of all layers in one page of mount options: a long directory would cost layers.
const MAX_RUN_DIRECTORY_BYTES: usize = 64;
/// The sizes of a writable disk. A smaller ext4 has no room beside its journal, and a host's ext4 holds no file of 16 TiB.
pub(crate) const WRITABLE_DISK_BYTES: RangeInclusive<u64> = 16 << 20..=8 << 40;
/// A runtime with this word in its name starts virtual machines, even if it is not configured.
pub(crate) const KATA: &str = "kata";

#[derive(Debug, Clone, PartialEq, JsonSchema, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct Config {
    /// Unix socket on which containerd reaches the snapshotter (`proxy_plugins.d7y.address`).
    pub socket: PathBuf,
    /// Unix socket of the CRI image service. Point the kubelet's `imageServiceEndpoint` at it so that d7y can use image pull
    /// secrets for private images. Default: `images.sock` beside `socket`.
    pub image_service: Option<PathBuf>,
    /// Directory for snapshots and their metadata. It must survive reboots, on a file system that overlayfs accepts as an upper
    /// directory.
    pub root_directory: PathBuf,
    /// Directory for mount points. It must be a short path on a local file system, and need not survive a reboot.
    pub run_directory: PathBuf,
    pub driver: DriverChoice,
    pub containerd: ContainerdConfig,
    pub peer: PeerConfig,
    /// Maximum time that an image's first Prepare call waits for the indexes of all its layers. A container's Prepare call may
    /// wait this long again. containerd holds a lock during the wait.
    pub prepare_wait: HumanDuration,
    /// How long the start of a container may wait until its layers can be mounted.
    pub start_deadline: HumanDuration,
    /// How long a read of missing data may take before it fails with EIO.
    /// The time in which it is queued behind other reads of its layer does not count, as long as those succeed.
    pub read_deadline: HumanDuration,
    /// How long an image's layers stay mounted after its last container is removed, so that the next start reuses the mounts and
    /// the kernel's caches. During this time the peer evicts them only if it cannot free space otherwise. 0s unmounts at once.
    pub idle_mounts: HumanDuration,
    /// Whether to use the SOCI index of images made by `soci convert`. With `read`, their first start in a cluster is lazy.
    /// However, a layer that two such images share is downloaded again in full before the second starts, and preheats and
    /// published indexes do not help them.
    pub soci_indexes: SociIndexes,
    pub trace: TraceConfig,
    pub vm: VmConfig,
    pub volumes: VolumesConfig,
    pub metrics: MetricsConfig,
    pub log: LogConfig,
    pub tracing: TracingConfig,
    pub shutdown: ShutdownConfig,
}

/// How layers are mounted for new containers. `auto` and `fuse` serve them through FUSE. With `erofs`, the kernel reads complete images
/// faster, but shows each file's mtime as its ctime, so caches in containers can miss a changed file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, JsonSchema, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum DriverChoice {
    /// FUSE on every kernel.
    #[default]
    Auto,
    Erofs,
    Fuse,
}

/// The use of the index that a SOCI image names (`docs/reference/formats/soci.md`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, JsonSchema, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum SociIndexes {
    /// The image is an ordinary one.
    #[default]
    Ignore,
    Read,
}

#[derive(Debug, Clone, PartialEq, Eq, JsonSchema, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct ContainerdConfig {
    /// containerd's socket, used to find the image of a layer in the content store. Without it, no layer is mounted lazily.
    pub socket: Option<PathBuf>,
    /// containerd namespaces in which the layer blobs of every pulled image are downloaded in the background. Elsewhere `save` and `push`
    /// download them when they need them. Default: all but `k8s.io`, or none if the peer has `fetch.background: false`. `[]` turns it off.
    pub fetch_layers_in: Option<Vec<String>>,
}

#[derive(Debug, Clone, PartialEq, Eq, JsonSchema, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct PeerConfig {
    /// The local socket of this node's d7y-peer.
    pub socket: PathBuf,
}

#[derive(Debug, Clone, PartialEq, Eq, JsonSchema, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct TraceConfig {
    /// Longest time for which an image's reads are recorded as an access trace after its first container starts.
    /// 0s disables recording.
    pub window: HumanDuration,
}

#[derive(Debug, Clone, PartialEq, Eq, JsonSchema, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct MetricsConfig {
    /// IP address and port that serve `/metrics` and `/healthy`; null disables both.
    pub listen: Option<SocketAddr>,
}

#[derive(Debug, Clone, PartialEq, Eq, JsonSchema, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct VolumesConfig {
    /// The kubelet's root directory, in which the CSI driver of model volumes registers. The first that exists is used. The Helm chart
    /// lists the usual ones. If the list is empty, there is no driver.
    pub kubelet_directories: Vec<PathBuf>,
    /// URL of the node's EKS Pod Identity Agent, for volumes with `podIdentity`. In an IPv6 cluster, its host is `[fd00:ec2::23]`.
    pub pod_identity_agent: String,
}

impl Default for VolumesConfig {
    fn default() -> Self {
        Self {
            kubelet_directories: Vec::new(),
            pod_identity_agent: "http://169.254.170.23/v1/credentials".to_owned(),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, JsonSchema, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct VmConfig {
    /// Runtimes that start containers in virtual machines. An unlisted runtime with `kata` in its name gets `share`. See
    /// `docs/how-to/kata.md`.
    pub runtimes: Vec<VmRuntime>,
    /// The size of each container's writable disk with `rootfs: disk`, from 16MiB to 8TiB. The file is sparse, and the snapshot label
    /// `containerd.io/snapshot/max-size` overrides the size. With 0, writes go to the guest's memory.
    pub writable_disk_size: ByteSize,
}

#[derive(Debug, Clone, PartialEq, Eq, JsonSchema, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct VmRuntime {
    /// The runtime's `runtime_type` in containerd, such as `io.containerd.kata-qemu.v2`.
    pub name: String,
    /// How the image reaches the guest: `share` by virtio-fs, `disk` as one disk for Kata's runtime-rs, or `layerDisk` as one disk for
    /// Kata's Go runtime.
    pub rootfs: Rootfs,
}

/// The form in which a container's root file system is handed to a VM runtime.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, JsonSchema, Serialize, Deserialize, EncodeLabelValue)]
#[serde(rename_all = "camelCase")]
pub enum Rootfs {
    Share,
    Disk,
    LayerDisk,
}

impl fmt::Display for Rootfs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Share => "share",
            Self::Disk => "disk",
            Self::LayerDisk => "layerDisk",
        })
    }
}

impl VmConfig {
    /// Whether any runtime is configured for a merged disk.
    pub fn has_disks(&self) -> bool {
        self.runtimes.iter().any(|runtime| runtime.rootfs != Rootfs::Share)
    }

    /// The form for a runtime, which is named by its type or by the path of its shim. None if its containers run on the host.
    pub fn rootfs_of(&self, runtime: &str) -> Option<Rootfs> {
        let listed = self.runtimes.iter().find(|listed| listed.name == runtime);
        let is_kata = runtime.rsplit('/').next().is_some_and(|name| name.contains(KATA));
        listed.map(|listed| listed.rootfs).or(is_kata.then_some(Rootfs::Share))
    }

    fn faults(&self) -> Vec<Fault> {
        let mut faults = Vec::new();
        for (number, VmRuntime { name, .. }) in self.runtimes.iter().enumerate() {
            // The name is quoted in filters for containerd.
            let is_plain = |byte: u8| byte.is_ascii_graphic() && !b"\"\\".contains(&byte);
            let problem = if !name.contains(['.', '/']) || !name.bytes().all(is_plain) {
                "must be a runtime_type such as io.containerd.kata.v2, not the name of a handler or RuntimeClass"
            } else if name.starts_with("io.containerd.runc.") {
                "names runc, which does not start virtual machines"
            } else if self.runtimes[..number].iter().any(|earlier| earlier.name == *name) {
                "is listed twice"
            } else {
                continue;
            };
            faults.push(Fault::new(format!("vm.runtimes[{number}].name"), problem));
        }
        let bytes = self.writable_disk_size.as_u64();
        if bytes != 0 && !WRITABLE_DISK_BYTES.contains(&bytes) {
            faults.push(Fault::new("vm.writableDiskSize", "must be 0, or from 16MiB to 8TiB"));
        }
        faults
    }
}

impl Default for VmConfig {
    fn default() -> Self {
        Self { runtimes: Vec::new(), writable_disk_size: ByteSize::gib(10) }
    }
}

impl Default for Config {
    fn default() -> Self {
        Self {
            socket: "/run/d7y/snapshotter.sock".into(),
            image_service: None,
            root_directory: "/var/lib/d7y/snapshotter".into(),
            run_directory: "/run/d7y".into(),
            driver: DriverChoice::default(),
            containerd: ContainerdConfig::default(),
            peer: PeerConfig::default(),
            prepare_wait: HumanDuration::from_secs(2),
            start_deadline: HumanDuration::from_secs(600),
            read_deadline: HumanDuration::from_secs(60),
            idle_mounts: HumanDuration::from_secs(60),
            soci_indexes: SociIndexes::default(),
            trace: TraceConfig::default(),
            vm: VmConfig::default(),
            volumes: VolumesConfig::default(),
            metrics: MetricsConfig::default(),
            log: LogConfig::default(),
            tracing: TracingConfig::default(),
            shutdown: ShutdownConfig::default(),
        }
    }
}

impl Config {
    /// Where the kubelet may ask for images.
    pub fn image_service(&self) -> PathBuf {
        self.image_service.clone().unwrap_or_else(|| self.socket.with_file_name("images.sock"))
    }
}

impl ContainerdConfig {
    /// Pods need no blobs, so the kubelet's namespace gets them only if it is listed.
    pub(crate) fn fetches_layers_in(&self, namespace: &str) -> bool {
        match &self.fetch_layers_in {
            Some(listed) => listed.iter().any(|name| name == namespace),
            None => namespace != "k8s.io",
        }
    }
}

impl Default for ContainerdConfig {
    fn default() -> Self {
        Self { socket: Some("/run/containerd/containerd.sock".into()), fetch_layers_in: None }
    }
}

impl Default for PeerConfig {
    fn default() -> Self {
        Self { socket: "/run/d7y/peer.sock".into() }
    }
}

impl Default for TraceConfig {
    fn default() -> Self {
        Self { window: HumanDuration::from_secs(60) }
    }
}

impl Default for MetricsConfig {
    fn default() -> Self {
        Self { listen: Some(SocketAddr::from(([127, 0, 0, 1], 4004))) }
    }
}

impl DaemonConfig for Config {
    fn log(&self) -> &LogConfig {
        &self.log
    }

    fn shutdown(&self) -> &ShutdownConfig {
        &self.shutdown
    }
}

impl Config {
    pub(crate) fn preflight(&self, checks: &mut Preflight<'_>) {
        checks.socket(&self.socket, "socket");
        if self.containerd.socket.is_some() {
            checks.socket(&self.image_service(), "imageService");
        }
        if let Some(address) = self.metrics.listen {
            checks.address(address, "metrics.listen");
        }
        if checks.directory(&self.root_directory, "rootDirectory") {
            checks.require(RootFormat::check(&self.root_directory));
        }
        checks.directory(&self.run_directory, "runDirectory");
    }
}

impl Validate for Config {
    fn validate(&self) -> Vec<Fault> {
        let mut faults: Vec<_> = self.log.validate().into_iter().map(|fault| fault.within("log")).collect();
        faults.extend(self.tracing.validate().into_iter().map(|fault| fault.within("tracing")));
        faults.extend(self.vm.faults());
        let directories = [("rootDirectory", &self.root_directory), ("runDirectory", &self.run_directory)];
        for (key, path) in directories {
            let text = path.as_os_str().as_encoded_bytes();
            if !path.is_absolute() {
                faults.push(Fault::new(key, "must be an absolute path"));
            }
            if text.iter().any(|byte| matches!(byte, b',' | b':' | b'\\')) {
                faults.push(Fault::new(
                    key,
                    "must not contain a comma, colon or backslash, which mount options do not allow",
                ));
            }
        }
        if self.containerd.socket.is_none()
            && self.containerd.fetch_layers_in.iter().flatten().next().is_some()
        {
            faults.push(Fault::new("containerd.fetchLayersIn", "requires containerd.socket"));
        }
        let run_bytes = self.run_directory.as_os_str().len();
        if run_bytes > MAX_RUN_DIRECTORY_BYTES {
            let problem =
                format!("has {run_bytes} bytes; use a path of at most {MAX_RUN_DIRECTORY_BYTES} bytes");
            faults.push(Fault::new("runDirectory", problem));
        }
        for (key, value) in [("startDeadline", self.start_deadline), ("readDeadline", self.read_deadline)] {
            if value.get().is_zero() {
                faults.push(Fault::new(key, "must be longer than 0s"));
            }
        }
        faults
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_disks(names: &[&str]) -> Config {
        let runtimes = names.iter().map(|name| VmRuntime { name: (*name).into(), rootfs: Rootfs::Disk });
        Config { vm: VmConfig { runtimes: runtimes.collect(), ..VmConfig::default() }, ..Config::default() }
    }

    #[test]
    fn only_listed_runtimes_get_disks() {
        let vm = with_disks(&["io.containerd.kata-clh.v2", "io.containerd.other.v2"]).vm;
        for (runtime, expected) in [
            ("io.containerd.kata-clh.v2", Some(Rootfs::Disk)),
            ("io.containerd.other.v2", Some(Rootfs::Disk)),
            ("io.containerd.kata.v2", Some(Rootfs::Share)),
            ("/opt/bin/containerd-shim-kata-v2", Some(Rootfs::Share)),
            ("/opt/kata/containerd-shim-runc-v2", None),
            ("io.containerd.runc.v2", None),
            ("io.containerd.runsc.v1", None),
        ] {
            assert_eq!(vm.rootfs_of(runtime), expected, "{runtime}");
        }
    }

    #[test]
    fn faults_name_their_key() {
        assert_eq!(Config::default().validate(), []);
        let table = [
            (Config { run_directory: "relative".into(), ..Config::default() }, "runDirectory"),
            (Config { root_directory: "/a:b".into(), ..Config::default() }, "rootDirectory"),
            (
                Config { run_directory: format!("/{}", "x".repeat(64)).into(), ..Config::default() },
                "runDirectory",
            ),
            (Config { read_deadline: HumanDuration::default(), ..Config::default() }, "readDeadline"),
            (with_disks(&["kata-qemu"]), "vm.runtimes[0].name"),
            (with_disks(&["a.\"b"]), "vm.runtimes[0].name"),
            (with_disks(&["io.containerd.runc.v2"]), "vm.runtimes[0].name"),
            (with_disks(&["a.b", "a.b"]), "vm.runtimes[1].name"),
            (
                Config {
                    vm: VmConfig { writable_disk_size: ByteSize::mib(1), ..VmConfig::default() },
                    ..Config::default()
                },
                "vm.writableDiskSize",
            ),
        ];
        for (config, place) in table {
            let faults = config.validate();
            assert_eq!(faults.iter().map(|fault| fault.place.as_str()).collect::<Vec<_>>(), [place]);
        }
    }
}
