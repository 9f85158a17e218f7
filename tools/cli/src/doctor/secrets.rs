//! Whether other users of this host can read d7y's secrets.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Result, anyhow, ensure};
use d7y_chassis::config::Secret;
use serde_json::{Value, json};

use super::check::{Check, Mend};
use super::settings::Settings;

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
    let warning = |path: &Path| {
        let path = path.display();
        let detail = format!("{path} holds a secret, and every user of this host can read it");
        Check::warning("config.secrets", detail, Mend::run(format!("chmod 600 {path}")))
    };
    files.iter().filter(|path| is_public(path)).map(|path| warning(path)).collect()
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
    match (written, masked) {
        (Value::Object(written), _) => written.iter().any(|(key, value)| is_masked(value, &masked[key])),
        (Value::Array(written), Value::Array(masked)) => {
            written.iter().zip(masked).any(|(w, m)| is_masked(w, m))
        }
        (Value::String(written), Value::String(masked)) => {
            !written.is_empty() && written != masked && has_mask(masked)
        }
        _ => false,
    }
}

/// The paths of the `{fromFile: PATH}` values that are secrets. Other values, such as public keys, may be readable.
fn secret_files(written: &Value, masked: &Value) -> Vec<PathBuf> {
    match (written, masked) {
        (Value::Object(_), Value::String(masked)) if has_mask(masked) => {
            written["fromFile"].as_str().map(PathBuf::from).into_iter().collect()
        }
        (Value::Object(written), _) => {
            written.iter().flat_map(|(key, value)| secret_files(value, &masked[key])).collect()
        }
        (Value::Array(written), Value::Array(masked)) => {
            written.iter().zip(masked).flat_map(|(w, m)| secret_files(w, m)).collect()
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
