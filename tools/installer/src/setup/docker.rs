//! Points Docker Engine at d7y's snapshotter in `daemon.json`, and back.
//!
//! Docker shows only the containers of its current storage driver. So it is switched only while it has none, in either direction.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Map, Value, json};

use super::files::{Content, Edit, Journal};
use super::report::Report;
use super::state::State;
use super::systemd;
use crate::containerd::{self, DockerService, NAME, Unsupported, Version};
use crate::mirror::docker_settings;

pub const UNIT: &str = "docker";
/// The first Docker Engine that d7y supports with the containerd image store.
const OLDEST: Version = Version { major: 25, minor: 0, patch: 0 };
const DRIVER: &str = "storage-driver";
const FEATURES: &str = "features";
const IMAGE_STORE: &str = "containerd-snapshotter";
const EMBEDDED: &str = "embedded-containerd";

type Settings = Map<String, Value>;

pub struct Docker {
    root: PathBuf,
    service: DockerService,
    /// None if `daemon.json` does not exist.
    text: Option<String>,
    settings: Settings,
}

impl Docker {
    /// None if this host has no Docker service.
    pub fn find(root: &Path) -> Result<Option<Self>> {
        let Some(service) = DockerService::detect(root) else { return Ok(None) };
        let context = || format!("cannot use {}", service.config.display());
        let text = containerd::read(&service.config).with_context(context)?;
        let settings = docker_settings(text.as_deref().unwrap_or_default()).with_context(context)?;
        Ok(Some(Self { root: root.to_owned(), service, text, settings }))
    }

    pub fn uses_d7y(&self) -> bool {
        self.settings.get(DRIVER).is_some_and(|driver| driver == NAME)
    }

    /// The edits that select d7y, whose containerd listens at `socket`.
    pub fn select(&self, socket: &Path) -> Result<Vec<Edit>> {
        self.check_settings()?;
        let mut settings = self.settings.clone();
        settings.insert(DRIVER.into(), NAME.into());
        let features = settings.entry(FEATURES).or_insert(json!({})).as_object_mut();
        features
            .context("Docker's features setting is not a JSON object")?
            .insert(IMAGE_STORE.into(), true.into());
        if settings == self.settings {
            return Ok(Vec::new());
        }
        self.check(socket)?;
        containerd::file_to_replace(&self.service.config)?;
        let config = Edit::new(&self.service.config, Content::Text(print(&settings))).read_by(UNIT);
        // An empty backup stands for no file. The file may hold a proxy's password.
        Ok(vec![Edit::new(self.backup(), Content::Secret(self.text.clone().unwrap_or_default())), config])
    }

    /// The edits that give d7y's two settings their earlier values. All other settings stay as they are now.
    pub fn deselect(&self) -> Result<Vec<Edit>> {
        let mut edits = Vec::new();
        if self.uses_d7y() {
            let backup = containerd::read(&self.backup())?;
            let before = backup.as_deref().map(docker_settings).transpose()?;
            let settings = restored(self.settings.clone(), before.as_ref());
            let content = match backup.filter(|_| before.as_ref() == Some(&settings)) {
                Some(text) if text.is_empty() && !self.service.config.is_symlink() => Content::Absent,
                Some(text) => Content::Text(text),
                None => Content::Text(print(&settings)),
            };
            edits.push(Edit::new(&self.service.config, content).read_by(UNIT));
        }
        edits.push(Edit::new(self.backup(), Content::Absent));
        Edit::needed(edits)
    }

    /// The users of d7y that an uninstall must wait for: the containers, running or not, whose storage driver is d7y.
    pub fn users(&self) -> Result<Vec<String>> {
        if !self.uses_d7y() {
            return Ok(Vec::new());
        }
        let names = self.containers(|driver| driver == NAME)?;
        let users = names.iter().map(|name| format!("Docker container {name}"));
        // Only a running dockerd is sure to show its --data-root flag.
        let stopped = "Docker, which must be running so that its containers can be checked";
        Ok(users.chain((!self.service.is_running).then(|| stopped.to_owned())).collect())
    }

    /// Refuses the settings with which Docker would not start after the switch, or would not find d7y.
    fn check_settings(&self) -> Result<()> {
        let config = self.service.config.display();
        // Docker 25 to 28 would start, but only until their upgrade.
        ensure!(
            self.setting("userns-remap").is_none(),
            "Docker has userns-remap, with which Docker 29 and later refuse the containerd image store that d7y needs; \
             remove it from {config} or from dockerd's flags, or use d7y as a registry mirror"
        );
        let embedded = self.settings.get(FEATURES).and_then(|features| features.get(EMBEDDED));
        ensure!(
            embedded.and_then(Value::as_bool) != Some(true),
            "Docker's feature {EMBEDDED} runs a containerd without d7y; remove it from {config}, or use d7y as a registry mirror"
        );
        // dockerd does not start if a setting is both a flag and in its file, whatever the values are.
        for (flag, key) in [("--feature", FEATURES), ("--storage-driver", DRIVER), ("-s", DRIVER)] {
            if let Some(value) = self.service.flag(flag) {
                bail!(
                    "dockerd has the flag {flag} {value}, and would not start with d7y's setting {key} in {config}; \
                     remove the flag from docker.service, and restart Docker"
                );
            }
        }
        Ok(())
    }

    fn check(&self, socket: &Path) -> Result<()> {
        let version = Version::of(&self.service.program, "install Docker Engine")?;
        if version < OLDEST {
            return Err(
                Unsupported(format!("Docker {version} is too old: d7y needs {OLDEST} or newer")).into()
            );
        }
        let theirs = self.path("containerd", "/run/containerd/containerd.sock");
        let resolved = |path: &Path| fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
        ensure!(
            resolved(&theirs) == resolved(socket),
            "Docker uses the containerd at {}, but d7y serves the one at {}",
            theirs.display(),
            socket.display()
        );
        let hidden = self.containers(|driver| driver != NAME)?;
        ensure!(
            hidden.is_empty(),
            "Docker would stop and hide its existing containers when its storage driver changes; remove them first: {}",
            hidden.join(", ")
        );
        Ok(())
    }

    /// Reads Docker's own records, because dockerd may be stopped.
    fn containers(&self, has_driver: impl Fn(&str) -> bool) -> Result<Vec<String>> {
        let data = self.path("data-root", "/var/lib/docker");
        let below = |directory: &Path| fs::read_dir(directory).into_iter().flatten().flatten();
        if let Err(error) = fs::read_dir(&data) {
            ensure!(error.kind() == std::io::ErrorKind::NotFound, "cannot read {}: {error}", data.display());
        }
        // With `userns-remap`, the data is one directory deeper.
        let roots = below(&data).map(|entry| entry.path()).chain([data.clone()]);
        let records = roots.flat_map(|root| below(&root.join("containers")));
        let records = records.filter_map(|entry| fs::read(entry.path().join("config.v2.json")).ok());
        let records = records.filter_map(|bytes| serde_json::from_slice::<Value>(&bytes).ok());
        let names = records.filter(|record| record["Driver"].as_str().is_some_and(&has_driver));
        let mut names: Vec<_> = names
            .filter_map(|record| Some(record["Name"].as_str()?.trim_start_matches('/').to_owned()))
            .collect();
        names.sort();
        Ok(names)
    }

    /// A path that dockerd takes from a flag or from `daemon.json`.
    fn path(&self, key: &str, default: &str) -> PathBuf {
        let path = self.setting(key).unwrap_or(default);
        self.root.join(path.trim_start_matches("unix://").trim_start_matches('/'))
    }

    fn setting(&self, key: &str) -> Option<&str> {
        let in_file = self.settings.get(key).and_then(Value::as_str).filter(|value| !value.is_empty());
        self.service.flag(&format!("--{key}")).or(in_file)
    }

    fn backup(&self) -> PathBuf {
        self.service.config.with_added_extension("before-d7y-setup")
    }
}

/// Writes the edits, and restarts a running Docker that has not read its new file, also after a run that was killed.
pub fn apply(edits: &[Edit], journal: &mut Journal, report: &mut Report) -> Result<()> {
    let restart_docker = needs_restart(edits);
    State { restart_docker, ..State::load() }.save(journal)?;
    journal.apply_all(edits, report)?;
    if restart_docker {
        report.restart(UNIT);
        systemd::restart(UNIT)?;
    }
    State { restart_docker: false, ..State::load() }.save(journal)
}

/// Reports what [`apply`] would do.
pub fn predict(edits: &[Edit], report: &mut Report) {
    edits.iter().for_each(|edit| report.change(edit));
    if needs_restart(edits) {
        report.restart(UNIT);
    }
}

fn needs_restart(edits: &[Edit]) -> bool {
    State::load().restart_docker
        || (edits.iter().any(|edit| edit.service.is_some()) && systemd::is_active(UNIT))
}

/// Without `before`, the user has selected d7y by hand, and the image store stays on.
fn restored(mut settings: Settings, before: Option<&Settings>) -> Settings {
    settings.remove(DRIVER);
    let Some(before) = before else { return settings };
    let driver = before.get(DRIVER).filter(|driver| *driver != NAME);
    settings.extend(driver.map(|driver| (DRIVER.to_owned(), driver.clone())));
    if let Some(Value::Object(features)) = settings.get_mut(FEATURES) {
        features.remove(IMAGE_STORE);
        let image_store = before.get(FEATURES).and_then(|features| features.get(IMAGE_STORE));
        features.extend(image_store.map(|value| (IMAGE_STORE.to_owned(), value.clone())));
        if features.is_empty() && !before.contains_key(FEATURES) {
            settings.remove(FEATURES);
        }
    }
    settings
}

fn print(settings: &Settings) -> String {
    format!("{:#}\n", Value::Object(settings.clone()))
}
