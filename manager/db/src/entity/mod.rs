//! The rows, one file per table. Times are milliseconds since 1970, UTC.

pub mod audit;
pub mod cluster;
pub mod credential;
pub mod host;
pub mod job;
pub mod join_token;
pub mod layer;
pub mod member;
pub mod peer;
pub mod placement;
pub mod provider;
pub mod role;
pub mod schedule;
pub mod session;
pub(crate) mod shared;
pub mod token;
pub mod user;
pub mod warm_up;
