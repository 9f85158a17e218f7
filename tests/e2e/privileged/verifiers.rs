//! containerd's image verifiers decide on the images of pods, which still start lazily.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use anyhow::{Context, Result, ensure};
use d7y_bench::rig::client::{Client, Cri};
use d7y_bench::rig::cluster::{D7yNode, Extra};

use super::containerds::{all_was_prepared_lazily, on_containerd_2, push_pause};
use super::doctor::Found;
use super::secrets::{BASIC, SECRET, closed_without};
use crate::images::Data;
use crate::stage::{UNLIMITED, fails_with, printed, push, restart_containerd, serving, start_with};

const VERIFIER: &str = "#!/bin/sh\ncase $2 in *:unsigned) echo no signature; exit 1 ;; esac\n";

#[test]
fn a_rejecting_verifier_blocks_a_pods_pull_on_new_and_upgraded_nodes() -> Result<()> {
    on_containerd_2(|lab, containerd| {
        let data = Data::summing(lab, "signed", 4, 100_000)?;
        let (cluster, signed) = serving(lab, &data.image)?;
        push_pause(lab, &cluster)?;
        let unsigned = push(&cluster, &Data::idle(lab, "unsigned", 1, 1)?.image)?;
        cluster.registry.counter.set_rule(Some(closed_without(BASIC)));
        let mut node = cluster.node(lab, "node", UNLIMITED, &Extra { containerd, ..Extra::default() })?;
        let (config, directory) = (node.node.config_file(), lab.dir().join("verifiers"));
        fs::create_dir(&directory)?;
        fs::write(directory.join("policy"), VERIFIER)?;
        fs::set_permissions(directory.join("policy"), fs::Permissions::from_mode(0o755))?;
        let table =
            format!("[plugins.\"io.containerd.image-verifier.v1.bindir\"]\nbin_dir = {directory:?}\n");
        let new = fs::read_to_string(&config)? + &table;
        let cri = Cri { secret: Some(SECRET), ..Cri::default() };
        let doctor = |node: &D7yNode| Found::by(lab, &cluster, node)?.state("containerd.verifiers");
        let is_blocked = |node: &D7yNode| fails_with(cri.pull(&node.node, &unsigned), "no signature");

        fs::write(&config, &new)?;
        restart_containerd(lab, &mut node)?;
        is_blocked(&node)?;
        let _running = printed(start_with(&cri, &node, &signed, "signed")?, &data.sum())?;
        all_was_prepared_lazily(&node, data.image.layers.len())?;

        // As earlier releases wrote it.
        fs::write(&config, new.replace("annotations = true", "annotations = false"))?;
        restart_containerd(lab, &mut node)?;
        cri.pull(&node.node, &unsigned).context("the setting no longer bypasses verifiers")?;
        ensure!(doctor(&node)? == "failed", "the doctor overlooks the bypass");
        node.introduce(lab)?;
        ensure!(doctor(&node)? == "warning", "the doctor overlooks that containerd has not restarted");
        restart_containerd(lab, &mut node)?;
        ensure!(doctor(&node)? == "ok");
        is_blocked(&node)
    })
}
