//! Moves containerd and the kubelet to another [`Stage`] under running pods.
//!
//! The order matters. The images are copied to the new snapshotter while pods still start on the old one. containerd
//! restarts, and a trial sandbox starts. The kubelet restarts next, so that its pull secrets reach the peer. Only then are the other
//! stranded images removed, which a rollback cannot undo.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result, ensure};
use d7y_snapshotter::BlobLinks;

use super::files::{Content, Edit, Journal};
use super::paths::UNIT_DIRECTORY;
use super::report::Report;
use super::request::Args;
use super::state::State;
use super::systemd::{self, SOCKET_UNIT};
use crate::containerd::links::Link;
use crate::containerd::repair::Keep;
use crate::containerd::{
    self, Api, CriSettings, Document, DropIn, Installation, Layout, NAME, PROXY, RECORD, Record, Stage,
    Stanza, Version, cri, purge, repair,
};
use crate::doctor;

/// Its directory below containerd's root.
const CONTENT_STORE: &str = "io.containerd.content.v1.content";

pub struct Switch {
    pub layout: Layout,
    snapshotter: d7y_snapshotter::Config,
    root: PathBuf,
    /// The installed `d7y`.
    program: PathBuf,
    keep: Keep,
    keeps_kubelet: bool,
    is_standalone: bool,
}

/// `d7y restore-config`, which runs before each start of containerd and the kubelet. EKS, GKE, AKS and kubeadm rewrite their files.
pub fn restore() -> Result<ExitCode> {
    let root = Path::new("/");
    if let Some(Record { stage, layout }) = Record::load(root)? {
        let switch = Switch::new(layout, doctor::settings::snapshotter(), root, std::env::current_exe()?);
        for edit in Edit::needed(switch.configuration_edits(stage, &mut Vec::new())?)? {
            Journal::default().apply(&edit)?;
            eprintln!("d7y: restored its settings: {edit}");
            // Before the kubelet's start, containerd already runs with its old file. The next `d7y setup` restarts it.
            if let Some(running) = edit.service.filter(|service| systemd::is_active(service)) {
                let mut state = State::load();
                state.to_restart.retain(|service| *service != running);
                state.to_restart.push(running);
                state.save(&mut Journal::default())?;
            }
        }
        // The snapshotter's root may have moved during this boot.
        switch.link_image_fs(stage)?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Lets the node agent start after a boot without d7y (see [`super::volatile`]).
pub fn keep_agent(report: &mut Report) -> Result<()> {
    let root = Path::new("/");
    let Some(Record { layout, .. }) = Record::load(root)? else { return Ok(()) };
    let switch = Switch::new(layout, doctor::settings::snapshotter(), root, std::env::current_exe()?);
    let settings = switch.settings()?;
    let copied = switch.with_api(async |api| repair::keep_agent(api, &settings).await)?;
    copied.iter().for_each(|line| report.change(line));
    Ok(())
}

/// Lets pods start without a snapshotter that is down. Images that only it has are pulled again. The next setup switches back to d7y.
pub fn stand_down(report: &mut Report) -> Result<()> {
    let root = Path::new("/");
    let Record { layout, .. } = Record::load(root)?.context("containerd does not use d7y")?;
    let program = super::plan::program_directory(root, Path::new(""))?.join("d7y");
    let switch =
        Switch { keep: Keep::Nothing, ..Switch::new(layout, doctor::settings::snapshotter(), root, program) };
    let edits = switch.edits(Stage::Draining, &mut Vec::new())?;
    switch.take(Stage::Draining, &edits, &mut Journal::default(), report)?;
    report.message = "The snapshotter does not start, so new pods use the previous one until it does.".into();
    Ok(())
}

/// The snapshotter links the blobs of its images when it starts.
fn link_blobs_again() -> Result<()> {
    systemd::systemctl(&["try-restart", "d7y-snapshotter.service"]).map(drop)
}

impl Switch {
    pub fn new(layout: Layout, snapshotter: d7y_snapshotter::Config, root: &Path, program: PathBuf) -> Self {
        let (keep, keeps_kubelet, is_standalone) = Default::default();
        Self { layout, snapshotter, root: root.to_owned(), program, keep, keeps_kubelet, is_standalone }
    }

    pub fn with_flags(self, args: &Args) -> Self {
        let keep = if args.new_node { Keep::Unused } else { Keep::All };
        Self { keep, keeps_kubelet: args.keep_kubelet, is_standalone: args.standalone, ..self }
    }

    /// Whether only files are written, because the host has yet to start containerd.
    pub fn leaves_containerd_stopped(&self) -> bool {
        self.is_standalone && !systemd::is_active(&self.layout.unit)
    }

    /// The files that must change for this stage.
    pub fn edits(&self, stage: Stage, warnings: &mut Vec<String>) -> Result<Vec<Edit>> {
        let unless_removed =
            |text| if stage == Stage::Removed { Content::Absent } else { Content::Text(text) };
        let record = serde_json::to_string_pretty(&Record { stage, layout: self.layout.clone() })?;
        let mut edits = vec![Edit::new(self.root.join(RECORD), unless_removed(record + "\n"))];
        let has_own_unit = self.layout.kubelet.is_some() && self.layout.kubelet_unit != self.layout.unit;
        for unit in [&self.layout.unit].into_iter().chain(has_own_unit.then_some(&self.layout.kubelet_unit)) {
            let mut text = format!(
                "# Written by d7y setup, removed by d7y uninstall.\n[Unit]\nWants={SOCKET_UNIT}\nAfter={SOCKET_UNIT}\n\n\
                 [Service]\nExecStartPre=-{} restore-config\n",
                self.program.display()
            );
            if let Some(copy) = self.layout.copy.as_ref().filter(|_| *unit == self.layout.unit) {
                text.push_str(&format!("Environment=CONTAINERD_CONFIG={}\n", copy.display()));
            }
            let path = self.root.join(UNIT_DIRECTORY).join(format!("{unit}.service.d/d7y.conf"));
            edits.push(Edit::new(path, unless_removed(text)));
        }
        edits.extend(self.configuration_edits(stage, warnings)?);
        if stage == Stage::Removed {
            let backups = containerd::all_backups(&self.layout.config);
            edits.extend(backups.into_iter().map(|backup| Edit::new(backup, Content::Absent)));
        }
        Edit::needed(edits)
    }

    /// The services to restart for these edits, and those that a killed run has left.
    fn outdated(&self, edits: &[Edit]) -> Vec<String> {
        let mut services = State::load().to_restart;
        services.extend(edits.iter().filter_map(|edit| edit.service.clone()));
        services.extend((!systemd::is_active(&self.layout.unit)).then(|| self.layout.unit.clone()));
        services.sort();
        services.dedup();
        services
    }

    /// Those of them that this run restarts.
    fn to_restart(&self, edits: &[Edit]) -> Vec<String> {
        let Layout { unit, kubelet_unit, .. } = &self.layout;
        let mut services = if self.leaves_containerd_stopped() { Vec::new() } else { self.outdated(edits) };
        services.retain(|service| !self.keeps_kubelet || service != kubelet_unit || service == unit);
        services
    }

    /// Like [`Switch::take`], but first copies the images. If that fails, pods have not changed their snapshotter.
    pub fn keep_images_and_take(
        &self,
        stage: Stage,
        edits: &[Edit],
        journal: &mut Journal,
        report: &mut Report,
    ) -> Result<()> {
        let was_draining = Record::load(&self.root)?.is_some_and(|record| record.stage == Stage::Draining);
        if was_draining && stage == Stage::Selected {
            link_blobs_again()?;
        }
        let copies = self.copies(stage, edits)?;
        if copies.images.is_empty() {
            return self.take(stage, edits, journal, report);
        }
        self.check_space(stage, &copies)?;
        // A new node has no workloads that would notice if its images are copied after the restart.
        if self.keep == Keep::Unused {
            return self.take(stage, edits, journal, report);
        }
        let settings = self.settings_after(stage, edits)?;
        let needs_plugin = stage == Stage::Selected
            && self.with_api(async |api| api.has_snapshot(NAME, NAME).await).is_err();
        if needs_plugin {
            // In this stage containerd has the plugin, and pods do not use it.
            self.take(Stage::Draining, &self.edits(Stage::Draining, &mut Vec::new())?, journal, report)?;
        }
        super::report::progress(format_args!("Copying the images to {}", settings.snapshotter));
        let kept = self.with_api(async |api| repair::keep(api, &settings, self.keep).await)?;
        kept.iter().for_each(|line| report.change(line));
        match needs_plugin {
            true => self.take(stage, &self.edits(stage, &mut Vec::new())?, journal, report),
            false => self.take(stage, edits, journal, report),
        }
    }

    /// Reports what [`Switch::keep_images_and_take`] would do, and fails if the disk is too full for it.
    pub fn predict(&self, stage: Stage, edits: &[Edit], report: &mut Report) -> Result<()> {
        let (to_restart, kubelet_unit) = (self.to_restart(edits), &self.layout.kubelet_unit);
        ensure!(
            !self.keeps_kubelet || !to_restart.contains(kubelet_unit),
            "{kubelet_unit} must restart, which would end pods; the Node's Events name them"
        );
        // Only root can ask containerd.
        let copies = rustix::process::geteuid().is_root().then(|| self.copies(stage, edits));
        let copies = copies.and_then(Result::ok).unwrap_or_default();
        if !copies.images.is_empty() {
            self.check_space(stage, &copies)?;
        }
        for name in copies.images {
            report.change(format_args!("keep the image {name}: copy it to the new snapshotter"));
        }
        edits.iter().for_each(|edit| report.change(edit));
        to_restart.iter().for_each(|service| report.restart(service));
        Ok(())
    }

    fn check_space(&self, stage: Stage, copies: &repair::Copies) -> Result<()> {
        let directory = match stage {
            _ if self.layout.kubelet.is_none() => return Ok(()),
            Stage::Selected => self.snapshotter.root_directory.clone(),
            Stage::Draining | Stage::Removed => self.layout.root_in(&self.effective()?),
        };
        super::space::ensure_free(&directory, copies.bytes)
            .context("cannot keep the images; remove those that you do not need")
    }

    fn copies(&self, stage: Stage, edits: &[Edit]) -> Result<repair::Copies> {
        if !self.to_restart(edits).contains(&self.layout.unit) || !systemd::is_active(&self.layout.unit) {
            return Ok(repair::Copies::default());
        }
        let settings = self.settings_after(stage, edits)?;
        self.with_api(async |api| repair::to_keep(api, &settings).await)
    }

    /// An import may select another snapshotter than the main file. [`Switch::take`] then copies the images after the restart.
    fn settings_after(&self, stage: Stage, edits: &[Edit]) -> Result<CriSettings> {
        let config = containerd::cri_file(&self.stanza()?, &self.layout.config)?;
        let text = match edits.iter().find(|edit| edit.path == config).map(|edit| &edit.content) {
            Some(Content::Text(text)) => text.clone(),
            _ => containerd::read(&config)?.unwrap_or_default(),
        };
        let snapshotter = match stage {
            Stage::Selected => NAME.to_owned(),
            Stage::Draining | Stage::Removed => CriSettings::of(&Document::parse(&text)?).snapshotter,
        };
        Ok(CriSettings { snapshotter, ..self.settings()? })
    }

    /// Writes the edits, restarts what reads them, and repairs the images. A trial sandbox starts if anything has changed.
    pub fn take(
        &self,
        stage: Stage,
        edits: &[Edit],
        journal: &mut Journal,
        report: &mut Report,
    ) -> Result<()> {
        let Layout { unit, kubelet_unit, kubelet, .. } = &self.layout;
        let (to_restart, mut outdated) = (self.to_restart(edits), self.outdated(edits));
        State { to_restart: outdated.clone(), ..State::load() }.save(journal)?;
        journal.apply_all(edits, report)?;
        if !edits.is_empty() {
            systemd::systemctl(&["daemon-reload"])?;
        }
        self.link_image_fs(stage)?;
        if self.leaves_containerd_stopped() {
            return State { to_restart: Vec::new(), ..State::load() }.save(journal);
        }
        if stage != Stage::Selected {
            let content = self.layout.root_in(&self.effective()?).join(CONTENT_STORE);
            BlobLinks::disconnect_all(&content)
                .context("cannot change d7y's links in containerd's content store")?;
        }
        if to_restart.contains(unit) {
            report.restart(unit);
            systemd::restart(unit)?;
        }
        let settings = self.settings()?;
        let snapshotter = &settings.snapshotter;
        ensure!(
            (snapshotter == NAME) == (stage == Stage::Selected),
            "containerd uses the snapshotter {snapshotter}, because another of its configuration files says so"
        );
        if stage != Stage::Selected {
            self.with_api(repair::remove_blob_links)?;
        }
        let has_cri = self.with_api(async |api| Ok(cri::image_names(api).await?.is_some()))?;
        if has_cri {
            self.with_api(async |api| repair::copy_local(api, &settings, self.keep).await)?
                .iter()
                .for_each(|line| report.change(line));
        }
        if has_cri
            && kubelet.is_some()
            && report.changed
            && stage != Stage::Removed
            && self.keep != Keep::Nothing
        {
            super::report::progress("+ start a trial sandbox");
            self.with_api(cri::try_sandbox)?;
        }
        if kubelet_unit != unit && to_restart.contains(kubelet_unit) && systemd::is_active(kubelet_unit) {
            report.restart(kubelet_unit);
            systemd::restart_kubelet(kubelet_unit)?;
        }
        if has_cri {
            let removed =
                self.with_api(async |api| repair::remove_stranded(api, &settings, self.keep).await)?;
            removed.iter().for_each(|line| report.change(line));
        }
        outdated.retain(|service| !to_restart.contains(service));
        State { to_restart: outdated, ..State::load() }.save(journal)
    }

    /// After a rollback: repairs the images that were pulled while the other snapshotter was selected.
    pub fn repair(&self) -> Result<()> {
        let settings = self.settings()?;
        self.with_api(repair::remove_blob_links)?;
        if settings.snapshotter == NAME {
            link_blobs_again()?;
        }
        self.with_api(async |api| match cri::image_names(api).await? {
            Some(_) => repair::all(api, &settings).await.map(drop),
            None => Ok(()),
        })
    }

    pub fn containers_in_use(&self) -> Result<Vec<String>> {
        self.with_api(purge::containers_in_use)
    }

    /// Removes all that containerd keeps of d7y, except for the settings.
    pub fn purge(&self) -> Result<Vec<String>> {
        let settings = self.settings()?;
        self.with_api(async |api| purge::snapshots(api, &settings).await)
    }

    /// Whether containerd's configuration has the plugin.
    pub fn has_plugin(&self) -> Result<bool> {
        Ok(self.effective()?.get(PROXY).is_some())
    }

    /// Where containerd 1.x measures the snapshotter's disk.
    pub fn image_fs_link(&self) -> Result<Option<PathBuf>> {
        let mut document = self.effective()?;
        if let Some(directory) = &self.layout.data_directory {
            document.set(&["root"], &*directory.to_string_lossy())?;
        }
        Ok(self.stanza()?.image_fs_directory(&document))
    }

    fn link_image_fs(&self, stage: Stage) -> Result<()> {
        // At a later stage containerd may be unable to read its files: those of k0s name the removed drop-in until it restarts.
        if stage == Stage::Selected
            && let Some(link) = self.image_fs_link()?
        {
            containerd::make_image_fs(&link, &self.snapshotter.root_directory)?;
        }
        Ok(())
    }

    fn configuration_edits(&self, stage: Stage, warnings: &mut Vec<String>) -> Result<Vec<Edit>> {
        let context = || format!("cannot edit {}", self.layout.config.display());
        let mut edits = self.containerd_edits(stage).with_context(context)?;
        let endpoint = self.endpoint();
        let obstacle = match self.kubelet_edit(stage) {
            Ok(edit) => {
                edits.extend(edit);
                let file = self.layout.kubelet_override(&self.root, &endpoint);
                file.map(|file| format!("{} names another image service", file.display()))
            }
            Err(error) => Some(format!("{error:#}")),
        };
        if let Some(obstacle) = obstacle.filter(|_| stage == Stage::Selected) {
            warnings.push(format!(
                "images that need a pull secret will be downloaded in full: {obstacle}; \
                 set the kubelet's imageServiceEndpoint to {endpoint}"
            ));
        }
        Ok(edits)
    }

    fn containerd_edits(&self, stage: Stage) -> Result<Vec<Edit>> {
        let Layout { config, copy, drop_in, program, unit, .. } = &self.layout;
        let mut stanza = self.stanza()?.with(doctor::user_namespaces_of(&self.snapshotter));
        if drop_in.is_some() || copy.is_some() {
            // The distribution may not have generated its own file yet.
            let active = self.effective().unwrap_or_else(|_| Document::empty());
            stanza = stanza.beside(&active).with_timeouts_for(&active);
        }
        let with_links = |mut edits: Vec<Edit>, links: &[Link]| {
            let content = |link: &Link| link.target.clone().map_or(Content::Absent, Content::Link);
            edits.extend(links.iter().map(|link| Edit::new(&link.path, content(link))));
            Ok(edits)
        };
        if let Some(drop_in) = drop_in {
            let DropIn { text, links } = DropIn::new(&stanza, stage, &self.root, config, drop_in)?;
            let content = text.map_or(Content::Absent, Content::Text);
            return with_links(vec![Edit::new(drop_in, content).read_by(unit)], &links);
        }
        let installation = Installation {
            stanza,
            root: self.root.clone(),
            path: config.clone(),
            checked_by: Some(program.clone()),
            is_for_this_host: true,
        };
        let prepared = match stage {
            Stage::Selected => installation.prepare()?,
            Stage::Draining | Stage::Removed => installation.prepare_undo(stage == Stage::Draining)?,
        };
        if let Some(copy) = copy {
            let content =
                if stage == Stage::Removed { Content::Absent } else { Content::Text(prepared.text()) };
            return with_links(vec![Edit::new(copy, content).read_by(unit)], prepared.links());
        }
        let edit = |(path, text): (PathBuf, String)| match path.exists() || path == *config {
            true => Edit::new(path, Content::Text(text)).read_by(unit),
            // A backup. containerd's file may hold registry passwords.
            false => Edit::new(path, Content::Secret(text)),
        };
        with_links(prepared.files().into_iter().map(edit).collect(), prepared.links())
    }

    fn kubelet_edit(&self, stage: Stage) -> Result<Option<Edit>> {
        let Some(kubelet) = &self.layout.kubelet else { return Ok(None) };
        let path = kubelet.file()?;
        let old = containerd::read(path)?;
        // A kubelet's own file that is not written yet must not be created.
        if old.is_none() && !matches!(kubelet, containerd::kubelet::Kubelet::DropIn(_)) {
            return Ok(None);
        }
        let (old, endpoint) = (old.unwrap_or_default(), self.endpoint());
        let new = match stage {
            Stage::Selected => Some(kubelet.with(&old, &endpoint)?),
            Stage::Draining | Stage::Removed => kubelet.without(&old, &endpoint),
        };
        Ok(Some(
            Edit::new(path, new.map_or(Content::Absent, Content::Text)).read_by(&self.layout.kubelet_unit),
        ))
    }

    fn endpoint(&self) -> String {
        format!("unix://{}", self.snapshotter.image_service().display())
    }

    fn stanza(&self) -> Result<Stanza> {
        let version = Version::of(&self.layout.program, "install containerd")?;
        Stanza::new(version, &self.snapshotter.socket, &self.snapshotter.root_directory)
    }

    fn effective(&self) -> Result<Document> {
        containerd::dump(&self.layout.program, self.layout.active_config())
    }

    /// Waits for containerd. k0s merges its drop-ins only after its unit has started, just before it starts containerd.
    pub(super) fn settings(&self) -> Result<CriSettings> {
        self.with_api(async |_| Ok(()))?;
        Ok(CriSettings::of(&self.effective()?))
    }

    fn with_api<T>(&self, work: impl AsyncFnOnce(&Api) -> Result<T>) -> Result<T> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async { work(&Api::connect_when_up(&self.layout.socket).await?).await })
    }
}
