//! Plans for hosts that are directory trees, applied to those trees.

mod config_path;
mod directories;
mod docker;
mod families;
mod mounts;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use anyhow::Result;
use clap::Parser;
use serde_json::{Value, json};

use super::files::{Content, Edit, Journal};
use super::plan::Plan;
use super::request::{Args, Request};
use super::secret::Step;
use crate::containerd::Stage;
use crate::doctor::secrets::parse;

const CONFIG: &str = "etc/containerd/config.toml";
const CONTAINERD: &str =
    "version = 2\n# ours\n[plugins.\"io.containerd.grpc.v1.cri\".containerd]\nsnapshotter = \"zfs\"\n";
const KUBELET: &str = "var/lib/kubelet/config.yaml";
const NODE: &str = "node --manager m.example";

#[derive(Parser)]
struct Line {
    #[command(flatten)]
    args: Args,
}

struct Host(tempfile::TempDir);

impl Host {
    /// A kubeadm node, with d7y's programs in /staging. Its containerd prints its configuration file unchanged.
    fn new() -> Self {
        let host = Self(tempfile::tempdir().unwrap());
        host.install_containerd("1.7.27");
        for unit in ["containerd", "kubelet"] {
            host.write(&format!("usr/lib/systemd/system/{unit}.service"), "");
        }
        host.write(CONFIG, CONTAINERD);
        host.write(KUBELET, "kind: KubeletConfiguration\n");
        host.programs("staging");
        host
    }

    fn install_containerd(&self, version: &str) {
        let script =
            format!("if [ \"$1\" = --version ]; then echo containerd c {version}; else cat \"$2\"; fi");
        self.install("usr/bin/containerd", &script);
    }

    fn install(&self, path: &str, script: &str) {
        self.write("script", &format!("#!/bin/sh\n{script}\n"));
        // A file that this process has written may still be open in another test's child, and then cannot be run.
        let mut install = std::process::Command::new("install");
        assert!(install.arg("-D").arg(self.at("script")).arg(self.at(path)).status().unwrap().success());
    }

    fn programs(&self, directory: &str) {
        for name in ["d7y", "d7y-peer", "d7y-snapshotter", "d7y-scheduler", "d7y-manager"] {
            self.write(&format!("{directory}/{name}"), name);
        }
    }

    fn at(&self, path: &str) -> PathBuf {
        self.0.path().join(path)
    }

    fn write(&self, path: &str, text: &str) {
        fs::create_dir_all(self.at(path).parent().unwrap()).unwrap();
        fs::write(self.at(path), text).unwrap();
    }

    fn read(&self, path: &str) -> String {
        fs::read_to_string(self.at(path)).unwrap()
    }

    fn settings(&self, daemon: &str) -> Value {
        parse(&self.read(&format!("etc/d7y/{daemon}.yaml"))).unwrap()
    }

    fn args(&self, line: &str) -> Result<Args> {
        let line = line.replace("ROOT", self.0.path().to_str().unwrap());
        Ok(Line::try_parse_from(std::iter::once("setup").chain(line.split_whitespace()))?.args)
    }

    fn plan_from(&self, line: &str, source: &str) -> Result<Plan> {
        Plan::new(&Request::new(&self.args(line)?, self.0.path())?, self.0.path(), &self.at(source))
    }

    /// Writes the plan's files, and returns the services that read them.
    fn set_up(&self, line: &str, journal: &mut Journal) -> Vec<String> {
        let plan = self.plan_from(line, "staging").unwrap();
        apply(plan.edits.iter().chain(&plan.runtime_edits), journal)
    }

    fn error(&self, line: &str) -> String {
        format!("{:#}", self.plan_from(line, "staging").err().unwrap())
    }

    /// Every file and directory, with its mode and text.
    fn tree(&self) -> Vec<(PathBuf, u32, String)> {
        let (mut open, mut found) = (vec![self.0.path().to_owned()], Vec::new());
        while let Some(path) = open.pop() {
            open.extend(fs::read_dir(&path).into_iter().flatten().map(|entry| entry.unwrap().path()));
            let mode = fs::metadata(&path).unwrap().permissions().mode();
            found.push((path.clone(), mode, fs::read_to_string(path).unwrap_or_default()));
        }
        found.sort();
        found
    }
}

fn apply<'a>(edits: impl IntoIterator<Item = &'a Edit>, journal: &mut Journal) -> Vec<String> {
    let applied = edits.into_iter().inspect(|edit| journal.apply(edit).unwrap());
    let mut services: Vec<_> = applied.filter_map(|edit| edit.service.clone()).collect();
    services.sort();
    services.dedup();
    services
}

#[test]
fn only_services_whose_files_change_are_restarted() {
    let (host, journal) = (Host::new(), &mut Journal::default());
    assert_eq!(host.set_up(NODE, journal), ["containerd", "d7y-peer", "d7y-snapshotter", "kubelet"]);
    assert!(host.read(KUBELET).ends_with("imageServiceEndpoint: unix:///run/d7y/images.sock\n"));
    let plan = host.plan_from(NODE, "staging").unwrap();
    assert!(plan.edits.is_empty() && plan.runtime_edits.is_empty(), "{:?}", (plan.edits, plan.runtime_edits));
    host.write("staging/d7y-snapshotter", "newer");
    assert_eq!(host.set_up(NODE, journal), ["d7y-snapshotter"]);
    assert_eq!(host.set_up("node --manager other.example:7000", journal), ["d7y-peer"]);
    assert_eq!(host.settings("peer")["manager"]["address"], "other.example:7000");
    let before = plan_fingerprint(&host);
    host.write("etc/d7y/cluster.secret", "joined again");
    assert_ne!(plan_fingerprint(&host), before);
}

#[test]
fn gossip_replaces_the_manager_and_is_replaced_by_it() {
    let (host, journal) = (Host::new(), &mut Journal::default());
    host.set_up(NODE, journal);
    assert!(host.error("node --gossip a.example").contains("gossip.layerTrust"));
    assert!(host.error("scheduler --gossip a.example").contains("only nodes and seeds"));
    assert!(host.args("node --gossip a.example --manager m.example").is_err());
    assert_eq!(
        host.set_up("node --gossip a.example --gossip b:1 --layer-trust listed", journal),
        ["d7y-peer"]
    );
    let settings = host.settings("peer");
    assert_eq!(settings["gossip"], json!({"join": ["a.example:4007", "b:1"], "layerTrust": "listed"}));
    assert_eq!(settings.get("manager"), None);
    host.set_up(NODE, journal);
    assert_eq!(host.settings("peer").get("gossip"), None);
}

fn plan_fingerprint(host: &Host) -> String {
    host.plan_from(NODE, "staging").unwrap().fingerprint("d7y-peer").unwrap()
}

#[test]
fn a_rollback_restores_every_file_and_mode() {
    let host = Host::new();
    host.write("usr/local/bin/d7y-peer", "older");
    fs::set_permissions(host.at(CONFIG), fs::Permissions::from_mode(0o640)).unwrap();
    let (before, mut journal) = (host.tree(), Journal::default());
    host.set_up(NODE, &mut journal);
    host.set_up("node --manager other.example", &mut journal);
    assert_ne!(host.tree(), before);
    journal.roll_back().unwrap();
    assert_eq!(host.tree(), before);
}

#[test]
fn a_rollback_keeps_a_daemon_that_has_raised_its_format_marker() {
    for (marker, peer) in [("1\n", "older"), ("2\n", "d7y-peer")] {
        let (host, mut journal) = (Host::new(), Journal::default());
        for name in ["peer", "snapshotter"] {
            host.write(&format!("usr/local/bin/d7y-{name}"), "older");
            host.write(&format!("{name}/format"), "1\n");
        }
        let mut plan = host.plan_from(NODE, "staging").unwrap();
        plan.peer.store.directory = host.at("peer");
        plan.snapshotter.root_directory = host.at("snapshotter");
        let markers = super::markers::Markers::read(&plan);
        apply(plan.edits.iter().chain(&plan.runtime_edits), &mut journal);
        host.write("peer/format", marker);
        let kept = markers.keep_raised(&plan, &mut journal);
        journal.roll_back().unwrap();
        assert_eq!(host.read("usr/local/bin/d7y-peer"), peer);
        assert_eq!(host.at("etc/d7y/peer.yaml").exists(), kept == ["d7y-peer"]);
        assert_eq!(host.read("usr/local/bin/d7y-snapshotter"), "older");
        assert_eq!(host.read(CONFIG), CONTAINERD);
    }
}

#[test]
fn extra_settings_replace_earlier_ones_and_edits_by_hand_stay_without_them() {
    let (host, journal) = (Host::new(), &mut Journal::default());
    let with_extra = format!("{NODE} --peer-config ROOT/extra");
    host.write("extra", "store: {limit: 5GiB}\nindexTrust: {signingKey: \"\"}\n");
    host.set_up(&with_extra, journal);
    assert_eq!(host.settings("peer")["store"]["limit"], "5GiB");
    let mode = || fs::metadata(host.at("etc/d7y/peer.yaml")).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(), 0o644);
    host.write(
        "extra",
        "indexTrust: {signingKey: \"9d61b19deffd5a60ba844af492ec2cc44449c5697b326919703bac031cae7f60\"}\n",
    );
    host.set_up(&with_extra, journal);
    assert_eq!((host.settings("peer").get("store"), mode()), (None, 0o600));
    host.write("etc/d7y/peer.yaml", "# mine\nstandalone: true\nstore: {limit: 7GiB}\n");
    host.set_up(NODE, journal);
    assert_eq!(
        host.settings("peer"),
        json!({"store": {"limit": "7GiB"}, "manager": {"address": "m.example:65003"}})
    );
    assert!(host.read("etc/d7y/peer.yaml.old").starts_with("# mine"));
}

#[test]
fn bad_input_is_refused_before_any_change() {
    let host = Host::new();
    host.write("extra", "store: {limits: 5GiB}\n");
    host.write("list", "- 1\n");
    for (line, part) in [
        ("node --manager m --peer-config ROOT/extra", "limits"),
        ("node --manager m --snapshotter-config ROOT/list", "must be a YAML mapping"),
        ("node --manager m --peer-config ROOT/none", "does not exist"),
        ("seed node --manager m", "cannot be both"),
        ("node --manager http://m", "is not a valid host"),
        ("node", "--manager"),
        ("--manager m", "ROLE"),
    ] {
        assert!(host.error(line).contains(part), "{line}: {}", host.error(line));
    }
    host.write("etc/d7y/peer.yaml", "role: seed\n");
    assert!(host.error(NODE).contains("has another role"));
    fs::remove_file(host.at("staging/d7y-peer")).unwrap();
    assert!(host.error("seed --manager m").contains("d7y-peer is missing"));
}

#[test]
fn json_reports_name_faulty_keys_but_no_values() {
    let (host, line) = (Host::new(), format!("{NODE} --peer-config ROOT/extra"));
    host.write("extra", "s3: {keys: [\"ID:s3cret\"]}\n");
    assert!(host.error(&line).contains("invalid type"), "{}", host.error(&line));
    let error = host.error(&format!("{line} -o json"));
    assert!(error.contains("s3.keys") && !error.contains("s3cret"), "{error}");
}

#[test]
fn the_control_plane_needs_a_systemd_with_credentials() {
    let refused = super::systemd::require_credentials("systemd 245 (245.4-4ubuntu3)\n+PAM").unwrap_err();
    assert!(refused.to_string().contains("this host has 245"), "{refused}");
    assert!(super::systemd::require_credentials("systemd 247 (247.3-7)\n+PAM").is_ok());
    // This specifier needs systemd 251.
    assert!(super::plan::UNITS.iter().all(|(_, _, text)| !text.contains("%d")));
}

#[test]
fn daemons_are_told_of_each_other() {
    let (host, journal) = (Host::new(), &mut Journal::default());
    host.set_up("manager scheduler seed --manager m.example", journal);
    let manager = json!({"address": "m.example:65003"});
    let transfer = json!({"advertise": "m.example:4000"});
    assert_eq!(host.settings("peer"), json!({"role": "seed", "manager": manager, "transfer": transfer}));
    assert_eq!(host.settings("scheduler"), json!({"advertise": "m.example:8002", "manager": manager}));
    assert_eq!((host.settings("manager"), host.read(CONFIG)), (json!({}), CONTAINERD.into()));
    let host = Host::new();
    host.set_up("node --scheduler s.example --seed one --seed two:4100 --no-containerd", journal);
    let (scheduler, seeds) = (json!({"address": "s.example:8002"}), json!(["one:4000", "two:4100"]));
    assert_eq!(host.settings("peer"), json!({"scheduler": scheduler, "seeds": seeds}));
    assert_eq!(host.read(CONFIG), CONTAINERD);
    host.set_up("scheduler --scheduler s.example", journal);
    assert_eq!(host.settings("scheduler")["advertise"], "s.example:8002");
}

#[test]
fn the_first_host_creates_the_secret_and_others_need_a_token_or_a_copy() {
    let host = Host::new();
    for (line, expected) in [
        ("", "create /etc/d7y/cluster.secret"),
        ("scheduler --scheduler s", "create /etc/d7y/cluster.secret"),
        ("node --manager m --token d7yj_s3cret", "join the cluster at m:65003"),
        ("node --manager m", "a join token is required"),
        ("node --scheduler s", "scp -p s:/etc/d7y/cluster.secret"),
    ] {
        let (args, plan) = (host.args(line).unwrap(), host.plan_from(line, "staging").unwrap());
        let step = Step::needed(&Request::new(&args, host.0.path()).unwrap(), &plan, host.0.path());
        let said = step.map_or_else(|error| error.to_string(), |step| step.unwrap().to_string());
        assert!(said.contains(expected) && !said.contains("s3cret"), "{line}: {said}");
    }
}

#[test]
fn plain_setup_makes_one_host_or_keeps_the_roles() {
    let (host, journal) = (Host::new(), &mut Journal::default());
    assert_eq!(host.plan_from("", "staging").unwrap().daemons.len(), 4);
    host.set_up(NODE, journal);
    host.write("etc/d7y/cluster.secret", "");
    let plan = host.plan_from("", "staging").unwrap();
    assert_eq!((plan.daemons, plan.edits.len()), (vec!["d7y-peer", "d7y-snapshotter"], 0));
}

#[test]
fn a_package_keeps_its_programs_and_units_and_replaces_earlier_copies() {
    let (host, journal) = (Host::new(), &mut Journal::default());
    host.set_up(NODE, journal);
    host.programs("usr/bin");
    for unit in ["d7y-peer.service", "d7y-snapshotter.service", "d7y-snapshotter.socket"] {
        host.write(&format!("usr/lib/systemd/system/{unit}"), "");
    }
    let plan = host.plan_from(NODE, "usr/bin").unwrap();
    assert!(plan.edits.iter().all(|edit| edit.to_string().starts_with("remove ")), "{:?}", plan.edits);
    apply(plan.edits.iter().chain(&plan.runtime_edits), journal);
    let left = host.tree().into_iter().filter(|(path, ..)| path.to_string_lossy().contains("/d7y-"));
    assert!(
        left.into_iter()
            .all(|(path, ..)| !path.starts_with(host.at("etc")) && !path.starts_with(host.at("usr/local")))
    );
    assert!(
        host.read("etc/systemd/system/containerd.service.d/d7y.conf").contains("/usr/bin/d7y restore-config")
    );
}

#[test]
fn rewritten_files_are_restored_and_an_uninstall_leaves_the_originals() {
    let (host, journal) = (Host::new(), &mut Journal::default());
    let originals = || (host.read(CONFIG), host.read(KUBELET));
    let before = originals();
    host.set_up(NODE, journal);
    let (selected, switch) = (originals(), host.plan_from(NODE, "staging").unwrap().switch.unwrap());
    let mut go_to = |stage| apply(&switch.edits(stage, &mut Vec::new()).unwrap(), journal);
    for stage in [Stage::Selected, Stage::Draining] {
        host.write(CONFIG, &before.0);
        host.write(KUBELET, &before.1);
        go_to(stage);
        assert_eq!(originals() == selected, stage == Stage::Selected);
        assert!(
            host.read(CONFIG).contains("[proxy_plugins.d7y]")
                && !host.at(&format!("{CONFIG}.before-d7y.2")).exists()
        );
    }
    go_to(Stage::Selected);
    assert_eq!(go_to(Stage::Draining), ["containerd", "kubelet"]);
    assert!(
        host.read(CONFIG).contains("[proxy_plugins.d7y]")
            && host.read(CONFIG).contains("snapshotter = \"zfs\"")
    );
    assert_eq!(go_to(Stage::Removed), ["containerd"]);
    assert_eq!(originals(), before);
    assert_eq!(fs::read_dir(host.at("etc/containerd")).unwrap().count(), 1);
    assert!(!host.at("etc/systemd/system/kubelet.service.d").exists());
}

#[test]
fn an_upgrade_corrects_the_setting_that_bypassed_image_verifiers() {
    let (host, journal) = (Host::new(), &mut Journal::default());
    host.install_containerd("2.2.0");
    host.set_up(NODE, journal);
    let wanted = host.read(CONFIG);
    host.write(CONFIG, &wanted.replace("annotations = true", "annotations = false"));
    assert_eq!(host.set_up(NODE, journal), ["containerd"]);
    assert_eq!(host.read(CONFIG), wanted);
}

#[test]
fn a_masked_unit_or_a_link_to_a_missing_file_is_refused() {
    for (file, target, expected) in [
        (
            "etc/systemd/system/d7y-peer.service",
            "/dev/null",
            "a link to /dev/null, which is not a regular file",
        ),
        ("etc/d7y/peer.yaml", "../unmounted/peer.yaml", "which does not exist"),
    ] {
        let host = Host::new();
        host.install_containerd("2.2.0");
        fs::create_dir_all(host.at(file).parent().unwrap()).unwrap();
        std::os::unix::fs::symlink(target, host.at(file)).unwrap();
        // Only the plan is made, so a failure of this test cannot harm the device.
        let error = host.error(NODE);
        assert!(error.contains(file) && error.contains(expected), "{error}");
    }
}

#[test]
fn a_rollback_restores_a_removed_link() {
    let (host, journal) = (Host::new(), &mut Journal::default());
    host.write("kept.conf", "text");
    for target in ["../kept.conf", "../missing.conf"] {
        let link = host.at("a.service.d/d7y.conf");
        fs::create_dir_all(link.parent().unwrap()).unwrap();
        std::os::unix::fs::symlink(target, &link).unwrap();
        journal.apply(&Edit::new(&link, Content::Absent)).unwrap();
        assert!(!link.is_symlink());
        journal.roll_back().unwrap();
        assert_eq!(fs::read_link(&link).unwrap(), PathBuf::from(target));
        fs::remove_file(link).unwrap();
    }
}

#[test]
fn k3s_gets_drop_ins_and_its_own_paths() {
    let (host, etc) = (Host::new(), "var/lib/rancher/k3s/agent/etc");
    let generated = "version = 2\nimports = [\"config-v3.toml.d/*.toml\"]\n\
        [plugins.\"io.containerd.grpc.v1.cri\".registry]\nconfig_path = \"/k3s/certs.d\"\n";
    host.write("etc/systemd/system/k3s.service", "");
    host.write(&format!("{etc}/containerd/config.toml"), generated);
    host.write(&format!("{etc}/kubelet.conf.d/00-k3s-defaults.conf"), "");
    fs::create_dir_all(host.at("var/lib/rancher/k3s/data/current")).unwrap();
    std::os::unix::fs::symlink(host.at("usr/bin"), host.at("var/lib/rancher/k3s/data/current/bin")).unwrap();
    assert_eq!(host.set_up(NODE, &mut Journal::default()), ["d7y-peer", "d7y-snapshotter", "k3s"]);
    assert_eq!(host.read(&format!("{etc}/containerd/config.toml")), generated);
    assert!(
        host.read(&format!("{etc}/containerd/config-v3.toml.d/d7y.toml")).contains("snapshotter = \"d7y\"")
    );
    assert!(host.read(&format!("{etc}/kubelet.conf.d/50-d7y.conf")).contains("images.sock"));
    assert_eq!(host.settings("peer")["origin"]["certsDirectory"], "/k3s/certs.d");
    assert_eq!(
        host.settings("snapshotter")["containerd"]["socket"],
        json!(host.at("run/k3s/containerd/containerd.sock"))
    );
}
