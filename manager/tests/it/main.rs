#![allow(clippy::unwrap_used, reason = "a test that cannot go on fails")]
//! A manager in this process, members and peers that speak its real protocol.

mod administration;
mod backup;
mod clock;
mod contract;
mod copy;
mod ldap;
mod login;
mod manager;
mod members;
mod oidc;
mod outages;
mod preheat;
mod process;
mod pushes;
mod replicas;

use std::time::Duration;

/// Longer than anything here takes; a test that waits this long has failed.
const SOON: Duration = Duration::from_secs(60);
