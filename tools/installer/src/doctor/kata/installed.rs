//! Finds a host's Kata runtimes: their entries in containerd, their shims and their configuration files.

use std::fmt;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use d7y_snapshotter::config::{Rootfs, VmConfig};
use toml_edit::Item;

use crate::containerd::Document;
use crate::disk::entries;
use crate::doctor::check::Fix;
use crate::doctor::machine::Machine;

/// The CRI plugins of containerd 1.x and 2.x that list runtimes.
const CRI_PLUGINS: [&str; 2] = ["io.containerd.grpc.v1.cri", "io.containerd.cri.v1.runtime"];
/// `ctr` and nerdctl use this runtime without an entry in containerd's configuration.
const DEFAULT_RUNTIME: &str = "io.containerd.kata.v2";
/// Where Kata looks for its configuration, in this order.
const CONFIG_DIRECTORIES: [&str; 3] = [
    "/etc/kata-containers",
    "/usr/share/defaults/kata-containers",
    "/opt/kata/share/defaults/kata-containers",
];

pub struct Runtime {
    /// Its `runtime_type`.
    pub name: String,
    pub rootfs: Rootfs,
    /// The snapshotter that containerd's entry selects instead of the default one.
    pub snapshotter: Option<String>,
    pub shim: Option<PathBuf>,
    /// Whether containerd's configuration has an entry for it.
    pub has_entry: bool,
    config: Option<PathBuf>,
}

#[derive(Clone, Copy)]
pub struct Shim {
    pub is_rust: bool,
    /// Major and minor.
    pub version: (u32, u32),
}

/// Kata's configuration file, followed by its drop-ins.
pub struct KataConfig(Vec<(PathBuf, Document)>);

/// The runtimes that the snapshotter treats as Kata's.
pub fn runtimes(containerd: &Document, vm: &VmConfig, machine: &impl Machine) -> Vec<Runtime> {
    let describe = |name: &str, entry: Option<&Item>| {
        let text = |path: &[&str]| {
            let item = path.iter().try_fold(entry?, |item, key| item.get(key))?;
            item.as_str().filter(|text| !text.is_empty()).map(str::to_owned)
        };
        let shim = text(&["runtime_path"]).map(PathBuf::from).or_else(|| shim_of(name, machine));
        let (snapshotter, config) =
            (text(&["snapshotter"]), text(&["options", "ConfigPath"]).map(PathBuf::from));
        let rootfs = vm.rootfs_of(name).filter(|_| name.contains("kata"))?;
        Some(Runtime { name: name.to_owned(), rootfs, snapshotter, shim, has_entry: entry.is_some(), config })
    };
    let tables = CRI_PLUGINS.iter().filter_map(|plugin| {
        containerd.get(&["plugins", plugin, "containerd", "runtimes"]).and_then(Item::as_table_like)
    });
    let entries = tables.flat_map(|table| table.iter());
    let mut found: Vec<_> = entries
        .filter_map(|(_, entry)| describe(entry.get("runtime_type")?.as_str()?, Some(entry)))
        .collect();
    let installed = shim_of(DEFAULT_RUNTIME, machine).map(|_| DEFAULT_RUNTIME);
    for name in vm.runtimes.iter().map(|runtime| runtime.name.as_str()).chain(installed) {
        if !found.iter().any(|runtime| runtime.name == name) {
            found.extend(describe(name, None));
        }
    }
    found
}

fn shim_of(runtime: &str, machine: &impl Machine) -> Option<PathBuf> {
    if runtime.starts_with('/') {
        return Some(runtime.into());
    }
    machine.find_program(&shim_name(runtime))
}

/// containerd runs `containerd-shim-NAME-VERSION` for `io.containerd.NAME.VERSION`.
pub fn shim_name(runtime: &str) -> String {
    let mut parts = runtime.rsplit('.');
    let (version, name) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    format!("containerd-shim-{name}-{version}")
}

impl Shim {
    pub fn ask(program: &Path) -> Option<Self> {
        let output = Command::new(program).arg("--version").stdin(Stdio::null()).output().ok()?;
        let banner = String::from_utf8_lossy(&output.stdout);
        let mut numbers = banner.split_once("version: ")?.1.split('.').map(|number| number.parse().ok());
        Some(Self { is_rust: banner.contains("(Rust)"), version: (numbers.next()??, numbers.next()??) })
    }
}

impl fmt::Display for Shim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.is_rust { "runtime-rs" } else { "Go runtime" };
        write!(f, "Kata's {kind} {}.{}", self.version.0, self.version.1)
    }
}

impl KataConfig {
    /// The error says why the configuration is unknown.
    pub fn read(runtime: &Runtime, shim: Shim) -> Result<Self, (String, Fix)> {
        let search = Fix::run(format!("find {} -name 'configuration*.toml'", CONFIG_DIRECTORIES.join(" ")));
        let name = if shim.is_rust { "runtime-rs/configuration.toml" } else { "configuration.toml" };
        let mut defaults = CONFIG_DIRECTORIES.iter().map(|directory| Path::new(directory).join(name));
        let main = runtime.config.clone().or_else(|| defaults.find(|path| path.is_file()));
        let Some(main) = main else {
            let cause = format!(
                "containerd sets no ConfigPath for it, and Kata's default directories have no {name}"
            );
            return Err((cause, search));
        };
        let drop_ins = entries(&main.with_file_name("config.d")).into_iter().filter(|path| path.is_file());
        let parse = |path: PathBuf| match fs::read_to_string(&path).map(|text| Document::parse(&text)) {
            Ok(Ok(document)) => Ok((path, document)),
            Ok(Err(error)) => {
                let (path, why) = (path.display(), error.message().trim().replace('\n', ", "));
                Err((format!("{path} is not valid TOML: {why}"), Fix::run(format!("sudoedit {path}"))))
            }
            Err(error) => {
                let fix =
                    if error.kind() == ErrorKind::PermissionDenied { Fix::sudo() } else { search.clone() };
                Err((format!("cannot read {}: {error}", path.display()), fix))
            }
        };
        std::iter::once(main).chain(drop_ins).map(parse).collect::<Result<Vec<_>, _>>().map(Self)
    }

    pub fn has_hypervisor(&self, name: &str) -> bool {
        self.0.iter().any(|(_, document)| document.get(&["hypervisor", name]).is_some())
    }

    /// The effective value of a key in `[section]` or `[section.ANY]`, and the file in which to change it.
    pub fn get(&self, section: &str, key: &str) -> (Option<&Item>, &Path) {
        let found = self.0.iter().rev().find_map(|(path, document)| {
            let table = document.get(&[section])?.as_table_like()?;
            let value = table.get(key).or_else(|| table.iter().find_map(|(_, inner)| inner.get(key)))?;
            Some((Some(value), path.as_path()))
        });
        found.unwrap_or((None, &self.0[0].0))
    }
}
