//! Whether other users of this host can read d7y's secrets.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Result, anyhow, ensure};
use d7y_chassis::config::Secret;
use serde_json::{Value, json};

use super::check::{Check, Fix};
use super::settings::Settings;

/// The manager's keys that hold a secret. `d7y` does not link the manager, so a test compares them with its configuration.
const MANAGER_SECRETS: [&str; 4] =
    ["initialRootPassword", "database.url", "secrets.key", "ldap.bindPassword"];
/// The manager's keys that name a file with a secret, as JSON pointers.
const MANAGER_SECRET_FILES: [&str; 4] =
    ["/database/urlFile", "/secrets/keyFile", "/rest/key", "/cluster/key"];
/// The manager runs as a user of its own, so it could not read the file after `chmod 600` alone.
const LOAD_CREDENTIAL: &str =
    "systemctl edit d7y-manager  # add LoadCredential=, as in docs/how-to/manager.md#keep-secrets-private";

pub fn check(settings: &Settings) -> Vec<Check> {
    let configurations = [
        (&settings.peer_file, serde_json::to_value(&settings.peer)),
        (&settings.snapshotter_file, serde_json::to_value(&settings.snapshotter)),
    ];
    let mut files = BTreeSet::from([
        settings.peer.cluster.secret_file.clone(),
        settings.peer.index_trust.signing_key_file.clone(),
    ]);
    for (path, masked) in configurations {
        let (Ok(text), Ok(masked)) = (fs::read_to_string(path), masked) else { continue };
        let Ok(written) = parse(&text) else { continue };
        if is_masked(&written, &masked) {
            files.insert(path.clone());
        }
        files.extend(secret_files(&written, &masked));
    }
    let own = files.iter().filter(|path| is_public(path));
    let own = own.map(|path| warning(path, format!("chmod 600 {}", path.display())));
    let managers = manager_files(&settings.peer_file.with_file_name("manager.yaml"));
    let managers = managers.iter().filter(|path| is_public(path));
    own.chain(managers.map(|path| warning(path, LOAD_CREDENTIAL.to_owned()))).collect()
}

fn warning(path: &Path, fix: String) -> Check {
    let detail = format!("{} holds a secret, and every user of this host can read it", path.display());
    Check::warning("config.secrets", detail, Fix::run(fix))
}

/// The manager's configuration file if it holds a secret, and the secret files that it names.
fn manager_files(config: &Path) -> BTreeSet<PathBuf> {
    let written = fs::read_to_string(config).ok().and_then(|text| parse(&text).ok()).unwrap_or_default();
    let mut masked = masked_manager_config();
    let url = written["database"]["url"].as_str().and_then(|url| url::Url::parse(url).ok());
    if url.is_some_and(|url| url.password().is_none()) {
        masked["database"]["url"] = Value::Null;
    }
    let named =
        MANAGER_SECRET_FILES.iter().filter_map(|key| written.pointer(key)?.as_str().map(PathBuf::from));
    let inline = is_masked(&written, &masked).then(|| config.to_owned());
    named.chain(inline).chain(secret_files(&written, &masked)).collect()
}

fn masked_manager_config() -> Value {
    let mut masked = json!({});
    for key in MANAGER_SECRETS {
        *key.split('.').fold(&mut masked, |section, name| &mut section[name]) = json!(Secret::new(""));
    }
    masked
}

/// Whether the file sets one of the keys that the loaded configuration masks when it is printed.
pub fn holds_secret(text: &str, masked: &Value) -> bool {
    parse(text).is_ok_and(|written| is_masked(&written, masked))
}

/// A daemon's configuration file. Errors quote none of its lines, which may hold secrets.
pub fn parse(text: &str) -> Result<Value> {
    if text.lines().map(str::trim).all(|line| line.is_empty() || line.starts_with('#') || line == "---") {
        return Ok(json!({}));
    }
    let options = serde_saphyr::options! { strict_booleans: true, with_snippet: false };
    let value: Value =
        serde_saphyr::from_str_with_options(text, options).map_err(|error| anyhow!("{error}"))?;
    ensure!(value.is_object(), "the configuration must be a YAML mapping");
    Ok(value)
}

fn is_masked(written: &Value, masked: &Value) -> bool {
    secret_values(written, masked).into_iter().filter_map(Value::as_str).any(|text| !text.is_empty())
}

/// The paths of the `{fromFile: PATH}` values that are secrets. Other values, such as public keys, may be readable.
fn secret_files(written: &Value, masked: &Value) -> Vec<PathBuf> {
    let files = secret_values(written, masked).into_iter().filter_map(|value| value["fromFile"].as_str());
    files.map(PathBuf::from).collect()
}

/// The parts of `written` in whose place `masked` has a mask.
fn secret_values<'a>(written: &'a Value, masked: &Value) -> Vec<&'a Value> {
    match (written, masked) {
        (_, Value::String(text)) if has_mask(text) && written != masked => vec![written],
        (Value::Object(written), _) => {
            written.iter().flat_map(|(key, value)| secret_values(value, &masked[key])).collect()
        }
        (Value::Array(written), Value::Array(masked)) => {
            written.iter().zip(masked).flat_map(|(w, m)| secret_values(w, m)).collect()
        }
        _ => Vec::new(),
    }
}

fn has_mask(printed: &str) -> bool {
    printed.contains(&format!("{:?}", Secret::new("")))
}

/// Whether other users may read the file and enter all directories above it.
fn is_public(path: &Path) -> bool {
    let allows = |path: &Path, bit: u32| fs::metadata(path).is_ok_and(|meta| meta.mode() & bit != 0);
    let Ok(path) = fs::canonicalize(path) else { return false };
    allows(&path, 0o004) && path.ancestors().skip(1).all(|directory| allows(directory, 0o001))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_secret_key_of_the_manager_is_listed() {
        fn masked_keys(value: &Value, path: &str) -> BTreeSet<String> {
            match value {
                Value::Object(map) => {
                    map.iter().flat_map(|(key, value)| masked_keys(value, &format!("{path}/{key}"))).collect()
                }
                Value::String(text) if has_mask(text) => [path.to_owned()].into(),
                _ => BTreeSet::new(),
            }
        }
        let config = serde_json::to_value(d7y_manager::Config::default()).unwrap();
        assert_eq!(masked_keys(&config, ""), masked_keys(&masked_manager_config(), ""));
        for key in MANAGER_SECRET_FILES {
            assert!(config.pointer(key).is_some(), "{key}");
        }
    }

    #[test]
    fn the_managers_secrets_are_found() {
        let directory = tempfile::tempdir().unwrap();
        let config = directory.path().join("manager.yaml");
        let table = [
            ("{}", None),
            ("ldap: {bindDn: cn=d7y, bindPassword: hunter2}", config.to_str()),
            ("database: {url: 'postgres://d7y:hunter2@db.example/d7y'}", config.to_str()),
            ("database: {url: 'postgres://d7y@db.example/d7y'}", None),
            ("database: {urlFile: /etc/d7y/url}", Some("/etc/d7y/url")),
            ("initialRootPassword: {fromFile: /etc/d7y/password}", Some("/etc/d7y/password")),
            ("rest: {certificate: /tls.crt, key: /tls.key}", Some("/tls.key")),
        ];
        for (text, expected) in table {
            fs::write(&config, text).unwrap();
            assert_eq!(manager_files(&config), expected.map(PathBuf::from).into_iter().collect(), "{text}");
        }
    }
}
