//! Root file systems of containers that run in virtual machines, such as those of Kata Containers (`docs/adr/0043`).
//!
//! [`Runtimes`] asks containerd which runtime a snapshot belongs to. [`Guests`] gives such a container the mounts that its runtime
//! expects, and keeps a [`GuestRecord`] of them until the snapshot is removed.

mod guests;
mod record;
mod runtimes;
mod writable;

pub use guests::Guests;
pub use record::GuestRecord;
pub use runtimes::Runtimes;
