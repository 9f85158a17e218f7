//! Sets and removes the kubelet's image service endpoint, wherever a distribution keeps it.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub const KEY: &str = "imageServiceEndpoint";
pub const FLAG: &str = "--image-service-endpoint";
/// AKS has the first, and GKE the second.
pub const FLAGS_VARIABLES: [&str; 2] = ["KUBELET_FLAGS=", "KUBELET_OPTS="];

/// Where the endpoint is set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Kubelet {
    /// The kubelet's configuration file, in YAML or JSON.
    Config(PathBuf),
    /// A file of d7y's own in the kubelet's `--config-dir`.
    DropIn(PathBuf),
    /// An environment file with one of [`FLAGS_VARIABLES`].
    Flags(PathBuf),
    /// d7y cannot set it, for this reason.
    Unmanaged(String),
}

impl Kubelet {
    pub fn file(&self) -> Result<&Path> {
        match self {
            Self::Config(path) | Self::DropIn(path) | Self::Flags(path) => Ok(path),
            Self::Unmanaged(reason) => bail!("{reason}"),
        }
    }

    /// The file's text with the endpoint. Fails if another image service is configured.
    pub fn with(&self, text: &str, endpoint: &str) -> Result<String> {
        match self {
            _ if names(text, endpoint) => Ok(text.to_owned()),
            Self::Config(_) => set(text, endpoint),
            Self::Flags(_) => {
                let mut found = FLAGS_VARIABLES.iter().flat_map(|name| text.match_indices(name));
                let line = found.find(|(at, _)| *at == 0 || text[..*at].ends_with('\n'));
                let (at, name) = line.context("the kubelet's environment file has no KUBELET_FLAGS")?;
                let at = at + name.len();
                let at = at + usize::from(text[at..].starts_with(['"', '\'']));
                Ok(format!("{}{FLAG}={endpoint} {}", &text[..at], &text[at..]))
            }
            Self::DropIn(_) | Self::Unmanaged(_) => Ok(format!(
                "apiVersion: kubelet.config.k8s.io/v1beta1\nkind: KubeletConfiguration\n{KEY}: {endpoint}\n"
            )),
        }
    }

    /// The file's text without the endpoint. None means that the file is removed.
    pub fn without(&self, text: &str, endpoint: &str) -> Option<String> {
        match (self, serde_json::from_str(text)) {
            (Self::DropIn(_), _) => None,
            _ if !names(text, endpoint) => Some(text.to_owned()),
            (Self::Config(_), Ok(Value::Object(mut config))) => {
                config.remove(KEY);
                Some(format!("{:#}\n", Value::Object(config)))
            }
            (Self::Config(_), _) => Some(without_line(text)),
            _ => Some(text.replace(&format!("{FLAG}={endpoint} "), "")),
        }
    }
}

/// Whether a configuration or an environment file sets this endpoint.
pub fn names(text: &str, endpoint: &str) -> bool {
    setting(text, KEY).is_some_and(|value| value == endpoint) || text.contains(&format!("{FLAG}={endpoint}"))
}

/// A top-level string of a kubelet's configuration, unless it is empty.
pub fn setting(text: &str, key: &str) -> Option<String> {
    let config: Value = serde_json::from_str(text).ok().or_else(|| serde_saphyr::from_str(text).ok())?;
    config[key].as_str().filter(|value| !value.is_empty()).map(str::to_owned)
}

/// The image service of a kubelet's configuration, unless it is containerd's own.
pub fn other_service(text: &str) -> Option<String> {
    setting(text, KEY).filter(|other| !other.ends_with("/containerd.sock"))
}

fn set(text: &str, endpoint: &str) -> Result<String> {
    if let Some(other) = other_service(text) {
        bail!("the kubelet already uses the image service {other}");
    }
    if let Ok(Value::Object(mut config)) = serde_json::from_str(text) {
        config.insert(KEY.into(), endpoint.into());
        return Ok(format!("{:#}\n", Value::Object(config)));
    }
    let mut new = without_line(text);
    if !new.ends_with('\n') {
        new.push('\n');
    }
    new.push_str(&format!("{KEY}: {endpoint}\n"));
    match names(&new, endpoint) {
        true => Ok(new),
        false => bail!("the kubelet's configuration is not a plain YAML mapping"),
    }
}

fn without_line(text: &str) -> String {
    text.split_inclusive('\n').filter(|line| !line.starts_with(&format!("{KEY}:"))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const ENDPOINT: &str = "unix:///run/d7y/images.sock";

    #[test]
    fn the_endpoint_is_set_once_and_removed_without_a_trace() {
        let (config, flags) = (Kubelet::Config(PathBuf::new()), Kubelet::Flags(PathBuf::new()));
        for (kubelet, text) in [
            (&config, "# ours\nkind: KubeletConfiguration\nclusterDNS:\n- 10.0.0.10\n"),
            (&config, "{\n  \"kind\": \"KubeletConfiguration\"\n}\n"),
            (&flags, "OLD_KUBELET_FLAGS=\nKUBELET_FLAGS=--v=2 --max-pods=30\n"),
            (&flags, "KUBELET_FLAGS=\"--v=2\"\n"),
            (&flags, "KUBELET_OPTS=\"--v=2\"\n"),
        ] {
            let with = kubelet.with(text, ENDPOINT).unwrap();
            assert!(names(&with, ENDPOINT) && !names(text, ENDPOINT), "{with}");
            assert!(!with.contains("OLD_KUBELET_FLAGS=-") && !with.contains(" \"--v"), "{with}");
            assert_eq!(kubelet.with(&with, ENDPOINT).unwrap(), with);
            assert_eq!(kubelet.without(&with, ENDPOINT).unwrap(), text);
        }
    }

    #[test]
    fn another_image_service_is_left_alone() {
        let (config, text) =
            (Kubelet::Config(PathBuf::new()), "imageServiceEndpoint: unix:///run/soci.sock\n");
        assert!(config.with(text, ENDPOINT).unwrap_err().to_string().contains("soci.sock"));
        assert_eq!(config.without(text, ENDPOINT).unwrap(), text);
        let empty = config.with("imageServiceEndpoint: \"\"\nkind: K\n", ENDPOINT).unwrap();
        assert_eq!(empty, format!("kind: K\n{KEY}: {ENDPOINT}\n"));
    }
}
