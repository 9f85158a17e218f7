//! Lists of limits that a manager checks before its daemons read them.

use std::collections::HashSet;
use std::num::NonZeroU64;

use d7y_types::{OriginBudget, Priority, is_address};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::fault::{Fault, Validate};
use super::values::ByteSize;

/// Of one list.
const MAX_ENTRIES: usize = 256;
/// Far above what any origin takes; bounds the scheduler's work for one tick.
const MAX_REQUESTS: u64 = 100_000;
const LEAST_BYTES: u64 = 1 << 20;

/// The limits of the files that are asked for with one `--application` or `X-Dragonfly-Application`, on each peer.
#[derive(Debug, Clone, Default, PartialEq, JsonSchema, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct ApplicationConfig {
    /// As its programs say it.
    pub name: String,
    /// Bytes per second that its files receive together, from peers and origins: 0 for no limit, else at least 1MiB.
    pub rate: ByteSize,
    /// Bytes per second of its files that other peers are sent together: 0 for no limit, else at least 1MiB.
    pub upload_rate: ByteSize,
    /// Bytes that its files keep in the store together; those of them that were used longest ago make room. 0 for no limit, else at least 1MiB.
    pub quota: ByteSize,
    /// `low`, `normal` or `high`: that of its requests, unless they ask for `low` or `high` themselves.
    #[schemars(with = "String")]
    pub priority: Priority,
}

/// The most that all peers of a scheduler together ask of one host.
#[derive(Debug, Clone, Default, PartialEq, JsonSchema, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct OriginBudgetConfig {
    /// The host that is spoken to, with the port where it is not the scheme's own: as in the peers' `origin_requests_total`. A storage that a registry
    /// redirects to is a host of its own.
    pub host: String,
    /// Requests of any kind; 0 for no limit.
    pub requests_per_second: u64,
    /// Bytes of answers: 0 for no limit, else at least 1MiB.
    pub bytes_per_second: ByteSize,
    /// Downloads of blobs and files at a time; 0 for no limit. Heads, tokens and the ranges that containers wait for need none.
    pub connections: u64,
}

impl From<&OriginBudgetConfig> for OriginBudget {
    fn from(config: &OriginBudgetConfig) -> Self {
        Self {
            host: config.host.to_ascii_lowercase(),
            requests_per_second: NonZeroU64::new(config.requests_per_second),
            bytes_per_second: NonZeroU64::new(config.bytes_per_second.as_u64()),
            connections: NonZeroU64::new(config.connections),
        }
    }
}

impl Validate for Vec<ApplicationConfig> {
    fn validate(&self) -> Vec<Fault> {
        let mut faults = repeats("applications", self.iter().map(|one| one.name.clone()));
        for (at, ApplicationConfig { name, rate, upload_rate, quota, .. }) in self.iter().enumerate() {
            let found = [
                ("name", name.is_empty().then(|| "is empty; say whose limits these are".to_owned())),
                ("rate", too_small(*rate)),
                ("uploadRate", too_small(*upload_rate)),
                ("quota", too_small(*quota)),
            ];
            faults.extend(placed(format!("applications[{at}]"), found));
        }
        faults
    }
}

impl Validate for Vec<OriginBudgetConfig> {
    fn validate(&self) -> Vec<Fault> {
        let mut faults = repeats("originBudgets", self.iter().map(|one| one.host.to_ascii_lowercase()));
        for (at, budget) in self.iter().enumerate() {
            let too_many = |count| (count > MAX_REQUESTS).then(|| format!("must be at most {MAX_REQUESTS}"));
            let host = &budget.host;
            let is_host = !host.ends_with(":80")
                && !host.ends_with(":443")
                && (is_address(host) || is_address(&format!("{host}:1")));
            let no_host = format!("{host:?} is not a host, or host:port with another port than 80 and 443");
            let found = [
                ("host", (!is_host).then_some(no_host)),
                ("requestsPerSecond", too_many(budget.requests_per_second)),
                ("bytesPerSecond", too_small(budget.bytes_per_second)),
                ("connections", too_many(budget.connections)),
            ];
            faults.extend(placed(format!("originBudgets[{at}]"), found));
        }
        faults
    }
}

fn too_small(size: ByteSize) -> Option<String> {
    (1..LEAST_BYTES).contains(&size.as_u64()).then(|| "must be at least 1MiB, or 0 for no limit".to_owned())
}

fn placed<const N: usize>(entry: String, found: [(&str, Option<String>); N]) -> impl Iterator<Item = Fault> {
    found.into_iter().filter_map(move |(key, problem)| Some(Fault::new(key, problem?).within(&entry)))
}

/// The faults of a list as a whole: too many entries, or two of one name.
fn repeats(list: &str, names: impl ExactSizeIterator<Item = String>) -> Vec<Fault> {
    if names.len() > MAX_ENTRIES {
        return vec![Fault::new(list, format!("has more than {MAX_ENTRIES} entries"))];
    }
    let mut seen = HashSet::new();
    let again = names.filter(|name| !seen.insert(name.clone()));
    again.map(|name| Fault::new(list, format!("names {name:?} twice"))).collect()
}
