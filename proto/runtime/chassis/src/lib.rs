//! What every daemon stands on: configuration, logs, metrics, listeners, supervised tasks and an orderly stop.
//!
//! A daemon is a library with `Config: DaemonConfig` and `async fn start(Config, Tasks)`, and a `main.rs` that
//! hands both to [`Daemon::main`]. The order is always the same: parse arguments, load and validate the
//! configuration, start logging, bind every socket, spawn named tasks, serve until a signal or a fatal task,
//! then stop accepting, drain, stop tasks, flush, exit.

mod backoff;
pub mod buffers;
pub mod clock;
pub mod config;
pub mod daemon;
mod descriptors;
pub mod durable;
pub mod heap;
pub mod http_client;
pub mod listen;
pub mod metrics;
pub mod notify;
pub mod obstacle;
mod preflight;
pub mod quotas;
pub mod recent;
pub mod reload;
pub mod shutdown;
pub mod spans;
pub mod tasks;
pub mod telemetry;
#[cfg(feature = "testing")]
pub mod testing;
pub mod version;

pub use backoff::Backoff;
pub use config::{ByteSize, ConfigError, Fault, HumanDuration, Secret, Validate};
pub use daemon::{Action, Daemon, DaemonConfig, DaemonName, Shorthand};
pub use descriptors::raise_descriptor_limit;
pub use listen::BindError;
pub use metrics::Health;
pub use notify::Notifier;
pub use obstacle::Obstacle;
pub use preflight::Preflight;
pub use reload::Reloads;
pub use shutdown::{DrainGuard, Shutdown, ShutdownConfig, Stop, UnderWay};
pub use spans::{Spans, TracingConfig};
pub use tasks::{OnEnd, TaskFailure, Tasks};
pub use telemetry::LogConfig;
