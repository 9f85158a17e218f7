//! A slow start can be explained.

use std::process::Output;

use anyhow::{Context, Result, ensure};
use d7y_rig::client::Wanted;
use d7y_rig::cluster::D7yNode;
use d7y_rig::http;
use d7y_rig::lab::Lab;
use serde_json::Value;

use crate::images::Data;
use crate::reads::Readers;
use crate::stage::{SOON, in_lab, node, start, warm};

/// `d7y why` on a node, as a person types it.
pub fn why(lab: &Lab, node: &D7yNode, words: &[&str]) -> Result<Output> {
    let mut d7y = node.node.host.command(lab.places.daemon("d7y")?);
    d7y.arg("why").args(words).arg("--snapshotter").arg(node.snapshotter.address().to_string());
    d7y.args(["--containerd", "/nonexistent"]);
    d7y.output().context("cannot start d7y")
}

pub fn text(output: &Output) -> Result<&str> {
    ensure!(output.status.success(), "{output:?}");
    Ok(std::str::from_utf8(&output.stdout)?)
}

#[test]
fn a_start_is_told_step_by_step_and_file_by_file() -> Result<()> {
    in_lab(|lab| {
        // What the warm node's container reads is known, and may be there before the next one asks for it.
        let data = Data::idle(lab, "data", 16, 256 << 10)?;
        let (cluster, wanted, _warm) = warm(lab, &data.image)?;
        let node = node(&cluster, lab, "node", &["fetch.background=false"], &[])?;
        let (started, _) = start(&node, &wanted, "first")?;
        Readers::start(&started.rootfs, data.files()).finish(SOON)?;

        let starts: Value = serde_json::from_str(text(&why(lab, &node, &["-o", "json"])?)?)?;
        let last = &starts[0];
        ensure!(
            last["container"].as_str().is_some_and(|key| key.ends_with(&format!("/{}", started.id))),
            "{last}"
        );
        ensure!(last["image"] == wanted.reference.to_string(), "{last}");
        for what in ["resolve", "announce", "index", "mount"] {
            let steps = last["steps"].as_array().context("steps")?;
            ensure!(steps.iter().any(|step| step["what"] == what), "no {what} in {last}");
        }
        let slowest = last["reads"]["slowest"].as_array().context("slowest")?;
        let named = |wait: &Value| wait["path"].as_str().is_some_and(|path| path.starts_with("/data/"));
        ensure!(slowest.iter().any(named), "no read of the data is named: {last}");
        let sources = last["reads"]["bySource"].as_array().context("bySource")?;
        let given = sources.iter().any(|by| by["source"] == "seed" || by["source"] == "node");
        ensure!(given, "nobody gave anything: {last}");
        documents_are_for_the_node_itself(&node)?;
        the_command_tells_it(lab, &node, &wanted, &started.id, last)
    })
}

/// This test asks from another host of the rig's network, as a pod may.
fn documents_are_for_the_node_itself(node: &D7yNode) -> Result<()> {
    let (snapshotter, peer) = (node.snapshotter.address(), node.peer.service.address());
    let documents = ["/starts", "/images", "/events"].map(|path| (snapshotter, path));
    for (address, path) in documents.into_iter().chain(["/status", "/events"].map(|path| (peer, path))) {
        let answer = http::get(address, path);
        let refused = answer.as_ref().is_err_and(|error| error.to_string().contains(" 403 "));
        ensure!(refused, "{path} of {address}: {answer:?}");
    }
    for address in [snapshotter, peer] {
        http::get(address, "/healthy")?;
        http::get(address, "/metrics")?;
    }
    Ok(())
}

/// Of the container and of the image, for people and for programs.
fn the_command_tells_it(lab: &Lab, node: &D7yNode, wanted: &Wanted, id: &str, last: &Value) -> Result<()> {
    let (image, key) = (wanted.reference.to_string(), format!("/{id} ("));
    for name in [id, &image] {
        let shown = why(lab, node, &[name])?;
        let shown = text(&shown)?;
        let begins = |what: &str| {
            // Two times with their units stand before what was done.
            shown.lines().any(|line| line.split_whitespace().nth(4) == Some(what))
        };
        for what in ["resolve", "index", "mount"] {
            ensure!(begins(what), "d7y why {name} shows no {what}:\n{shown}");
        }
        let heading = shown.lines().nth(1).unwrap_or_default();
        ensure!(shown.starts_with("The start took at least "), "{shown}");
        ensure!(heading.contains(&key) && heading.contains(&image), "{shown}");
        for part in [" waited for data, ", "The slowest reads:", " /data/"] {
            ensure!(shown.contains(part), "d7y why {name} shows no {part:?}:\n{shown}");
        }
        let told = why(lab, node, &[name, "-o", "json"])?;
        let told: Value = serde_json::from_str(text(&told)?)?;
        ensure!(told[0] == *last, "d7y why {name} -o json says {told}, the snapshotter {last}");
    }
    let unknown = why(lab, node, &["no-such-container"])?;
    let said = String::from_utf8_lossy(&unknown.stderr);
    ensure!(unknown.status.code() == Some(1) && said.contains(&key), "{unknown:?}");
    Ok(())
}
