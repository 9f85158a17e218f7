//! Replaces a job of files whose signed URLs have expired. Only this command has the credentials to sign new ones.

use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use d7y_origin::{FileAccess, Origin, OriginError};
use d7y_types::FileRef;
use serde_json::{Value, json};

use super::files::File;
use crate::manager::Api;

/// The request that made a job of files, and the means to locate those again.
pub struct Renewal {
    request: Value,
    files: Vec<File>,
    origin: Rc<Origin>,
    /// Later jobs get what is left of `--timeout`.
    deadline: Instant,
}

impl Renewal {
    pub fn new(request: &Value, files: Vec<File>, origin: &Rc<Origin>, timeout: Duration) -> Self {
        Self { request: request.clone(), files, origin: origin.clone(), deadline: Instant::now() + timeout }
    }

    /// Starts a job with new URLs if `job` has failed on a URL that the origin now refuses, and returns its number. Peers continue with
    /// the bytes that they have.
    pub async fn replace(&self, api: &Api, job: &Value) -> Result<Option<i64>> {
        let left = self.deadline.saturating_duration_since(Instant::now());
        let Some(file) = failed_file(job).and_then(|number| self.files.get(number)) else { return Ok(None) };
        let url = file.located.url();
        if left < Duration::from_secs(1) || !self.is_refused(&url.current()).await {
            return Ok(None);
        }
        for file in &self.files {
            file.located.url().refresh().await;
        }
        if self.is_refused(&url.current()).await {
            return Ok(None);
        }
        let renewed = |file: &File| FileRef { url: file.located.url().current(), ..file.reference.clone() };
        let mut request = self.request.clone();
        request["args"]["files"] = json!(self.files.iter().map(renewed).collect::<Vec<_>>());
        request["args"]["timeout"] = json!(u64::try_from(left.as_nanos()).unwrap_or(u64::MAX));
        let made = api.post("/api/v1/jobs", &request).await.context("cannot renew the signed URLs")?;
        Ok(made["id"].as_i64())
    }

    async fn is_refused(&self, url: &str) -> bool {
        matches!(self.origin.find_file(url, &FileAccess::default()).await, Err(OriginError::NoAccess { .. }))
    }
}

/// The number of a file that has failed, if the job has run to its end. One that was cancelled or is overdue has unfinished placements.
fn failed_file(job: &Value) -> Option<usize> {
    let placements = job["progress"]["placements"].as_array().filter(|_| job["state"] == "FAILURE")?;
    let has_ended = placements.iter().all(|row| row["state"] == "done" || row["state"] == "failed");
    let failed = placements.iter().find(|row| has_ended && row["state"] == "failed")?;
    usize::try_from(failed["layer"].as_u64()?).ok()
}
