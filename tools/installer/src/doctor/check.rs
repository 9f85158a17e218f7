use std::fmt;
use std::path::Path;

use serde::Serialize;

/// The name of the check that warns of images whose download is stuck.
pub const IMAGES_AT_RISK: &str = "images.complete";
/// The name of the check for image verifiers that pulls bypass.
pub const VERIFIERS: &str = "containerd.verifiers";

/// What one look at the node found.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Check {
    /// What was looked at: `kernel.erofs`.
    pub name: &'static str,
    pub state: State,
    pub detail: String,
    /// Nothing when all is well.
    #[serde(rename = "mend", skip_serializing_if = "Option::is_none")]
    pub fix: Option<Fix>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, strum_macros::Display)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum State {
    Ok,
    /// Containers start, but something is slower, less safe or about to break.
    Warning,
    /// Containers do not start through d7y.
    Failed,
}

/// What fixes a fault: never prose, so that it can be typed as it stands.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct Fix {
    text: String,
    /// On another machine.
    #[serde(skip)]
    pub is_remote: bool,
}

impl Fix {
    pub fn run(command: impl Into<String>) -> Self {
        Self { text: command.into(), is_remote: false }
    }

    /// For a check that only root can make.
    pub fn sudo() -> Self {
        Self::run("sudo d7y doctor")
    }

    /// `address` is host:port.
    pub fn run_on(address: &str, command: impl fmt::Display) -> Self {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        Self { text: format!("on {host}: {command}"), is_remote: true }
    }

    /// A line of a configuration file, and how its reader hears of it.
    pub fn set(line: impl fmt::Display, file: &Path, then: impl fmt::Display) -> Self {
        Self::run(format!("set `{line}` in {}; {then}", file.display()))
    }
}

impl fmt::Display for Fix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl Check {
    pub fn ok(name: &'static str, detail: impl Into<String>) -> Self {
        Self { name, state: State::Ok, detail: detail.into(), fix: None }
    }

    pub fn warning(name: &'static str, detail: impl Into<String>, fix: Fix) -> Self {
        Self { name, state: State::Warning, detail: detail.into(), fix: Some(fix) }
    }

    pub fn failed(name: &'static str, detail: impl Into<String>, fix: Fix) -> Self {
        Self { name, state: State::Failed, detail: detail.into(), fix: Some(fix) }
    }
}
