//! Decides whether containerd uses the mirror, from its configuration and from the images that arrive on the Node.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::Value;

use super::entry::Findings;

/// The kubelet lists an image on its Node up to 40 s after the pull, which may have been before the mirror was listed.
const IMAGE_LIST_DELAY: Duration = Duration::from_mins(1);

/// The peer's counters.
#[derive(Debug, Clone, Copy, Default)]
pub struct Requests {
    pub all: u64,
    /// Includes manifests, which the peer may serve although it gets no blob.
    pub served: u64,
    pub received_bytes: u64,
    pub failed_downloads: u64,
}

/// What has happened since the mirror was listed.
#[derive(Default)]
pub struct Usage {
    earlier_images: Option<BTreeSet<String>>,
    has_served: bool,
    has_received: bool,
}

impl Requests {
    pub fn parse(metrics: &str) -> Option<Self> {
        let counter = |name| metrics.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
        let sum = |start| {
            let lines = metrics.lines().filter(|line| line.starts_with(start));
            lines.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).sum()
        };
        Some(Self {
            all: counter("d7y_peer_mirror_requests_total ")?,
            served: counter("d7y_peer_mirror_served_requests_total ")?,
            received_bytes: sum("d7y_peer_received_bytes_total{"),
            failed_downloads: sum("d7y_peer_layers_opened_total{outcome=\"failed\"}"),
        })
    }
}

impl Usage {
    /// Returns the reason why no pull goes through the mirror, which has been listed for `age`.
    pub fn problem(
        &mut self,
        node: &Value,
        findings: &Findings,
        requests: Requests,
        age: Duration,
    ) -> Option<String> {
        self.has_served |= requests.served > 0;
        self.has_received |= requests.received_bytes > 0;
        if self.has_served {
            // Manifests alone are no fault: containerd requests no blob for a new tag of an image that it has.
            return (!self.has_received && requests.failed_downloads > 0).then(|| {
                "The mirror serves manifests, but has failed to download any blob. Check that the peers can reach the \
                 storage to which the registry redirects; they may lack a proxy or a CA."
                    .to_owned()
            });
        }
        let runtime = node["status"]["nodeInfo"]["containerRuntimeVersion"].as_str().unwrap_or_default();
        misconfiguration(runtime, findings).or_else(|| {
            let images = image_names(node);
            if age < IMAGE_LIST_DELAY {
                return None;
            }
            let earlier = self.earlier_images.get_or_insert_with(|| images.clone());
            let is_bypassing = |name: &str| {
                findings.bypassing.iter().any(|registry| name.split('/').next() == Some(registry))
            };
            images.difference(earlier).any(|name| !is_bypassing(name)).then(|| {
                let cause = match requests.all {
                    0 => cause_of_silence(runtime, findings),
                    _ => {
                        "The peer could not serve them; they may be private, or it may lack a proxy or a CA."
                    }
                };
                format!("This node has pulled images, but none through the mirror. {cause}")
            })
        })
    }
}

fn misconfiguration(runtime: &str, findings: &Findings) -> Option<String> {
    // The user has configured the runtime by other means.
    let config = findings.config.as_ref()?;
    if !runtime.starts_with("containerd:") {
        return Some(format!("This node's runtime is {runtime}, and the pod configures only containerd."));
    }
    // containerd 2 may have a default.
    let is_certain = config.in_the_file || runtime.starts_with("containerd://1.");
    (config.directories.is_empty() && is_certain).then(|| {
        let first = match config.in_the_file {
            true => "Move its registry.mirrors and registry.configs to hosts.toml files, set",
            false => "Set",
        };
        format!(
            "containerd has no config_path, so no pull goes through the mirror. {first} config_path in the registry \
             table of its CRI plugin to the chart's mirror.certsDirectory, and restart containerd."
        )
    })
}

fn cause_of_silence(runtime: &str, findings: &Findings) -> &'static str {
    match findings.config.as_ref().map(|config| config.directories.len()) {
        Some(0 | 2..) if !runtime.starts_with("containerd://1.") => {
            "containerd 2.1 and later may ignore a config_path with several directories, as its default has; name exactly \
             one, or set use_local_image_pull = true, which turns off image verifiers. Restart containerd after changing its configuration."
        }
        _ => {
            "Check that containerd's config_path is the chart's mirror.certsDirectory, and restart containerd."
        }
    }
}

fn image_names(node: &Value) -> BTreeSet<String> {
    let images = node["status"]["images"].as_array().into_iter().flatten();
    let names = images.flat_map(|image| image["names"].as_array()).flatten();
    names.filter_map(|name| Some(name.as_str()?.to_owned())).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::containerd::Registries;

    fn node(runtime: &str, images: &[&str]) -> Value {
        json!({"status": {"nodeInfo": {"containerRuntimeVersion": runtime}, "images": [{"names": images}]}})
    }

    #[test]
    fn configuration_that_cannot_work_is_reported_at_once() {
        for (runtime, config_path, has_inline_settings, expected) in [
            ("containerd://1.7.2", None, false, Some("Set config_path")),
            ("containerd://2.0.0", None, true, Some("Move its registry.mirrors")),
            ("containerd://2.2.0", None, false, None),
            ("containerd://1.7.2", Some("/certs.d"), true, None),
            ("cri-o://1.33.0", Some("/certs.d"), false, Some("only containerd")),
        ] {
            let config = Registries {
                directories: config_path.into_iter().map(Into::into).collect(),
                in_the_file: has_inline_settings,
            };
            let findings = Findings { config: Some(config), ..Findings::default() };
            let problem =
                Usage::default().problem(&node(runtime, &[]), &findings, Requests::default(), Duration::ZERO);
            assert_eq!(problem.is_some(), expected.is_some(), "{runtime}: {problem:?}");
            assert!(problem.unwrap_or_default().contains(expected.unwrap_or_default()), "{runtime}");
        }
    }

    #[test]
    fn manifests_without_blobs_are_reported_only_after_a_failed_download() {
        let (mut usage, node) = (Usage::default(), node("containerd://2.2.0", &[]));
        // The last row follows a restart of the peer.
        for (bytes, failed, is_reported) in [(0, 0, false), (0, 1, true), (9, 1, false), (0, 1, false)] {
            let metrics = format!(
                "d7y_peer_mirror_requests_total 4\nd7y_peer_mirror_served_requests_total 2\n\
                 d7y_peer_received_bytes_total{{source=\"origin\"}} 0\n\
                 d7y_peer_received_bytes_total{{source=\"seed\"}} {bytes}\n\
                 d7y_peer_layers_opened_total{{outcome=\"failed\"}} {failed}\n"
            );
            let requests = Requests::parse(&metrics).unwrap();
            let problem = usage.problem(&node, &Findings::default(), requests, Duration::ZERO);
            assert_eq!(problem.is_some_and(|text| text.contains("any blob")), is_reported, "{metrics}");
        }
    }

    #[test]
    fn images_that_pass_the_mirror_by_are_reported_until_it_serves_one() {
        let (mut usage, mut images) = (Usage::default(), Vec::new());
        let findings = Findings { config: None, bypassing: vec!["own.example:5000".into()] };
        for (second, image, all, served, expected) in [
            (0, "r.example/a:1", 0, 0, None),
            (60, "r.example/listed-late:1", 0, 0, None),
            (70, "own.example:5000/b:1", 0, 0, None),
            (80, "r.example/c:1", 0, 0, Some("restart containerd")),
            (90, "r.example/d:1", 2, 0, Some("may be private")),
            (100, "r.example/e:1", 5, 3, None),
            (110, "r.example/after-the-peers-restart:1", 0, 0, None),
        ] {
            images.push(image);
            let (node, age) = (node("containerd://2.2.0", &images), Duration::from_secs(second));
            let problem =
                usage.problem(&node, &findings, Requests { all, served, ..Requests::default() }, age);
            assert_eq!(problem.is_some(), expected.is_some(), "{image}: {problem:?}");
            assert!(problem.unwrap_or_default().contains(expected.unwrap_or_default()), "{image}");
        }
    }
}
