//! `d7y preheat --dry-run`: each image and model with its workloads and nodes.

use std::process::ExitCode;

use anyhow::{Context, Result};
use d7y_command::table::left_aligned;
use serde_json::json;

use super::args::Args;
use super::files::shown;
use super::job::{items, text};
use super::wanted::{Wanted, Wishlist};
use crate::manager::Api;

pub async fn run(api: &Api, args: &Args, list: &Wishlist) -> Result<ExitCode> {
    let workload = |it: &Wanted| json!({ "selector": it.selector, "pod": it.pod, "allow_nodes_without_d7y": it.allows_nodes_without_d7y(args) });
    let request =
        json!({ "clusters": args.cluster, "workloads": Vec::from_iter(list.wanted.iter().map(workload)) });
    let answer = api.post("/api/v1/preheat-nodes", &request).await.context("cannot list the nodes")?;
    let (mut table, mut rows) = (Vec::new(), Vec::new());
    for (wanted, nodes) in list.wanted.iter().zip(items(&answer)) {
        let names = items(nodes).iter().map(|node| match node["missing"].as_str() {
            Some(why) => format!("{} ({why})", text(&node["name"])),
            None => text(&node["name"]).to_owned(),
        });
        let names = match (Vec::from_iter(names).join(", "), args.scope(), args.count) {
            (names, ..) if names.is_empty() || args.scope().contains("seed") => "none; only seeds".to_owned(),
            (names, _, Some(count)) => format!("{count} of {names}"),
            (names, share, _) if share.ends_with('%') => format!("{share} of {names}"),
            (names, ..) => names,
        };
        table.push([shown(&wanted.name), wanted.used_by.join(","), names]);
        rows.push(json!({ "image": shown(&wanted.name), "workloads": wanted.used_by, "nodes": nodes, "unknown_rules": wanted.unknown }));
    }
    args.output.print(&rows.into(), &left_aligned(["IMAGE", "WORKLOAD", "NODES"], table))?;
    eprintln!(
        "Dry run: nothing was downloaded. Parts of the manifests: {} skipped, {} unusable.",
        list.skipped, list.cold
    );
    Ok(if list.cold == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
