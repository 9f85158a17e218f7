//! `d7y uninstall`: switches new pods back at once, and removes d7y when no container needs it any more.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use d7y_command::output::Output;
use d7y_snapshotter::volumes::Records;

use super::directories::{self, Data, Directories};
use super::docker::{self, Docker};
use super::files::{Content, Edit, Journal, count_overlays, remove_tree, unmount_below};
use super::paths::{PACKAGED_PROGRAMS, PROGRAM_DIRECTORIES, PROXY_VARIABLES, TMPFILES_PATHS, UNIT_DIRECTORY};
use super::plan::{self, UNITS};
use super::report::{Outcome, Report, progress};
use super::request::{LOCALHOST, host};
use super::switch::Switch;
use super::systemd::{self, systemctl};
use super::{moving, state, volatile};
use crate::containerd::{Layout, Record, Stage, kubelet_reference};
use crate::doctor::settings::Settings;
use crate::installed::{UNINSTALL_UNIT, uninstall_unit};

const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// How many pods and containers a message names.
const MAX_NAMED: usize = 10;
const DIRECTORIES: [&str; 5] = ["/run/d7y", "/var/lib/private/d7y", "/var/lib/d7y", "/etc/d7y", "/opt/d7y"];

#[derive(clap::Args, Debug)]
#[command(after_help = "Example:\n  d7y uninstall --dry-run")]
pub struct Args {
    /// Confirm that the manager's database and the cluster's secret are deleted. Not needed after a plain `d7y setup` of one machine
    #[arg(long)]
    delete_cluster: bool,
    /// Print what would change, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Output::Text)]
    output: Output,
    /// Wait for the last container, as d7y-uninstall.service does
    #[arg(long, hide = true, conflicts_with = "dry_run")]
    finish: bool,
}

pub fn run(args: &Args) -> Result<ExitCode> {
    let mut report = Report::new(args.dry_run);
    let done = if args.finish { finish(&mut report) } else { begin(args, &mut report) };
    report.finish(done, args.output)
}

fn begin(args: &Args, report: &mut Report) -> Result<()> {
    let _lock = (!args.dry_run).then(state::lock).transpose()?;
    if !args.dry_run {
        volatile::restore(Path::new("/"))?;
    }
    let host = Host::find()?;
    ensure!(
        args.delete_cluster || !host.manages_others(),
        "this host runs the cluster's manager; uninstall the other hosts first, then add --delete-cluster"
    );
    if let Some(switch) = &host.switch {
        report.distribution.clone_from(&switch.layout.distribution);
        let mut edits = host.own_program()?;
        edits.extend(switch.edits(Stage::Draining, &mut Vec::new())?);
        if args.dry_run {
            switch.predict(Stage::Draining, &edits, report)?;
        } else {
            drain(switch, &edits, report)?;
        }
    }
    if !args.dry_run {
        volatile::forget(Path::new("/"))?;
    }
    let users = host.users()?;
    let named = summary(&users);
    // A dry run has not removed the setting that d7y manages.
    let obstacle = host.kubelet_obstacle().filter(|_| !(args.dry_run && host.manages_kubelet()));
    obstacle.iter().for_each(|obstacle| report.warn(obstacle));
    let is_unused = users.is_empty() && obstacle.is_none();
    if args.dry_run {
        report.outcome = if is_unused { Outcome::Removed } else { Outcome::Draining };
        docker::predict(&host.docker_edits()?, report);
        host.files().iter().for_each(|edit| report.change(edit));
        host.directories().iter().for_each(|path| report.change(format_args!("remove {}", path.display())));
        host.name_kept(report);
        report.message = format!("Nothing was changed (--dry-run). Using d7y: {named}.");
        return Ok(());
    }
    if is_unused {
        return host.remove(report);
    }
    host.schedule(report)?;
    host.name_kept(report);
    report.outcome = Outcome::Draining;
    if obstacle.is_some() {
        report.message = format!(
            "d7y stays installed, because the kubelet still uses its image service. Still using d7y: {named}. \
             {UNINSTALL_UNIT} removes d7y when neither the kubelet nor a container needs it."
        );
        return Ok(());
    }
    report.message = format!(
        "New pods no longer use d7y. Its daemons and data stay for: {named}. {UNINSTALL_UNIT} removes d7y when those are gone."
    );
    Ok(())
}

fn drain(switch: &Switch, edits: &[Edit], report: &mut Report) -> Result<()> {
    let mut journal = Journal::default();
    let done = switch.keep_images_and_take(Stage::Draining, edits, &mut journal, report);
    if done.is_err() {
        let restored = journal.roll_back().and_then(|()| systemctl(&["daemon-reload"]));
        let restored =
            restored.and_then(|()| report.restarted().iter().try_for_each(|unit| systemd::restart(unit)));
        match restored.and_then(|()| switch.repair()) {
            Ok(()) => report.rolled_back = true,
            Err(error) => report.warn(format_args!("the previous state was not fully restored: {error:#}")),
        }
    }
    done
}

/// systemd runs this again after a failure.
fn finish(report: &mut Report) -> Result<()> {
    let (mut last_users, mut last_obstacle) = (Vec::new(), None);
    loop {
        let lock = state::lock()?;
        let is_selected = Record::load(Path::new("/"))?.is_some_and(|record| record.stage == Stage::Selected);
        if is_selected || !uninstall_unit().exists() {
            report.message = "The uninstall was cancelled by d7y setup.".into();
            return Ok(());
        }
        let host = Host::find()?;
        let (users, obstacle) = (host.users()?, host.kubelet_obstacle());
        if users.is_empty() && obstacle.is_none() {
            return host.remove(report);
        }
        if obstacle != last_obstacle {
            obstacle.iter().for_each(progress);
        }
        last_obstacle = obstacle;
        if users != last_users {
            progress(format_args!("Still using d7y: {}", summary(&users)));
        }
        last_users = users;
        drop(lock);
        std::thread::sleep(POLL_INTERVAL);
    }
}

struct Host {
    settings: Settings,
    /// None if containerd does not know d7y.
    switch: Option<Switch>,
    docker: Option<Docker>,
    programs: PathBuf,
    data: Directories,
}

impl Host {
    fn find() -> Result<Self> {
        let root = Path::new("/");
        let (settings, _) =
            Settings::load(Path::new("/etc/d7y/peer.yaml"), Path::new("/etc/d7y/snapshotter.yaml"));
        let own = std::env::current_exe().context("cannot find the path of d7y")?;
        let source = own.parent().unwrap_or(root);
        let programs = plan::program_directory(root, source).unwrap_or_else(|_| source.to_owned());
        let switch = |layout| Switch::new(layout, settings.snapshotter.clone(), root, programs.join("d7y"));
        let switch = match (Record::load(root)?, Layout::detect(root)) {
            (Some(record), _) => Some(switch(record.layout)),
            // Earlier releases of setup kept no record.
            (None, Ok(layout)) => {
                let switch = switch(layout);
                switch.has_plugin()?.then_some(switch)
            }
            (None, Err(_)) => None,
        };
        // A Docker that cannot read its own file does not use d7y.
        let docker = Docker::find(root).unwrap_or_default();
        Ok(Self { settings, switch, docker, programs, data: Directories::load(root) })
    }

    fn docker_edits(&self) -> Result<Vec<Edit>> {
        self.docker.as_ref().map_or(Ok(Vec::new()), Docker::deselect)
    }

    fn manages_others(&self) -> bool {
        Path::new("/etc/d7y/manager.yaml").exists() && host(&self.settings.peer.manager.address) != LOCALHOST
    }

    fn manages_kubelet(&self) -> bool {
        let kubelet = self.switch.as_ref().and_then(|switch| switch.layout.kubelet.as_ref());
        kubelet.is_some_and(|kubelet| kubelet.file().is_ok())
    }

    /// A kubelet whose image service is gone starts no pod, so d7y must stay while a setting made by hand names it.
    fn kubelet_obstacle(&self) -> Option<String> {
        let socket = self.settings.snapshotter.image_service();
        let place = kubelet_reference(Path::new("/"), &socket)?;
        Some(format!(
            "cannot uninstall yet: the kubelet cannot start pods without {}, which is set in {place}; \
             remove that setting (on k0s, from the worker profile) and restart the kubelet",
            socket.display()
        ))
    }

    /// The pods and containers that need d7y. Mounts count too, for clients that d7y's setup did not configure.
    fn users(&self) -> Result<Vec<String>> {
        let mut users = self.switch.as_ref().map(Switch::containers_in_use).transpose()?.unwrap_or_default();
        users.extend(self.docker.as_ref().map(Docker::users).transpose()?.unwrap_or_default());
        let snapshotter = &self.settings.snapshotter;
        let with_volumes =
            Records::new(&snapshotter.run_directory).pods(&snapshotter.volumes.kubelet_directories);
        users.extend(with_volumes.iter().map(|pod| format!("the model volume of pod {pod}")));
        let configured = &self.settings.snapshotter.root_directory;
        let current = self.data.current(Data::Snapshots, Path::new("/"), Some(configured));
        let overlays = count_overlays(current.as_ref().map_or(configured, |current| &current.path))?;
        if users.is_empty() && overlays > 0 {
            users.push(format!("{overlays} overlay mount(s)"));
        }
        Ok(users)
    }

    /// The installed `d7y` may be too old to finish the uninstall.
    fn own_program(&self) -> Result<Vec<Edit>> {
        Edit::needed(vec![Edit::new(self.programs.join("d7y"), Content::Program(std::env::current_exe()?))])
    }

    fn schedule(&self, report: &mut Report) -> Result<()> {
        let after = self.switch.as_ref().map_or("containerd", |switch| &switch.layout.unit);
        let kubelet = self.switch.as_ref().map_or("kubelet", |switch| &switch.layout.kubelet_unit);
        let text = format!(
            "[Unit]\nDescription=Removes d7y when its last container is gone\nAfter={after}.service {kubelet}.service\nStartLimitIntervalSec=0\n\n\
             [Service]\nExecStart={}/d7y uninstall --finish\nRestart=on-failure\nRestartSec=10\n\n\
             [Install]\nWantedBy=multi-user.target\n",
            self.programs.display()
        );
        let mut edits = self.own_program()?;
        edits.extend(Edit::needed(vec![Edit::new(uninstall_unit(), Content::Text(text))])?);
        Journal::default().apply_all(&edits, report)?;
        systemctl(&["daemon-reload"])?;
        systemctl(&["enable", "--now", UNINSTALL_UNIT])
    }

    fn remove(&self, report: &mut Report) -> Result<()> {
        let mut journal = Journal::default();
        docker::apply(&self.docker_edits()?, &mut journal, report)?;
        if let Some(switch) = &self.switch {
            if switch.has_plugin()? {
                switch.purge()?.iter().for_each(|line| report.change(line));
            }
            switch.take(
                Stage::Removed,
                &switch.edits(Stage::Removed, &mut Vec::new())?,
                &mut journal,
                report,
            )?;
            switch.image_fs_link()?.map_or(Ok(()), |link| remove_tree(&link))?;
        }
        if systemd::is_running() {
            systemd::shut_down(&UNITS.map(|(unit, _, _)| unit))?;
            // It exists only while the snapshotter does not start.
            let _ = systemctl(&["stop", d7y_snapshotter::volumes::STAND_IN_UNIT]);
        }
        // A store in a custom path is kept. A later peer on it must not report the snapshotter as down.
        let _ = std::fs::remove_file(d7y_peer::snapshotter_marker(&self.settings.peer));
        self.name_kept(report);
        unmount_below(&self.settings.snapshotter.run_directory.join("v"))?;
        unmount_below(&self.settings.snapshotter.run_directory.join("m"))?;
        unmount_below(&self.settings.snapshotter.run_directory.join("fuse"))?;
        unmount_below(Path::new("/run/d7y"))?;
        let removed = self.directories();
        for directory in self.data_directories().into_iter().filter(|data| is_in(data, &removed)) {
            directories::unmount_nested(directory)?;
        }
        for directory in removed {
            report.change(format_args!("remove {}", directory.display()));
            directories::remove(&directory)?;
        }
        if uninstall_unit().exists() {
            systemctl(&["disable", UNINSTALL_UNIT])?;
        }
        journal.apply_all(&self.files(), report)?;
        if systemd::is_running() {
            // After a failure, the limits of the empty slice stay until the next boot.
            let _ = systemctl(&["revert", "--no-reload", d7y_snapshotter::volumes::SLICE]);
            systemctl(&["daemon-reload"])?;
        }
        report.outcome = Outcome::Removed;
        report.message = match self.is_packaged() {
            true => {
                "d7y is removed from this host, except for its package, which can now be uninstalled.".into()
            }
            false => "d7y is removed from this host.".into(),
        };
        Ok(())
    }

    /// The directories that exist and hold only d7y's files. The record of the first two is in a later one.
    fn directories(&self) -> Vec<PathBuf> {
        let recorded = Data::ALL.into_iter().filter_map(|data| self.data.recorded(data));
        let own = recorded.filter(|directory| directory.is_own).map(|directory| directory.path.clone());
        own.chain(DIRECTORIES.map(PathBuf::from)).filter(|directory| directory.exists()).collect()
    }

    /// The recorded and the configured ones.
    fn data_directories(&self) -> BTreeSet<&PathBuf> {
        let Settings { peer, snapshotter, .. } = &self.settings;
        let recorded = Data::ALL.into_iter().filter_map(|data| Some(&self.data.recorded(data)?.path));
        recorded.chain([&peer.store.directory, &snapshotter.root_directory]).collect()
    }

    /// The units and programs that exist and belong to no package.
    fn files(&self) -> Vec<Edit> {
        let root = Path::new("/");
        let units = UNITS.iter().map(|(unit, _, _)| *unit).chain([UNINSTALL_UNIT]);
        let mut paths: Vec<_> = units.map(|unit| root.join(UNIT_DIRECTORY).join(unit)).collect();
        paths.extend(Data::ALL.map(|data| data.drop_in(root, root).path));
        paths.extend(moving::unit_edits(root, root, "", None).map(|edit| edit.path));
        paths.extend(TMPFILES_PATHS.iter().skip(usize::from(self.is_packaged())).map(|path| root.join(path)));
        paths.push(root.join(PROXY_VARIABLES));
        for directory in PROGRAM_DIRECTORIES {
            let names = UNITS[1..].iter().map(|(_, daemon, _)| *daemon).chain(["d7y"]);
            paths.extend(names.map(|name| root.join(directory).join(name)));
        }
        paths.into_iter().filter(|path| path.exists()).map(|path| Edit::new(path, Content::Absent)).collect()
    }

    fn is_packaged(&self) -> bool {
        Path::new("/").join(PACKAGED_PROGRAMS).join("d7y").exists()
    }

    /// Names what the uninstall never removes.
    fn name_kept(&self, report: &mut Report) {
        let removed = self.directories();
        for directory in self.data_directories() {
            if directory.exists() && !is_in(directory, &removed) {
                report.warn(format_args!(
                    "{} is a custom path that may hold other files, and is kept; delete it manually",
                    directory.display()
                ));
            }
        }
        for overrides in UNITS.map(|(unit, _, _)| format!("/{UNIT_DIRECTORY}/{unit}.d")) {
            let mut entries = std::fs::read_dir(&overrides).into_iter().flatten().flatten();
            if entries.any(|entry| entry.file_name() != "d7y.conf") {
                report.warn(format_args!("{overrides} holds your own overrides and is kept"));
            }
        }
        if self.docker.as_ref().is_some_and(Docker::uses_d7y) {
            report.warn(
                "Docker keeps using d7y until it has no container. The images that it pulled meanwhile are kept in containerd, \
                 where Docker's classic store does not show them; list them with: ctr -n moby images ls",
            );
        }
        let has_remote_manager =
            self.settings.peer.manager.is_set() && !Path::new("/etc/d7y/manager.yaml").exists();
        // The chart's nodes are revoked by deleting their Node, and `helm uninstall` removes the manager too.
        if has_remote_manager && !state::State::load().is_from_chart {
            report
                .next
                .push("Next, on the manager's host, free this host's name: d7y cluster revoke NAME".into());
        }
    }
}

fn is_in(path: &Path, directories: &[PathBuf]) -> bool {
    let real = |path: &Path| std::fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    directories.iter().any(|directory| !directory.is_symlink() && real(path).starts_with(real(directory)))
}

fn summary(names: &[String]) -> String {
    match names.len() {
        0 => "no container".into(),
        1..=MAX_NAMED => names.join(", "),
        count => format!("{} and {} more", names[..MAX_NAMED].join(", "), count - MAX_NAMED),
    }
}
