//! The ways in which a seed is sick, none of which it has to help with.

use std::collections::HashSet;
use std::fmt;
use std::fs;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use clap::ValueEnum;
use http::StatusCode;
use nix::mount::{MsFlags, mount};
use nix::sys::signal::Signal;
use nix::sys::statvfs::statvfs;
use serde::Serialize;

use super::site::{Needs, Site};
use super::stock::Stock;
use d7y_rig::counter::{Answer, Asked, Rule};
use d7y_rig::host::Link;
use d7y_rig::lie::Lie;

const DRIP: Link = Link(Some(1));
/// The byte of a reply that is wrong: past the head of the gzip stream, so that only the digest tells.
const WRONG_AT: u64 = 10_000;
/// Attempts at what fails when the seed writes at the same moment.
const ATTEMPTS: usize = 100;

/// In the order of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Illness {
    /// None
    Healthy,
    /// Its link has 1 Mbit/s
    Drips,
    /// SIGSTOP
    Hangs,
    /// SIGKILL, for good
    Killed,
    /// All that it sends to other peers is lost; scheduler, manager and registry hear it
    OneWay,
    /// One byte of each of the registry's replies to it is wrong, for the spell
    WrongBytes,
    /// The registry answers it 503, for the spell
    #[value(name = "503")]
    #[serde(rename = "503")]
    Unavailable,
    /// The registry answers it 401, for the spell
    #[value(name = "401")]
    #[serde(rename = "401")]
    Unauthorized,
    /// The registry answers it when the spell is over
    Stalls,
    /// Its file system has no free block
    FullDisk,
    /// Its control group allows no more memory than it has
    NoMemory,
    /// None, and the seeds have read the first image before
    Seeded,
    /// As seeded, and all frames on its disk are wrong
    Lies,
    /// As seeded, and its store is limited to 1 MiB and filled with something else
    Evicted,
    /// As seeded, and the directory of its store is deleted
    Deleted,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum When {
    /// Before the nodes begin
    Before,
    /// Once it has sent a quarter of its layers' bytes; the registry breaks each layer off in the middle, and is sick from then on
    Midway,
}

impl Illness {
    /// True where the illness is one of what the seed holds.
    pub fn is_seeded(self) -> bool {
        matches!(self, Self::Seeded | Self::Lies | Self::Evicted | Self::Deleted)
    }

    /// The row that is the same but for the illness.
    pub fn control(self) -> Self {
        if self.is_seeded() { Self::Seeded } else { Self::Healthy }
    }

    pub fn needs(self) -> Needs {
        match self {
            Self::FullDisk => Needs::OwnDisk,
            Self::NoMemory => Needs::OwnMemory,
            _ => Needs::Nothing,
        }
    }

    /// Makes the seed sick for good, unless the illness is the registry's; a lie lasts while it is held.
    pub fn strike(self, site: &Site, stock: &Stock) -> Result<Option<Lie>> {
        let sick = &site.sick;
        match self {
            Self::Healthy | Self::Seeded => {}
            Self::WrongBytes | Self::Unavailable | Self::Unauthorized | Self::Stalls => {}
            Self::Drips => sick.host.limit(DRIP)?,
            Self::Hangs => sick.service.daemon.signal(Signal::SIGSTOP)?,
            Self::Killed => drop(sick.service.daemon.kill()?),
            Self::OneWay => {
                let mut others = site.nodes.iter().chain([&site.cluster.seed]);
                others.try_for_each(|peer| sick.host.lose_all_to(peer.host.address))?;
            }
            Self::FullDisk => insist(|| shrink(&sick.host.dir))?,
            Self::NoMemory => {
                let memory = site.memory.as_ref().context("the seed has a control group")?;
                insist(|| memory.allow_no_more_memory())?;
            }
            Self::Deleted => insist(|| Ok(fs::remove_dir_all(sick.store())?))?,
            Self::Lies => return Lie::begin(sick.store()).map(Some),
            Self::Evicted => site.evict(&stock.filler)?,
        }
        Ok(None)
    }

    /// The registry's answers from now on, where the illness is the registry's.
    pub fn rule(self, site: &Site, when: When, spell: Duration, layer_bytes: u64) -> Option<Rule> {
        let (sick, until) = (site.sick.address(), Instant::now() + spell);
        let answer: fn(Duration) -> Answer = match self {
            Self::WrongBytes => |_| Answer::Flip(WRONG_AT),
            Self::Unavailable => |_| Answer::Refuse(StatusCode::SERVICE_UNAVAILABLE, Vec::new()),
            Self::Unauthorized => |_| Answer::Refuse(StatusCode::UNAUTHORIZED, Vec::new()),
            Self::Stalls => Answer::Late,
            _ => return None,
        };
        let begun = Mutex::new(HashSet::new());
        let is_first = move |blob: &String| begun.lock().is_ok_and(|mut begun| begun.insert(blob.clone()));
        Some(Arc::new(move |asked: &Asked| {
            let left = until.saturating_duration_since(Instant::now());
            match &asked.blob {
                _ if asked.client != sick || left.is_zero() => Answer::Pass,
                None if when == When::Midway => Answer::Pass,
                Some(blob) if when == When::Midway && is_first(blob) => Answer::Break(layer_bytes / 2),
                _ => answer(left),
            }
        }))
    }
}

impl fmt::Display for Illness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.to_possible_value().map_or(Ok(()), |value| f.pad(value.get_name()))
    }
}

/// Makes a tmpfs as large as what it holds.
fn shrink(disk: &Path) -> Result<()> {
    let usage = statvfs(disk)?;
    let blocks = format!("nr_blocks={}", (usage.blocks() - usage.blocks_free()).max(1));
    let none = None::<&str>;
    mount(none, disk, none, MsFlags::MS_REMOUNT, Some(&*blocks)).context("cannot shrink the tmpfs")
}

fn insist(attempt: impl Fn() -> Result<()>) -> Result<()> {
    (1..ATTEMPTS).find_map(|_| attempt().ok()).map_or_else(attempt, Ok)
}
