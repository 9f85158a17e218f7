//! The daemons' configuration files: what is there, the settings that setup generates, and the user's extra settings.

use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, ensure};
use d7y_chassis::config::{self, ConfigError, DaemonArgs};
use d7y_chassis::{DaemonConfig, DaemonName};
use d7y_command::output::Output;
use serde_json::{Value, json};

use super::directories::Data;
use super::files::{Content, Edit};
use super::request::{PEER_PORT, Request, Role, SCHEDULER_PORT};
use crate::containerd::read;
use crate::doctor::secrets::{holds_secret, parse};

/// One daemon's file as it should be.
pub struct File {
    daemon: &'static str,
    old: Option<String>,
    /// Whether the old file's own settings are dropped on request.
    is_replaced: bool,
    /// The node agent publishes the JSON report in a Node condition, so its errors must quote no value.
    hides_values: bool,
    text: String,
}

impl File {
    /// `defaults` depend on the host, and apply unless the file has these keys.
    pub fn new(request: &Request<'_>, daemon: &'static str, root: &Path, defaults: &Value) -> Result<Self> {
        let extra = match daemon {
            "d7y-peer" => request.args.peer_config.as_deref(),
            "d7y-snapshotter" => request.args.snapshotter_config.as_deref(),
            _ => None,
        };
        let extra =
            extra.map(|path| load(path)?.with_context(|| format!("{} does not exist", path.display())));
        let extra = extra.transpose()?.map(|(_, value)| value);
        let old = match load(&root.join(path(daemon))) {
            // A broken file that is replaced anyway must not block the repair.
            Err(_) if extra.is_some() => None,
            old => old?,
        };
        let kept = old.as_ref().filter(|_| extra.is_none()).map(|(_, value)| value.clone());
        let mut value = kept.clone().unwrap_or_else(|| json!({}));
        if daemon == "d7y-peer" && (request.first_host().is_some() || !request.gossip.is_empty()) {
            let (was_seed, is_seed) = (value["role"] == "seed", request.has(Role::Seed));
            let path = path(daemon);
            ensure!(
                kept.is_none() || was_seed == is_seed,
                "/{path} has another role; remove it to change roles"
            );
            merge(&mut value, &if is_seed { json!({"role": "seed"}) } else { json!({}) });
        }
        let was_standalone = value["standalone"] == true;
        locate(&mut value, request, daemon);
        if daemon == "d7y-peer" && (was_standalone || request.args.standalone) {
            isolate(&mut value, request.args.standalone);
        }
        let mut wanted = defaults.clone();
        overlay(&mut wanted, &value);
        overlay(&mut wanted, extra.as_ref().unwrap_or(&json!({})));
        let text = match &old {
            Some((text, value)) if *value == wanted => text.clone(),
            _ => render(&wanted),
        };
        let hides_values = request.args.output == Output::Json;
        Ok(Self { daemon, old: old.map(|(text, _)| text), is_replaced: extra.is_some(), hides_values, text })
    }

    /// Overrides the directory that the user has asked for.
    pub fn set_directory(&mut self, data: Data, directory: &Path) -> Result<()> {
        let mut wanted = parse(&self.text)?;
        overlay(&mut wanted, &directory_setting(data, directory));
        let old = self.old.clone().filter(|old| parse(old).is_ok_and(|old| old == wanted));
        self.text = old.unwrap_or_else(|| render(&wanted));
        Ok(())
    }

    /// Validates the file as the daemon would. Also tells whether it holds a secret.
    pub fn check<C: DaemonConfig>(&self, name: DaemonName) -> Result<(C, bool)> {
        let mut file = tempfile::NamedTempFile::new()?;
        file.write_all(self.text.as_bytes())?;
        let args = DaemonArgs { config: Some(file.path().to_owned()), ..DaemonArgs::default() };
        let loaded = config::load::<C>(name, &args).map_err(|error| {
            let error = if self.hides_values { without_values(&error) } else { error.to_string() };
            let error = error.replace(&*file.path().to_string_lossy(), &format!("/{}", path(self.daemon)));
            anyhow!("the settings of {} are not valid: {error}", self.daemon)
        })?;
        let has_secret = holds_secret(&self.text, &serde_json::to_value(&loaded.config)?);
        Ok((loaded.config, has_secret))
    }

    /// A rewritten file loses its comments, so the old one is kept beside it.
    pub fn edits(self, root: &Path, has_secret: bool) -> Vec<Edit> {
        let path = root.join(path(self.daemon));
        let old = self.old.filter(|old| *old != self.text && old.contains('#') && !self.is_replaced);
        let backup = old.map(|old| Edit::new(path.with_extension("yaml.old"), Content::Secret(old)));
        let content = if has_secret { Content::Secret(self.text) } else { Content::Text(self.text) };
        backup.into_iter().chain([Edit::new(path, content).read_by(self.daemon)]).collect()
    }
}

/// Relative to the root directory.
pub fn path(daemon: &str) -> String {
    format!("etc/d7y/{}.yaml", daemon.trim_start_matches("d7y-"))
}

/// The directory that the installed file names.
pub fn installed_directory(root: &Path, data: Data) -> Option<PathBuf> {
    let (_, value) = load(&root.join(path(data.daemon()))).ok()??;
    data.key().iter().try_fold(&value, |value, key| value.get(key))?.as_str().map(PathBuf::from)
}

/// The installed file with another directory.
pub fn with_directory(root: &Path, data: Data, directory: &Path) -> Result<Edit> {
    let path = root.join(path(data.daemon()));
    let (_, mut value) = load(&path)?.with_context(|| format!("{} does not exist", path.display()))?;
    overlay(&mut value, &directory_setting(data, directory));
    Ok(Edit::new(path, Content::Text(render(&value))))
}

pub fn directory_setting(data: Data, directory: &Path) -> Value {
    data.key().iter().rfold(directory.to_string_lossy().into(), |value: Value, key| json!({*key: value}))
}

/// Names only the faulty keys. The description of a fault may quote a secret.
fn without_values(error: &ConfigError) -> String {
    let places = match error {
        ConfigError::Faults(faults) => {
            faults.iter().map(|fault| fault.place.as_str()).collect::<Vec<_>>().join("; ")
        }
        ConfigError::Syntax { path, .. } => path.display().to_string(),
        _ => return error.to_string(),
    };
    format!("check {places} (the reasons may quote secrets; d7y setup prints them without -o json)")
}

/// Sets where the daemon finds the others. Keys that follow from it are set only when it changes, so that the user can edit them.
fn locate(value: &mut Value, request: &Request<'_>, daemon: &str) {
    let (address, mut dependent) = match (daemon, &request.manager, &request.scheduler) {
        ("d7y-peer", Some(manager), _) => (
            json!({"manager": {"address": manager}}),
            json!({"standalone": null, "gossip": null, "scheduler": {"address": null}}),
        ),
        ("d7y-peer", None, Some(scheduler)) => (
            json!({"scheduler": {"address": scheduler}}),
            json!({"standalone": null, "gossip": null, "manager": {"address": null}}),
        ),
        ("d7y-peer", None, None) if !request.gossip.is_empty() => {
            let mut gossip = json!({"join": request.gossip});
            if let Some(trust) = &request.args.layer_trust {
                gossip["layerTrust"] = trust.as_str().into();
            }
            let others =
                json!({"standalone": null, "manager": {"address": null}, "scheduler": {"address": null}});
            (json!({"gossip": gossip}), others)
        }
        ("d7y-scheduler", Some(manager), _) => (json!({"manager": {"address": manager}}), json!({})),
        ("d7y-scheduler", None, Some(_)) => (json!({}), json!({})),
        _ => return,
    };
    // The manager and scheduler on the first host would see its daemons at a loopback address.
    if let Some(host) = request.first_host().filter(|_| request.is_first_host()) {
        match daemon {
            "d7y-peer" => dependent["transfer"] = json!({"advertise": format!("{host}:{PEER_PORT}")}),
            _ => dependent["advertise"] = format!("{host}:{SCHEDULER_PORT}").into(),
        }
    }
    let before = value.clone();
    merge(value, &address);
    if *value != before || (daemon == "d7y-scheduler" && value.get("advertise").is_none()) {
        merge(value, &dependent);
    }
    if daemon == "d7y-peer" && !request.seeds.is_empty() {
        merge(value, &json!({"seeds": request.seeds}));
    }
}

/// A standalone peer has no secret, so it must not listen on the network. It listens there again once it has a cluster.
fn isolate(value: &mut Value, is_wanted: bool) {
    let local = format!("127.0.0.1:{PEER_PORT}");
    if is_wanted {
        let others = json!({"gossip": null, "manager": {"address": null}, "scheduler": {"address": null}});
        merge(value, &others);
        merge(value, &json!({"standalone": true, "transfer": {"listen": local, "advertise": null}}));
    } else if value["standalone"] != true && value["transfer"]["listen"] == local.as_str() {
        merge(value, &json!({"transfer": {"listen": null}}));
    }
}

/// Whether `d7y setup --standalone` has written the peer's file.
pub fn is_standalone(root: &Path) -> bool {
    let peer = load(&root.join(path("d7y-peer"))).ok().flatten();
    peer.is_some_and(|(_, value)| value["standalone"] == true)
        && root.join(crate::containerd::RECORD).exists()
}

/// Like [`overlay`], but null removes a key, and a mapping that becomes empty is removed too.
fn merge(target: &mut Value, patch: &Value) {
    let (Value::Object(target), Value::Object(patch)) = (&mut *target, patch) else {
        *target = patch.clone();
        return;
    };
    for (key, patch) in patch {
        let entry = target.entry(key).or_insert_with(|| json!({}));
        merge(entry, patch);
        if entry.is_null() || *entry == json!({}) {
            target.remove(key);
        }
    }
}

/// Merges mappings, and replaces all other values.
pub fn overlay(target: &mut Value, top: &Value) {
    match (target, top) {
        (Value::Object(target), Value::Object(top)) => {
            top.iter().for_each(|(key, top)| overlay(target.entry(key).or_insert(Value::Null), top));
        }
        (target, _) => *target = top.clone(),
    }
}

fn load(path: &Path) -> Result<Option<(String, Value)>> {
    let loaded = || read(path)?.map(|text| parse(&text).map(|value| (text, value))).transpose();
    loaded().with_context(|| format!("cannot use {}", path.display()))
}

/// JSON is YAML too, and stands in if the YAML would not read back the same.
fn render(value: &Value) -> String {
    let yaml = serde_saphyr::to_string(value).ok().filter(|text| !text.trim().is_empty());
    yaml.filter(|text| parse(text).is_ok_and(|read| read == *value)).unwrap_or_else(|| format!("{value:#}\n"))
}
