//! In the order in which the harness takes them: what waits longest begins first.

mod absent;
mod bad;
mod chaos;
mod cleanup;
mod console;
mod containerds;
mod deleted;
mod doctor;
mod drivers;
mod export;
mod fallback;
mod faults;
mod formats;
mod full;
mod gone;
mod killed;
mod kubelet;
mod mirror;
mod preheat;
mod requests;
mod secrets;
mod start;
mod status;
mod systemd;
mod users;
mod why;
