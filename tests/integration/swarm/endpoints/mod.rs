//! The doors for other programs: with those programs as clients and nginx as the origin (`site`), or with both scripted (`scripted`).

mod blocklist;
mod clients;
mod dfget;
mod endpoint;
mod forged;
mod get;
mod hostile;
mod hub;
mod hub_limits;
mod hub_mirrors;
mod identity;
mod lies;
mod listing_pages;
mod local;
mod offline;
mod origins;
mod outage;
mod passing;
mod private_content;
mod proxy;
mod push;
mod registry;
mod s3;
pub mod scripted;
mod shares;
pub mod site;
mod tasks;
