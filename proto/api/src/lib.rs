//! Wire contracts: the scheduler session, the manager, the node's local socket, containerd's snapshotter plugin.
//!
//! The messages and services are generated from the protobuf files. `convert` translates between them and the types of `d7y-types`.
//! On a server, `allowance::Allowance` limits the memory of one host's messages, and `gate::Gated` the requests that are read at once.
#![allow(clippy::too_many_lines, reason = "generated code")]

pub mod allowance;
mod budget;
mod codec;
mod convert;
pub mod gate;
mod masked;
mod observed;

pub use convert::{
    ConvertError, digest_from_wire, file_from_wire, file_to_wire, layer_from_wire, layer_to_wire,
};
pub use d7y::local::v1 as local;
pub use d7y::manager::v1 as manager;
pub use d7y::observe::v1 as observe;
pub use d7y::scheduler::v1 as scheduler;

/// Nested as the packages are: generated code refers to other packages by relative paths.
mod d7y {
    pub mod local {
        /// Snapshotter and peer on one node: `protos/local.proto`.
        pub mod v1 {
            tonic::include_proto!("d7y.local.v1");

            impl DiskStatus {
                /// True while the disk is a second behind, or has filled half of a smaller buffer.
                pub fn is_behind(&self) -> bool {
                    let rate = self.write_bytes_per_second;
                    rate > 0 && self.buffered_bytes > rate.min(self.buffer_limit_bytes / 2)
                }
            }
        }
    }
    pub mod manager {
        /// Manager, schedulers, seed peers and peers: `protos/manager.proto`.
        pub mod v1 {
            tonic::include_proto!("d7y.manager.v1");
        }
    }
    pub mod observe {
        /// What people see of a cluster: `protos/observe.proto`.
        pub mod v1 {
            tonic::include_proto!("d7y.observe.v1");
        }
    }
    pub mod scheduler {
        /// Peer and scheduler, scheduler and manager: `protos/scheduler.proto`.
        pub mod v1 {
            tonic::include_proto!("d7y.scheduler.v1");

            /// The request header of a peer that holds a session with every scheduler. Schedulers of release 0.5.0 read it.
            pub const SEVERAL_SESSIONS_HEADER: &str = "d7y-several-sessions";
            /// The response header that identifies a scheduler's process.
            pub const INCARNATION_HEADER: &str = "d7y-scheduler-incarnation";
        }
    }
}

/// containerd and snapshotter: `protos/snapshots.proto`.
pub mod snapshots {
    tonic::include_proto!("containerd.services.snapshots.v1");
}

/// Dragonfly's clients and `d7y dfdaemon`: `protos/dfdaemon.proto`.
pub mod dfdaemon {
    tonic::include_proto!("dfdaemon.v2");
}

/// The kubelet and containerd: `protos/cri.proto`.
pub mod cri {
    tonic::include_proto!("runtime.v1");
}

/// The kubelet and the driver of model volumes: `protos/csi.proto`.
pub mod csi {
    tonic::include_proto!("csi.v1");
}

/// The kubelet and its plugins: `protos/registration.proto`.
pub mod registration {
    tonic::include_proto!("pluginregistration");
}
