//! Hosts whose distribution or other software also manages containerd's settings.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixListener;
use std::time::Duration;

use super::{CONFIG, CONTAINERD, Host, KUBELET, NODE, apply};
use crate::containerd::Stage;
use crate::setup::files::Journal;
use crate::setup::volatile;

const NVIDIA: &str = "etc/containerd/conf.d/99-nvidia.toml";
const RUNTIME: &str =
    "[plugins.\"io.containerd.grpc.v1.cri\".containerd.runtimes.nvidia]\nruntime_type = \"x\"\n";

impl Host {
    pub(super) fn go_to(&self, stage: Stage) -> Vec<String> {
        let switch = self.plan_from(NODE, "staging").unwrap().switch.unwrap();
        apply(&switch.edits(stage, &mut Vec::new()).unwrap(), &mut Journal::default())
    }

    pub(super) fn run_containerd(&self, config: &str) {
        self.write("proc/7/comm", "containerd\n");
        self.write("proc/7/cmdline", &format!("containerd\0--config\0{config}\0"));
    }

    fn with_imports() -> Self {
        let host = Self::new();
        host.write(CONFIG, &format!("imports = [\"conf.d/*\"]\n{CONTAINERD}"));
        host.write("etc/containerd/conf.d/10-earlier.toml", CONTAINERD);
        host.write("etc/containerd/conf.d/zz-other.toml", "[debug]\n");
        host
    }
}

#[test]
fn nvidias_copy_of_the_cri_table_selects_d7y_until_the_uninstall() {
    let host = Host::with_imports();
    let original = CONTAINERD.replace("zfs", "btrfs") + RUNTIME;
    host.write(NVIDIA, &original);
    host.set_up(NODE, &mut Journal::default());
    assert!(host.read(NVIDIA).contains("snapshotter = \"d7y\"") && host.read(NVIDIA).ends_with(RUNTIME));
    assert_eq!(host.read("etc/containerd/conf.d/10-earlier.toml"), CONTAINERD);
    assert_eq!(
        fs::read_dir(host.at("etc/containerd/conf.d")).unwrap().count(),
        3,
        "a backup would be imported"
    );
    host.go_to(Stage::Draining);
    assert_eq!(host.read(NVIDIA), original);
    host.go_to(Stage::Removed);
    assert_eq!(fs::read_dir(host.at("etc/containerd")).unwrap().count(), 2);
}

#[test]
fn nvidias_copy_of_d7ys_settings_is_undone() {
    let host = Host::with_imports();
    fs::remove_file(host.at("etc/containerd/conf.d/10-earlier.toml")).unwrap();
    host.set_up(NODE, &mut Journal::default());
    let copied = CONTAINERD.replace("zfs", "d7y") + "disable_snapshot_annotations = false\n";
    host.write(NVIDIA, &(copied + RUNTIME));
    assert!(host.go_to(Stage::Draining).contains(&"containerd".into()));
    assert_eq!(host.read(NVIDIA), format!("{CONTAINERD}{RUNTIME}"));
}

#[test]
fn flatcar_starts_containerd_with_a_copy_of_its_read_only_file() {
    const SHIPPED: &str = "usr/share/containerd/config.toml";
    const COPY: &str = "etc/d7y/containerd.toml";
    const DROP_IN: &str = "etc/systemd/system/containerd.service.d/d7y.conf";
    let host = Host::new();
    host.write(
        "usr/lib/systemd/system/containerd.service",
        "ExecStart=containerd --config ${CONTAINERD_CONFIG}",
    );
    host.write(SHIPPED, CONTAINERD);
    host.run_containerd(SHIPPED);
    host.set_up(NODE, &mut Journal::default());
    assert!(host.read(DROP_IN).contains(&format!("CONTAINERD_CONFIG={}\n", host.at(COPY).display())));
    host.run_containerd(COPY);
    assert_eq!(host.go_to(Stage::Selected), [""; 0]);
    let updated = format!("{CONTAINERD}[debug]\nlevel = \"warn\"\n");
    host.write(SHIPPED, &updated);
    host.go_to(Stage::Selected);
    assert!(host.read(COPY).contains("warn") && host.read(COPY).contains("snapshotter = \"d7y\""));
    host.go_to(Stage::Draining);
    assert!(host.read(COPY).contains("[proxy_plugins.d7y]") && host.read(COPY).contains("\"zfs\""));
    assert_eq!(host.go_to(Stage::Removed), ["containerd"]);
    assert!(!host.at(COPY).exists() && !host.at(DROP_IN).exists());
    assert_eq!(
        (host.read(SHIPPED), fs::read_dir(host.at("usr/share/containerd")).unwrap().count()),
        (updated, 1)
    );
}

#[test]
fn cos_gets_its_settings_back_after_a_boot() {
    let (host, journal) = (Host::new(), &mut Journal::default());
    let boot = || {
        fs::remove_dir_all(host.at("etc")).unwrap();
        host.write("etc/os-release", "ID=cos\n");
        host.write("etc/default/kubelet", "KUBELET_OPTS=\"--v=2\"\n");
        host.write(CONFIG, CONTAINERD);
    };
    boot();
    host.set_up(NODE, journal);
    assert!(!host.read(KUBELET).contains("d7y"), "this file outlives d7y's units");
    host.write("etc/d7y/cluster.secret", "key");
    fs::set_permissions(host.at("etc/d7y/cluster.secret"), fs::Permissions::from_mode(0o600)).unwrap();
    for _ in 0..2 {
        volatile::save(host.0.path()).unwrap();
    }
    assert!(!volatile::restore(host.0.path()).unwrap());
    let installed = host.tree();
    boot();
    assert!(volatile::restore(host.0.path()).unwrap());
    host.set_up("", journal);
    assert_eq!(host.tree(), installed);
    volatile::forget(host.0.path()).unwrap();
    boot();
    assert!(!volatile::restore(host.0.path()).unwrap());
}

#[test]
fn k0s_has_merged_its_drop_ins_only_when_containerd_listens() {
    let host = Host::new();
    let socket = host.at("run/k0s/containerd.sock");
    let dump = format!("if [ -S {socket:?} ]; then cat {:?}; fi", host.at("etc/k0s/containerd.d/d7y.toml"));
    host.install(
        "var/lib/k0s/bin/containerd",
        &format!("if [ \"$1\" = --version ]; then echo containerd c 1.7.27; else {dump}; fi"),
    );
    host.write("etc/systemd/system/k0sworker.service", "");
    host.write("etc/k0s/containerd.toml", "# k0s_managed=true\n");
    host.write("run/k0s/status", "");
    host.set_up(NODE, &mut Journal::default());
    let switch = host.plan_from(NODE, "staging").unwrap().switch.unwrap();
    let k0s = std::thread::spawn(move || {
        // The result is the same after any delay.
        std::thread::sleep(Duration::from_millis(300));
        UnixListener::bind(socket).unwrap()
    });
    assert_eq!(switch.settings().unwrap().snapshotter, "d7y");
    k0s.join().unwrap();
}

#[test]
fn a_kubelet_drop_in_with_another_image_service_is_named() {
    const DROP_INS: &str = "etc/kubernetes/kubelet/config.json.d";
    let host = Host::new();
    host.write("proc/8/comm", "kubelet\n");
    host.write("proc/8/cmdline", &format!("kubelet\0--config=/{KUBELET}\0--config-dir=/{DROP_INS}\0"));
    for (file, text, is_named) in [
        ("10-pods.conf", r#"{"maxPods": 30}"#, false),
        ("20-unread.json", r#"{"imageServiceEndpoint": "unix:///run/soci.sock"}"#, false),
        ("40-nodeadm.conf", r#"{"imageServiceEndpoint": "unix:///run/soci.sock"}"#, true),
        ("50-own.conf", "imageServiceEndpoint: unix:///run/d7y/images.sock", false),
    ] {
        host.write(&format!("{DROP_INS}/{file}"), text);
        let warnings = host.plan_from(NODE, "staging").unwrap().warnings;
        assert_eq!(warnings.len(), usize::from(is_named), "{file}: {warnings:?}");
        assert!(warnings.iter().all(|warning| warning.contains(file) && warning.contains("pull secret")));
    }
}
