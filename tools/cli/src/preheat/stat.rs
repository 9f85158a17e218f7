//! `d7y preheat stat`: what was preheated, and who holds it now.

use std::time::{Duration, UNIX_EPOCH};

use anyhow::Result;
use d7y_command::output::Form;
use d7y_command::table::{Table, amount};
use serde_json::Value;

use super::job::items;
use crate::manager::Api;

/// As many as the manager gives at once.
const ROWS: usize = 50;
/// Holders that a row names.
const NAMED: usize = 3;
const UNTIL: &str = "A peer keeps preheated content for an hour, and then until it needs the space (store.limit; least recently used \
                     first) or the image is removed from the node. UNTIL shows the holder that will evict it first.";
const NOTHING: &str = "No preheated content was found. `d7y job ls` also lists jobs that have not reached a peer, and why. \
                       Finished jobs are kept for `jobs.keepFor`.\n";

pub async fn run(api: &Api, image: &str, form: Form) -> Result<()> {
    let image: String = url::form_urlencoded::byte_serialize(image.as_bytes()).collect();
    let answer = api.get(&format!("/api/v1/preheated?per_page={ROWS}&image={image}")).await?;
    let rows = items(&answer);
    let text = |value: &Value| match value {
        Value::Null => "unknown".to_owned(),
        Value::String(text) => text.clone(),
        number => number.to_string(),
    };
    let mut table =
        Table::new(["IMAGE", "PLATFORM", "CLUSTER", "JOB", "PREHEATED", "WHOLE", "PART", "ON", "UNTIL"]);
    for row in rows {
        let mut on: Vec<_> = items(&row["holders"]).iter().take(NAMED).map(text).collect();
        on.extend((row["whole"].as_u64() > Some(NAMED as u64)).then(|| "…".to_owned()));
        let cell = |key: &str| text(&row[key]);
        let [url, platform, cluster, job, at, whole, part] =
            ["url", "platform", "cluster", "job_id", "preheated_at", "whole", "partial"].map(cell);
        if let Some(why) = row["silent"].as_str() {
            eprintln!("d7y: cannot count all copies of {url} in cluster {cluster}: {why}");
        }
        let until = if row["whole"] == 0 { "-".to_owned() } else { until(&row["tenures"][0]) };
        table.row([url, platform, cluster, job, at, whole, part, on.join(","), until]);
    }
    if rows.len() == ROWS {
        eprintln!("d7y: these are the newest {ROWS}; name an image for others");
    }
    match rows.is_empty() {
        true => form.print(&answer, NOTHING),
        false => form.print(&answer, &format!("{}\n{UNTIL}\n", table.text())),
    }
}

fn until(tenure: &Value) -> String {
    let Some(peer) = tenure["peer"].as_str() else { return "unknown".to_owned() };
    // A later time cannot be formatted.
    if let Some(end) = tenure["pinned_until"].as_u64().filter(|end| *end < 1 << 37) {
        let end = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(end));
        let what = if tenure["kept"] == "preheated" { "keep time" } else { "pin" };
        return format!("its {what} on {peer} ends at {end}");
    }
    let idle = Duration::from_secs(tenure["idle_seconds"].as_u64().unwrap_or_default());
    match (tenure["kept"].as_str(), tenure["room_bytes"].as_u64()) {
        (_, Some(room)) => {
            format!(
                "{peer} receives {} of new data (unused for {})",
                amount(room),
                humantime::format_duration(idle)
            )
        }
        (Some("image"), _) => format!("the image is removed from {peer}"),
        (kept, _) => format!("it is no longer {} on {peer}", kept.unwrap_or_default()),
    }
}
