//! The peer's servers: for the node's own snapshotter and tools, for HTTP clients, and for operators.
//!
//! Each translates its protocol into calls of the engine. The server for other peers is `peer/transfer`, which calls the engine directly.

mod answers;
mod escaped;
pub mod fd_store;
mod gateway;
pub mod get;
mod holds;
mod hub;
mod images;
pub mod listeners;
pub mod local;
pub mod mirror;
mod outage;
pub mod proxy;
pub mod s3;
pub mod status;
mod tasks;
mod tunnel;
pub mod users;
mod web;
