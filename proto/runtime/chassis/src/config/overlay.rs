//! Values from the file, the environment and the command line, laid over the defaults one by one: a fault of one does
//! not hide those of the others.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use serde_saphyr::Location;

use super::tree::{Tree, position};
use super::{ConfigError, Fault, Managed};
use crate::daemon::DaemonName;

/// One value and who gave it.
#[derive(Debug, Clone)]
pub(super) struct Override<'a> {
    pub path: Vec<String>,
    pub given: Given<'a>,
    pub source: Source,
}

#[derive(Debug, Clone)]
pub(super) enum Given<'a> {
    /// Takes the type of its key.
    Text(String),
    /// Has the type that the file gives it.
    Yaml(&'a Tree),
}

/// Where a value comes from, when it is not the default.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Source {
    Manager,
    File(PathBuf, Location),
    Environment(String),
    Flag(String),
}

impl Override<'static> {
    /// `key` is written as in `--set`.
    pub fn text(key: &str, value: &str, source: Source) -> Self {
        Self {
            path: key.split('.').map(str::to_owned).collect(),
            given: Given::Text(value.to_owned()),
            source,
        }
    }
}

impl Source {
    /// The place of a fault at this key.
    fn fault(&self, key: &[String]) -> String {
        match self {
            Self::File(..) | Self::Manager => format!("{self}: {}", key.join(".")),
            Self::Environment(_) | Self::Flag(_) => self.to_string(),
        }
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Manager => f.write_str("manager"),
            Self::File(path, at) => f.write_str(&position(path, *at)),
            Self::Environment(name) => write!(f, "environment variable {name}"),
            Self::Flag(flag) => write!(f, "flag {flag}"),
        }
    }
}

/// Who has set which key; keys that are not here have their default.
#[derive(Debug, Clone, Default)]
pub struct Origins {
    sources: BTreeMap<Vec<String>, Source>,
}

impl Origins {
    /// Who has set this key, or the nearest one around it.
    pub(super) fn of(&self, path: &[String]) -> Option<&Source> {
        (1..=path.len()).rev().find_map(|length| self.sources.get(&path[..length]))
    }

    /// The fault of a check, with the place of the value that it is about.
    pub(super) fn locate(&self, fault: Fault) -> Fault {
        let path: Vec<_> = fault.place.split('.').map(str::to_owned).collect();
        let below = || self.sources.iter().find(|(set, _)| set.starts_with(&path)).map(|(_, source)| source);
        match self.of(&path).or_else(below) {
            Some(file @ Source::File(..)) => Fault::new(format!("{file}: {}", fault.place), fault.problem),
            Some(source) => Fault::new(format!("{} ({source})", fault.place), fault.problem),
            None => fault,
        }
    }
}

/// The variables that are text; one that is meant for the daemon and is not, is a fault.
pub(super) fn environment(name: DaemonName) -> Result<Vec<(String, String)>, ConfigError> {
    let prefix = name.environment_prefix();
    let (mut texts, mut faults) = (Vec::new(), Vec::new());
    for (variable, value) in std::env::vars_os() {
        match (variable.into_string(), value.into_string()) {
            (Ok(variable), Ok(value)) => texts.push((variable, value)),
            (Ok(variable), Err(_)) if variable.starts_with(&prefix) => {
                faults.push(Fault::new(Source::Environment(variable).to_string(), "is not UTF-8"));
            }
            _ => {}
        }
    }
    if faults.is_empty() { Ok(texts) } else { Err(ConfigError::Faults(faults)) }
}

/// What the manager says.
pub(super) fn from_manager(managed: &Managed) -> Vec<Override<'static>> {
    managed.iter().map(|(key, value)| Override::text(key, value, Source::Manager)).collect()
}

/// Every value in a section of the file. A scalar, a list, and a map without keys are set as a whole.
pub(super) fn from_file<'a>(file: &Path, tree: &'a Tree, section: &[String]) -> Vec<Override<'a>> {
    let Tree::Map(entries) = tree else { return Vec::new() };
    let mut overrides = Vec::new();
    for (key, inner) in entries {
        let path = [section, std::slice::from_ref(&key.value)].concat();
        let source = Source::File(file.to_owned(), key.referenced);
        match &inner.value {
            Tree::Map(keys) if !keys.is_empty() => overrides.extend(from_file(file, &inner.value, &path)),
            whole => overrides.push(Override { path, given: Given::Yaml(whole), source }),
        }
    }
    overrides
}

/// Variables that start with the daemon's prefix, sorted so that faults come in a stable order.
pub(super) fn from_environment(
    name: DaemonName,
    variables: impl IntoIterator<Item = (String, String)>,
) -> Vec<Override<'static>> {
    let prefix = name.environment_prefix();
    let mut found: Vec<_> = variables
        .into_iter()
        .filter_map(|(variable, value)| {
            let path = variable.strip_prefix(&prefix)?.split("__").map(camel_case).collect();
            Some(Override { path, given: Given::Text(value), source: Source::Environment(variable) })
        })
        .collect();
    found.sort_by(|a, b| a.path.cmp(&b.path));
    found
}

/// `MAX_BYTES` is `maxBytes`.
pub(super) fn camel_case(segment: &str) -> String {
    let mut words = segment.split('_').filter(|word| !word.is_empty()).map(str::to_ascii_lowercase);
    let mut key = words.next().unwrap_or_default();
    for word in words {
        let mut letters = word.chars();
        key.extend(letters.next().map(|first| first.to_ascii_uppercase()));
        key.push_str(letters.as_str());
    }
    key
}

/// What became of all values: those that fit, who gave them, and the faults of the others.
pub(super) struct Applied {
    pub value: Value,
    pub origins: Origins,
    pub faults: Vec<Fault>,
}

/// Lays the values over each other in order. One that is refused alone is tried again together with the refused ones
/// beside it, because some keys are only valid as a set.
pub(super) fn apply<T: DeserializeOwned>(overrides: Vec<Override<'_>>, defaults: &Value) -> Applied {
    let empty = Value::Object(Map::new());
    let mut applied = Applied { value: empty, origins: Origins::default(), faults: Vec::new() };
    let mut refused: Vec<(Override<'_>, String)> = Vec::new();
    for change in overrides {
        match accept::<T>(&applied.value, &change) {
            Ok(changed) => applied.take(changed, [&change]),
            // A section without keys says nothing.
            Err(_) if matches!(change.given, Given::Yaml(Tree::Scalar(Value::Null))) => {}
            Err(problem) => refused.push((change, problem)),
        }
    }
    while let Some((first, _)) = refused.first() {
        let section = first.path[..first.path.len() - 1].to_vec();
        let (set, others): (Vec<_>, Vec<_>) =
            refused.into_iter().partition(|(change, _)| change.path.starts_with(&section));
        refused = others;
        match together::<T>(&applied.value, &set) {
            Ok(changed) => applied.take(changed, set.iter().map(|(change, _)| change)),
            Err(_) => {
                let fault = |(change, problem)| {
                    blame::<T>(&applied.value, &change, advised(problem, &change, defaults))
                };
                let faults: Vec<_> = set.into_iter().map(fault).collect();
                applied.faults.extend(faults);
            }
        }
    }
    applied
}

impl Applied {
    fn take<'a>(&mut self, value: Value, changes: impl IntoIterator<Item = &'a Override<'a>>) {
        self.value = value;
        for change in changes {
            self.origins.sources.insert(change.path.clone(), change.source.clone());
        }
    }
}

fn together<T: DeserializeOwned>(value: &Value, set: &[(Override<'_>, String)]) -> Result<Value, String> {
    let merged = set
        .iter()
        .try_fold(value.clone(), |value, (change, _)| merge(value, &change.path, reading(&change.given)))?;
    checked::<T>(merged)
}

fn checked<T: DeserializeOwned>(value: Value) -> Result<Value, String> {
    serde_json::from_value::<T>(value.clone()).map(|_| value).map_err(|error| error.to_string())
}

/// The value with the change in it. Text is read as YAML (`[a, b]`, `12`, `true`), or else is the plain text it is.
fn accept<T: DeserializeOwned>(value: &Value, change: &Override<'_>) -> Result<Value, String> {
    let attempt = |leaf| merge(value.clone(), &change.path, leaf).and_then(checked::<T>);
    attempt(reading(&change.given)).or_else(|problem| match &change.given {
        Given::Text(text) => attempt(Value::String(text.clone())).map_err(|_: String| problem),
        Given::Yaml(_) => Err(problem),
    })
}

/// The problem, and how a list is written where one is wanted.
fn advised(problem: String, change: &Override<'_>, defaults: &Value) -> String {
    let wanted = change.path.iter().try_fold(defaults, |value, key| value.get(key));
    match (wanted, reading(&change.given)) {
        (Some(Value::Array(_)), Value::String(text)) => {
            format!("{problem}; write a list: [{}]", Value::String(text))
        }
        _ => problem,
    }
}

fn blame<T: DeserializeOwned>(value: &Value, change: &Override<'_>, problem: String) -> Fault {
    let mut source = change.source.clone();
    if let (Source::File(_, place), Given::Yaml(tree)) = (&mut source, &change.given) {
        let refused =
            |leaf| merge(value.clone(), &change.path, leaf).is_ok_and(|it| checked::<T>(it).is_err());
        *place = tree.blame(&refused).unwrap_or(*place);
    }
    Fault::new(source.fault(&change.path), problem)
}

fn reading(given: &Given<'_>) -> Value {
    match given {
        Given::Yaml(tree) => tree.value(),
        Given::Text(text) => super::parse_value(text).unwrap_or_else(|| text.as_str().into()),
    }
}

fn merge(base: Value, path: &[String], leaf: Value) -> Result<Value, String> {
    let Some((key, rest)) = path.split_first() else { return Ok(leaf) };
    let mut map = match base {
        Value::Object(map) => map,
        Value::Null => Map::new(),
        _ => return Err(format!("cannot set {key} because its parent is not a section")),
    };
    let inner = map.remove(key).unwrap_or(Value::Null);
    map.insert(key.clone(), merge(inner, rest, leaf)?);
    Ok(Value::Object(map))
}
