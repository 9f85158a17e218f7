//! An image whose config claims the diff id of somebody else's layer, from a registry that is slower than `prepareWait`.

use super::*;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Attacker {
    /// His layer comes after the pull, and is not what he claims.
    Late,
    /// His layer never comes to its end.
    Dripping,
}

/// A node on which the attacker's image was pulled first, and then the image that he attacks. Both are in one namespace:
/// containerd has the chain id recorded and asks for it no more.
async fn attacked(attacker: Attacker, driver: &'static str, restart: bool) -> (Setting, String) {
    let mut setting = Setting::new(driver, &["prepareWait=300ms", "startDeadline=5s"]).await;
    let (mut forged, victim) = (build(&[file("etc/passwd", b"evil".to_vec())]), image());
    forged.layer.diff_id = victim[0].layer.diff_id;
    setting.peer.dripping.send_replace([forged.layer.digest].into());
    let manifest = know(&setting.containerd, &[&forged]).await;
    setting.peer.keep(forged);
    let labels = [
        ("containerd.io/snapshot.ref", setting.chain_ids[0].to_string()),
        ("containerd.io/snapshot/cri.manifest-digest", manifest.to_string()),
    ];
    let refused = setting.containerd.prepare("extract-1-abcd forged", "", &labels).await.unwrap_err();
    assert_eq!(refused.code(), Code::AlreadyExists, "{refused}");
    if attacker == Attacker::Late {
        setting.peer.dripping.send_replace(BTreeSet::new());
    }
    if restart {
        setting.kill_snapshotter();
        setting.start_snapshotter().await;
    }
    let base = setting.chain_ids[0].to_string();
    let mut parent = base.clone();
    assert!(setting.containerd.stat(&base).await.is_ok(), "containerd takes the layer for pulled");
    for chain_id in &setting.chain_ids[1..] {
        let lazy = setting.containerd.pull_layer(*chain_id, &parent).await.unwrap_err();
        assert_eq!(lazy.code(), Code::AlreadyExists, "{lazy}");
        parent = chain_id.to_string();
    }
    (setting, parent)
}

async fn start(setting: &Setting, name: &str, parent: &str) -> std::path::PathBuf {
    setting.containerd.prepare(name, parent, &[]).await.unwrap();
    setting.node.mount(name, &setting.containerd.mounts(name).await.unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn cve_2026_50195_a_forged_diff_id_keeps_no_other_image_from_its_layer() {
    for (attacker, driver, restart) in [
        (Attacker::Late, "erofs", false),
        (Attacker::Late, "fuse", true),
        (Attacker::Dripping, "erofs", true),
        (Attacker::Dripping, "fuse", false),
    ] {
        let (mut setting, top) = attacked(attacker, driver, restart).await;
        let root = start(&setting, "c1", &top).await;
        check_files(&root).await;
        let view = setting.containerd.view("v1", &setting.chain_ids[0].to_string()).await.unwrap();
        let view = setting.node.mount("v1", &view);
        assert_eq!(read(&view, "etc/passwd").unwrap(), b"root", "{attacker:?}");
        setting.kill_snapshotter();
        setting.start_snapshotter().await;
        let root = start(&setting, "c2", &top).await;
        check_files(&root).await;
    }
}

/// Whoever has proven his layer need not do so again.
#[tokio::test(flavor = "multi_thread")]
async fn a_forged_claim_is_settled_once() {
    let (setting, _) = attacked(Attacker::Late, "auto", false).await;
    let base = setting.chain_ids[0];
    let log = || fs::read_to_string(setting.node.path().join("snapshotter.log")).unwrap();
    setting.containerd.view("v1", &base.to_string()).await.unwrap();
    assert_eq!(log().matches("layers with the same diff id").count(), 1);
    setting.containerd.view("v2", &base.to_string()).await.unwrap();
    assert_eq!(log().matches("layers with the same diff id").count(), 1, "it is settled for good");
}
