//! Hosts that are not the Debian machine with one disk.

use std::path::{Path, PathBuf};

use d7y_peer::status::UnsharedView;

use super::machine::FakeMachine;
use super::{Row, old_kernel};
use crate::doctor::check::State::{Failed, Warning};
use crate::doctor::check::{Check, Fix};
use crate::doctor::settings::Settings;
use crate::doctor::{advise_kubectl, network, storage};

pub const ROWS: &[Row] = &[
    Row {
        what: "an old kernel on another distribution than Debian",
        broken: |node, _| {
            (node.machine.erofs, node.machine.os_release) = (old_kernel(), "ID=ubuntu\nID_LIKE=debian\n");
            node.use_erofs();
        },
        bad: &[(
            "kernel.erofs",
            Failed,
            "set `driver: auto` in DIR/snapshotter.yaml; d7y setup  # to use FUSE; \
             for EROFS, use a node image or kernel with Linux 6.12.80, 6.18.21, 7.0 or a later update, with CONFIG_EROFS_FS_BACKED_BY_FILE",
        )],
    },
    Row {
        what: "no containerd on Amazon Linux",
        broken: |node, _| {
            (node.banner, node.machine.os_release) = (None, "ID=\"amzn\"\nID_LIKE=\"fedora\"\n")
        },
        bad: &[("containerd.version", Failed, "dnf install containerd")],
    },
    Row {
        what: "SELinux is enforcing",
        broken: |node, _| node.machine.selinux = Some("1"),
        bad: &[(
            "kernel.selinux",
            Warning,
            "ausearch -m avc -ts recent  # lists denials; if they name d7y's files, make containerd's domain permissive or use d7y as a registry mirror",
        )],
    },
    Row { what: "SELinux is permissive", broken: |node, _| node.machine.selinux = Some("0"), bad: &[] },
];

#[test]
fn data_on_the_system_disk_is_named_if_containerd_has_its_own() {
    let (settings, _) = Settings::load(Path::new("/none/peer.yaml"), Path::new("/none/snapshotter.yaml"));
    let advice = |disks: &[&str]| {
        let machine = FakeMachine { disks: disks.iter().map(PathBuf::from).collect(), ..FakeMachine::well() };
        storage::beside(&settings, &machine, Path::new("/none/c")).map(|check| check.fix.unwrap().to_string())
    };
    assert_eq!((advice(&[]), advice(&["/none/c", "/var/lib/d7y"])), (None, None));
    let values =
        "node.peer.store.directory=/none/c/d7y/peer,node.snapshotter.rootDirectory=/none/c/d7y/snapshotter";
    assert!(advice(&["/none/c"]).unwrap().contains(values));
    let half = advice(&["/none/c", "/var/lib/d7y/peer"]).unwrap();
    assert!(
        half.starts_with("set `rootDirectory: /none/c/d7y/snapshotter` in /none/snapshotter.yaml;"),
        "{half}"
    );
}

#[test]
fn unshared_repositories_keep_their_port() {
    let view = UnsharedView { repository: "r.example/team/app".into(), cause: String::new() };
    for (image, registry) in [
        ("r.example:8443/team/app:1", "r.example:8443"),
        ("r.example:8443/team/app@sha256:00", "r.example:8443"),
        ("r.example:8443/team/app2:1", "r.example"),
    ] {
        let check = network::unshared(&view, &["sha256:00".into(), image.into()]);
        assert!(check.detail.starts_with(&format!("{registry}/team/app is")), "{}", check.detail);
        assert!(check.fix.unwrap().to_string().contains(&format!("--registry {registry} ")));
    }
}

#[test]
fn daemons_in_pods_are_not_started_with_systemctl() {
    let mut checks = [
        Check::warning("manager", "", Fix::run_on("10.96.0.7:65003", "systemctl start d7y-manager")),
        Check::warning("cluster.secret", "", Fix::run_on("10.96.0.7:65003", "systemctl start d7y-manager")),
        Check::failed("peer.socket", "", Fix::run("systemctl start d7y-peer")),
    ];
    advise_kubectl(&mut checks);
    assert_eq!(
        checks.map(|check| check.fix.unwrap().to_string().starts_with("kubectl")),
        [true, true, false]
    );
}
