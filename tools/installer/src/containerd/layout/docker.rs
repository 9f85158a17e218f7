//! Finds Docker Engine's program, configuration file and flags.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};

use super::{Host, UNIT_DIRECTORIES, flag};
use crate::disk::entries_with;

/// Docker Engine as systemd runs it.
pub struct DockerService {
    pub program: PathBuf,
    pub config: PathBuf,
    pub is_running: bool,
    /// The command line of the next start, followed by that of the running dockerd.
    words: Vec<String>,
}

impl DockerService {
    pub fn detect(root: &Path) -> Option<Self> {
        let host = Host(root);
        host.unit(&["docker"])?;
        let running = host.process("dockerd").unwrap_or_default();
        let (program, is_running) = (host.program("dockerd", &running)?, !running.is_empty());
        let words = [next_command(&host), running].concat();
        let config = host.at(flag(&words, "--config-file").unwrap_or("etc/docker/daemon.json"));
        Some(Self { program, config, is_running, words })
    }

    /// The value of a flag that dockerd has now, or else gets at its next start.
    pub fn flag(&self, name: &str) -> Option<&str> {
        flag(&self.words, name)
    }
}

/// The unit's `ExecStart`, with its variables expanded. Values with spaces are split, which no flag of interest here has.
fn next_command(host: &Host<'_>) -> Vec<String> {
    let text = unit_text(host);
    let mut variables = BTreeMap::new();
    for line in values(&text, "Environment") {
        // Spaces separate the assignments, except within quotes.
        let parts = line.split(['"', '\'']).enumerate();
        let line: String =
            parts.map(|(at, part)| if at % 2 == 0 { part.replace(' ', "\n") } else { part.into() }).collect();
        variables.extend(assignments(&line));
    }
    for file in values(&text, "EnvironmentFile") {
        variables.extend(assignments(&joined(&host.read(file.trim_start_matches('-')))));
    }
    let command = values(&text, "ExecStart").pop().unwrap_or_default();
    let expand = |word: &str| {
        let word = word.replace(['"', '\''], "");
        let Some((start, name)) = word.split_once('$') else { return word };
        let value = variables.get(name.trim_matches(['{', '}'])).map_or("", String::as_str);
        format!("{start}{value}")
    };
    let expanded: Vec<_> = command.split_whitespace().map(expand).collect();
    expanded.iter().flat_map(|words| words.split_whitespace()).map(str::to_owned).collect()
}

/// The unit's file, followed by its drop-ins. Of several files with one name, systemd takes the first.
fn unit_text(host: &Host<'_>) -> String {
    let directories = UNIT_DIRECTORIES.map(|directory| host.at(directory));
    let unit =
        directories.iter().map(|directory| directory.join("docker.service")).find(|file| file.exists());
    let drop_ins = directories.iter().rev().flat_map(|it| entries_with(&it.join("docker.service.d"), "conf"));
    let drop_ins: BTreeMap<_, _> =
        drop_ins.map(|file| (file.file_name().map(OsStr::to_owned), file)).collect();
    let texts =
        unit.into_iter().chain(drop_ins.into_values()).filter_map(|file| fs::read_to_string(file).ok());
    texts.map(|text| joined(&text)).collect::<Vec<_>>().join("\n")
}

/// The text without comments and continued lines.
fn joined(text: &str) -> String {
    let lines: Vec<_> = text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';'])).collect();
    lines.join("\n").replace("\\\n", " ")
}

/// The values of a unit's key. An empty one discards those before it.
fn values<'a>(text: &'a str, key: &str) -> Vec<&'a str> {
    let all = text.lines().filter_map(|line| line.strip_prefix(key)?.trim_start().strip_prefix('='));
    let all: Vec<_> = all.map(str::trim).collect();
    all.rsplit(|value| value.is_empty()).next().unwrap_or_default().to_vec()
}

fn assignments(text: &str) -> Vec<(String, String)> {
    let pairs = text.lines().filter_map(|line| line.split_once('='));
    pairs.map(|(name, value)| (name.trim().to_owned(), value.replace(['"', '\''], ""))).collect()
}
