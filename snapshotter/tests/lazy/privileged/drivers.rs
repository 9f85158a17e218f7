//! The choice of the driver, and its change under running containers.

use std::process::Command;

use d7y_fuse::mounts;
use d7y_snapshotter::layers::Driver;

use super::*;

impl Setting {
    async fn restart_with(&mut self, driver: &'static str) {
        wait_until(&self.peer.parked, "the descriptor to be parked", |parked| *parked > 0).await;
        self.kill_snapshotter();
        self.driver = driver;
        self.start_snapshotter().await;
    }

    /// The driver of an overlay's layers, as the mount table shows it.
    fn driver_below(&self, root: &Path) -> &'static str {
        let overlay = mounts::mount_points_below(root).unwrap().remove(0);
        let has = |directory| {
            overlay.stacked.iter().any(|lower| lower.starts_with(self.node.path().join(directory)))
        };
        match (has("run/m"), has("run/fuse")) {
            (true, false) => "erofs",
            (false, true) => "fuse",
            _ => panic!("{overlay:?}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn auto_is_fuse() {
    let setting = Setting::new("auto", &[]).await;
    let (root, run) = (setting.run("c1").await, setting.node.path().join("run"));
    assert_eq!((setting.driver_below(&root), Driver::in_use(&run)), ("fuse", Some(Driver::Fuse)));
}

#[tokio::test(flavor = "multi_thread")]
async fn running_containers_survive_a_change() {
    for (before, after) in [("erofs", "fuse"), ("fuse", "erofs")] {
        let mut setting = Setting::new(before, &["idleMounts=0s"]).await;
        let old = setting.run("c1").await;
        setting.restart_with(after).await;
        let new = setting.run("c2").await;
        assert_eq!([&old, &new].map(|root| setting.driver_below(root)), [before, after]);

        // Nothing has been read yet, so the third snapshotter must serve the mounts of both earlier ones.
        setting.restart_with(after).await;
        clean_up(&setting.node.socket()).await;
        for (name, root) in [("c1", old), ("c2", new)] {
            check_files(&root).await;
            crate::node::unmount(&root);
            setting.containerd.remove(name).await.unwrap();
        }
        setting.containerd.collect().await;
        clean_up(&setting.node.socket()).await;
        wait_until(&setting.peer.pinned, "the pins to go", BTreeSet::is_empty).await;
        assert_eq!(setting.node.layers_mounted(), 0);
    }
}

/// The EROFS driver's FUSE mount admits only root, and has `noexec` and `nosuid`.
#[tokio::test(flavor = "multi_thread")]
async fn users_run_programs_after_a_change_to_fuse() {
    let mut program = file("id", fs::read("/usr/bin/id").unwrap());
    program.mode = 0o4755;
    let mut setting = Setting::with(vec![build(&[program])], "erofs", &[]).await;
    setting.restart_with("fuse").await;
    let container = setting.run("c1").await;
    let view = setting.containerd.view("v1", &setting.chain_ids[0].to_string()).await.unwrap();
    let view = setting.node.mount("v1", &view);
    for root in [container, view] {
        let mut id = Command::new("setpriv");
        id.args(["--reuid=1000", "--regid=1000", "--clear-groups", "./id", "-u"]).current_dir(root);
        let ran = blocking(move || id.output()).await.unwrap();
        assert_eq!(ran.stdout, b"0\n", "{ran:?}");
    }
}
