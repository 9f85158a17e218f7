//! Errors as containerd understands them: gRPC codes (containerd, `errdefs/grpc.go`).

use std::error::Error;

use d7y_proto::local::Reason;
use tonic::{Code, Status};

use crate::error::VmError;
use crate::error::{SnapshotError, UnpackError};
use crate::layers::{DeviceError, LayerError};
use crate::meta::MetaError;

impl From<SnapshotError> for Status {
    fn from(error: SnapshotError) -> Self {
        let code = code(&error);
        let text = chain(&error);
        match code {
            Code::Internal | Code::DataLoss | Code::Unavailable => tracing::error!("{text}"),
            _ => tracing::debug!("{text}"),
        }
        Self::new(code, text)
    }
}

fn code(error: &SnapshotError) -> Code {
    match error {
        SnapshotError::Meta(error) => meta_code(error),
        SnapshotError::Layer(error) | SnapshotError::Stranded(error) => layer_code(error),
        SnapshotError::NotUnpacked { source, .. } => unpack_code(source),
        SnapshotError::Unpacking(_) | SnapshotError::Proving(_) | SnapshotError::AccessAsked(_) => {
            Code::Unavailable
        }
        // containerd 1.6 passes PermissionDenied on as Unknown.
        SnapshotError::Denied { .. } => Code::FailedPrecondition,
        SnapshotError::Model(_) => Code::FailedPrecondition,
        SnapshotError::IdMaps { .. } => Code::InvalidArgument,
        SnapshotError::NoIdMaps(_) | SnapshotError::Unproven { .. } | SnapshotError::Foreign(..) => {
            Code::FailedPrecondition
        }
        SnapshotError::Vm(error) => vm_code(error),
        SnapshotError::File { .. } | SnapshotError::Interrupted => Code::Internal,
    }
}

fn meta_code(error: &MetaError) -> Code {
    match error {
        MetaError::AlreadyExists(_) => Code::AlreadyExists,
        MetaError::NotFound(_) => Code::NotFound,
        MetaError::NotActive(_) | MetaError::Committed(_) | MetaError::HasChildren(_) => {
            Code::FailedPrecondition
        }
        MetaError::ParentNotCommitted(_)
        | MetaError::OtherParent { .. }
        | MetaError::Immutable(_)
        | MetaError::NoName
        | MetaError::Filter(_) => Code::InvalidArgument,
        MetaError::Database(_) | MetaError::Row(_) | MetaError::Damaged | MetaError::Copies(_) => {
            Code::Internal
        }
    }
}

fn vm_code(error: &VmError) -> Code {
    match error {
        VmError::Containerd(_) => Code::Unavailable,
        VmError::UserNamespace | VmError::Changed(_) | VmError::Commit => Code::FailedPrecondition,
        VmError::SizeLabel(_) => Code::InvalidArgument,
        VmError::Removed => Code::NotFound,
        VmError::Format(_) | VmError::File { .. } | VmError::Disk(_) | VmError::Mount(_) => Code::Internal,
    }
}

fn unpack_code(error: &UnpackError) -> Code {
    match error {
        UnpackError::Peer(error) => peer_code(error.reason()),
        UnpackError::Cut { .. } => Code::Unavailable,
        UnpackError::Containerd(_) => Code::FailedPrecondition,
        UnpackError::DiskShort => Code::ResourceExhausted,
        UnpackError::Misnamed(_) => Code::DataLoss,
        // As containerd answers.
        UnpackError::Corrupt => Code::FailedPrecondition,
        UnpackError::Copy(_) | UnpackError::Write(_) => Code::Internal,
        UnpackError::Snapshot(error) => code(error),
    }
}

fn peer_code(reason: Reason) -> Code {
    match reason {
        Reason::Misnamed | Reason::Gone => Code::DataLoss,
        Reason::NotTaken => Code::FailedPrecondition,
        Reason::Unavailable | Reason::Deadline | Reason::BadReply => Code::Unavailable,
        Reason::Unauthorized => Code::PermissionDenied,
        _ => Code::Internal,
    }
}

fn layer_code(error: &LayerError) -> Code {
    match error {
        LayerError::Device(DeviceError::Peer { source, .. }) => peer_code(source.reason()),
        LayerError::Device(DeviceError::Busy { .. }) | LayerError::Pins | LayerError::NoPeer => {
            Code::Unavailable
        }
        LayerError::Read { .. } | LayerError::Write { .. } => Code::DataLoss,
        _ => Code::Internal,
    }
}

/// The whole chain of causes in one line.
pub fn chain(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        let message = error.to_string();
        if !text.ends_with(&message) {
            text.push_str(": ");
            text.push_str(&message);
        }
        cause = error.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_are_those_that_containerd_turns_back_into_its_errors() {
        let name = || String::from("n");
        let table = [
            (MetaError::AlreadyExists(name()), Code::AlreadyExists),
            (MetaError::NotFound(name()), Code::NotFound),
            (MetaError::HasChildren(name()), Code::FailedPrecondition),
            (MetaError::NotActive(name()), Code::FailedPrecondition),
            (MetaError::Committed(name()), Code::FailedPrecondition),
            (MetaError::ParentNotCommitted(name()), Code::InvalidArgument),
            (MetaError::Immutable(name()), Code::InvalidArgument),
        ];
        for (error, code) in table {
            let text = error.to_string();
            let status = Status::from(SnapshotError::from(error));
            assert_eq!((status.code(), status.message()), (code, text.as_str()));
        }
    }
}
