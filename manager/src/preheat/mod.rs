//! Preheating: an image's layers on the disks of peers before anybody starts it.
//!
//! A job is a row. `carry_on` takes the lease on pending jobs and drives each one step by step; a step reads the row,
//! asks what is missing of registry and schedulers, and writes down what it learned. No step remembers anything that is
//! not in the database or at the scheduler, so that it can be taken by anybody, again, at any time. `resolve` says what
//! the image's name means, `access` what opens its layers to peers, `place` talks to the schedulers, `request` is what people ask for.
//! `order` makes a job of that, also for `schedules`, which may follow `tags`, for nodes that `warm_up`, and for `pending_pods`.

mod access;
mod carry_on;
mod coverage;
mod order;
mod outcome;
pub(crate) mod pending_pods;
mod place;
mod placed;
mod pod_models;
mod request;
mod resolve;
mod schedules;
mod spread;
pub(crate) mod tags;
mod warm_up;

pub(crate) use carry_on::{CarryOn, OUT_OF_TIME};
pub(crate) use order::{DEFAULT_TIMEOUT, Keyring, MAX_TIMEOUT, Terms, Unwished, Wish};
pub(crate) use request::{Kind, MAX_IPS, PreheatArgs, Scope, pin_end};
pub(crate) use resolve::Reader;
pub(crate) use schedules::{MAX_CRON_BYTES, next_time};
pub(crate) use tags::fits;
pub(crate) use warm_up::WarmUps;
