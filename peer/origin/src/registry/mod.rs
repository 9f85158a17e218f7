//! OCI registries (distribution specification 1.1): their mirrors, logins and blobs.

pub mod authorization;
pub mod blob;
pub mod certs;
mod certs_directory;
pub mod challenge;
mod clients;
pub mod credentials;
pub mod endpoints;
pub mod fetch;
pub mod grant;
pub mod helper;
mod locations;
pub mod logged_in;
pub mod providers;
pub mod refusal;
pub mod route;
pub mod token;

pub(crate) use fetch::{Fetcher, Object, ObjectAsk};
pub(crate) use token::{Target, Tokens};
pub(crate) use {certs::Capability, challenge::Challenge, route::Route};
