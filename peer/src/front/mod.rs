//! The peer's servers: for the node's own snapshotter and tools, for other peers, and for people who look at it.

pub mod doors;
pub mod fd_store;
mod gateway;
pub mod get;
mod hub;
mod images;
pub mod local;
pub mod mirror;
pub mod pieces;
mod prefetch;
pub mod proxy;
pub mod s3;
pub mod status;
mod tasks;
mod tunnel;
pub mod users;
mod web;
