//! Listings of object stores.

pub mod listing;
pub mod transport;
