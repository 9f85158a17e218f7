//! Requests the signed URLs of many large files at once, by the Git LFS batch API.
//!
//! The hub counts each `/resolve/` request against a limit for the user, which a few nodes with many files would exceed.
//! A file for which a batch gives no usable URL is resolved by itself.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use anyhow::Result;
use d7y_origin::Hub;
use d7y_types::Sha256Digest;
use serde::Deserialize;
use serde_json::{Value, json};
use url::Url;

use crate::limits::MAX_URL_BYTES;

/// The batch size of git-lfs.
const BATCH_FILES: usize = 100;
/// An older URL is not used, so that a download begins with most of the URL's lifetime left.
const FRESH_FOR: Duration = Duration::from_secs(60);
/// The URLs of excluded files are never taken. So all URLs are dropped each time that this many bytes of them have arrived.
const MAX_SIGNED_BYTES: usize = 16 << 20;

/// The large files of a listing that have not been located yet.
#[derive(Default)]
pub struct Batches {
    files: Vec<LargeFile>,
    /// Indexes into `files`, by the file's URL at the hub.
    waiting: HashMap<String, usize>,
    signed_bytes: usize,
}

struct LargeFile {
    name: String,
    digest: Sha256Digest,
    bytes: u64,
    /// The time of the last batch with this file, and the URL in it.
    signed: Option<(Instant, Option<String>)>,
}

#[derive(Deserialize)]
pub struct Batch {
    pub objects: Vec<Value>,
}

impl Batches {
    pub fn add(&mut self, name: String, digest: Sha256Digest, bytes: u64) {
        self.waiting.insert(name.clone(), self.files.len());
        self.files.push(LargeFile { name, digest, bytes, signed: None });
    }

    /// The signed URL and the digest of a listed file. Each file gets one only once: a caller that asks again needs a new URL.
    pub async fn signed<F>(
        &mut self,
        name: &str,
        request: impl FnOnce(Vec<Value>) -> F,
    ) -> Option<(String, Sha256Digest)>
    where
        F: Future<Output = Result<HashMap<String, String>>>,
    {
        // With only one large file, a batch saves no request.
        let at = self.waiting.remove(name).filter(|_| self.files.len() > 1)?;
        if !self.files[at].is_fresh() {
            let chosen = self.batch_from(at);
            let objects = chosen.iter().map(|at| &self.files[*at]);
            let objects =
                objects.map(|file| json!({"oid": file.digest.to_hex(), "size": file.bytes})).collect();
            let Ok(urls) = request(objects).await else {
                // Mirrors need not have this API, and a refusal is reported when the file is resolved.
                *self = Batches::default();
                return None;
            };
            if self.signed_bytes > MAX_SIGNED_BYTES {
                self.files.iter_mut().for_each(|file| file.signed = None);
                self.signed_bytes = 0;
            }
            for at in chosen {
                let file = &mut self.files[at];
                let url = urls.get(&file.digest.to_hex());
                self.signed_bytes += url.map_or(0, String::len);
                file.signed = Some((Instant::now(), url.cloned()));
            }
        }
        let file = &mut self.files[at];
        Some((file.signed.take()?.1?, file.digest))
    }

    /// This file and the waiting files that follow it in the listing.
    fn batch_from(&self, first: usize) -> Vec<usize> {
        let is_due = |file: &LargeFile| self.waiting.contains_key(&file.name) && !file.is_fresh();
        let others = (first + 1..self.files.len()).chain(0..first).filter(|at| is_due(&self.files[*at]));
        std::iter::once(first).chain(others).take(BATCH_FILES).collect()
    }
}

impl LargeFile {
    fn is_fresh(&self) -> bool {
        self.signed.as_ref().is_some_and(|(since, _)| since.elapsed() < FRESH_FOR)
    }
}

/// Only a URL that works without headers can be given to a seed.
pub fn signed_url(hub: &Hub, object: &Value) -> Option<(String, String)> {
    let download = &object["actions"]["download"];
    let url = Url::parse(download["href"].as_str()?).ok()?;
    let is_usable = matches!(url.scheme(), "http" | "https")
        && url.as_str().len() <= MAX_URL_BYTES
        && hub.path_of(&url).is_none()
        && download["header"].as_object().is_none_or(serde_json::Map::is_empty)
        && download["expires_in"].as_u64().is_none_or(|seconds| seconds > FRESH_FOR.as_secs());
    Some((object["oid"].as_str().filter(|_| is_usable)?.to_owned(), url.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn urls_of_excluded_files_do_not_pile_up() {
        let (mut batches, digest) = (Batches::default(), Sha256Digest([1; 32]));
        (0..5000).for_each(|number| batches.add(number.to_string(), digest, 1));
        for number in (0..5000).step_by(BATCH_FILES) {
            let urls = HashMap::from([(digest.to_hex(), "a".repeat(MAX_URL_BYTES))]);
            assert!(batches.signed(&number.to_string(), |_| async { Ok(urls) }).await.is_some());
        }
        let kept = batches.files.iter().filter(|file| file.signed.is_some()).count();
        assert!(kept <= MAX_SIGNED_BYTES / MAX_URL_BYTES + BATCH_FILES, "{kept}");
    }
}
