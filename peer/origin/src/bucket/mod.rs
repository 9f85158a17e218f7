//! Listings of object stores.
//!
//! `Listing` returns the objects under a prefix with their exact keys. `StoreTransport` sends the requests of the `object_store` crate.

pub mod listing;
pub mod transport;
