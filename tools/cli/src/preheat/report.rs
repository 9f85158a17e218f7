//! The result of a command: a row and a note for each job, a last line that says what is where, and the exit code.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use d7y_command::exit::OVERDUE;
use d7y_command::output::Form;
use d7y_command::table::{self, amount};
use serde_json::{Value, json};

use super::args::Args;
use super::job::{Job, State, items, text};

/// `cold` counts the parts of the manifests that need a job and have none, and `skipped` the others without one.
pub fn print(jobs: &[Job], cold: usize, skipped: usize, args: &Args) -> Result<ExitCode> {
    let form = args.output;
    let mut table = format!("{:<8} {:>7} {:>10} {:>8}  IMAGE\n", "STATE", "PEERS", "BYTES", "TIME");
    for job in jobs {
        let totals = job.totals();
        let outcome = job.answer["outcome"].as_str().filter(|it| matches!(*it, "partial" | "stopped"));
        let state = outcome.unwrap_or(job.state().word());
        let time = job.answer["duration_ms"].as_f64().map(|millis| format!("{:.1}s", millis / 1000.0));
        let [bytes, time] = [job.figure("bytes_done").map(amount), time].map(|it| it.unwrap_or("-".into()));
        let peers = format!("{}/{}", totals.peers_done, totals.peers + totals.missed.len());
        table += &format!("{state:<8} {peers:>7} {bytes:>10} {time:>8}  {}\n", job.label.name);
    }
    form.print(&jobs.iter().map(value).collect(), &table)?;
    for job in jobs {
        note(job).iter().for_each(|note| eprintln!("d7y: {}: {note}", job.label.name));
    }
    let nodeless = BTreeSet::from_iter(
        jobs.iter().filter(|job| job.has_no_node()).flat_map(|job| job.label.workloads.clone()),
    );
    let node = if args.allow_nodes_without_d7y { "node with d7y" } else { "node" };
    let sentences = [
        Some(last_line(jobs, cold)),
        (!nodeless.is_empty()).then(|| format!("No {node} can run {}.", Vec::from_iter(nodeless).join(", "))),
        (skipped > 0).then(|| format!("Skipped {} of the manifests.", counted(skipped as u64, "part"))),
    ];
    let line = Vec::from_iter(sentences.into_iter().flatten()).join(" ");
    match form {
        Form::Text => println!("{line}"),
        Form::Json | Form::Yaml => eprintln!("{line}"),
    }
    let all = |states: &[State]| cold == 0 && jobs.iter().all(|job| states.contains(&job.state()));
    Ok(match (all(&[State::Done]), all(&[State::Done, State::Overdue])) {
        (true, _) => ExitCode::SUCCESS,
        (false, true) => ExitCode::from(OVERDUE),
        (false, false) => ExitCode::FAILURE,
    })
}

fn value(job: &Job) -> Value {
    let totals = job.totals();
    json!({
        "id": job.id,
        "image": job.label.name,
        "state": job.state().word(),
        "outcome": job.answer["outcome"],
        "peers": totals.peers,
        "peers_done": totals.peers_done,
        "missed": totals.missed,
        "bytes_done": job.figure("bytes_done"),
        "duration_ms": job.answer["duration_ms"],
        "note": job.note(),
        "selector": job.label.selector,
        "workloads": job.label.workloads,
        "version": version(job),
        "index": job.answer["index"],
        "platforms": job.answer["platforms"],
        "holders": job.answer["holders"],
    })
}

fn note(job: &Job) -> Option<String> {
    let (note, id) = (job.note(), job.id);
    let note = match job.state() {
        State::Running => format!("job {id} continues in the manager; `d7y preheat --cancel {id}` stops it"),
        State::Overdue => {
            format!("{note}; peers keep what they have downloaded, so preheat again with a longer --timeout")
        }
        State::Failed if job.has_no_node() => format!(
            "{note}; check the selectors and tolerations of {}, or pass --allow-no-nodes if its pool is scaled to zero",
            job.label.workloads.join(", ")
        ),
        state if (state == State::Failed || job.answer["outcome"] == "partial") && job.can_retry() => {
            format!("{note}; `d7y preheat --retry {id}` tries the rest again")
        }
        State::Failed | State::Done => note.to_owned(),
    };
    Some(note).filter(|note| !note.is_empty())
}

/// Such as `Preheated: app:1 (linux/amd64 sha256:…) on 1 seed and no node. Kept for 1h.`
///
/// It begins with `Preheated:` only after a complete success. Gates that run through `kubectl exec` rely on that.
fn last_line(jobs: &[Job], cold: usize) -> String {
    // The jobs of one source count as the one that has reached the fewest peers.
    let mut sources: Vec<&Job> = Vec::new();
    for job in jobs {
        let rank = |job: &Job| (job.state() == State::Done, job.totals().peers_done);
        let is_same = |known: &&mut &Job| {
            let [known, job] = [&known.label, &job.label].map(|it| (&it.source, &it.selector, &it.workloads));
            known == job
        };
        match sources.iter_mut().find(is_same) {
            Some(known) if rank(job) < rank(known) => *known = job,
            Some(_) => {}
            None => sources.push(job),
        }
    }
    let is_removal = jobs.iter().all(Job::is_removal);
    let (done, others): (Vec<&Job>, Vec<&Job>) = sources.iter().partition(|job| job.state() == State::Done);
    let mut others = Vec::from_iter(others.iter().map(|job| {
        let holders = &job.answer["holders"];
        match holders["seeds"].as_u64() > Some(0) || holders["nodes"].as_u64() > Some(0) {
            true => format!("{}, only {}", what(job), place(job)),
            false => what(job),
        }
    }));
    others.extend((cold > 0).then(|| format!("{} of the manifests", counted(cold as u64, "part"))));
    let places = done.chunk_by(|one, other| place(one) == place(other));
    let places = places.map(|jobs| {
        format!("{} {}", Vec::from_iter(jobs.iter().map(|job| what(job))).join(", "), place(jobs[0]))
    });
    let (success, failure) = match is_removal {
        true if jobs.iter().any(has_exception) => ("Removed what is not in use", "Not removed"),
        true => ("Removed", "Not removed"),
        false => ("Preheated", "Not preheated"),
    };
    let sentences = [
        (!others.is_empty()).then(|| format!("{failure}: {}.", others.join("; "))),
        (!done.is_empty()).then(|| format!("{success}: {}.", Vec::from_iter(places).join("; "))),
        if is_removal { freed(jobs) } else { retention(&done) },
    ];
    Vec::from_iter(sentences.into_iter().flatten()).join(" ")
}

fn what(job: &Job) -> String {
    match version(job).as_str() {
        "" => job.label.source.clone(),
        version => format!("{} ({version})", job.label.source),
    }
}

/// The digests of an image with their platforms, or the commit of a model.
fn version(job: &Job) -> String {
    let entry =
        |it: &Value| format!("{} {}", text(&it["platform"]), text(&it["manifest"])).trim_start().to_owned();
    match items(&job.answer["platforms"]) {
        [] if job.answer["args"]["type"] == "file" => job.label.version.clone(),
        [] => text(&job.answer["manifest"]).to_owned(),
        platforms => {
            let index = job.answer["index"].as_str().map(|digest| format!("index {digest}"));
            Vec::from_iter(index.into_iter().chain(platforms.iter().map(entry))).join(", ")
        }
    }
}

fn place(job: &Job) -> String {
    let (holders, word) = (&job.answer["holders"], if job.is_removal() { "from" } else { "on" });
    let [seeds, nodes] = ["seeds", "nodes"].map(|kind| holders[kind].as_u64().unwrap_or_default());
    let selector = Some(&job.label.selector).filter(|selector| !selector.is_empty());
    let selector = selector.map(|selector| format!(" with {selector}")).unwrap_or_default();
    format!("{word} {} and {}{selector}", counted(seeds, "seed"), counted(nodes, "node"))
}

fn retention(done: &[&Job]) -> Option<String> {
    let first = &done.first()?.answer;
    let seconds = first["keep_seconds"].as_u64().filter(|seconds| *seconds > 0)?;
    if let Some(end) =
        first["args"]["pin_until"].as_str().filter(|_| !done.iter().any(|job| has_exception(job)))
    {
        return Some(format!("Pinned until {end}."));
    }
    Some(format!("Kept for {}.", humantime::format_duration(Duration::from_secs(seconds))))
}

fn freed(jobs: &[Job]) -> Option<String> {
    let bytes = jobs.iter().filter_map(|job| job.figure("bytes_done")).reduce(u64::saturating_add)?;
    Some(format!("Freed {}.", amount(bytes)))
}

/// A finished placement has an error if its pin is missing, or if a removal has left it in place.
fn has_exception(job: &Job) -> bool {
    job.placements().iter().any(|row| row["state"] == "done" && row["error"] != "")
}

fn counted(count: u64, noun: &str) -> String {
    if count == 0 { format!("no {noun}") } else { table::counted(count as usize, noun) }
}

#[cfg(test)]
mod tests {
    use super::super::job::Label;
    use super::*;

    #[test]
    fn last_line_says_what_is_where() {
        let job = |name: &str, state: &str, holders: Value| {
            let source = name.split('#').next().unwrap();
            let label = Label { name: name.into(), version: "commit c".into(), ..Label::of(source) };
            let (kind, platforms) = match source {
                "model" => ("file", json!([])),
                _ => ("image", json!([{ "platform": "linux/arm64", "manifest": "sha256:1" }])),
            };
            let answer = json!({ "id": 1, "state": state, "args": { "type": kind }, "platforms": platforms, "holders": holders, "keep_seconds": 3600 });
            Job::new(label, &answer).unwrap()
        };
        let on = |seeds: u8, nodes: u8| json!({ "seeds": seeds, "nodes": nodes });
        let table = [
            (
                vec![job("a", "SUCCESS", on(1, 0))],
                0,
                "Preheated: a (linux/arm64 sha256:1) on 1 seed and no node. Kept for 1h.",
            ),
            (
                vec![
                    job("a", "SUCCESS", on(2, 3)),
                    job("model#1", "SUCCESS", on(2, 3)),
                    job("model#2", "SUCCESS", on(2, 3)),
                ],
                0,
                "Preheated: a (linux/arm64 sha256:1), model (commit c) on 2 seeds and 3 nodes. Kept for 1h.",
            ),
            (
                vec![job("model#1", "SUCCESS", on(1, 2)), job("model#2", "FAILURE", on(1, 1))],
                2,
                "Not preheated: model (commit c), only on 1 seed and 1 node; 2 parts of the manifests.",
            ),
            (
                vec![job("a", "SUCCESS", on(1, 0))],
                1,
                "Not preheated: 1 part of the manifests. Preheated: a (linux/arm64 sha256:1) on 1 seed and no node. Kept for 1h.",
            ),
        ];
        for (jobs, cold, expected) in table {
            assert_eq!(last_line(&jobs, cold), expected);
        }
    }
}
