use std::time::{Duration, UNIX_EPOCH};

use chrono::DateTime;
use d7y_manager_core::{Pod, Scope, Selector};
use d7y_manager_db::Timestamp;
use d7y_origin::image::{ImageName, Platform};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Peers that one job names.
pub(crate) const MAX_IPS: usize = 1000;
/// A DNS name's limit.
const MAX_NAME_BYTES: usize = 253;
pub(super) const MAX_PLATFORM_BYTES: usize = 64;
/// Platforms that one job names.
const MAX_PLATFORMS: usize = 8;
/// A user can have no more pending jobs.
const MAX_JOBS_OF_A_REQUEST: u32 = 1000;
const MAX_REQUEST_ID_BYTES: usize = 64;
/// The size of a pod in JSON. With the other arguments, it fits into a `TEXT` column of MySQL.
const MAX_POD_BYTES: usize = 16 << 10;
/// A forgotten pin must not take cache space for ever.
pub(super) const MAX_PIN: Duration = Duration::from_secs(30 * 24 * 3600);

/// The content to preheat and the target peers. Contains no credentials.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct PreheatArgs {
    /// An image with its registry and tag or digest, or the display name of the files.
    pub url: String,
    #[serde(rename = "type", default, skip_serializing_if = "Kind::is_image")]
    pub kind: Kind,
    /// The platforms that were named, separated by commas. With `own_platforms`, the first one that was needed.
    pub platform: String,
    /// Set if no platform was named. Each node then gets its own, and a seed those of its cluster's nodes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub own_platforms: bool,
    /// A label selector that restricts the nodes.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub selector: String,
    /// Set for a Kubernetes workload. The job is only for Nodes that the scheduler could choose for this pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod: Option<Pod>,
    /// Leave out Kubernetes Nodes that are not meant to run d7y. Otherwise they count as offline nodes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_nodes_without_d7y: bool,
    /// single_seed_peer, all_seed_peers or all_peers.
    pub scope: String,
    /// The percentage of the nodes to preheat.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub percentage: Option<u32>,
    /// The number of nodes to preheat, or of seeds with all_seed_peers.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub count: Option<u32>,
    /// Addresses or names of the peers to preheat.
    #[serde(skip_serializing_if = "Vec::is_empty", default)]
    pub ips: Vec<String>,
    /// The job succeeds if this percentage of the nodes in its scope has the content, offline nodes included.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub min_share: Option<u32>,
    /// Until this time, peers evict the content only after the rest of their cache.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub pin_until: Option<String>,
}

/// The type of content. Default: image.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "PreheatKind")]
#[serde(rename_all = "lowercase")]
pub(crate) enum Kind {
    #[default]
    Image,
    File,
}

impl Kind {
    pub fn is_image(&self) -> bool {
        *self == Self::Image
    }
}

/// A job's place in a request. The jobs of a request begin when all have been created, and are judged together: a peer counts only if it
/// has the content of all that chose it. Each fails as soon as its failure is certain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct RequestPart {
    /// A new random name, the same in all jobs of the request: up to 64 letters, digits and hyphens.
    id: String,
    /// The number of jobs in the request, at most 1000. All must be created within a minute.
    jobs: u32,
    /// This job's number, from 1.
    number: u32,
}

impl RequestPart {
    pub fn checked(self) -> Result<Self, &'static str> {
        let is_name = (1..=MAX_REQUEST_ID_BYTES).contains(&self.id.len())
            && self.id.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        match is_name && self.jobs <= MAX_JOBS_OF_A_REQUEST && (1..=self.jobs).contains(&self.number) {
            true => Ok(self),
            false => Err(
                "a request needs an id of up to 64 letters, digits and hyphens, at most 1000 jobs, and a number from 1 to its jobs",
            ),
        }
    }

    /// The causes of all jobs of the request. They name the user, so that nobody can join another user's request.
    pub fn causes(&self, user: i64) -> Vec<String> {
        (1..=self.jobs).map(|number| self.cause_of(user, number)).collect()
    }

    pub fn cause(&self, user: i64) -> String {
        self.cause_of(user, self.number)
    }

    fn cause_of(&self, user: i64, number: u32) -> String {
        format!("request {user} {} {number}/{}", self.id, self.jobs)
    }
}

impl PreheatArgs {
    /// The same in the words that rows have, or what is wrong with it.
    pub fn checked(mut self) -> Result<Self, String> {
        self.own_platforms |= self.platform.is_empty() && self.kind.is_image();
        let platform = match self.platform.as_str() {
            "" => Platform::own().to_string(),
            text => platforms(text)?,
        };
        if !self.selector.parse::<Selector>()?.is_empty() && !self.ips.is_empty() {
            return Err("give either a selector or the peers' names, not both".to_owned());
        }
        if serde_json::to_vec(&self.pod).is_ok_and(|pod| pod.len() > MAX_POD_BYTES) {
            return Err(format!("a pod's tolerations and requests can have at most {MAX_POD_BYTES} bytes"));
        }
        // Both are about nodes, and the default scope has none.
        if self.scope.is_empty() && (self.min_share.is_some() || !self.selector.is_empty()) {
            self.scope = Scope::AllPeers.to_string();
            self.percentage = self.percentage.filter(|percent| *percent > 0);
        }
        // Also where the scope has no use for it.
        self.percentage.map(Scope::share).transpose()?;
        self.min_share.map(Scope::share).transpose()?;
        let scope = self.parsed_scope()?;
        let is_name = |word: &String| {
            (1..=MAX_NAME_BYTES).contains(&word.len()) && word.bytes().all(|byte| byte.is_ascii_graphic())
        };
        if self.ips.len() > MAX_IPS || !self.ips.iter().all(is_name) {
            return Err("ips must list at most 1000 peer addresses or names".to_owned());
        }
        let url = match self.kind {
            Kind::Image => self.url.parse::<ImageName>().map_err(|error| error.to_string())?.to_string(),
            Kind::File => self.url,
        };
        let percentage = match scope {
            Scope::Share(percent) => Some(percent),
            _ => None,
        };
        Ok(Self { url, platform, scope: scope.to_string(), percentage, ..self })
    }

    /// A push adds its digest to the tag, a model may have a revision, and a long list of files adds a number.
    pub fn has_name(&self, name: &str) -> bool {
        self.url.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with(['@', '#']))
    }

    pub fn image(&self) -> Option<ImageName> {
        self.url.parse().ok().filter(|_| self.kind.is_image())
    }

    pub fn scope(&self) -> Option<Scope> {
        self.parsed_scope().ok()
    }

    /// In seconds since 1970, or 0 for no pin.
    pub fn pin_seconds(&self) -> u64 {
        let end = self.pin_until.as_ref().and_then(|text| DateTime::parse_from_rfc3339(text).ok());
        end.map_or(0, |end| end.timestamp().unsigned_abs())
    }

    pub fn parsed_scope(&self) -> Result<Scope, String> {
        match (Scope::parse(&self.scope, self.percentage)?, self.count) {
            (scope, None) => Ok(scope),
            (_, Some(0)) => Err("count must be at least 1".to_owned()),
            (Scope::AllSeeds, Some(count)) => Ok(Scope::Seeds(count)),
            (_, Some(count)) => Ok(Scope::Nodes(count)),
        }
    }
}

/// The end of a pin in UTC. `text` is a time in RFC 3339, or a duration from now. A duration of 0 ends an earlier pin.
pub(crate) fn pin_end(text: &str, now: Timestamp) -> Result<String, &'static str> {
    let left = match DateTime::parse_from_rfc3339(text) {
        Ok(end) => u64::try_from(end.timestamp_millis() - now.0)
            .map(Duration::from_millis)
            .map_err(|_| "the end of the pin is in the past; to end a pin now, give 0s")?,
        Err(_) => humantime::parse_duration(text).map_err(
            |_| "the end of the pin must be a time such as 2030-01-31T18:00:00Z, or a duration such as 48h",
        )?,
    };
    if left > MAX_PIN {
        return Err("a pin can last at most 30 days");
    }
    let end = Duration::from_millis(now.plus(left).0.unsigned_abs());
    Ok(humantime::format_rfc3339_seconds(UNIX_EPOCH + end).to_string())
}

fn platforms(list: &str) -> Result<String, String> {
    if list.split(',').count() > MAX_PLATFORMS || list.split(',').any(|text| text.len() > MAX_PLATFORM_BYTES)
    {
        return Err(format!("name at most {MAX_PLATFORMS} platforms, each in the form os/architecture"));
    }
    let parsed = list.split(',').map(|text| text.parse::<Platform>().map(|platform| platform.to_string()));
    Ok(parsed.collect::<Result<Vec<_>, _>>().map_err(|error| error.to_string())?.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pin_ends_at_a_time_or_after_a_duration_of_at_most_30_days() {
        for (text, expected) in [
            ("1970-01-03T02:00:00+02:00", Ok("1970-01-03T00:00:00Z")),
            ("30days", Ok("1970-02-01T00:00:00Z")),
            ("0s", Ok("1970-01-02T00:00:00Z")),
            ("30days 1s", Err("30 days")),
            ("9999-01-01T00:00:00Z", Err("30 days")),
            ("1970-01-01T00:00:00Z", Err("in the past")),
            ("1970-01-03", Err("must be a time")),
            ("", Err("must be a time")),
        ] {
            match (pin_end(text, Timestamp(86_400_000)), expected) {
                (Ok(end), Ok(expected)) => assert_eq!(end, expected),
                (Err(why), Err(part)) => assert!(why.contains(part), "{text}: {why}"),
                (other, _) => panic!("{text}: {other:?}"),
            }
        }
    }

    #[test]
    fn scopes_of_harbor_and_of_the_cli() {
        let table = [
            ("", None, Some(Scope::SingleSeed)),
            ("single_seed_peer", None, Some(Scope::SingleSeed)),
            ("single_peer", None, Some(Scope::SingleSeed)),
            ("all_seed_peers", None, Some(Scope::AllSeeds)),
            ("all_peers", None, Some(Scope::AllPeers)),
            ("all_peers", Some(30), Some(Scope::Share(30))),
            ("single-seed", None, Some(Scope::SingleSeed)),
            ("all-seeds", None, Some(Scope::AllSeeds)),
            ("all-peers", None, Some(Scope::AllPeers)),
            ("25%", None, Some(Scope::Share(25))),
            ("0%", None, None),
            ("101%", None, None),
            ("all_peers", Some(0), None),
            ("everything", None, None),
            ("%", None, None),
        ];
        for (text, percentage, expected) in table {
            assert_eq!(Scope::parse(text, percentage).ok(), expected, "{text}");
        }
        for (text, count, scope) in [
            ("", None, Scope::SingleSeed),
            ("all-seeds", None, Scope::AllSeeds),
            ("all-peers", None, Scope::AllPeers),
            ("7%", None, Scope::Share(7)),
            ("7%", Some(2), Scope::Nodes(2)),
            ("", Some(2), Scope::Nodes(2)),
            ("all-seeds", Some(2), Scope::Seeds(2)),
        ] {
            let args = PreheatArgs { url: "app".into(), scope: text.into(), count, ..PreheatArgs::default() };
            let args = args.checked().unwrap();
            let row: PreheatArgs = serde_json::from_str(&serde_json::to_string(&args).unwrap()).unwrap();
            assert_eq!(row.scope(), Some(scope));
            assert!(row.image().is_some() && row.own_platforms);
        }
    }

    #[test]
    fn a_share_or_a_selector_means_all_nodes_unless_a_scope_is_given() {
        for (scope, min_share, selector, expected) in [
            ("", Some(90), "", Scope::AllPeers),
            ("", None, "gpu", Scope::AllPeers),
            ("25%", Some(90), "gpu", Scope::Share(25)),
            ("single-seed", None, "gpu", Scope::SingleSeed),
        ] {
            let (url, scope, selector) = ("app".into(), scope.into(), selector.into());
            let args = PreheatArgs { url, scope, min_share, selector, ..PreheatArgs::default() };
            assert_eq!(args.checked().unwrap().scope(), Some(expected));
        }
    }
}
