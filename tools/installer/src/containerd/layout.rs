//! Finds where this host's Kubernetes distribution keeps containerd and the kubelet.
//!
//! Everything is read below a root directory, which is `/` except in tests.

mod docker;

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::document::Document;
use super::kubelet::{self, Kubelet};
use super::mounts::is_read_only;
use super::record::Record;
use crate::disk::entries_with;
pub use docker::DockerService;

const UNIT_DIRECTORIES: [&str; 5] = [
    "etc/systemd/system",
    "run/systemd/system",
    "usr/local/lib/systemd/system",
    "usr/lib/systemd/system",
    "lib/systemd/system",
];
const PROGRAM_DIRECTORIES: [&str; 5] = ["usr/local/sbin", "usr/local/bin", "usr/sbin", "usr/bin", "opt/bin"];
/// Used while the kubelet is not running: kubeadm and kind, EKS (Amazon Linux 2023 and 2), GKE.
const KUBELET_CONFIGS: [&str; 4] = [
    "var/lib/kubelet/config.yaml",
    "etc/kubernetes/kubelet/config.json",
    "etc/kubernetes/kubelet/kubelet-config.json",
    "home/kubernetes/kubelet-config.yaml",
];
/// Where else an administrator may have configured a kubelet that is not running. A directory stands for its files.
const KUBELET_SETTINGS: [&str; 9] = [
    "etc/default/kubelet",
    "etc/sysconfig/kubelet",
    "etc/systemd/system/kubelet.service",
    "etc/systemd/system/kubelet.service.d",
    "var/lib/kubelet/kubeadm-flags.env",
    "var/lib/k0s/kubelet-config.yaml",
    "run/k0s/kubelet/config.yaml",
    "etc/rancher/k3s/config.yaml",
    "etc/rancher/rke2/config.yaml",
];
const MARKERS: [(&str, &str); 4] =
    [("etc/eks", "eks"), ("home/kubernetes", "gke"), ("opt/azure", "aks"), ("kind", "kind")];
const USE_MIRROR: &str = "use d7y as a registry mirror here";
/// [`Layout::copy`].
const CONFIG_COPY: &str = "etc/d7y/containerd.toml";

/// Why d7y leaves this host alone.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Unsupported(pub String);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Layout {
    pub distribution: String,
    pub program: PathBuf,
    /// The file that containerd is started with, unless there is a `copy`.
    pub config: PathBuf,
    /// If `config` is read-only, as on Flatcar: its copy with d7y's settings, which the unit's `CONTAINERD_CONFIG` selects.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy: Option<PathBuf>,
    /// Where d7y's settings go if the distribution generates `config`.
    pub drop_in: Option<PathBuf>,
    /// containerd's data directory, if a flag sets it.
    pub data_directory: Option<PathBuf>,
    pub socket: PathBuf,
    /// The systemd unit that runs containerd.
    pub unit: String,
    pub kubelet: Option<Kubelet>,
    /// The same as `unit` where one service runs both.
    pub kubelet_unit: String,
}

impl Layout {
    pub fn detect(root: &Path) -> Result<Self, Unsupported> {
        let host = Host(root);
        check_system(root)?;
        let rancher = host.unit(&["k3s", "k3s-agent", "rke2-server", "rke2-agent"]);
        match (rancher, host.unit(&["k0sworker", "k0scontroller"])) {
            (Some(unit), _) => host.rancher(unit),
            (None, Some(unit)) => host.k0s(unit),
            (None, None) => host.plain(),
        }
    }

    /// The file that containerd reads at its next start.
    pub fn active_config(&self) -> &Path {
        self.copy.as_deref().filter(|copy| copy.exists()).unwrap_or(&self.config)
    }

    /// containerd's data directory. `effective` is the output of `containerd config dump`.
    pub fn root_in(&self, effective: &Document) -> PathBuf {
        let root = effective.text(&["root"]).unwrap_or("/var/lib/containerd");
        self.data_directory.clone().unwrap_or_else(|| root.into())
    }

    /// The file in the running kubelet's `--config-dir` that replaces this endpoint. EKS puts a node pool's own settings there.
    pub fn kubelet_override(&self, root: &Path, endpoint: &str) -> Option<PathBuf> {
        // A flag has priority over all files.
        let Some(Kubelet::Config(_)) = self.kubelet else { return None };
        let host = Host(root);
        let directory = host.at(flag(&host.process("kubelet")?, "--config-dir")?);
        let set =
            |file: PathBuf| Some((kubelet::setting(&fs::read_to_string(&file).ok()?, kubelet::KEY)?, file));
        let (last, file) = entries_with(&directory, "conf").into_iter().rev().find_map(set)?;
        (last != endpoint).then_some(file)
    }

    /// Refuses a host on which d7y's settings cannot be written.
    pub fn require_writable(&self) -> Result<(), Unsupported> {
        let file = self.copy.as_ref().or(self.drop_in.as_ref()).unwrap_or(&self.config);
        match is_read_only(file) {
            true => Err(Unsupported(format!(
                "{} is on a read-only file system; start containerd with a writable configuration file, or {USE_MIRROR}",
                file.display()
            ))),
            false => Ok(()),
        }
    }
}

/// Refuses the operating systems on which d7y cannot be installed.
pub fn check_system(root: &Path) -> Result<(), Unsupported> {
    match release_field(&Host(root).read("etc/os-release"), "ID") {
        Some(id @ ("talos" | "bottlerocket")) => {
            Err(Unsupported(format!("{id} does not allow installing host services; {USE_MIRROR}")))
        }
        _ if root.join("var/snap/microk8s").exists() => {
            Err(Unsupported(format!("MicroK8s is not supported; {USE_MIRROR}")))
        }
        _ => Ok(()),
    }
}

/// Whether each boot resets /etc, as on Container-Optimized OS.
pub fn loses_etc(root: &Path) -> bool {
    release_field(&Host(root).read("etc/os-release"), "ID") == Some("cos")
}

/// A value of `/etc/os-release`.
pub fn release_field<'a>(text: &'a str, key: &str) -> Option<&'a str> {
    text.lines()
        .find_map(|line| line.strip_prefix(key)?.strip_prefix('='))
        .map(|value| value.trim_matches('"'))
}

/// The values of these flags of the kubelet. `None` while it is not running.
pub fn kubelet_flags<const N: usize>(root: &Path, names: [&str; N]) -> Option<[Option<String>; N]> {
    let words = Host(root).process("kubelet")?;
    Some(names.map(|name| flag(&words, name).map(str::to_owned)))
}

/// The flag or file, if any, that tells the kubelet to use this socket.
pub fn kubelet_reference(root: &Path, socket: &Path) -> Option<String> {
    let (host, socket) = (Host(root), socket.to_string_lossy());
    let names_socket = |line: &str| !line.trim_start().starts_with('#') && line.contains(&*socket);
    let places: Vec<PathBuf> = match host.process("kubelet") {
        Some(words) => {
            if let Some(endpoint) = flag(&words, kubelet::FLAG) {
                return names_socket(endpoint).then(|| format!("its flag {}", kubelet::FLAG));
            }
            let given = [flag(&words, "--config"), flag(&words, "--config-dir")];
            given.into_iter().flatten().map(|path| host.at(path)).collect()
        }
        None => KUBELET_CONFIGS.into_iter().chain(KUBELET_SETTINGS).map(|path| host.at(path)).collect(),
    };
    let mut files = places.clone();
    files.extend(places.iter().flat_map(|place| entries_with(place, "conf")));
    files.retain(|file| fs::read_to_string(file).is_ok_and(|text| text.lines().any(names_socket)));
    files.first().map(|file| file.display().to_string())
}

struct Host<'a>(&'a Path);

impl Host<'_> {
    fn plain(&self) -> Result<Layout, Unsupported> {
        let running = self.process("containerd").unwrap_or_default();
        let (config, copy) = self.config(flag(&running, "--config").or(flag(&running, "-c")));
        let document = Document::parse(&fs::read_to_string(&config).unwrap_or_default()).unwrap_or_default();
        let address = |path: &[&str]| document.text(path).filter(|address| !address.is_empty());
        let socket = flag(&running, "--address")
            .or(address(&["grpc", "address"]))
            .or(address(&["plugins", "io.containerd.server.v1.grpc", "address"]))
            .unwrap_or("/run/containerd/containerd.sock");
        let kubelet = self.kubelet(socket)?;
        let program = self.program("containerd", &running);
        let Some((program, unit)) = program.zip(self.unit(&["containerd"])) else {
            return Err(Unsupported(
                "this host has no containerd service; install containerd 1.6 or newer".into(),
            ));
        };
        let marked = MARKERS.iter().find(|(path, _)| self.at(path).is_dir()).map(|(_, name)| *name);
        let distribution = kubelet.as_ref().map_or("containerd", |_| marked.unwrap_or("kubeadm"));
        Ok(Layout {
            distribution: distribution.into(),
            program,
            config,
            copy,
            drop_in: None,
            data_directory: flag(&running, "--root").map(|root| self.at(root)),
            socket: self.at(socket),
            unit: unit.into(),
            kubelet,
            kubelet_unit: "kubelet".into(),
        })
    }

    /// [`Layout::config`] and [`Layout::copy`]. `given` is the running containerd's flag.
    fn config(&self, given: Option<&str>) -> (PathBuf, Option<PathBuf>) {
        let (given, copy) = (given.map(|path| self.at(path)), self.at(CONFIG_COPY));
        let recorded = Record::load(self.0).ok().flatten().map(|record| record.layout);
        if let Some(layout) = recorded.filter(|layout| layout.copy.is_some())
            && given.as_ref().is_none_or(|given| *given == copy)
        {
            return (layout.config, layout.copy);
        }
        let config = given.unwrap_or_else(|| self.at("etc/containerd/config.toml"));
        let units = UNIT_DIRECTORIES.map(|directory| self.read(&format!("{directory}/containerd.service")));
        let unit = units.into_iter().find(|text| !text.is_empty()).unwrap_or_default();
        let is_shipped = config.starts_with(self.at("usr/share")) && unit.contains("${CONTAINERD_CONFIG}");
        (config, is_shipped.then_some(copy))
    }

    /// The program of the `running` command line, or else the installed one.
    fn program(&self, name: &str, running: &[String]) -> Option<PathBuf> {
        let started =
            running.first().filter(|program| program.starts_with('/')).map(|program| self.at(program));
        let installed = PROGRAM_DIRECTORIES.map(|directory| self.at(directory).join(name));
        started.into_iter().chain(installed).find(|program| program.is_file())
    }

    fn kubelet(&self, socket: &str) -> Result<Option<Kubelet>, Unsupported> {
        let running = self.process("kubelet");
        let words = running.as_deref().unwrap_or_default();
        let config = match running {
            Some(_) => flag(words, "--config").map(|config| self.at(config)),
            None => KUBELET_CONFIGS.map(|config| self.at(config)).into_iter().find(|config| config.is_file()),
        };
        let text = config.as_ref().and_then(|config| fs::read_to_string(config).ok()).unwrap_or_default();
        let runtime = flag(words, "--container-runtime-endpoint").map(str::to_owned);
        let plain = |path: &str| path.trim_start_matches("unix://").replace("/var/run/", "/run/");
        if let Some(other) = runtime.or_else(|| kubelet::setting(&text, "containerRuntimeEndpoint"))
            && plain(&other) != plain(socket)
        {
            return Err(Unsupported(format!(
                "the kubelet uses {other}, not containerd at {socket}; {USE_MIRROR}"
            )));
        }
        let flags = self.read("etc/default/kubelet");
        // A setting that outlived /etc would point the kubelet at a socket that no unit opens.
        let variables = &kubelet::FLAGS_VARIABLES[..if loses_etc(self.0) { 2 } else { 1 }];
        let has_flags = flags.lines().any(|line| variables.iter().any(|name| line.starts_with(name)));
        let unmanaged = |reason: &str| Some(Kubelet::Unmanaged(reason.into()));
        Ok(match config {
            None if running.is_none() && !has_flags => None,
            _ if self.unit(&["kubelet"]).is_none() => unmanaged("the kubelet is not run by kubelet.service"),
            _ if flag(words, kubelet::FLAG).is_some_and(|endpoint| !endpoint.ends_with("/images.sock")) => {
                unmanaged("the kubelet is started with --image-service-endpoint")
            }
            _ if has_flags => Some(Kubelet::Flags(self.at("etc/default/kubelet"))),
            Some(config) => Some(Kubelet::Config(config)),
            None => unmanaged("the kubelet has no configuration file"),
        })
    }

    /// k3s and RKE2 write `config.toml` at each start, and newer releases import a directory beside it.
    fn rancher(&self, unit: &str) -> Result<Layout, Unsupported> {
        let (name, programs) =
            if unit.starts_with("k3s") { ("k3s", "data/current/bin") } else { ("rke2", "bin") };
        let data = self.at("var/lib/rancher").join(name);
        let directory = data.join("agent/etc/containerd");
        let config = directory.join("config.toml");
        let Ok(generated) = fs::read_to_string(&config) else {
            return Err(Unsupported(format!("{name} has not written {}", config.display())));
        };
        if !generated.contains("config-v3.toml.d") {
            let directory = directory.display();
            return Err(Unsupported(format!(
                "this release of {name} imports no containerd drop-ins; upgrade it, or with containerd 2 add \
                 imports = [\"{directory}/config-v3.toml.d/*.toml\"] at the top of {directory}/config-v3.toml.tmpl"
            )));
        }
        let kubelet_directory = data.join("agent/etc/kubelet.conf.d");
        Ok(Layout {
            distribution: name.into(),
            program: data.join(programs).join("containerd"),
            config,
            copy: None,
            drop_in: Some(directory.join("config-v3.toml.d/d7y.toml")),
            data_directory: None,
            socket: self.at("run/k3s/containerd/containerd.sock"),
            unit: unit.into(),
            kubelet: Some(match kubelet_directory.is_dir() {
                true => Kubelet::DropIn(kubelet_directory.join("50-d7y.conf")),
                false => Kubelet::Unmanaged(format!("this release of {name} has no kubelet.conf.d")),
            }),
            kubelet_unit: unit.into(),
        })
    }

    fn k0s(&self, unit: &str) -> Result<Layout, Unsupported> {
        let program = self.at("var/lib/k0s/bin/containerd");
        if !program.is_file() {
            return Err(Unsupported(format!("this k0s host has no {}", program.display())));
        }
        let is_generated = self.read("etc/k0s/containerd.toml").contains("k0s_managed=true");
        Ok(Layout {
            distribution: "k0s".into(),
            program,
            config: self.at("etc/k0s/containerd.toml"),
            copy: None,
            drop_in: is_generated.then(|| self.at("etc/k0s/containerd.d/d7y.toml")),
            data_directory: Some(self.at("var/lib/k0s/containerd")),
            socket: self.at("run/k0s/containerd.sock"),
            unit: unit.into(),
            kubelet: Some(Kubelet::Unmanaged(
                "k0s takes the kubelet's settings from a worker profile".into(),
            )),
            kubelet_unit: unit.into(),
        })
    }

    /// The first of these services that is enabled, or else the first that is installed. RKE2 installs both of its own.
    fn unit<'n>(&self, names: &[&'n str]) -> Option<&'n str> {
        let is_in = |directory: &str, name: &str| {
            fs::symlink_metadata(self.at(directory).join(format!("{name}.service"))).is_ok()
        };
        let enabled = names.iter().find(|name| is_in("etc/systemd/system/multi-user.target.wants", name));
        let installed =
            names.iter().find(|name| UNIT_DIRECTORIES.iter().any(|directory| is_in(directory, name)));
        enabled.or(installed).copied()
    }

    /// The command line of the service `name`. Processes in containers, such as kind's nodes, and those of other users do not count.
    fn process(&self, name: &str) -> Option<Vec<String>> {
        let read = |process: &Path, file| fs::read_to_string(process.join(file)).unwrap_or_default();
        let namespace = |process: &Path| fs::read_link(process.join("ns/pid")).ok();
        let owner = |process: &Path| fs::metadata(process).ok().map(|meta| meta.uid());
        let init = self.at("proc/1");
        let processes = fs::read_dir(self.at("proc")).ok()?.flatten().map(|entry| entry.path());
        // Docker may run a containerd of its own.
        let candidates = processes.filter(|process| {
            read(process, "comm").trim_end() == name
                && namespace(process) == namespace(&init)
                && owner(&init).is_none_or(|root| owner(process) == Some(root))
                && (name == "dockerd") == read(process, "cgroup").contains("/docker.service")
        });
        // So may other services, such as BuildKit.
        let unit = format!("/{name}.service");
        let process = candidates.min_by_key(|process| !read(process, "cgroup").contains(&unit))?;
        let line = fs::read_to_string(process.join("cmdline")).ok()?;
        Some(line.split_terminator('\0').map(str::to_owned).collect())
    }

    fn at(&self, path: &str) -> PathBuf {
        self.0.join(path.trim_start_matches('/'))
    }

    fn read(&self, path: &str) -> String {
        fs::read_to_string(self.at(path)).unwrap_or_default()
    }
}

/// The last value of `--name=value` or `--name value`.
fn flag<'a>(words: &'a [String], name: &str) -> Option<&'a str> {
    let value = |(at, word): (usize, &'a String)| match word.strip_prefix(name)? {
        "" => words.get(at + 1).map(String::as_str),
        rest => rest.strip_prefix('='),
    };
    words.iter().enumerate().rev().find_map(value).filter(|value| !value.is_empty())
}

#[cfg(test)]
mod tests;
