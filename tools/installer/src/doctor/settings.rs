use std::path::{Path, PathBuf};

use d7y_chassis::config::{self, DaemonArgs};
use d7y_chassis::{DaemonConfig, DaemonName};
use d7y_peer::Role;

use super::args::DEFAULT_SNAPSHOTTER;
use super::check::{Check, Fix};

/// What the daemons of this node are told, and in which files.
pub struct Settings {
    pub peer: d7y_peer::Config,
    pub peer_file: PathBuf,
    pub snapshotter: d7y_snapshotter::Config,
    pub snapshotter_file: PathBuf,
}

impl Settings {
    /// Faulty configurations are replaced by the defaults, so that the other checks still say something.
    pub fn load(peer: &Path, snapshotter: &Path) -> (Self, Vec<Check>) {
        let mut checks = Vec::new();
        let mut settings = Self {
            peer: load("config.peer", d7y_peer::DAEMON.name, peer, &mut checks),
            peer_file: peer.to_owned(),
            snapshotter: d7y_snapshotter::Config::default(),
            snapshotter_file: snapshotter.to_owned(),
        };
        if settings.mounts() {
            let name = d7y_snapshotter::DAEMON.name;
            settings.snapshotter = load("config.snapshotter", name, snapshotter, &mut checks);
        }
        (settings, checks)
    }

    /// The same for a command that cannot go on with a faulty file.
    pub fn sound(peer: &Path, snapshotter: &Path) -> anyhow::Result<Self> {
        let (settings, checks) = Self::load(peer, snapshotter);
        match checks.iter().find(|check| check.fix.is_some()) {
            Some(check) => anyhow::bail!("{}", check.detail),
            None => Ok(settings),
        }
    }

    /// Whether containers are to start here: a seed has neither snapshotter nor containerd.
    pub fn mounts(&self) -> bool {
        self.peer.role == Role::Node
    }

    /// A key of the peer's that takes a restart.
    pub fn set_peer(&self, line: impl Into<String>) -> Fix {
        Fix::set(line.into(), &self.peer_file, "systemctl restart d7y-peer")
    }

    pub fn set_snapshotter(&self, line: impl Into<String>) -> Fix {
        Fix::set(line.into(), &self.snapshotter_file, "systemctl restart d7y-snapshotter")
    }
}

/// The snapshotter's; the default one where the file is not there or faulty.
pub fn snapshotter_in(file: &Path) -> d7y_snapshotter::Config {
    load("config.snapshotter", d7y_snapshotter::DAEMON.name, file, &mut Vec::new())
}

/// The installed snapshotter's configuration, or the defaults.
pub fn snapshotter() -> d7y_snapshotter::Config {
    snapshotter_in(Path::new(DEFAULT_SNAPSHOTTER))
}

/// Whether this user lacks the right to read the file.
pub fn is_forbidden(path: &Path) -> bool {
    std::fs::File::open(path).is_err_and(|error| error.kind() == std::io::ErrorKind::PermissionDenied)
}

fn load<C: DaemonConfig>(check: &'static str, name: DaemonName, path: &Path, checks: &mut Vec<Check>) -> C {
    let shown = path.display();
    let there = path.exists();
    let args = DaemonArgs { config: there.then(|| path.to_owned()), ..DaemonArgs::default() };
    match config::load::<C>(name, &args) {
        Ok(loaded) => {
            let detail = if there {
                format!("{shown} is valid")
            } else {
                format!(
                    "{shown} does not exist, so the defaults apply; the systemd unit needs the file ({{}} is enough)"
                )
            };
            checks.push(Check::ok(check, detail));
            loaded.config
        }
        Err(error) => {
            let name = name.as_str();
            let fix = match is_forbidden(path) {
                true => Fix::sudo(),
                false => Fix::run(format!("sudoedit {shown} && {name} --config {shown} --check-config")),
            };
            checks.push(Check::failed(check, format!("{error:#}"), fix));
            C::default()
        }
    }
}
