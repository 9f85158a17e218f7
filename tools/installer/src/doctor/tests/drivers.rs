//! Kernels whose EROFS is missing or unsafe, and a snapshotter that has not followed its setting yet.

use d7y_fuse::mounts::FileBackedErofs::{FileSystemRefuses, NoModule, ZeroFills};
use d7y_snapshotter::layers::Driver;
use serde_json::json;

use super::{ELSEWHERE, INSTALL, KERNEL, Row, old_kernel};
use crate::doctor::check::State::{Failed, Warning};

pub const ROWS: &[Row] = &[
    Row {
        what: "no EROFS from files, FUSE instead",
        broken: |node, _| node.machine.erofs = old_kernel(),
        bad: &[("kernel.erofs", Warning, KERNEL)],
    },
    Row {
        what: "no EROFS from files, and nothing else allowed",
        broken: |node, _| {
            node.machine.erofs = old_kernel();
            node.snapshotter["driver"] = json!("erofs");
        },
        bad: &[("kernel.erofs", Failed, KERNEL)],
    },
    Row {
        what: "no EROFS from files, and none wanted",
        broken: |node, _| {
            node.machine.erofs = old_kernel();
            node.snapshotter["driver"] = json!("fuse");
            node.containerd_config = node.containerd_config.replace("\"remap-ids\"", "");
        },
        bad: &[],
    },
    Row {
        what: "EROFS from files, but not of an overlay's",
        broken: |node, _| node.machine.erofs = FileSystemRefuses("on overlay".into()),
        bad: &[("kernel.erofs", Warning, ELSEWHERE)],
    },
    Row {
        what: "EROFS returns zeros, and containerd still expects its idmapped mounts",
        broken: |node, _| node.machine.erofs = ZeroFills,
        bad: &[("kernel.erofs", Warning, KERNEL), ("containerd.config", Failed, INSTALL)],
    },
    Row {
        what: "EROFS returns zeros, and is demanded",
        broken: |node, _| (node.machine.erofs, node.snapshotter["driver"]) = (ZeroFills, json!("erofs")),
        bad: &[(
            "kernel.erofs",
            Warning,
            "set `driver: auto` in DIR/snapshotter.yaml; d7y setup  # or update the kernel",
        )],
    },
    Row {
        what: "EROFS returns zeros, and older containers use it",
        broken: |node, _| {
            (node.machine.erofs, node.snapshotter["driver"]) = (ZeroFills, json!("fuse"));
            node.machine.has_erofs_containers = true;
            node.containerd_config = node.containerd_config.replace("\"remap-ids\"", "");
        },
        bad: &[(
            "kernel.erofs",
            Warning,
            "grep -F /run/d7y/m/ /proc/mounts | grep ^overlay  # replace these containers",
        )],
    },
    Row {
        what: "no module on Ubuntu with Linux 6.17",
        broken: |node, _| (node.machine.erofs, node.machine.os_release) = (NoModule, "ID=ubuntu\n"),
        bad: &[("kernel.erofs", Warning, "apt-get install linux-modules-extra-$(uname -r) && d7y doctor")],
    },
    Row {
        what: "no module on a kernel that is too old anyway",
        broken: |node, _| (node.machine.erofs, node.machine.kernel) = (NoModule, "6.8.0-1021-aws\n"),
        bad: &[("kernel.erofs", Warning, KERNEL)],
    },
    Row {
        what: "the module was installed after the snapshotter's start",
        broken: |node, _| node.machine.driver_in_use = Some(Driver::Fuse),
        bad: &[("kernel.erofs", Warning, "systemctl restart d7y-snapshotter")],
    },
];
