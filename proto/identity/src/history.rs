//! Decides whether a daemon without a cluster secret may fall back to plaintext.
//!
//! Configuration files of release 75fd835 have no `cluster` section, and those hosts have no secret. They keep running in
//! plaintext. A host that has lost its secret looks the same, but must not open its data to the network. [`History`] tells
//! the two apart by files that only a host with a secret has.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use d7y_chassis::durable::{self, Readers};

use crate::config::ClusterConfig;
use crate::keys::IdentityError;

const SECURED_MARKER: &str = "cluster.secured";
const SECURED_TEXT: &str = "This host has had a cluster secret. Its daemons do not start without one.\n";
const PLAINTEXT_MARKER: &str = "cluster.plaintext";
const PLAINTEXT_TEXT: &str = "A daemon ran here without a cluster secret and without a cluster section.\n";
/// Files that only a host with a secret has. Release 7c55f28 wrote no marker, so its hosts are known by the others.
const EVIDENCE: [&str; 5] = [SECURED_MARKER, "cluster.secret", "index.key", "cluster.json", "browser.pem"];
/// The default directories of all daemons, because one daemon's evidence counts for the whole host.
const HOST_DIRECTORIES: [&str; 5] =
    ["/etc/d7y", "/var/lib/d7y", "/var/lib/d7y/peer", "/var/lib/d7y/scheduler", "/var/lib/d7y/manager"];
/// The systemd units of manager and scheduler pass this text as the secret when the host has none (`SetCredential=`).
const SYSTEMD_PLACEHOLDER: &str = "# none";

/// The places that show whether a daemon has had a cluster secret.
#[derive(Debug, Clone, Default)]
pub struct History {
    /// The daemon's own directories, besides the one of `cluster.stateFile`. They receive the markers.
    pub directories: Vec<PathBuf>,
    /// Files that release 75fd835 did not write. Release 7c55f28 had no fallback, so these count as evidence unless a
    /// marker shows that the fallback was in use.
    pub newer_files: Vec<PathBuf>,
}

/// Records in `directory` that this host has a cluster secret.
pub fn mark_secured(directory: &Path) -> io::Result<()> {
    mark(&directory.join(SECURED_MARKER), SECURED_TEXT)
}

impl History {
    /// Returns the reason if a daemon that found no secret must not start.
    pub(crate) fn allow_fallback(&self, config: &ClusterConfig) -> Result<(), IdentityError> {
        self.allow_fallback_on(&HOST_DIRECTORIES.map(Path::new), config)
    }

    /// Records that the daemon has a secret. A full disk must not stop it, so a failure is only logged.
    pub(crate) fn record_secret(&self, config: &ClusterConfig) {
        // Fails in the units' sandboxes. It serves a scheduler that is run by hand and has no directory of its own.
        if let Some(directory) = config.secret_file.parent().filter(|_| config.has_default_secret_file()) {
            let _ = mark_secured(directory);
        }
        self.record(config, SECURED_MARKER, SECURED_TEXT);
    }

    /// Records that the daemon uses the fallback, before it writes any of the `newer_files`.
    pub(crate) fn record_fallback(&self, config: &ClusterConfig) {
        if !self.newer_files.is_empty() {
            self.record(config, PLAINTEXT_MARKER, PLAINTEXT_TEXT);
        }
    }

    fn allow_fallback_on(&self, host: &[&Path], config: &ClusterConfig) -> Result<(), IdentityError> {
        let secret = &config.secret_file;
        let is_placeholder = fs::read_to_string(secret).is_ok_and(|text| text.trim() == SYSTEMD_PLACEHOLDER);
        // An existing file without a secret was emptied by a crash or a failed copy.
        let is_default = config.has_default_secret_file() && !exists(secret);
        if config.is_explicit || !(is_default || is_placeholder) {
            return Err(IdentityError::Missing(secret.clone()));
        }
        let directories = self.own_directories(config).chain(host.iter().copied());
        let mut evidence: Vec<_> =
            directories.flat_map(|directory| EVIDENCE.map(|name| directory.join(name))).collect();
        evidence.push(config.state_file.clone());
        if !self.own_directories(config).any(|directory| exists(&directory.join(PLAINTEXT_MARKER))) {
            evidence.extend_from_slice(&self.newer_files);
        }
        match evidence.into_iter().find(|path| path != secret && exists(path)) {
            Some(evidence) => Err(IdentityError::Lost(evidence)),
            None => Ok(()),
        }
    }

    fn record(&self, config: &ClusterConfig, name: &str, text: &str) {
        for path in self.own_directories(config).filter(|found| found.is_dir()).map(|found| found.join(name))
        {
            if let Err(error) = mark(&path, text) {
                tracing::warn!(path = %path.display(), %error, "cannot record whether this host has a cluster secret");
            }
        }
    }

    fn own_directories<'a>(&'a self, config: &'a ClusterConfig) -> impl Iterator<Item = &'a Path> {
        self.directories.iter().map(PathBuf::as_path).chain(config.state_file.parent())
    }
}

fn mark(path: &Path, text: &str) -> io::Result<()> {
    if exists(path) { Ok(()) } else { durable::replace(path, text.as_bytes(), Readers::All) }
}

/// Also true for a dangling link, such as one into a volume that is not mounted.
fn exists(path: &Path) -> bool {
    path.symlink_metadata().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A peer under its own root directory, with the placeholder in place of a secret.
    fn host(root: &Path) -> (History, ClusterConfig) {
        for directory in ["etc", "store", "state"] {
            fs::create_dir(root.join(directory)).unwrap();
        }
        let (secret_file, state_file) = (root.join("credential"), root.join("state/kept.json"));
        fs::write(&secret_file, SYSTEMD_PLACEHOLDER).unwrap();
        let history =
            History { directories: vec![root.join("store")], newer_files: vec![root.join("store/logins")] };
        (history, ClusterConfig { secret_file, state_file, ..ClusterConfig::default() })
    }

    #[test]
    fn fallback_is_refused_by_any_evidence_of_a_secret() {
        for file in [
            "etc/cluster.secret",
            "etc/cluster.secured",
            "etc/index.key",
            "state/kept.json",
            "store/cluster.json",
            "store/browser.pem",
            "store/logins",
        ] {
            let root = tempfile::tempdir().unwrap();
            let (history, config) = host(root.path());
            let decide = || history.allow_fallback_on(&[&root.path().join("etc")], &config);
            decide().unwrap();
            fs::write(root.path().join(file), "").unwrap();
            assert!(matches!(decide(), Err(IdentityError::Lost(found)) if found.ends_with(file)), "{file}");
        }
    }

    #[test]
    fn fallback_outlasts_its_own_files_but_not_a_secret() {
        let root = tempfile::tempdir().unwrap();
        let (history, config) = host(root.path());
        history.record_fallback(&config);
        fs::write(root.path().join("store/logins"), "").unwrap();
        history.allow_fallback_on(&[], &config).unwrap();
        history.record_secret(&config);
        fs::remove_dir_all(root.path().join("store")).unwrap();
        assert!(matches!(history.allow_fallback_on(&[], &config), Err(IdentityError::Lost(_))));
    }

    #[test]
    fn fallback_is_refused_for_a_configured_or_emptied_secret() {
        let root = tempfile::tempdir().unwrap();
        let (history, config) = host(root.path());
        let emptied = root.path().join("emptied");
        fs::write(&emptied, "").unwrap();
        for config in [
            ClusterConfig { is_explicit: true, ..config.clone() },
            ClusterConfig { secret_file: root.path().join("missing"), ..config.clone() },
            ClusterConfig { secret_file: emptied, ..config },
        ] {
            let decided = history.allow_fallback_on(&[], &config);
            assert!(matches!(decided, Err(IdentityError::Missing(_))), "{config:?}");
        }
    }
}
