//! What the daemons of a cluster can be set to while they run: the keys that they reload, and no others.

use std::collections::BTreeMap;
use std::time::Duration;

use d7y_chassis::config::{ApplicationConfig, OriginBudgetConfig, check_value};
use d7y_chassis::{ByteSize, Fault, HumanDuration, LogConfig, Validate};
use schemars::JsonSchema;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::rest::SchemaFault;

/// As the peer has it.
const LEAST_STORE_BYTES: u64 = 1 << 20;
const LEAST_RATE_BYTES: u64 = 1 << 20;
const LEAST_SCRUB_INTERVAL: Duration = Duration::from_secs(1);
/// Room for as many applications as a peer takes.
const MAX_VALUE_CHARS: usize = 32 << 10;
pub(crate) const APPLICATIONS: &str = "applications";

/// A key, and what is wrong with a value of it.
type Setting = (&'static str, fn(&str) -> Result<(), String>);

const PEER: &[Setting] = &[
    ("log.level", log_level),
    ("rates.backToSource", rate),
    ("rates.download", rate),
    ("rates.taskUpload", rate),
    ("rates.upload", rate),
    ("store.limit", store_limit),
    ("store.scrub.rate", |text| text.parse::<ByteSize>().map(drop)),
    ("store.scrub.interval", scrub_interval),
    ("shedding.delay", |text| text.parse::<HumanDuration>().map(drop)),
    (APPLICATIONS, check_list::<Vec<ApplicationConfig>>),
    ("proxy.block", check_list::<Patterns>),
];
const SCHEDULER: &[Setting] =
    &[("log.level", log_level), ("originBudgets", check_list::<Vec<OriginBudgetConfig>>)];

/// Whose configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Of {
    Peer,
    Scheduler,
}

/// The keys that can be set for all daemons of a kind.
pub fn keys(of: Of) -> Vec<&'static str> {
    settings(of).iter().map(|(key, _)| *key).collect()
}

fn settings(of: Of) -> &'static [Setting] {
    match of {
        Of::Peer => PEER,
        Of::Scheduler => SCHEDULER,
    }
}

/// Reads what somebody wants to set: values by key, and null for a key that each daemon is to decide again.
///
/// # Errors
/// One sentence: what is wrong, and what would be right.
pub(crate) fn parse(
    of: Of,
    wanted: &BTreeMap<String, Value>,
) -> Result<BTreeMap<String, Option<String>>, String> {
    let mut parsed = BTreeMap::new();
    for (key, value) in wanted {
        let known = settings(of).iter().find(|(known, _)| known == key);
        let (key, check) = known.ok_or_else(|| {
            let key: String = key.chars().take(64).collect();
            format!(
                "{key:?} cannot be set through the manager; the supported keys are {}",
                keys(of).join(", ")
            )
        })?;
        let value = match value {
            Value::Null => None,
            Value::String(text) => Some(text.clone()),
            Value::Number(number) => Some(number.to_string()),
            Value::Array(_) => Some(value.to_string()),
            _ => return Err(format!("{key} must be text, a number, or null to use each host's own value")),
        };
        if let Some(value) = &value {
            if value.chars().count() > MAX_VALUE_CHARS {
                return Err(format!("{key} must have at most {MAX_VALUE_CHARS} characters"));
            }
            check(value).map_err(|problem| format!("{key}: {problem}"))?;
        }
        parsed.insert((*key).to_owned(), value);
    }
    Ok(parsed)
}

/// As [`check_value`], but a value of the wrong shape is explained from its schema and not by the parser.
fn check_list<T: DeserializeOwned + Validate + JsonSchema>(text: &str) -> Result<(), String> {
    check_value::<T>(text).map_err(|problem| {
        let options = serde_saphyr::options! { strict_booleans: true };
        let value: Option<Value> = serde_saphyr::from_str_with_options(text, options).ok();
        value.and_then(|value| SchemaFault::of::<T>(&value, "value")).map_or(problem, |fault| fault.message)
    })
}

/// Regular expressions.
#[derive(Deserialize, JsonSchema)]
struct Patterns(Vec<String>);

impl Validate for Patterns {
    fn validate(&self) -> Vec<Fault> {
        let error = regex::RegexSet::new(&self.0).err();
        error.map(|error| Fault::new("a pattern", error.to_string())).into_iter().collect()
    }
}

fn log_level(text: &str) -> Result<(), String> {
    if text.trim().is_empty() {
        return Err("is empty; use error, warn, info, debug or trace".to_owned());
    }
    let faults = LogConfig { level: text.to_owned(), ..LogConfig::default() }.validate();
    faults.into_iter().next().map_or(Ok(()), |fault| Err(fault.problem))
}

fn store_limit(text: &str) -> Result<(), String> {
    let size: ByteSize = text.parse()?;
    match size.as_u64() < LEAST_STORE_BYTES {
        true => Err("must be at least 1MiB".to_owned()),
        false => Ok(()),
    }
}

fn rate(text: &str) -> Result<(), String> {
    match text.parse::<ByteSize>()?.as_u64() {
        1..LEAST_RATE_BYTES => Err("must be at least 1MiB, or 0 for no limit".to_owned()),
        _ => Ok(()),
    }
}

fn scrub_interval(text: &str) -> Result<(), String> {
    let interval: HumanDuration = text.parse()?;
    match interval.get() < LEAST_SCRUB_INTERVAL {
        true => Err("must be at least 1s".to_owned()),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_what_can_be_reloaded_and_only_sound_values() {
        let table = [
            (Of::Peer, json!({ "log.level": "debug", "store.limit": "200GiB" }), Ok(2)),
            (Of::Peer, json!({ "log.level": "info,d7y_store=trace", "store.limit": null }), Ok(2)),
            (Of::Peer, json!({ "store.limit": 1_073_741_824 }), Ok(1)),
            (Of::Peer, json!({ "store.limit": "1KiB" }), Err("at least 1MiB")),
            (Of::Peer, json!({ "store.limit": "much" }), Err("store.limit: ")),
            (Of::Peer, json!({ "store.limit": true }), Err("must be text, a number, or null")),
            (Of::Peer, json!({ "store.scrub.rate": 0, "store.scrub.interval": "2days" }), Ok(2)),
            (Of::Peer, json!({ "rates.upload": 0, "rates.download": "1GiB" }), Ok(2)),
            (Of::Peer, json!({ "rates.backToSource": 100 }), Err("at least 1MiB")),
            (Of::Peer, json!({ "store.scrub.interval": "0s" }), Err("at least 1s")),
            (Of::Peer, json!({ "log.level": "d7y=loud" }), Err("log filter")),
            (Of::Peer, json!({ "log.level": "" }), Err("is empty")),
            (
                Of::Peer,
                json!({ "store.directory": "/" }),
                Err(
                    "the supported keys are log.level, rates.backToSource, rates.download, rates.taskUpload, rates.upload, store.limit",
                ),
            ),
            (Of::Peer, json!({ "applications": "[{name: a, quota: 1GiB, priority: low}]" }), Ok(1)),
            (Of::Peer, json!({ "applications": [{"name": "a", "rate": "1KiB"}] }), Err("[0].rate: must be")),
            (Of::Peer, json!({ "applications": [{"name": "a"}, {"name": "a"}] }), Err("twice")),
            (
                Of::Peer,
                json!({ "applications": [{"name": "a", "priority": "top"}] }),
                Err("one of low, normal"),
            ),
            (Of::Peer, json!({ "applications": [{"rate": 0}] }), Err("name: must not be empty")),
            (Of::Peer, json!({ "applications": "[{" }), Err("is not valid YAML")),
            (
                Of::Scheduler,
                json!({ "originBudgets": [{"host": "A.example:5000", "connections": 2}] }),
                Ok(1),
            ),
            (Of::Scheduler, json!({ "originBudgets": [{"host": "a.example"}, {"host": "[::1]"}] }), Ok(1)),
            (Of::Scheduler, json!({ "originBudgets": [{"host": "https://a.example"}] }), Err("not a host")),
            (Of::Scheduler, json!({ "originBudgets": [{"host": "a.example:443"}] }), Err("not a host")),
            (Of::Scheduler, json!({ "originBudgets": [{"connections": 1}] }), Err("not a host")),
            (Of::Scheduler, json!({ "originBudgets": [{"host": "a", "requests": 1}] }), Err("unknown field")),
            (Of::Peer, json!({ "proxy.block": ["^https://a\\.example/"] }), Ok(1)),
            (Of::Peer, json!({ "proxy.block": ["("] }), Err("unclosed group")),
            (Of::Scheduler, json!({ "log.level": "warn" }), Ok(1)),
            (Of::Scheduler, json!({ "store.limit": "1GiB" }), Err("the supported keys are log.level")),
        ];
        for (of, wanted, expected) in table {
            let wanted = serde_json::from_value(wanted).unwrap();
            let parsed = parse(of, &wanted);
            match expected {
                Ok(count) => assert_eq!(parsed.map(|keys| keys.len()), Ok(count), "{wanted:?}"),
                Err(part) => {
                    let problem = parsed.unwrap_err();
                    assert!(problem.contains(part), "{wanted:?}: {problem}");
                }
            }
        }
    }
}
