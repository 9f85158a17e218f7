//! Checks the configuration.

use std::path::Path;

use crate::config::{ConfigFault, OriginConfig};
use crate::net::Proxy;
use crate::registry::endpoints::{is_registry, registry_faults};

impl OriginConfig {
    /// The faults of this configuration, including those of the files that it names.
    pub fn faults(&self) -> Vec<ConfigFault> {
        let timeouts = [
            ("timeouts.connect", self.timeouts.connect.get()),
            ("timeouts.response", self.timeouts.short_response()),
            ("timeouts.idle", self.timeouts.short_idle()),
            ("timeouts.noProgress", self.timeouts.no_progress.get()),
            ("timeouts.queue", self.timeouts.queue.get()),
            ("timeouts.credentialHelper", self.timeouts.credential_helper.get()),
        ];
        let zero = timeouts.into_iter().filter(|(_, value)| value.is_zero());
        let mut faults: Vec<_> = zero.map(|(key, _)| ConfigFault::ZeroTimeout(key)).collect();
        faults.extend(registry_faults(&self.registries));
        let bad_hosts = self.parallel_ranges.keys().filter(|host| !is_registry(host));
        faults.extend(bad_hosts.cloned().map(ConfigFault::RangesHost));
        if self.proxy.as_deref().is_some_and(|proxy| !is_proxy(proxy)) {
            faults.push(ConfigFault::Proxy);
        }
        faults
            .extend(self.file_roots.iter().filter(|root| !is_root(root)).cloned().map(ConfigFault::FileRoot));
        faults
    }
}

/// `/` would give the peer's own keys away.
fn is_root(path: &Path) -> bool {
    path.is_absolute() && path.parent().is_some() && path.iter().all(|name| name != "..")
}

/// Without a password: configurations are printed.
fn is_proxy(text: &str) -> bool {
    Proxy::parse(text).is_some_and(|proxy| proxy.authorization.is_none())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::{Origin, RegistryConfig, Timeouts};

    #[test]
    fn all_faults_are_reported_together() {
        let entry = |host: &str| RegistryConfig::new(host);
        let config = OriginConfig {
            registries: vec![
                entry("https://a/v2"),
                entry("b"),
                entry("B"),
                RegistryConfig { ca_file: Some("/nonexistent/ca.pem".into()), ..entry("c") },
                RegistryConfig { ca_file: Some("/dev/null".into()), ..entry("d") },
                RegistryConfig { mirrors: vec!["e f".into()], ..entry("g") },
            ],
            timeouts: Timeouts { idle: Some(Duration::ZERO.into()), ..Timeouts::default() },
            parallel_ranges: [("https://h".to_owned(), true)].into(),
            proxy: Some("http://user:hunter2@proxy:1".into()),
            ..OriginConfig::default()
        };
        let text = Origin::new(config).unwrap_err().to_string();
        for part in [
            "proxy: is not",
            "https://a/v2",
            "B has two",
            "/nonexistent/ca.pem",
            "/dev/null",
            "\"e f\"",
            "timeouts.idle",
            "parallelRanges: \"https://h\"",
        ] {
            assert!(text.contains(part), "{part} is not in: {text}");
        }
        assert!(!text.contains("hunter2"), "{text}");
    }
}
