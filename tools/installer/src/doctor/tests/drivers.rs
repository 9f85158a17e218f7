//! `driver: erofs` on kernels whose EROFS is missing or unsafe, and what is left of it after a change to FUSE.

use d7y_fuse::mounts::FileBackedErofs::{self, FileSystemRefuses, NoModule, ZeroFills};
use d7y_fuse::mounts::IdMappedMounts;
use d7y_snapshotter::layers::Driver;
use serde_json::json;

use super::{ELSEWHERE, INSTALL, KERNEL, Node, Row, old_kernel};
use crate::doctor::check::State::{Failed, Warning};

const REMAP_IDS: &str = "capabilities = [\"remap-ids\"]\n";

pub const ROWS: &[Row] = &[
    Row {
        what: "no EROFS from files, and none wanted",
        broken: |node, _| node.machine.erofs = old_kernel(),
        bad: &[],
    },
    Row { what: "EROFS is demanded", broken: |node, _| node.use_erofs(), bad: &[] },
    Row {
        what: "no EROFS from files, and it is demanded",
        broken: |node, _| demand(node, old_kernel()),
        bad: &[("kernel.erofs", Failed, KERNEL)],
    },
    Row {
        what: "EROFS from files, but not of an overlay's",
        broken: |node, _| demand(node, FileSystemRefuses("on overlay".into())),
        bad: &[("kernel.erofs", Failed, ELSEWHERE)],
    },
    Row {
        what: "containerd still expects the idmapped mounts of EROFS",
        broken: |node, _| {
            node.use_erofs();
            node.snapshotter["driver"] = json!("auto");
        },
        bad: &[("containerd.config", Failed, INSTALL)],
    },
    Row {
        what: "FUSE has idmapped mounts, and containerd does not know",
        broken: |node, _| node.machine.id_mapped_fuse = IdMappedMounts::Work,
        bad: &[("containerd.config", Failed, INSTALL)],
    },
    Row {
        what: "EROFS returns zeros, and is demanded",
        broken: |node, _| demand(node, ZeroFills),
        bad: &[(
            "kernel.erofs",
            Warning,
            "set `driver: auto` in DIR/snapshotter.yaml; d7y setup  # or update the kernel",
        )],
    },
    Row {
        what: "older containers use EROFS",
        broken: |node, _| node.machine.has_erofs_containers = true,
        bad: &[(
            "kernel.erofs",
            Warning,
            "grep -F /run/d7y/m/ /proc/mounts | grep ^overlay  # replace these containers",
        )],
    },
    Row {
        what: "no module on Ubuntu with Linux 6.17",
        broken: |node, _| {
            demand(node, NoModule);
            node.machine.os_release = "ID=ubuntu\n";
        },
        bad: &[("kernel.erofs", Failed, "apt-get install linux-modules-extra-$(uname -r) && d7y doctor")],
    },
    Row {
        what: "no module on a kernel that is too old anyway",
        broken: |node, _| {
            demand(node, NoModule);
            node.machine.kernel = "6.8.0-1021-aws\n";
        },
        bad: &[("kernel.erofs", Failed, KERNEL)],
    },
    Row {
        what: "the setting was changed after the snapshotter's start",
        broken: |node, _| node.machine.driver_in_use = Some(Driver::Erofs),
        bad: &[("kernel.erofs", Warning, "systemctl restart d7y-snapshotter")],
    },
];

impl Node {
    /// Sets the driver, and tells containerd of its idmapped mounts.
    pub(super) fn use_erofs(&mut self) {
        self.snapshotter["driver"] = json!("erofs");
        let plugin = "[proxy_plugins.d7y]\n";
        self.containerd_config = self.containerd_config.replace(plugin, &format!("{plugin}{REMAP_IDS}"));
    }
}

fn demand(node: &mut Node, kernel: FileBackedErofs) {
    node.use_erofs();
    node.machine.erofs = kernel;
}
