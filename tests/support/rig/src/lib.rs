//! A cluster on one machine: links, a registry, containerd, d7y's daemons, images, clients, oracles.
//!
//! A [`lab::Lab`] owns everything that would outlive a process: network namespaces, mounts, child
//! processes, a directory. It ends them when it is dropped, on Ctrl-C, and, for runs that were
//! killed, when the next lab opens.
//!
//! Everything here blocks. The parts that need a runtime ([`counter`], [`client`]) have their own.

pub mod client;
pub mod clock;
pub mod cluster;
pub mod command;
pub mod compare;
pub mod config;
pub mod convert;
pub mod counter;
pub mod daemon;
pub mod delay;
pub mod dice;
pub mod disk;
pub mod flows;
pub mod group;
pub mod host;
pub mod hostile;
pub mod http;
pub mod image;
pub mod interrupt;
pub mod jobs;
pub mod lab;
pub mod leftovers;
pub mod lie;
pub mod manager;
pub mod measure;
pub mod metrics;
pub mod node;
pub mod nydusd;
pub mod own_disk;
pub mod places;
pub mod progress;
pub mod registry;
pub mod results;
pub mod service;
pub mod slow_disk;
pub mod swarm;
pub mod table;
mod throttle;
pub mod usage;
pub mod weather;
pub mod zones;
