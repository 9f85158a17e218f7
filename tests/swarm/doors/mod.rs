//! The doors for other programs, with those programs as clients and nginx as the origin.

mod get;
mod hostile;
mod hub;
mod proxy;
pub mod site;
