//! Runs a benchmark that is a script in `tests/kubernetes`.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use anyhow::{Context, Result, ensure};

use d7y_rig::command::command;
use d7y_rig::places::Places;

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/kubernetes");

/// Prints the script's output, and passes each line `result KIND NUMBER NUMBER` to `record`. `settings` are its variables.
pub(super) fn run(
    name: &str,
    places: &Places,
    settings: &[(&str, String)],
    mut record: impl FnMut(&str, [f64; 2]) -> Result<()>,
) -> Result<()> {
    let mut script = command("bash", [format!("{SCRIPTS}/{name}")]);
    script.env_remove("LAB").env("BIN", &places.binaries).envs(settings.iter().cloned());
    let mut child = script.stdout(Stdio::piped()).spawn().context("failed to start bash")?;
    for line in BufReader::new(child.stdout.take().context("the script has no output")?).lines() {
        let line = line?;
        println!("{line}");
        if let ["result", kind, first, second] = line.split(' ').collect::<Vec<_>>()[..] {
            record(kind, [first.parse()?, second.parse()?])?;
        }
    }
    let status = child.wait()?;
    ensure!(status.success(), "{name} ended with {status}");
    Ok(())
}
