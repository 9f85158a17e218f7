//! Databases that are not what they were when the snapshotter last ran.

use super::*;

/// What a restore puts back of the snapshotter's directory, and the driver.
const RESTORED: [(&[&str], &str); 3] = [
    (&["snapshots.redb"], "erofs"),
    (&["snapshots.redb", "rows"], "erofs"),
    (&["snapshots.redb", "rows"], "fuse"),
];

/// Copies files and directories over what is there, as `tar -x` does.
fn copy_over(names: &[&str], from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for name in names.iter().filter(|name| from.join(name).exists()) {
        let _ = fs::remove_dir_all(to.join(name));
        let copied = std::process::Command::new("cp").arg("-a").arg(from.join(name)).arg(to).status();
        assert!(copied.unwrap().success());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn yesterdays_database_takes_nothing_from_running_containers() {
    for (restored, driver) in RESTORED {
        let mut setting = Setting::new(driver, &["idleMounts=0s"]).await;
        let (own, yesterday) = (setting.node.path().join("root"), setting.node.path().join("yesterday"));
        setting.kill_snapshotter();
        copy_over(restored, &own, &yesterday);
        setting.start_snapshotter().await;
        let root = setting.run("c1").await;
        fs::write(root.join("etc/written"), "today").unwrap();
        assert_eq!(read(&root, "etc/passwd").unwrap(), b"root");
        wait_until(&setting.peer.parked, "the descriptor to be parked", |parked| *parked > 1).await;

        setting.kill_snapshotter();
        copy_over(restored, &yesterday, &own);
        setting.start_snapshotter().await;
        clean_up(&setting.node.socket()).await;
        let other = build(&[directory("etc/", 0o755, 0), file("etc/passwd", noise(9, 300_000))]);
        know(&setting.containerd, &[&other]).await;
        let other_chain = chain_ids(&[other.layer.diff_id]);
        setting.peer.keep(other);
        let top = setting.containerd.pull(&other_chain).await;
        let second = setting.run_on("c2", &top).await;
        blocking(move || assert!(read(&second, "etc/passwd").unwrap() == noise(9, 300_000))).await;

        check_files(&root).await;
        assert!(read(&root, "usr/other").unwrap() == noise(3, 300_000));
        assert_eq!(read(&root, "etc/written").unwrap(), b"today", "{restored:?}");
        if restored.len() == 1 {
            let again = setting.containerd.mounts("c1").await.unwrap();
            crate::node::unmount(&root);
            let again = setting.node.mount("c1-again", &again);
            assert_eq!(read(&again, "etc/written").unwrap(), b"today");
        }
    }
}

/// Earlier versions had them in the snapshot database.
#[tokio::test(flavor = "multi_thread")]
async fn what_an_earlier_version_has_mounted_is_served_on() {
    const MOUNTS: redb::TableDefinition<'_, u32, &[u8]> = redb::TableDefinition::new("mounts.1");
    const COUNTERS: redb::TableDefinition<'_, &str, u64> = redb::TableDefinition::new("counters");
    let mut setting = Setting::new("erofs", &[]).await;
    let root = setting.run("c1").await;
    wait_until(&setting.peer.parked, "the descriptor to be parked", |parked| *parked > 0).await;
    setting.kill_snapshotter();
    let records = setting.node.path().join("run/l");
    let database = redb::Database::create(setting.node.path().join("root/snapshots.redb")).unwrap();
    let transaction = database.begin_write().unwrap();
    let next: u64 = fs::read_to_string(records.join("next")).unwrap().parse().unwrap();
    transaction.open_table(COUNTERS).unwrap().insert("next mount id", next).unwrap();
    for entry in fs::read_dir(&records).unwrap().map(Result::unwrap) {
        if let Ok(id) = entry.file_name().to_str().unwrap().parse::<u32>() {
            let record = fs::read(entry.path()).unwrap();
            transaction.open_table(MOUNTS).unwrap().insert(id, record.as_slice()).unwrap();
        }
        fs::remove_file(entry.path()).unwrap();
    }
    transaction.commit().unwrap();
    drop(database);
    let mounted = setting.node.layers_mounted();
    setting.start_snapshotter().await;
    check_files(&root).await;
    let second = setting.run_on("c2", &setting.chain_ids[4].to_string()).await;
    check_files(&second).await;
    assert_eq!(setting.node.layers_mounted(), mounted, "a layer was mounted twice");
}
