//! The states that the agent reports in its Node's condition.

use crate::kubernetes::release::UNINSTALL_FAILED;

/// The reason in the Node's condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    Starting,
    /// The agent waits for the manager, the API server or a Lease.
    Waiting,
    /// Another node has failed with this revision.
    Halted,
    Installing,
    Ready,
    /// The peer has lost its scheduler.
    Disconnected,
    /// `d7y doctor` fails on an installed node.
    Unhealthy,
    /// The API server refuses to remove the startup taint.
    Tainted,
    Unsupported,
    Failed,
    Uninstalling,
    UninstallFailed,
}

impl State {
    pub fn reason(self) -> &'static str {
        match self {
            Self::Starting => "Starting",
            Self::Waiting => "Waiting",
            Self::Halted => "Halted",
            Self::Installing => "Installing",
            Self::Ready => "Ready",
            Self::Disconnected => "Disconnected",
            Self::Unhealthy => "Unhealthy",
            Self::Tainted => "Tainted",
            Self::Unsupported => "Unsupported",
            Self::Failed => "Failed",
            Self::Uninstalling => "Uninstalling",
            Self::UninstallFailed => UNINSTALL_FAILED,
        }
    }

    pub fn event_type(self) -> &'static str {
        match self {
            Self::Starting | Self::Waiting | Self::Installing | Self::Ready | Self::Uninstalling => "Normal",
            _ => "Warning",
        }
    }
}
