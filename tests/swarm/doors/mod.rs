//! The doors for other programs: with those programs as clients and nginx as the origin (`site`), or with both scripted (`scripted`).

mod endpoint;
mod get;
mod hostile;
mod hub;
mod local;
mod passing;
mod proxy;
mod registry;
mod s3;
mod scripted;
pub mod site;
