//! containerd's image verifiers decide on the images of pods, which still start lazily.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use anyhow::{Context, Result, ensure};
use d7y_rig::client::{Client, Cri};
use d7y_rig::cluster::{D7yNode, Extra};
use d7y_rig::lab::Lab;

use super::containerds::{all_was_prepared_lazily, on_containerd_2, push_pause};
use super::doctor::Found;
use super::secrets::{BASIC, SECRET, closed_without};
use super::switch::containerd_command;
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
        let config = node.node.config_file();
        let new = fs::read_to_string(&config)? + &add_verifier(lab)?;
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

/// The registry speaks plain HTTP, which containerd knows only from its `hosts.toml`.
#[test]
fn verified_pulls_use_both_directories_of_config_path() -> Result<()> {
    on_containerd_2(|lab, containerd| {
        let data = Data::summing(lab, "signed", 4, 100_000)?;
        let (cluster, signed) = serving(lab, &data.image)?;
        push_pause(lab, &cluster)?;
        let unsigned = push(&cluster, &Data::idle(lab, "unsigned", 1, 1)?.image)?;
        let mut node = cluster.node(lab, "node", UNLIMITED, &Extra { containerd, ..Extra::default() })?;
        let config = node.node.config_file();
        let [first, second] = ["first.d", "certs.d"].map(|name| config.with_file_name(name));
        let both = format!("config_path = \"{}:{}\"", first.display(), second.display());
        let text = fs::read_to_string(&config)?.replace(&format!("config_path = {second:?}"), &both);
        let cri = Cri::default();
        let doctor = |node: &D7yNode, check| Found::by(lab, &cluster, node)?.state(check);
        let is_ignored = |node: &D7yNode| fails_with(cri.pull(&node.node, &signed), "https://");
        let is_blocked = |node: &D7yNode| fails_with(cri.pull(&node.node, &unsigned), "no signature");

        // As the previous release wrote it.
        fs::write(&config, text + &add_verifier(lab)?)?;
        restart_containerd(lab, &mut node)?;
        is_ignored(&node)?;
        ensure!(doctor(&node, "containerd.hosts")? == "failed", "the doctor overlooks the ignored settings");
        node.introduce(lab)?;
        ensure!(doctor(&node, "containerd.hosts")? == "warning", "the doctor overlooks the missing restart");
        restart_containerd(lab, &mut node)?;
        ensure!(doctor(&node, "containerd.hosts")? == "ok");
        is_blocked(&node)?;
        printed(start_with(&cri, &node, &signed, "signed")?, &data.sum())?.end();
        all_was_prepared_lazily(&node, data.image.layers.len())?;

        // New settings in the second directory need no restart.
        fs::rename(second.join(&signed.reference.registry), second.join("_default"))?;
        is_ignored(&node)?;
        ensure!(doctor(&node, "containerd.links")? == "failed", "the doctor overlooks the new settings");
        node.introduce(lab)?;
        cri.pull(&node.node, &signed)?;
        is_blocked(&node)?;

        containerd_command(lab, &node, &["config", "--undo", "--keep-plugin"])?;
        ensure!(fs::read_to_string(&config)?.contains(&both), "the user's config_path is not restored");
        ensure!(fs::read_dir(&first)?.count() == 0, "a link is left");
        Ok(())
    })
}

/// Installs [`VERIFIER`], and returns the table that tells containerd about it.
fn add_verifier(lab: &Lab) -> Result<String> {
    let directory = lab.dir().join("verifiers");
    fs::create_dir(&directory)?;
    fs::write(directory.join("policy"), VERIFIER)?;
    fs::set_permissions(directory.join("policy"), fs::Permissions::from_mode(0o755))?;
    Ok(format!("[plugins.\"io.containerd.image-verifier.v1.bindir\"]\nbin_dir = {directory:?}\n"))
}
