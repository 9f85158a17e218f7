//! The jobs that others order this peer to do.
//!
//! [`preheat::Preheater`] takes the scheduler's orders and queries. `plan` turns an order into the tasks that this peer needs, and `job`
//! holds a job's state. `fetch` downloads all parts of a job, `download` one task, and `room` decides whether they fit.
//! `holdings` says what the store has now. `check` and `removal` answer the queries. `delegated` shares registry access with the manager.

mod check;
mod delegated;
mod download;
mod fetch;
mod holdings;
mod job;
mod listings;
mod plan;
pub mod preheat;
mod removal;
mod room;
