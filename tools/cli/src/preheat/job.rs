//! [`Job`]: one job at the manager, as this command last saw it.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use serde_json::Value;

/// A job's content, in words for people.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Label {
    /// With `#` and a number if its source has several jobs.
    pub name: String,
    pub source: String,
    /// Of files: their commit or digest. The manager knows those of images.
    pub version: String,
    pub selector: String,
    /// Such as `Deployment/web`. Empty for content that the user has named.
    pub workloads: Vec<String>,
}

pub struct Job {
    pub label: Label,
    pub id: i64,
    /// The manager's last answer.
    pub answer: Value,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    Running,
    Done,
    Failed,
    /// It has failed because its time was over.
    Overdue,
}

/// The numbers of a job's peers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Totals {
    pub peers_done: usize,
    pub peers: usize,
    /// Names of the peers in the job's scope on which it never began.
    pub missed: Vec<String>,
}

impl Label {
    pub fn of(name: &str) -> Self {
        Self { name: name.to_owned(), source: name.to_owned(), ..Self::default() }
    }
}

impl Job {
    /// `made` is the manager's answer to the job's creation.
    pub fn new(label: Label, made: &Value) -> Result<Self> {
        let id = made["id"].as_i64().context("the manager's response has no job id")?;
        Ok(Self { label, id, answer: made.clone() })
    }

    pub fn path(&self) -> String {
        format!("/api/v1/jobs/{}", self.id)
    }

    pub fn state(&self) -> State {
        match self.answer["state"].as_str() {
            Some("SUCCESS") => State::Done,
            Some("FAILURE") if self.answer["overdue"] == true => State::Overdue,
            Some("FAILURE") => State::Failed,
            _ => State::Running,
        }
    }

    pub fn note(&self) -> &str {
        text(&self.answer["note"])
    }

    pub fn is_removal(&self) -> bool {
        self.answer["type"] == "delete_task"
    }

    /// True for a workload's job that has ended without a node to count.
    pub fn has_no_node(&self) -> bool {
        let is_for_nodes = !self.label.workloads.is_empty() && self.answer["args"]["scope"] == "all_peers";
        let (holders, totals) = (&self.answer["holders"], self.totals());
        let has_only_seeds =
            totals.missed.is_empty() && holders["seeds"].as_u64() >= Some(totals.peers as u64);
        is_for_nodes && holders["nodes"] == 0 && (self.state() == State::Done || has_only_seeds)
    }

    /// False if only peers are missing for a reason that a retry does not remove, such as a Node without d7y.
    pub fn can_retry(&self) -> bool {
        let (totals, missed) = (self.totals(), items(&self.answer["progress"]["missed"]));
        totals.peers > totals.peers_done
            || missed.iter().any(|it| it["reason"].is_null() || it["reason"] == "state unknown")
    }

    pub fn placements(&self) -> &[Value] {
        items(&self.answer["progress"]["placements"])
    }

    /// The number of a file that has failed, unless the job was cancelled or is overdue.
    pub fn failed_task(&self) -> Option<usize> {
        let has_failed = self.state() == State::Failed && !self.note().starts_with("cancelled by");
        let row = self.placements().iter().find(|row| has_failed && row["state"] == "failed")?;
        usize::try_from(row["layer"].as_u64()?).ok()
    }

    /// A figure of the job's progress, such as `bytes_done`. None if it is unknown.
    pub fn figure(&self, name: &str) -> Option<u64> {
        self.answer["progress"][name].as_u64()
    }

    pub fn totals(&self) -> Totals {
        let mut peers = BTreeMap::new();
        for row in self.placements() {
            let peer = (row["scheduler_cluster_id"].as_i64(), text(&row["peer"]));
            *peers.entry(peer).or_insert(true) &= row["state"] == "done";
        }
        let peers_done = peers.values().filter(|done| **done).count();
        let missed = items(&self.answer["progress"]["missed"]).iter();
        Totals {
            peers_done,
            peers: peers.len(),
            missed: missed.map(|row| text(&row["peer"]).to_owned()).collect(),
        }
    }
}

impl State {
    pub fn word(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Done => "done",
            Self::Failed => "failed",
            Self::Overdue => "overdue",
        }
    }
}

pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_peer_is_done_when_all_its_layers_are() {
        let row = |peer: &str, layer: u32, state: &str, done: u64, total: u64| json!({ "scheduler_cluster_id": 1, "peer": peer, "layer": layer, "state": state, "bytes_done": done, "bytes_total": total });
        let placements = [
            row("a", 0, "done", 10, 10),
            row("a", 1, "done", 5, 5),
            row("b", 0, "done", 10, 10),
            row("b", 1, "fetching", 3, 0),
        ];
        let progress = json!({ "layers": [{ "size": 8 }, { "size": 7 }], "placements": placements });
        let job = Job::new(Label::default(), &json!({ "id": 1, "state": "PENDING", "progress": progress }))
            .unwrap();
        let expected = Totals { peers_done: 1, peers: 2, missed: Vec::new() };
        assert_eq!((job.state(), job.totals()), (State::Running, expected));
    }
}
