//! What `d7y setup` and `d7y uninstall` print: progress for people on standard error, and one JSON object for programs.

use std::fmt::Display;
use std::io::{self, Write};
use std::process::ExitCode;

use anyhow::Result;
use d7y_command::output::Output;
use serde::Serialize;

use crate::containerd::Unsupported;

const UNSUPPORTED_EXIT_CODE: u8 = 7;

#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Report {
    pub outcome: Outcome,
    pub changed: bool,
    pub distribution: String,
    changes: Vec<String>,
    restarted: Vec<String>,
    /// Whether the peer was stopped to move its store.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub moves_store: bool,
    /// After a failure: whether the host is as it was before.
    pub rolled_back: bool,
    pub message: String,
    warnings: Vec<String>,
    /// Lines that follow the message in text output.
    #[serde(skip)]
    pub next: Vec<String>,
    #[serde(skip)]
    is_dry_run: bool,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    #[default]
    Ready,
    Draining,
    Removed,
    Failed,
    Unsupported,
}

impl Report {
    pub fn new(is_dry_run: bool) -> Self {
        Self { is_dry_run, ..Self::default() }
    }

    pub fn change(&mut self, change: impl Display) {
        if !self.is_dry_run {
            progress(format_args!("+ {change}"));
        }
        self.changed = true;
        self.changes.push(change.to_string());
    }

    pub fn restart(&mut self, service: &str) {
        self.change(format_args!("restart {service}"));
        if !self.restarted.iter().any(|known| known == service) {
            self.restarted.push(service.to_owned());
        }
    }

    pub fn restarted(&self) -> Vec<String> {
        self.restarted.clone()
    }

    pub fn warn(&mut self, warning: impl Display) {
        progress(format_args!("warning: {warning}"));
        self.warnings.push(warning.to_string());
    }

    pub fn finish(mut self, done: Result<()>, output: Output) -> Result<ExitCode> {
        if let Err(error) = done {
            self.outcome = if error.is::<Unsupported>() { Outcome::Unsupported } else { Outcome::Failed };
            self.message = format!("{error:#}");
            let was_restored = self.changed && self.rolled_back;
            self.rolled_back |= !self.changed || self.is_dry_run;
            let restored = if was_restored { "\nThe previous state of this host was restored." } else { "" };
            progress(format_args!("d7y: {}{restored}", self.message));
        }
        let code = match self.outcome {
            Outcome::Failed => 1,
            Outcome::Unsupported => UNSUPPORTED_EXIT_CODE,
            _ => 0,
        };
        let planned = self.changes.iter().filter(|_| self.is_dry_run);
        let lines = planned.chain([&self.message]).chain(&self.next).filter(|_| code == 0);
        let text: String = lines.map(|line| format!("{line}\n")).collect();
        output.print(&serde_json::to_value(&self)?, &text)?;
        Ok(ExitCode::from(code))
    }
}

/// A closed pipe must not stop the work halfway.
pub fn progress(line: impl Display) {
    let _ = writeln!(io::stderr(), "{line}");
}
