//! Measurements that are kept: JSON beside a table, with the conditions they were taken under.

pub mod cloud;
pub mod compare;
pub mod disks;
mod dragonfly;
pub mod fast;
pub mod figures;
mod forms;
pub mod idle;
pub mod indexing;
pub mod manager;
pub mod models;
mod nydus;
mod programs;
pub mod report;
pub mod rollout;
pub mod running;
pub mod scheduler;

use d7y_rig::results::{Results, median, percentile};

use self::figures::Figures;
