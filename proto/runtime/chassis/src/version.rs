//! The text that `--version` prints: the package version and the commit.

#[doc(hidden)]
pub use git_version::git_version;

use crate::Daemon;

/// Returns the version of the calling package and its commit, such as `0.1.0 (7c55f28)`.
///
/// The commit is `D7Y_COMMIT` if that is set at build time, otherwise git's `HEAD`, otherwise `unknown`.
///
/// Call it only in a program's `main.rs`: the calling crate is compiled again whenever `HEAD` or git's index changes.
#[macro_export]
macro_rules! version {
    () => {
        $crate::version::text(
            env!("CARGO_PKG_VERSION"),
            option_env!("D7Y_COMMIT"),
            // Excluding every tag leaves the bare hash. `--dirty` would be stale after an edit in another crate.
            $crate::version::git_version!(args = ["--always", "--abbrev=7", "--exclude=*"], fallback = "unknown"),
        )
        .leak()
    };
}

#[doc(hidden)]
pub fn text(package: &str, from_environment: Option<&str>, from_git: &str) -> String {
    format!("{package} ({})", from_environment.filter(|commit| !commit.is_empty()).unwrap_or(from_git))
}

impl Daemon {
    /// Sets the version that `--version` prints and that the daemon logs when it is ready.
    #[must_use]
    pub fn with_version(self, version: &'static str) -> Self {
        Self { version, ..self }
    }
}
