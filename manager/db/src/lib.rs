//! The manager's stored state, and all SQL of d7y.
//!
//! [`Database`] is one embedded SQLite file, or a server that several managers share ([`Location`]). It holds clusters and their members,
//! users and tokens, and jobs. The manager that holds a job's lease ([`Database::claim`]) runs the job, so another replica can resume it.
//! [`Vault`] encrypts secrets with a key that is not in the database. Tokens and passwords are stored as hashes.
//!
//! The crate reads no clock: callers pass the time. Wall-clock time is only shown to users, and decisions use monotonic clocks.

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
pub use sea_orm::{ActiveEnum as Stored, Order};
pub use selection::Selection;
pub use users::{NewAccount, UserChange};
pub use vault::{Login as ExposedLogin, RegistryLogin, Vault, VaultError};
