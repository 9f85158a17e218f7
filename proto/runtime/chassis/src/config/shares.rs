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
    /// The application name that clients send with their requests.
    pub name: String,
    /// Maximum download rate of the application's files from peers and origins, in bytes per second: 0 for no limit, or at least
    /// 1MiB.
    pub rate: ByteSize,
    /// Maximum upload rate of the application's files to other peers, in bytes per second: 0 for no limit, or at least 1MiB.
    pub upload_rate: ByteSize,
    /// Maximum bytes of the application's files in the store: 0 for no limit, or at least 1MiB. The least recently used files are
    /// evicted first.
    pub quota: ByteSize,
    /// Priority of the application's requests: `low`, `normal` or `high`. A request that asks for `low` or `high` keeps that.
    #[schemars(with = "String", extend("enum" = ["low", "normal", "high"]))]
    pub priority: Priority,
}

/// The most that all peers of a scheduler together ask of one host.
#[derive(Debug, Clone, Default, PartialEq, JsonSchema, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct OriginBudgetConfig {
    /// The origin's host, with the port unless it is the scheme's default, as shown in the peers' `origin_requests_total`.
    /// Storage that a registry redirects to counts as a separate host.
    pub host: String,
    /// Maximum requests per second, of any kind; 0 for no limit.
    pub requests_per_second: u64,
    /// Maximum download rate in bytes per second: 0 for no limit, or at least 1MiB.
    pub bytes_per_second: ByteSize,
    /// Maximum number of concurrent blob and file downloads; 0 for no limit. HEAD requests, token requests and ranges that
    /// containers wait for are not counted.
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
                ("name", name.is_empty().then(|| "must not be empty".to_owned())),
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
            let no_host = format!("{host:?} is not a host, or host:port with a port other than 80 and 443");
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
