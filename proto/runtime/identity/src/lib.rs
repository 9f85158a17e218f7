//! Mutual TLS 1.3 (RFC 8446) between d7y's daemons. Each daemon connects and accepts through its [`Identity`].
//!
//! A cluster has one secret, of which its authority is made. A daemon whose host has the secret makes its own certificate. Other hosts
//! [`join`] with a token: they have a key of their own, for which the manager issues short-lived certificates, until it revokes the
//! host. A certificate says by DNS names (RFC 5280, 4.2.1.6) what its holder is:
//!
//! | Name | Who | Serves |
//! |---|---|---|
//! | `peer.d7y.internal` | each peer | pieces, port 4000 |
//! | `seed.d7y.internal` | a seed peer as well | |
//! | `scheduler.d7y.internal` | a scheduler | sessions and placements, port 8002 |
//! | `manager.d7y.internal` | a manager | discovery, port 65003 |
//!
//! Or by a SPIFFE id, `spiffe://DOMAIN/d7y/peer|seed|scheduler|manager[/NAME]`; with a name, its holder is heard under no other.
//! Whoever connects checks the name of the port's component, whoever serves the names that a request needs ([`Caller::may_act_as`]).
//! The secret's file also names the keys by which the cluster's seeds sign layer indexes.
//!
//! An authority of one's own takes the place of the secret by three files. `docs/adr/0010` gives the reasons.

mod cluster_file;
mod component;
mod config;
mod grpc;
mod host_key;
mod identity;
mod join;
mod kernel_tls;
mod keys;
mod membership;
mod secret;
mod socket;
mod standing;
mod stream;
mod verifier;
mod web;

pub use cluster_file::{ClusterFile, Host, IndexKey};
pub use component::{Component, HostTerms, is_host_name};
pub use config::ClusterConfig;
pub use d7y_chassis::quotas::{Party, Quota, Quotas, Share};
pub use grpc::{caller, channel, incoming, incoming_with_join, lazy_channel, only};
pub use host_key::{HostKey, PublicKey, SecretError};
pub use identity::{Caller, Identity};
pub use join::{Admission, Application, JoinError, JoinToken, Registrar, join, join_as_node};
pub use kernel_tls::{KernelTls, Offloaded};
pub use keys::IdentityError;
pub use membership::Membership;
pub use secret::ClusterSecret;
pub use standing::Bulletin;
pub use stream::{Stream, Tls};
pub use web::{Web, connect_to_web};
