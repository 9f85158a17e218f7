//! The origin's record of its requests, and the bounds that it is checked against.

use std::fmt;
use std::time::Duration;

use super::case::PLAIN_AT_ONCE;

/// d7y may check its access to each blob.
const EXTRA_REQUESTS_PER_BLOB: usize = 1;
const MOST_COPIES: f64 = 1.05;

/// The extra load that the guarantees state for a case.
#[derive(Clone, Copy, Debug, Default)]
pub struct Stated {
    pub is_read_twice: bool,
    /// The new signed URLs that a file's ranges need.
    pub renewals: usize,
}

/// All requests in the order of their arrival. For a file, "registry" means its web server.
#[derive(Clone, Debug, Default)]
pub struct Ledger {
    pub entries: Vec<Entry>,
}

#[derive(Clone, Debug, Default)]
pub struct Entry {
    /// The name of the host that sent the request.
    pub client: String,
    /// The request's method, what it names, and its range.
    pub summary: String,
    /// The name of the blob, unless the request is for a manifest or something else.
    pub blob: Option<String>,
    /// The request is for a bucket, or for the target of a redirect.
    pub is_storage: bool,
    /// The registry's open requests for blobs when this one arrived, including it and those in the queue.
    pub at_once: usize,
    pub began: Duration,
    pub ended: Option<Duration>,
    pub status: Option<u16>,
    pub sent_bytes: u64,
    /// The bytes that a cache or a scanner has fetched for this request, whether or not the client read them.
    pub fetched_bytes: u64,
}

impl Ledger {
    /// The requests that the registry is serving or has queued.
    pub fn open(&self) -> impl Iterator<Item = &Entry> {
        self.at_registry().filter(|entry| entry.ended.is_none())
    }

    /// Describes each bound that these requests exceed, given those of a plain client for the same blobs.
    pub fn excesses(&self, plain: &Self, blobs: &[(String, u64)], stated: Stated) -> Vec<String> {
        let (mut found, extra_requests) = (Vec::new(), EXTRA_REQUESTS_PER_BLOB + stated.renewals);
        let pulls = 1 + usize::from(stated.is_read_twice);
        for (name, bytes) in blobs {
            let [ours, theirs] =
                [self, plain].map(|it| it.at_registry().filter(|it| it.is_for(name)).count());
            if ours > theirs * pulls + extra_requests {
                found.push(format!("{ours} requests to the registry for {name:.8}, against {theirs}"));
            }
            let [ours, theirs] = [self, plain].map(|it| it.bytes(name) as f64 / *bytes as f64);
            if ours > MOST_COPIES * theirs.max(1.0) * pulls as f64 {
                found.push(format!("{ours:.2} copies of {name:.8}, against {theirs:.2}"));
            }
        }
        let [ours, theirs] = [self, plain].map(|it| it.at_registry().count());
        if ours > theirs * pulls + extra_requests * blobs.len() {
            found.push(format!("{ours} requests to the registry in all, against {theirs}"));
        }
        let [ours, theirs] = [self, plain].map(Self::most_at_once);
        if ours > theirs.max(PLAIN_AT_ONCE) * pulls {
            found.push(format!("{ours} requests for blobs at once at the registry, against {theirs}"));
        }
        found
    }

    pub fn without(&self, blob: Option<&str>) -> Self {
        let is_kept = |entry: &&Entry| blob.is_none_or(|blob| !entry.is_for(blob));
        Self { entries: self.entries.iter().filter(is_kept).cloned().collect() }
    }

    pub fn requests_to_storage(&self, blob: &str) -> usize {
        self.entries.iter().filter(|entry| entry.is_storage && entry.is_for(blob)).count()
    }

    pub fn totals(&self, blobs: &[(String, u64)]) -> String {
        let (sent, size) =
            blobs.iter().fold((0, 0), |sum, (name, size)| (sum.0 + self.bytes(name), sum.1 + size));
        let (registry, copies) = (self.at_registry().count(), sent as f64 / size as f64);
        let (at_once, storage) = (self.most_at_once(), self.entries.len() - registry);
        format!(
            "{registry} requests to the registry, {at_once} at once, {storage} to storage, {copies:.2} copies"
        )
    }

    fn at_registry(&self) -> impl Iterator<Item = &Entry> {
        self.entries.iter().filter(|entry| !entry.is_storage)
    }

    fn most_at_once(&self) -> usize {
        self.at_registry().map(|entry| entry.at_once).max().unwrap_or_default()
    }

    fn bytes(&self, blob: &str) -> u64 {
        self.entries.iter().filter(|it| it.is_for(blob)).map(|it| it.sent_bytes.max(it.fetched_bytes)).sum()
    }
}

impl Entry {
    fn is_for(&self, blob: &str) -> bool {
        self.blob.as_deref() == Some(blob)
    }
}

impl fmt::Display for Ledger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.entries.iter().try_for_each(|entry| {
            let Entry { client, summary, sent_bytes, .. } = entry;
            let ended = entry.ended.map_or("open".to_owned(), |time| format!("{:.2}", time.as_secs_f64()));
            let status = entry.status.map_or("no response".to_owned(), |status| status.to_string());
            let (began, server) =
                (entry.began.as_secs_f64(), if entry.is_storage { "storage" } else { "registry" });
            writeln!(
                f,
                "{began:7.2} to {ended:>6} s  {client:<8} {server:<8} {summary}: {status}, {sent_bytes} bytes"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_bound_is_checked() {
        let get = |sent_bytes| Entry { blob: Some("a".into()), at_once: 1, sent_bytes, ..Entry::default() };
        let range = Entry { is_storage: true, ..get(25) };
        let plain = Ledger { entries: vec![get(100)] };
        for (entries, expected) in [
            (vec![get(1), Entry { at_once: 3, ..get(100) }], ""),
            ([vec![get(0)], vec![range; 4]].concat(), ""),
            (vec![get(0), get(50), get(50)], "3 requests to the registry for a"),
            (vec![get(6), get(100)], "1.06 copies"),
            (vec![Entry { fetched_bytes: 100, ..get(1) }, get(100)], "2.00 copies"),
            (vec![Entry::default(), Entry::default(), get(100)], "3 requests to the registry in all"),
            (vec![Entry { at_once: 4, ..get(100) }], "4 requests for blobs at once"),
        ] {
            let found =
                Ledger { entries }.excesses(&plain, &[("a".into(), 100)], Stated::default()).join("; ");
            assert!(found.starts_with(expected) && found.is_empty() == expected.is_empty(), "{found}");
        }
    }
}
