//! Works out which files of a host differ from the wanted state. It changes nothing.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::directories::{self, Data, Directories, Directory};
use super::docker::Docker;
use super::files::{Content, Edit, digest};
use super::moving::{self, Move};
use super::paths::{
    INDEX_KEY, PACKAGED_PROGRAMS, PACKAGED_UNITS, PROGRAM_DIRECTORIES, PROXY_VARIABLES, SECRET,
    TMPFILES_PATHS, UNIT_DIRECTORY, below,
};
use super::request::{Request, Role};
use super::switch::Switch;
use super::systemd::SOCKET_UNIT;
use super::{proxy, settings};
use crate::containerd::mounts::{is_read_only, takes_programs};
use crate::containerd::{self, Document, Layout, Registries, Stage, Unsupported};

const TMPFILES: &str = include_str!("../../../../deploy/systemd/d7y.tmpfiles.conf");
/// Each unit's file name, daemon and text.
pub const UNITS: [(&str, &str, &str); 5] = [
    (SOCKET_UNIT, "d7y-snapshotter", include_str!("../../../../deploy/systemd/d7y-snapshotter.socket")),
    (
        "d7y-snapshotter.service",
        "d7y-snapshotter",
        include_str!("../../../../deploy/systemd/d7y-snapshotter.service"),
    ),
    ("d7y-peer.service", "d7y-peer", include_str!("../../../../deploy/systemd/d7y-peer.service")),
    (
        "d7y-scheduler.service",
        "d7y-scheduler",
        include_str!("../../../../deploy/systemd/d7y-scheduler.service"),
    ),
    ("d7y-manager.service", "d7y-manager", include_str!("../../../../deploy/systemd/d7y-manager.service")),
];

#[derive(Default)]
pub struct Plan {
    /// d7y's own files that must change.
    pub edits: Vec<Edit>,
    pub daemons: Vec<&'static str>,
    /// None if containerd is left alone.
    pub switch: Option<Switch>,
    /// The files of containerd and the kubelet that must change.
    pub runtime_edits: Vec<Edit>,
    /// The files of Docker that must change.
    pub docker_edits: Vec<Edit>,
    pub peer: d7y_peer::Config,
    pub snapshotter: d7y_snapshotter::Config,
    /// Set if the peer's store gets another directory.
    pub store_move: Option<Move>,
    /// Set if an earlier run was killed before it had deleted the old store.
    pub interrupted_move: Option<Move>,
    pub warnings: Vec<String>,
    root: PathBuf,
    programs: PathBuf,
}

impl Plan {
    /// `source` is the directory of the running program.
    pub fn new(request: &Request<'_>, root: &Path, source: &Path) -> Result<Self> {
        let uses_containerd = request.has(Role::Node) && !request.args.no_containerd;
        let layout = uses_containerd.then(|| Layout::detect(root)).transpose()?;
        layout.as_ref().map(Layout::require_writable).transpose()?;
        let programs = program_directory(root, source)?;
        let mut plan =
            Self { daemons: request.daemons(), root: root.to_owned(), programs, ..Self::default() };
        let configurations = plan.configurations(request, layout.as_ref())?;
        let proxy = layout.as_ref().and_then(|layout| proxy::edit(root, &layout.socket, &mut plan.warnings));
        let edits = [plan.programs(source), plan.units(), configurations, Vec::from_iter(proxy)];
        plan.edits = Edit::needed(edits.into_iter().flatten().collect())?;
        if let Some(layout) = layout {
            if request.args.docker {
                let missing = || Unsupported("this host has no docker.service; install Docker Engine".into());
                plan.docker_edits = Docker::find(root)?.ok_or_else(missing)?.select(&layout.socket)?;
            }
            let switch = Switch::new(layout, plan.snapshotter.clone(), root, plan.programs.join("d7y"));
            let switch = switch.with_flags(request.args);
            plan.runtime_edits = switch.edits(Stage::Selected, &mut plan.warnings)?;
            plan.switch = Some(switch);
        }
        Ok(plan)
    }

    /// A hash of the files that the daemon reads only at its start.
    pub fn fingerprint(&self, daemon: &str) -> Result<String> {
        let mut files = vec![self.programs.join(daemon), self.root.join(settings::path(daemon))];
        for (unit, _, _) in UNITS.iter().filter(|(_, of, _)| *of == daemon) {
            files.extend(
                [UNIT_DIRECTORY, PACKAGED_UNITS].map(|directory| self.root.join(directory).join(unit)),
            );
        }
        let drop_in = Data::of(daemon).map(|data| data.drop_in(&self.root, &self.root).path);
        files.extend(drop_in.filter(|file| file.exists()));
        if daemon != "d7y-snapshotter" {
            files.extend([SECRET, INDEX_KEY].map(|file| self.root.join(file)));
        }
        files.extend(
            Some(self.root.join(PROXY_VARIABLES)).filter(|file| daemon == "d7y-peer" && file.exists()),
        );
        let mut hasher = blake3::Hasher::new();
        for file in files {
            hasher.update(digest(&file)?.unwrap_or_else(|| blake3::hash(b"")).as_bytes());
        }
        Ok(hasher.finalize().to_string())
    }

    fn configurations(&mut self, request: &Request<'_>, layout: Option<&Layout>) -> Result<Vec<Edit>> {
        let (mut edits, mut record) = (Vec::new(), Directories::load(&self.root));
        let dump = |layout: &Layout| containerd::dump(&layout.program, layout.active_config());
        let effective = layout.map(dump).transpose()?;
        let host = layout.zip(effective.as_ref());
        let containerd_root = host.map(|(layout, effective)| below(&self.root, &layout.root_in(effective)));
        for daemon in self.daemons.clone() {
            let defaults = host.map(|(layout, effective)| host_defaults(daemon, layout, effective));
            let mut defaults = defaults.transpose()?.unwrap_or_else(|| json!({}));
            let Some(data) = Data::of(daemon) else {
                edits.extend(
                    settings::File::new(request, daemon, &self.root, &defaults)?.edits(&self.root, false),
                );
                continue;
            };
            let configured = settings::installed_directory(&self.root, data);
            let current = record.current(data, &self.root, configured.as_deref());
            let usual = current.as_ref().map(|current| current.path.clone());
            let stale = record
                .recorded(data)
                .map(|recorded| &recorded.path)
                .filter(|path| Some(*path) != usual.as_ref() && moving::has_data(&below(&self.root, path)));
            self.warnings.extend(
                stale.map(|path| {
                    format!("{} is no longer used and is kept; delete it manually", path.display())
                }),
            );
            let usual = usual.or_else(|| data.following(&self.root, containerd_root.as_ref()?));
            // A key that is there stays, so that the file does not change.
            if let Some(usual) = usual.filter(|usual| *usual != data.default_path() || configured.is_some()) {
                settings::overlay(&mut defaults, &settings::directory_setting(data, &usual));
            }
            let mut file = settings::File::new(request, daemon, &self.root, &defaults)?;
            let has_secret;
            let directory = if data == Data::Store {
                (self.peer, has_secret) = file.check(d7y_peer::DAEMON.name)?;
                self.store_move =
                    directories::move_to(data, &self.root, current, &self.peer.store.directory)?;
                self.interrupted_move = Move::interrupted(&self.root, &self.peer.store.directory)
                    .filter(|_| self.store_move.is_none());
                &self.peer.store.directory
            } else {
                (self.snapshotter, has_secret) = file.check(d7y_snapshotter::DAEMON.name)?;
                edits.extend(self.defer_move(request, layout, (current, &mut record), &mut file)?);
                &self.snapshotter.root_directory
            };
            record.set(data, &self.root, directory);
            edits.push(data.drop_in(&self.root, directory));
            edits.extend(file.edits(&self.root, has_secret));
        }
        if request.has(Role::Node) {
            // The next boot deletes the current root, if the snapshots move.
            self.keep_apart(&self.snapshotter.root_directory.clone())?;
            record.snapshots_after_boot.iter().try_for_each(|next| self.keep_apart(next))?;
        }
        edits.push(record.edit(&self.root)?);
        Ok(edits)
    }

    /// Ensures that deleting one daemon's directory never deletes the other's data.
    fn keep_apart(&mut self, snapshots: &Path) -> Result<()> {
        let (store, root) = (&self.peer.store.directory, below(&self.root, snapshots));
        ensure!(
            !moving::overlap(&below(&self.root, store), &root),
            "store.directory and rootDirectory must be separate directories, but {} overlaps {}",
            store.display(),
            snapshots.display()
        );
        ensure!(
            !self.store_move.as_ref().is_some_and(|step| step.deletes(&root)),
            "cannot move the store, because its old directory contains rootDirectory {}",
            snapshots.display()
        );
        self.interrupted_move.take_if(|step| step.deletes(&root));
        Ok(())
    }

    /// Keeps the snapshotter on its current root, and leaves the move to another one for the next boot.
    fn defer_move(
        &mut self,
        request: &Request<'_>,
        layout: Option<&Layout>,
        (current, record): (Option<Directory>, &mut Directories),
        file: &mut settings::File,
    ) -> Result<[Edit; 2]> {
        let from = current.as_ref().map(|current| current.path.clone());
        let asked = self.snapshotter.root_directory.clone();
        // The installed file names the current root until the move, so only new settings cancel that.
        let is_unchanged = request.args.snapshotter_config.is_none() && from.as_ref() == Some(&asked);
        let to = record.snapshots_after_boot.take().filter(|_| is_unchanged).unwrap_or(asked);
        let step = directories::move_to(Data::Snapshots, &self.root, current, &to)?;
        if let Some((step, from)) = step.zip(from) {
            self.warnings
                .push(format!("reboot this host to {step}; running containers write to that directory"));
            file.set_directory(Data::Snapshots, &from)?;
            (self.snapshotter.root_directory, record.snapshots_after_boot) = (from, Some(to));
        }
        let paths = record.snapshots_after_boot.as_deref().map(|to| [&*self.snapshotter.root_directory, to]);
        let before = layout.map_or("containerd", |layout| &layout.unit);
        Ok(moving::unit_edits(&self.root, &self.programs.join("d7y"), before, paths))
    }

    fn programs(&self, source: &Path) -> Vec<Edit> {
        let mut edits = Vec::new();
        for name in ["d7y"].iter().chain(&self.daemons) {
            let edit = Edit::new(self.programs.join(name), Content::Program(source.join(name)));
            edits.push(if *name == "d7y" { edit } else { edit.read_by(name) });
            // Copies from before the package was installed would come first in PATH.
            let earlier = self.root.join(PROGRAM_DIRECTORIES[0]).join(name);
            if self.is_packaged()
                && fs::canonicalize(&earlier).ok() != fs::canonicalize(source.join(name)).ok()
            {
                edits.push(Edit::new(earlier, Content::Absent));
            }
        }
        edits
    }

    fn units(&self) -> Vec<Edit> {
        let mut edits = Vec::new();
        let ours = |path: &Path| format!("{}\n", path.display());
        for (unit, daemon, shipped) in
            UNITS.into_iter().filter(|(_, daemon, _)| self.daemons.contains(daemon))
        {
            let text = shipped
                .replace("/usr/local/bin", &self.programs.to_string_lossy())
                .replace("/run/d7y/snapshotter.sock\n", &ours(&self.snapshotter.socket))
                .replace("/run/d7y/images.sock\n", &ours(&self.snapshotter.image_service()));
            let is_packaged = self.is_packaged() && self.root.join(PACKAGED_UNITS).join(unit).exists();
            let path = self.root.join(UNIT_DIRECTORY).join(unit);
            // A unit there that does not start /usr/local/bin is the user's own.
            let is_stale = || {
                fs::read_to_string(&path)
                    .is_ok_and(|there| there == shipped || there.contains("/usr/local/bin/d7y"))
            };
            if !is_packaged || (unit == SOCKET_UNIT && text != shipped) {
                edits.push(Edit::new(path, Content::Text(text)).read_by(daemon));
            } else if is_stale() {
                edits.push(Edit::new(path, Content::Absent).read_by(daemon));
            }
        }
        let [usual, other] = TMPFILES_PATHS.map(|path| self.root.join(path));
        if self.daemons.contains(&"d7y-peer") && !(self.is_packaged() && usual.exists()) {
            let path = if self.is_packaged() || is_read_only(&usual) { other } else { usual };
            edits.push(Edit::new(path, Content::Text(TMPFILES.into())));
        }
        edits
    }

    fn is_packaged(&self) -> bool {
        self.programs == self.root.join(PACKAGED_PROGRAMS)
    }
}

/// Where the programs run from.
pub fn program_directory(root: &Path, source: &Path) -> Result<PathBuf, Unsupported> {
    if source == root.join(PACKAGED_PROGRAMS) {
        return Ok(source.to_owned());
    }
    let [usual, other, of_gke] = PROGRAM_DIRECTORIES.map(|directory| root.join(directory));
    let mut candidates = [usual, other].into_iter().chain(of_gke.exists().then_some(of_gke));
    candidates.find(|directory| takes_programs(directory)).ok_or_else(|| {
        Unsupported(
            "/usr/local/bin and /opt are read-only or forbid running programs; \
             install d7y's package in the host's image, or use d7y as a registry mirror here"
                .into(),
        )
    })
}

/// The settings that must follow this host's containerd.
fn host_defaults(daemon: &str, layout: &Layout, effective: &Document) -> Result<serde_json::Value> {
    if daemon == "d7y-snapshotter"
        && Some(&layout.socket) != d7y_snapshotter::Config::default().containerd.socket.as_ref()
    {
        return Ok(json!({"containerd": {"socket": layout.socket}}));
    }
    if daemon == "d7y-peer" {
        let theirs = Registries::of_user(effective).directories;
        let ours: Vec<_> =
            std::env::split_paths(&d7y_peer::Config::default().origin.certs_directory).collect();
        if theirs.iter().any(|directory| !ours.iter().any(|ours| ours == directory)) {
            let theirs = std::env::join_paths(theirs).context("containerd's config_path is not usable")?;
            return Ok(json!({"origin": {"certsDirectory": theirs.to_string_lossy()}}));
        }
    }
    Ok(json!({}))
}
