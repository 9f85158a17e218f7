//! Preheats as a release orders them: through the manager's REST.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use serde_json::{Value, json};

use super::client::Reference;
use super::http;
use super::manager::Manager;

/// Between two looks at a job.
const LOOK: Duration = Duration::from_millis(100);

/// The manager's REST, as a client that asks again while nobody answers.
#[derive(Clone, Debug)]
pub struct Jobs {
    rest: SocketAddr,
    authorization: String,
}

impl Jobs {
    pub fn of(manager: &Manager) -> Self {
        Self { rest: manager.rest(), authorization: format!("Bearer {}", manager.token()) }
    }

    /// Preheats an image on every peer, and waits for the end.
    ///
    /// # Errors
    /// The job failed, or has not ended at `deadline`.
    pub fn preheat(&self, image: &Reference, deadline: Instant) -> Result<()> {
        self.preheat_on("all-peers", image, deadline, |_| ())
    }

    /// The same on a part of them, with the job as it is at each look.
    ///
    /// # Errors
    /// As [`Jobs::preheat`].
    pub fn preheat_on(
        &self,
        scope: &str,
        image: &Reference,
        deadline: Instant,
        mut each: impl FnMut(&Value),
    ) -> Result<()> {
        let args = json!({ "type": "image", "url": image.to_string(), "scope": scope });
        let body = json!({ "type": "preheat", "args": args }).to_string();
        let mut job =
            self.until(deadline, || http::post(self.rest, "/api/v1/jobs", &self.authorization, &body))?;
        let path = format!("/api/v1/jobs/{}", job["id"]);
        while Instant::now() < deadline {
            each(&job);
            match job["state"].as_str() {
                Some("SUCCESS") => return Ok(()),
                Some("PENDING") | None => std::thread::sleep(LOOK),
                Some(_) => bail!("{path} has failed: {job}"),
            }
            job = self.until(deadline, || http::get_as(self.rest, &path, &self.authorization))?;
        }
        bail!("{path} has not ended: {job}")
    }

    /// Asks again until there is an answer.
    fn until(&self, deadline: Instant, ask: impl Fn() -> Result<String>) -> Result<Value> {
        loop {
            match ask() {
                Err(_) if Instant::now() < deadline => std::thread::sleep(LOOK),
                answer => {
                    let answer = answer.context("the manager does not answer")?;
                    return serde_json::from_str(&answer).context("the manager's answer is not JSON");
                }
            }
        }
    }
}
