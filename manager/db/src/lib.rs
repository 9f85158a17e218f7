//! What the manager remembers, and the only SQL of d7y.
//!
//! [`Database`] is one embedded SQLite file, or a server that several managers share ([`Location`]). Everything
//! that must survive the manager is a row: clusters and who
//! keeps alive in them, users and their tokens, jobs with their layers and placements. A job is carried on by whoever
//! holds its lease ([`Database::claim`]), so that a restart, or another replica, goes on where the last one was killed.
//! Secrets are sealed with a key that does not lie in the database ([`Vault`]); tokens and passwords are kept as hashes.
//!
//! It reads no clock: callers say what time it is. What the wall's clock says is for people; what is decided by time is
//! decided by clocks that only go forward.

mod activity;
mod audits;
mod backup;
mod causes;
mod clusters;
mod connection;
mod copy;
mod credentials;
mod database;
mod dependents;
pub mod entity;
mod hosts;
mod jobs;
mod lease;
mod location;
mod members;
mod migration;
mod offline;
mod outage;
mod pins;
mod providers;
mod replicas;
mod roles;
mod schedules;
mod selection;
mod sessions;
mod users;
mod vault;
mod warm_ups;

pub use causes::Caused;
pub use clusters::{ClusterChange, DEFAULT_CLUSTER};
pub use copy::{CopyError, copy_to_postgres};
pub use credentials::ANY_JOB;
pub use database::{Database, DbError, Timestamp};
pub use dependents::{Belongings, Owners};
pub use entity::{job::State as JobState, member::Kind, placement::State as PlacementState};
pub use entity::{peer::Role as PeerRole, user::Role as UserRole};
pub use hosts::{NewHost, Unadmitted};
pub use jobs::{Ending, NewJob, Placement};
pub use location::{Location, LocationError};
pub use members::{NewMember, SeenPeer};
pub use outage::Outage;
pub use providers::{Mapped, Vouched};
pub use schedules::{MAX_SCHEDULES, MAX_SCHEDULES_OF_A_USER};
pub use sea_orm::ActiveEnum as Stored;
pub use selection::{Order, Selection};
pub use users::{NewAccount, UserChange};
pub use vault::{Login as ExposedLogin, RegistryLogin, Vault, VaultError};
