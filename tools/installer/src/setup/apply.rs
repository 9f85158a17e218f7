//! Carries out a [`Plan`], and restores the previous state when a step fails.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use super::directories::{self, Data};
use super::docker;
use super::files::{Content, Edit, Journal, count_overlays, unmount_below};
use super::markers::Markers;
use super::moving::Move;
use super::plan::Plan;
use super::report::{Report, progress};
use super::secret;
use super::state::State;
use super::switch::Switch;
use super::systemd::{self, SOCKET_UNIT, systemctl};
use crate::containerd::Stage;
use crate::installed::{UNINSTALL_UNIT, uninstall_unit};

/// Reports what [`apply`] would do.
pub fn predict(plan: &Plan, secret: Option<&secret::Step>, report: &mut Report) -> Result<()> {
    secret.into_iter().for_each(|step| report.change(step));
    plan.store_move.iter().chain(&plan.interrupted_move).for_each(|step| report.change(step));
    plan.edits.iter().for_each(|edit| report.change(edit));
    for daemon in &plan.daemons {
        let is_edited = plan.edits.iter().any(|edit| edit.service.as_deref() == Some(*daemon));
        if is_edited || (secret.is_some() && *daemon != "d7y-snapshotter") || is_outdated(plan, daemon)? {
            report.restart(daemon);
        }
    }
    for unit in units(plan).into_iter().filter(|unit| plan.edits.is_empty() && !systemd::is_enabled(unit)) {
        report.change(format_args!("enable {unit}"));
    }
    if let Some(switch) = &plan.switch {
        switch.predict(Stage::Selected, &plan.runtime_edits, report)?;
        docker::predict(&plan.docker_edits, report);
    }
    Ok(())
}

pub fn apply(plan: &Plan, secret: Option<&secret::Step>, report: &mut Report) -> Result<()> {
    secret::set_permissions()?;
    if let Some(step) = secret {
        step.take()?;
        report.change(step);
    }
    let (before, mut journal) = (Before::note(plan)?, Journal::default());
    let done = start_daemons(plan, &mut journal, report).and_then(|()| match &plan.switch {
        Some(switch) => {
            switch.keep_images_and_take(Stage::Selected, &plan.runtime_edits, &mut journal, report)?;
            docker::apply(&plan.docker_edits, &mut journal, report)
        }
        None => Ok(()),
    });
    if let Err(error) = &done {
        progress(format_args!("Restoring the previous state, because: {error:#}"));
        match before.restore(plan, &mut journal, &report.restarted()) {
            Ok(()) => report.rolled_back = true,
            Err(error) => report.warn(format_args!("the previous state was not fully restored: {error:#}")),
        }
    }
    done?;
    plan.interrupted_move.iter().for_each(|step| report.change(step));
    plan.store_move.iter().chain(&plan.interrupted_move).for_each(|step| step.finish(report));
    let pending = Edit::new(uninstall_unit(), Content::Absent);
    if pending.path.exists() {
        report.change("cancel the pending uninstall");
        systemd::shut_down(&[UNINSTALL_UNIT])?;
        journal.apply(&pending)?;
        systemctl(&["daemon-reload"])?;
    }
    Ok(())
}

fn is_outdated(plan: &Plan, daemon: &str) -> Result<bool> {
    Ok(!systemd::is_active(daemon)
        || State::load().started_with.get(daemon) != Some(&plan.fingerprint(daemon)?))
}

fn units(plan: &Plan) -> Vec<&'static str> {
    let socket = plan.daemons.contains(&"d7y-snapshotter").then_some(SOCKET_UNIT);
    socket.into_iter().chain(plan.daemons.iter().rev().copied()).collect()
}

fn start_daemons(plan: &Plan, journal: &mut Journal, report: &mut Report) -> Result<()> {
    if let Some(step) = &plan.store_move {
        report.change(step);
        report.moves_store = true;
        step.copy(|| {
            // A rollback starts the services that the report lists.
            report.restart("d7y-peer");
            systemctl(&["stop", "d7y-peer"]).or_else(|error| match systemd::is_active("d7y-peer") {
                true => Err(error),
                false => Ok(()),
            })
        })?;
    }
    journal.apply_all(&plan.edits, report)?;
    let mut outdated = Vec::new();
    for daemon in &plan.daemons {
        outdated.extend(is_outdated(plan, daemon)?.then_some(*daemon));
    }
    if !outdated.is_empty() || !plan.edits.is_empty() {
        systemctl(&["daemon-reload"])?;
    }
    if outdated.contains(&"d7y-peer") {
        systemd::run("systemd-tmpfiles", &["--create", "d7y.conf"])?;
        // The unit would report a directory that cannot be created only in its journal.
        let store = &plan.peer.store.directory;
        let parent = store.parent().map_or(Ok(()), std::fs::create_dir_all);
        parent
            .and_then(|()| DirBuilder::new().recursive(true).mode(0o700).create(store))
            .with_context(|| format!("cannot create {}", store.display()))?;
    }
    let mut disabled = units(plan);
    disabled.retain(|unit| !plan.edits.is_empty() || !systemd::is_enabled(unit));
    if !disabled.is_empty() {
        // Each call makes systemd reload all of its units.
        systemctl(&[&["enable", "--force"][..], &disabled].concat())?;
    }
    // One at a time: the peer holds the FUSE descriptor while the snapshotter restarts, and the other way round.
    for daemon in outdated {
        // systemd does not start a socket while its service runs, but does so within the service's restart.
        if daemon == "d7y-snapshotter" && plan.edits.iter().any(|edit| edit.path.ends_with(SOCKET_UNIT)) {
            systemctl(&["stop", SOCKET_UNIT])?;
        }
        report.restart(daemon);
        systemd::restart(daemon)?;
        let mut state = State::load();
        state.started_with.insert(daemon.to_owned(), plan.fingerprint(daemon)?);
        state.save(journal)?;
    }
    Ok(())
}

/// What a rollback needs beyond the files.
struct Before {
    /// Units that were neither enabled nor running.
    new_units: Vec<&'static str>,
    /// Directories and links that the daemons will create.
    new_paths: Vec<PathBuf>,
    had_plugin: bool,
    markers: Markers,
}

impl Before {
    fn note(plan: &Plan) -> Result<Self> {
        let mut new_units = units(plan);
        new_units.retain(|unit| !systemd::is_enabled(unit) && !systemd::is_active(unit));
        let mut new_paths = vec![plan.peer.store.directory.clone(), plan.snapshotter.root_directory.clone()];
        new_paths.extend([plan.snapshotter.run_directory.clone(), Data::Store.default_path()]);
        new_paths.extend(plan.switch.as_ref().map(Switch::image_fs_link).transpose()?.flatten());
        new_paths.retain(|path| !path.exists() && !path.is_symlink());
        let had_plugin = plan.switch.as_ref().map(Switch::has_plugin).transpose()?.unwrap_or_default();
        Ok(Self { new_units, new_paths, had_plugin, markers: Markers::read(plan) })
    }

    fn restore(&self, plan: &Plan, journal: &mut Journal, restarted: &[String]) -> Result<()> {
        let switched = plan.switch.as_ref().filter(|switch| restarted.contains(&switch.layout.unit));
        let root = &plan.snapshotter.root_directory;
        // Containers keep running while containerd is down.
        if let Some(switch) = switched.filter(|_| !self.had_plugin)
            && (systemd::is_active(&switch.layout.unit) || count_overlays(root)? > 0)
        {
            leave(switch, root)?;
        }
        let kept = self.markers.keep_raised(plan, journal);
        let mut to_stop = self.new_units.clone();
        if kept.contains(&"d7y-snapshotter") && !to_stop.contains(&"d7y-snapshotter") {
            to_stop.retain(|unit| *unit != SOCKET_UNIT);
        }
        systemd::shut_down(&to_stop)?;
        let mut outcome = journal.roll_back().and(systemctl(&["daemon-reload"]));
        let undone = plan.store_move.as_ref().filter(|_| !kept.contains(&"d7y-peer"));
        outcome = outcome.and(undone.map_or(Ok(()), |step| step.keep_original(Data::Store)));
        let is_restored = |service: &str| !self.new_units.contains(&service) && !kept.contains(&service);
        for service in restarted.iter().filter(|service| is_restored(service.as_str())) {
            // A unit that has failed several times in a row refuses to start.
            let _ = systemctl(&["reset-failed", service]);
            outcome = outcome.and(systemd::restart(service));
        }
        if self.new_units.contains(&"d7y-peer") {
            for path in &self.new_paths {
                outcome = outcome.and(unmount_below(path).and_then(|()| directories::remove(path)));
            }
        }
        outcome = outcome.and(undone.map_or(Ok(()), Move::discard));
        outcome.and(switched.map_or(Ok(()), Switch::repair))?;
        ensure!(
            kept.is_empty(),
            "the new version of {} stays, because the earlier one cannot open the upgraded data; fix the cause and run d7y setup again",
            kept.join(" and ")
        );
        Ok(())
    }
}

/// The kubelet may have started pods on d7y since containerd's restart. Their daemons must not be removed.
fn leave(switch: &Switch, root: &Path) -> Result<()> {
    let draining = switch.edits(Stage::Draining, &mut Vec::new()).and_then(|edits| {
        switch.take(Stage::Draining, &edits, &mut Journal::default(), &mut Report::new(false))
    });
    // The step that failed the setup may fail here again, which must not stop the rollback.
    if let Err(error) = draining {
        progress(format_args!("warning: {error:#}"));
    }
    let count = switch.containers_in_use().map(|names| names.len()).or_else(|_| count_overlays(root))?;
    ensure!(
        count == 0,
        "{count} containers started on d7y during the failed setup; new pods do not use it; run d7y uninstall"
    );
    if let Err(error) = switch.purge() {
        progress(format_args!("warning: {error:#}"));
    }
    Ok(())
}
