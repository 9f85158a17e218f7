//! `d7y task ls|stat`.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use anyhow::{Result, bail};
use d7y_command::output::Output;
use d7y_command::table::{Table, amount, percent, short};
use d7y_peer_client::LocalClient;
use d7y_proto::digest_from_wire;
use d7y_proto::local::locate_task::Name;
use d7y_proto::local::{Download, Task, TaskHolder, Tasks, Whereabouts};
use d7y_types::FileRef;
use serde_json::{Value, json};

use super::{ANSWER_WITHIN, lacks, means, whole_digest};
use crate::node_peer;

/// A line of `d7y task ls`.
struct Row<'a> {
    task: &'a Task,
    download: Option<&'a Download>,
    /// False until the task's index is in the store.
    is_stored: bool,
}

pub fn list(all: &Tasks, output: Output) -> Result<()> {
    let rows = rows(all);
    output.print(&Vec::from_iter(rows.iter().map(Row::json)), &table(&rows))
}

/// The running downloads first.
fn rows(all: &Tasks) -> Vec<Row<'_>> {
    let running = || all.downloads.iter().filter_map(|download| Some((download.task.as_ref()?, download)));
    let downloads: HashMap<_, _> = running().map(|(task, download)| (&task.id, download)).collect();
    let stored: HashSet<_> = all.tasks.iter().map(|task| &task.id).collect();
    let opening = running().filter(|(task, _)| !stored.contains(&task.id));
    let mut rows: Vec<_> =
        opening.map(|(task, download)| Row { task, download: Some(download), is_stored: false }).collect();
    rows.sort_by_key(|row| (&row.task.name, &row.task.id));
    rows.extend(all.tasks.iter().map(|task| {
        let download = downloads.get(&task.id).copied().filter(|_| task.pieces_present < task.pieces);
        Row { task, download, is_stored: true }
    }));
    rows.sort_by_key(|row| row.download.is_none());
    rows
}

impl Row<'_> {
    fn json(&self) -> Value {
        let mut json = task_json(self.task);
        json["download"] = self.download.map_or(Value::Null, |download| {
            json!({"doneBytes": download.done_bytes, "totalBytes": Some(download.total_bytes).filter(|bytes| *bytes > 0)})
        });
        if !self.is_stored {
            // With 0 of 0 pieces, a script would take it for complete.
            for unknown in ["digest", "bytes", "pieces"] {
                json[unknown] = Value::Null;
            }
        }
        json
    }

    /// The columns SIZE and HERE.
    fn progress(&self) -> [String; 2] {
        let (size, here) = match self.download.filter(|_| !self.is_stored) {
            None => (amount(self.task.bytes), here(self.task)),
            Some(&Download { done_bytes, total_bytes: 0, .. }) => ("-".into(), amount(done_bytes)),
            Some(&Download { done_bytes, total_bytes, .. }) => {
                (amount(total_bytes), percent(done_bytes as f64 / total_bytes as f64))
            }
        };
        [size, if self.download.is_some() { here + ", downloading" } else { here }]
    }
}

pub async fn stat(client: &LocalClient, names: &[String], output: Output) -> Result<()> {
    let (all, mut texts, mut values) = (client.tasks(ANSWER_WITHIN).await?, Vec::new(), Vec::new());
    let mut found = Ok(Whereabouts::default());
    for task in all.iter().filter(|task| names.iter().any(|name| means(name, task))) {
        // A scheduler that says nothing is waited for once.
        if found.is_ok() {
            found = locate(client, Name::Id(task.id.clone())).await;
        }
        let holders = found.as_ref().map_or_else(|problem| format!("not known: {problem}"), holders);
        texts.push(lines(details(task).into_iter().chain([("holders", holders)])));
        let mut value = task_json(task);
        value["holders"] = found.as_ref().map_or(Value::Null, holders_json);
        values.push(value);
    }
    for name in names.iter().filter(|name| !all.iter().any(|task| means(name, task))) {
        let found = elsewhere(client, name).await?;
        let id = digest_from_wire(&found.task).map(|id| id.to_string()).unwrap_or_default();
        values.push(json!({"id": id, "piecesPresent": 0, "holders": holders_json(&found)}));
        texts.push(lines([("id", id), ("here", "nothing".into()), ("holders", holders(&found))]));
    }
    output.print(&values, &texts.join("\n"))
}

pub async fn locate(client: &LocalClient, name: Name) -> Result<Whereabouts, String> {
    client.locate_task(name, ANSWER_WITHIN).await.map_err(node_peer::message)
}

/// The holders of a task that this node lacks: by its id, by the digest with which it was imported or fetched, or by its URL.
async fn elsewhere(client: &LocalClient, name: &str) -> Result<Whereabouts> {
    let meanings = match whole_digest(name) {
        Some(digest) => {
            let imported = FileRef::imported(digest);
            let fetched = FileRef { url: String::new(), ..imported.clone() };
            [imported.task(), fetched.task(), digest].map(|id| Name::Id(id.to_string())).to_vec()
        }
        None if name.starts_with("http") && !name.ends_with('/') => vec![Name::Url(name.to_owned())],
        None => bail!(lacks(name)),
    };
    for meaning in meanings {
        match locate(client, meaning).await {
            Ok(found) if found.holders.is_empty() => {}
            Ok(found) => return Ok(found),
            Err(problem) => bail!("this node has no such task, and its holders are not known: {problem}"),
        }
    }
    bail!("this node has no such task, and the scheduler knows of no peer that has it")
}

fn lines(fields: impl IntoIterator<Item = (&'static str, String)>) -> String {
    let known = fields.into_iter().filter(|(_, text)| !text.is_empty());
    known.map(|(name, text)| format!("{name:8} {text}\n")).collect()
}

fn holders_json(found: &Whereabouts) -> Value {
    let peer = |it: &TaskHolder| json!({"name": it.peer_id, "seed": it.is_seed, "whole": it.is_whole});
    json!({"whole": found.whole, "partial": found.partial, "peers": Vec::from_iter(found.holders.iter().map(peer))})
}

fn holders(found: &Whereabouts) -> String {
    let name = |holder: &TaskHolder| {
        let more = match (holder.is_seed, holder.is_whole) {
            (true, true) => " (seed)",
            (true, false) => " (seed, partial)",
            (false, true) => "",
            (false, false) => " (part)",
        };
        format!("{}{more}", holder.peer_id.escape_debug())
    };
    let mut names: Vec<_> = found.holders.iter().map(name).collect();
    if names.is_empty() {
        return "none that the scheduler knows of".into();
    }
    if (names.len() as u64) < u64::from(found.whole) + u64::from(found.partial) {
        names.push("...".into());
    }
    format!("{} complete, {} partial: {}", found.whole, found.partial, names.join(", "))
}

fn details(task: &Task) -> [(&'static str, String); 8] {
    let [size, kept, origin, seeds, nodes] =
        [task.bytes, task.kept_bytes, task.origin_bytes, task.seed_bytes, task.node_bytes].map(amount);
    let until = match (task.pinned, task.is_layer) {
        (true, _) => "it is unpinned or removed, or the pin of its preheat ends",
        (false, true) => "its images are removed, or space is needed while it is not mounted",
        (false, false) => "space is needed",
    };
    let idle =
        |seconds| format!("; not used for {}", humantime::format_duration(Duration::from_secs(seconds)));
    [
        (kind(task), task.name.clone()),
        ("id", task.id.clone()),
        ("for", task.application.clone()),
        ("version", task.version.clone()),
        ("content", format!("{size}, {}", task.digest)),
        ("here", format!("{}, {kept} on disk{}", here(task), if task.pinned { ", pinned" } else { "" })),
        ("until", format!("{until}{}", task.idle_seconds.map(idle).unwrap_or_default())),
        (
            "came",
            format!(
                "{origin} from the origin, {seeds} from seeds, {nodes} from nodes, since the peer started"
            ),
        ),
    ]
}

fn task_json(task: &Task) -> Value {
    json!({
        "id": task.id, "kind": kind(task), "name": task.name, "version": task.version, "digest": task.digest, "bytes": task.bytes,
        "keptBytes": task.kept_bytes, "pieces": task.pieces, "piecesPresent": task.pieces_present, "pinned": task.pinned,
        "application": task.application, "idleSeconds": task.idle_seconds, "originBytes": task.origin_bytes, "seedBytes": task.seed_bytes, "nodeBytes": task.node_bytes,
    })
}

fn table(rows: &[Row<'_>]) -> String {
    let mut table = Table::new(["NAME", "ID", "KIND", "APPLICATION", "SIZE", "HERE", "PINNED"]);
    for row in rows {
        let (task, [size, here]) = (row.task, row.progress());
        let pinned = if task.pinned { "yes" } else { "" };
        table.row([
            task.name.clone(),
            short(&task.id),
            kind(task).into(),
            task.application.clone(),
            size,
            here,
            pinned.into(),
        ]);
    }
    table.text()
}

fn kind(task: &Task) -> &'static str {
    if task.is_layer { "layer" } else { "file" }
}

fn here(task: &Task) -> String {
    percent(if task.pieces == 0 { 1.0 } else { f64::from(task.pieces_present) / f64::from(task.pieces) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_puts_running_downloads_first_and_never_calls_them_complete() {
        let task = |id: &str, pieces, pieces_present| Task {
            id: id.into(),
            pieces,
            pieces_present,
            ..Task::default()
        };
        let download =
            |id, done_bytes, total_bytes| Download { task: Some(task(id, 0, 0)), done_bytes, total_bytes };
        let all = Tasks {
            tasks: vec![task("whole", 4, 4), task("paused", 4, 2), task("part", 4, 1)],
            downloads: vec![
                download("read", 1, 2),
                download("part", 1, 4),
                download("whole", 1, 1),
                download("sent", 7, 0),
            ],
            next: 0,
        };
        let rows = rows(&all);
        let expected = [
            ("read", format!("{}, downloading", percent(0.5))),
            ("sent", format!("{}, downloading", amount(7))),
            ("part", format!("{}, downloading", percent(0.25))),
            ("whole", percent(1.0)),
            ("paused", percent(0.5)),
        ];
        assert_eq!(
            Vec::from_iter(rows.iter().map(|row| (&*row.task.id, row.progress()[1].clone()))),
            expected
        );
        let complete = rows.iter().map(Row::json).filter(|json| json["pieces"] == json["piecesPresent"]);
        assert_eq!(Vec::from_iter(complete.map(|json| json["id"].clone())), ["whole"]);
    }
}
