//! The states that the agent reports in its Node's condition.

/// The reason in the Node's condition. Users see the names of the variants.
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
    pub fn reason(self) -> String {
        format!("{self:?}")
    }

    pub fn event_type(self) -> &'static str {
        match self {
            Self::Starting | Self::Waiting | Self::Installing | Self::Ready | Self::Uninstalling => "Normal",
            _ => "Warning",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::State::*;
    use crate::kubernetes::release::UNINSTALL_FAILED;

    #[test]
    fn reasons_keep_their_names() {
        let usual = [Starting, Waiting, Installing, Ready, Uninstalling];
        assert_eq!(
            usual.map(|it| it.reason()),
            ["Starting", "Waiting", "Installing", "Ready", "Uninstalling"]
        );
        let faults = [Halted, Disconnected, Unhealthy, Tainted, Unsupported, Failed];
        let names = ["Halted", "Disconnected", "Unhealthy", "Tainted", "Unsupported", "Failed"];
        assert_eq!(faults.map(|it| it.reason()), names);
        assert_eq!(UninstallFailed.reason(), UNINSTALL_FAILED);
    }
}
