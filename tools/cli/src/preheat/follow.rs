//! Polls the jobs of a command, with a progress bar for each, until its result is certain.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use d7y_command::table::amount;
use humantime::format_duration;
use indicatif::{MultiProgress, ProgressBar, ProgressStyle};

use super::job::{Job, State, Totals};
use super::request::{Request, cancel_all};
use crate::manager::{Api, Refused};

const POLL_EVERY: Duration = Duration::from_millis(500);
/// Without a terminal, the progress is printed as lines. CI systems end steps that stay silent.
const FIRST_LINE: Duration = Duration::from_secs(10);
const LINE_EVERY: Duration = Duration::from_secs(30);
/// The manager ends a job that is overdue itself. The command waits this much longer for a manager that does not answer.
const GRACE: Duration = Duration::from_secs(30);
/// Once the command has failed, its other jobs get this long to end. They continue in the manager afterwards.
const LINGER: Duration = Duration::from_secs(10);

/// Returns the jobs with their last answers. They are others if signed URLs were renewed.
pub async fn until_certain(
    api: &Api,
    request: &Request,
    mut jobs: Vec<Job>,
    timeout: Duration,
) -> Result<Vec<Job>> {
    let (all, deadline) = (MultiProgress::new(), Instant::now() + timeout);
    let bars: Vec<_> = jobs.iter().map(|job| all.add(bar(&job.label.name))).collect();
    let (mut failed_at, mut next_line) = (None, Instant::now() + FIRST_LINE);
    loop {
        for (number, bar) in bars.iter().enumerate() {
            if jobs[number].state() != State::Running {
                continue;
            }
            poll(api, &mut jobs[number], bar, deadline + GRACE).await?;
            if let Some(renewed) = request.renew(api, number, &jobs[number]).await? {
                let Job { label, id, .. } = &renewed[number];
                bar.suspend(|| {
                    eprintln!("d7y: {}: a signed URL has expired; continuing as job {id}", label.name)
                });
                cancel_all(api, &std::mem::replace(&mut jobs, renewed)).await;
            }
        }
        let has = |state| jobs.iter().any(|job| job.state() == state);
        failed_at =
            (request.cold() > 0 || has(State::Failed)).then(|| failed_at.unwrap_or_else(Instant::now));
        // Close to the deadline, the other jobs are about to end anyway.
        let gives_up = failed_at.is_some_and(|at| at.elapsed() > LINGER && at + GRACE < deadline);
        if !has(State::Running) || gives_up {
            bars.iter().for_each(ProgressBar::finish_and_clear);
            return Ok(jobs);
        }
        if all.is_hidden() && Instant::now() > next_line {
            next_line = Instant::now() + LINE_EVERY;
            for (job, bar) in jobs.iter().zip(&bars).filter(|(job, _)| job.state() == State::Running) {
                eprintln!("d7y: {}: job {}: {}", job.label.name, job.id, bar.message());
            }
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
}

/// A manager that is away for a while continues the job when it is back, unless it has lost its database.
async fn poll(api: &Api, job: &mut Job, bar: &ProgressBar, give_up: Instant) -> Result<()> {
    let is_final = |error: &anyhow::Error| {
        error.downcast_ref().is_some_and(|it: &Refused| matches!(it.status, 401 | 403 | 404))
    };
    let answer = match api.get(&job.path()).await {
        Err(error) if !is_final(&error) && Instant::now() < give_up => {
            bar.set_message(format!("{error:#}; still trying"));
            return Ok(());
        }
        answer => answer.with_context(|| format!("failed to read the state of job {}", job.id))?,
    };
    ensure!(
        answer["created_at"] == job.answer["created_at"],
        "the manager has lost job {}, and another job has its id; preheat again",
        job.id
    );
    job.answer = answer;
    let (done, total) = job.figure("bytes_done").zip(job.figure("bytes_total")).unwrap_or((0, 1));
    bar.set_length(total);
    bar.set_position(done);
    bar.set_message(status(job));
    Ok(())
}

/// Such as `5.0 MB of 42.0 MB, 4.0 MB/s, 10s left, 0 of 3 peers`. Unknown figures are left out.
fn status(job: &Job) -> String {
    let Totals { peers_done, peers, .. } = job.totals();
    let total = job.figure("bytes_total").map(|total| format!(" of {}", amount(total))).unwrap_or_default();
    let parts = [
        job.figure("bytes_done").map(|done| format!("{}{total}", amount(done))),
        job.figure("bytes_per_second").map(|rate| format!("{}/s", amount(rate))),
        job.figure("seconds_left").map(|left| format!("{} left", format_duration(Duration::from_secs(left)))),
        (peers > 0).then(|| format!("{peers_done} of {peers} peers")),
        Some(job.note().to_owned()).filter(|note| !note.is_empty()),
    ];
    Vec::from_iter(parts.into_iter().flatten()).join(", ")
}

fn bar(image: &str) -> ProgressBar {
    let style = ProgressStyle::with_template("{prefix} [{bar:24}] {wide_msg}");
    let style = style.expect("the template is a valid constant").progress_chars("=> ");
    ProgressBar::new(1).with_prefix(image.to_owned()).with_style(style)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::job::Label;
    use super::*;

    #[test]
    fn status_has_only_the_figures_that_the_manager_knows() {
        let placements = json!([{ "peer": "a", "state": "fetching" }]);
        let all = json!({
            "placements": placements, "bytes_done": 50, "bytes_total": 420, "bytes_per_second": 4, "seconds_left": 93,
        });
        for (progress, note, expected) in [
            (all, "", "50 B of 420 B, 4 B/s, 1m 33s left, 0 of 1 peers"),
            (
                json!({ "placements": placements, "bytes_done": 50, "bytes_total": null }),
                "",
                "50 B, 0 of 1 peers",
            ),
            (json!({ "placements": placements }), "", "0 of 1 peers"),
            (json!({}), "waiting for the registry to answer", "waiting for the registry to answer"),
        ] {
            let answer = json!({ "id": 1, "note": note, "progress": progress });
            assert_eq!(status(&Job::new(Label::default(), &answer).unwrap()), expected);
        }
    }
}
