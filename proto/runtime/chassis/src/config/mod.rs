//! Layered configuration: defaults < manager < YAML file < environment < command line.
//!
//! Keys are camelCase and nest with `.` on the command line (`--set store.maxBytes=64GiB`) and with `__` in
//! the environment (`D7Y_PEER__STORE__MAX_BYTES=64GiB`). Every key that no component knows is refused.

mod args;
mod fault;
mod from_file;
mod managed;
mod overlay;
mod print;
mod reload;
mod shares;
mod spelling;
mod tree;
mod values;

use std::fs;
use std::io::ErrorKind;
use std::path::PathBuf;

use serde::Serialize;
use serde::de::DeserializeOwned;

pub use args::{Assignment, DaemonArgs};
pub use fault::{Fault, Validate};
pub use from_file::secret_in;
pub use managed::Managed;
pub use overlay::Origins;
pub use print::flow;
pub(crate) use reload::{Flat, changed_keys, flat};
pub use shares::{ApplicationConfig, OriginBudgetConfig};
pub use values::{ByteSize, HumanDuration, Secret};

use crate::daemon::{DaemonConfig, DaemonName};
use from_file::BYTE_ORDER_MARK;
use overlay::Applied;
use tree::Tree;

/// The largest configuration file that is read, in bytes; anything bigger is a mistaken path.
const MAX_FILE_BYTES: u64 = 1 << 20;

#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("there is no configuration file {}; create it (a file with {{}} in it is enough), or omit --config to use the defaults", path.display())]
    Missing { path: PathBuf },
    #[error("cannot read the configuration file {}: {}", path.display(), advice(.source))]
    Read { path: PathBuf, source: std::io::Error },
    #[error("{} is larger than {MAX_FILE_BYTES} bytes and cannot be a configuration file", path.display())]
    TooLarge { path: PathBuf },
    #[error("{}: {problem}", path.display())]
    Syntax { path: PathBuf, problem: String },
    #[error("the configuration has {} fault(s):{}", .0.len(), fault::list(.0))]
    Faults(Vec<Fault>),
}

/// A sound configuration, and who has set what in it.
#[derive(Debug)]
pub struct Loaded<T> {
    pub config: T,
    pub origins: Origins,
}

/// The type of a whole configuration.
pub trait Loadable: Serialize + DeserializeOwned + Default + Validate {}

impl<T: Serialize + DeserializeOwned + Default + Validate> Loadable for T {}

/// Checks the value of one key, written as on the command line.
///
/// # Errors
/// Its first fault, in one sentence.
pub fn check_value<T: DeserializeOwned + Validate>(text: &str) -> Result<(), String> {
    let value = parse_value(text).ok_or("is not valid YAML; write a list as [{key: value, key: value}]")?;
    let value: T = serde_json::from_value(value).map_err(|error| error.to_string())?;
    value.validate().first().map_or(Ok(()), |fault| Err(fault.to_string()))
}

/// Reads, merges and validates a daemon's configuration for a command.
///
/// Its user may be unable to read the `fromFile` values. Those are then masked, and the values are not validated.
pub fn load<T: Loadable>(name: DaemonName, args: &DaemonArgs) -> Result<Loaded<T>, ConfigError> {
    let environment = overlay::environment(name)?;
    merge(name, args, read_file(args)?, environment, &Managed::new())
}

/// [`load`] for the daemon itself, which needs every `fromFile` value.
pub(crate) fn load_own<T: Loadable>(name: DaemonName, args: &DaemonArgs) -> Result<Loaded<T>, ConfigError> {
    load_layers(name, args, overlay::environment(name)?, &Managed::new())
}

/// [`load`] for a daemon that a manager may tell some keys: those that `said` has, or else those that it kept.
///
/// What is set on this host must be sound by itself. A manager's value that does not fit, say because the manager is
/// newer, leaves all as if it had said nothing, and is logged.
pub(crate) fn load_managed<C: DaemonConfig>(
    name: DaemonName,
    args: &DaemonArgs,
    said: Option<&Managed>,
) -> Result<Loaded<C>, ConfigError> {
    let local: Loaded<C> = load_own(name, args)?;
    let mut managed = match (said, local.config.kept_settings()) {
        (Some(said), _) => said.clone(),
        (None, Some(path)) => managed::kept(&path),
        (None, None) => Managed::new(),
    };
    managed.retain(|key, _| C::reloadable().contains(&key.as_str()));
    if managed.is_empty() {
        return Ok(local);
    }
    load_layers(name, args, overlay::environment(name)?, &managed).or_else(|error| {
        let error = anyhow::Error::from(error);
        tracing::warn!("ignoring invalid configuration from the manager: {error:#}");
        Ok(local)
    })
}

/// [`load_own`] with the environment and the manager's values as arguments.
///
/// Every value is laid over the defaults on its own, so that all faults are found at once: those of the file with line
/// and column, those of the environment and the flags with the variable or the flag. What is at fault is left out, and
/// the rest is validated.
fn load_layers<T: Loadable>(
    name: DaemonName,
    args: &DaemonArgs,
    environment: impl IntoIterator<Item = (String, String)>,
    managed: &Managed,
) -> Result<Loaded<T>, ConfigError> {
    let file = read_file(args)?;
    if !file.unread.is_empty() {
        return Err(ConfigError::Faults(file.unread));
    }
    merge(name, args, file, environment, managed)
}

/// A parsed configuration file.
#[derive(Default)]
struct ConfigFile {
    tree: Option<Tree>,
    /// The `fromFile` values that could not be read.
    unread: Vec<Fault>,
}

/// Lays the file, the environment and the flags over the manager's values.
fn merge<T: Loadable>(
    name: DaemonName,
    args: &DaemonArgs,
    ConfigFile { tree, unread }: ConfigFile,
    environment: impl IntoIterator<Item = (String, String)>,
    managed: &Managed,
) -> Result<Loaded<T>, ConfigError> {
    let path = args.config.clone().unwrap_or_default();
    if tree.as_ref().is_some_and(|tree| !matches!(tree, Tree::Map(_))) {
        let problem = "line 1, column 1: a configuration must be a mapping of keys and values".to_owned();
        return Err(ConfigError::Syntax { path, problem });
    }
    let mut overrides = overlay::from_manager(managed);
    overrides.extend(tree.iter().flat_map(|tree| overlay::from_file(&path, tree, &[])));
    let defaults = serde_json::to_value(T::default()).unwrap_or_default();
    let (environment, misspelt) = spelling::sort_out(name, &defaults, environment);
    overrides.extend(overlay::from_environment(name, environment));
    overrides.extend(args.overrides());
    let Applied { value, origins, mut faults } = overlay::apply::<T>(overrides, &defaults);
    faults.extend(misspelt);
    let config: T = serde_json::from_value(value)
        .map_err(|error| ConfigError::Faults(vec![Fault::new("configuration", error.to_string())]))?;
    if unread.is_empty() {
        faults.extend(config.validate().into_iter().map(|fault| origins.locate(fault)));
    }
    if faults.is_empty() { Ok(Loaded { config, origins }) } else { Err(ConfigError::Faults(faults)) }
}

// These two are not generic, so that the YAML parser is compiled here and not again in every daemon.
fn parse_tree(text: &str) -> Result<Option<Tree>, String> {
    let text = &text.trim_start_matches(BYTE_ORDER_MARK).replace("\r\n", "\n").replace('\r', "\n");
    let tree = (!is_blank(text)).then(|| serde_saphyr::from_str_with_options(text, yaml_options()));
    tree.transpose().map_err(|error| error.to_string())
}

fn parse_value(text: &str) -> Option<serde_json::Value> {
    serde_saphyr::from_str_with_options(text, yaml_options()).ok()
}

fn read_file(args: &DaemonArgs) -> Result<ConfigFile, ConfigError> {
    let Some(path) = args.config.clone() else { return Ok(ConfigFile::default()) };
    match fs::metadata(&path) {
        Ok(meta) if meta.len() > MAX_FILE_BYTES => return Err(ConfigError::TooLarge { path }),
        Ok(_) => {}
        Err(source) if source.kind() == ErrorKind::NotFound => return Err(ConfigError::Missing { path }),
        Err(source) => return Err(ConfigError::Read { path, source }),
    }
    let text =
        fs::read_to_string(&path).map_err(|source| ConfigError::Read { path: path.clone(), source })?;
    let mut tree =
        parse_tree(&text).map_err(|problem| ConfigError::Syntax { path: path.clone(), problem })?;
    let unread = tree.as_mut().map(|tree| from_file::expand(tree, &path)).unwrap_or_default();
    Ok(ConfigFile { tree, unread })
}

fn advice(error: &std::io::Error) -> &'static str {
    match error.kind() {
        ErrorKind::PermissionDenied => {
            "permission denied; run the command with sudo, or, for a daemon, let the daemon's user read it"
        }
        ErrorKind::IsADirectory => "it is a directory; name a file",
        ErrorKind::NotADirectory => "a part of the path is not a directory; name a file",
        ErrorKind::InvalidData => "it is not UTF-8 text; save it as UTF-8",
        _ => "the operating system reported an error",
    }
}

fn is_blank(text: &str) -> bool {
    text.lines().all(|line| {
        let line = line.trim();
        line.is_empty() || line.starts_with('#') || line == "---"
    })
}

/// `no_schema` refuses unquoted numbers and booleans where text is wanted: the file means the same to the
/// typed and the untyped reading. Snippets are off because neighbouring lines may hold secrets.
fn yaml_options() -> serde_saphyr::Options {
    serde_saphyr::options! {
        no_schema: true,
        strict_booleans: true,
        with_snippet: false,
    }
}

/// A way into the parser of the file, for tests/fuzz: what is loaded can be printed.
#[cfg(feature = "fuzzing")]
pub fn exercise<T: Loadable>(name: DaemonName, text: &str) {
    let Ok(tree) = parse_tree(text) else { return };
    let file = ConfigFile { tree, unread: Vec::new() };
    let merged = merge::<T>(name, &DaemonArgs::default(), file, [], &Managed::new());
    if let Ok(loaded) = merged {
        loaded.to_yaml().expect("a configuration is plain data");
    }
}

#[cfg(test)]
mod tests;
