//! Files at HTTP origins.

pub mod access;
pub mod client;
pub mod identity;
pub mod parts;
pub mod samples;
pub mod stream;
