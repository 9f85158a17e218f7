//! Whether pods can start: the images that Kubernetes has, and a trial sandbox.

use std::path::Path;

use super::Args;
use super::check::{Check, Fix};
use super::machine::Machine;
use crate::containerd::{self, CriSettings};

const IMAGES: &str = "containerd.images";
const SANDBOX: &str = "containerd.sandbox";
/// How many images a line names.
const MAX_NAMED: usize = 3;

/// Nothing if containerd's configuration is unreadable or its CRI plugin is disabled; `containerd.config` reports both.
pub async fn check(args: &Args, socket: &Path, machine: &impl Machine) -> Vec<Check> {
    let Ok(effective) = containerd::dump(&args.containerd, &args.containerd_config) else {
        return Vec::new();
    };
    let logs = || Fix::run(format!("journalctl -u {} -u d7y-snapshotter -n 50", args.containerd_unit()));
    let found = match machine.images(socket, &CriSettings::of(&effective)).await {
        Ok(found) if found.has_cri => found,
        Ok(_) => return Vec::new(),
        Err(error) => {
            return vec![Check::failed(IMAGES, format!("cannot check the images: {error:#}"), logs())];
        }
    };
    let mut checks = Vec::new();
    for (names, problem) in [
        (&found.stranded, "cannot be unpacked, so their pods do not start"),
        (&found.forgotten, "are in containerd, but its CRI plugin has forgotten them"),
    ] {
        if !names.is_empty() {
            let more = if names.len() > MAX_NAMED { ", ..." } else { "" };
            let named = names[..names.len().min(MAX_NAMED)].join(", ");
            let detail = format!("{} image(s) {problem}: {named}{more}", names.len());
            checks.push(Check::failed(IMAGES, detail, repair(args, socket)));
        }
    }
    if checks.is_empty() {
        checks.push(Check::ok(IMAGES, "all images of Kubernetes can be unpacked"));
    }
    // A host without Kubernetes should not download a pause image.
    let has_kubelet =
        args.kubelet_config.exists() || args.layout.as_ref().is_some_and(|host| host.kubelet.is_some());
    if !args.no_sandbox && (has_kubelet || found.has_sandbox_image) {
        checks.push(match machine.sandbox(socket).await {
            Ok(()) => Check::ok(SANDBOX, "a trial pod sandbox started"),
            Err(error) if found.stranded.is_empty() => Check::failed(SANDBOX, format!("{error:#}"), logs()),
            Err(error) => Check::failed(SANDBOX, format!("{error:#}"), repair(args, socket)),
        });
    }
    checks
}

fn repair(args: &Args, socket: &Path) -> Fix {
    let (config, program, socket) =
        (args.containerd_config.display(), args.containerd.display(), socket.display());
    Fix::run(match args.layout {
        Some(_) => "d7y containerd repair".to_owned(),
        None => format!("d7y containerd repair --config {config} --containerd {program} --address {socket}"),
    })
}
