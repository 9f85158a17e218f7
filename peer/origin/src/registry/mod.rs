//! OCI registries (distribution specification 1.1): their mirrors, logins and blobs.
//!
//! A `Route` orders the `Endpoint`s of one read: the mirrors, then the registry. `Fetcher` makes one request with its authentication and
//! redirects, using a `Login` from the `CredentialStore` and the cached `Tokens`. `BlobStream` delivers a blob's bytes.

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
