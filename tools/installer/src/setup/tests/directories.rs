//! Where the data goes, and how it moves.

use std::fs;
use std::os::unix::fs::{FileExt, MetadataExt, symlink};
use std::path::Path;

use serde_json::{Value, json};

use super::{CONFIG, CONTAINERD, Host, NODE};
use crate::setup::directories::{Data, Directories, Directory};
use crate::setup::files::Journal;
use crate::setup::moving::{self, Move};
use crate::setup::report::Report;

const PEER_DROP_IN: &str = "etc/systemd/system/d7y-peer.service.d/d7y.conf";
const MOVE_UNIT: &str = "etc/systemd/system/d7y-move.service";
pub(super) const WITH_EXTRA: &str =
    "node --manager m --peer-config ROOT/peer --snapshotter-config ROOT/snapshotter";

impl Host {
    pub(super) fn configure(&self, peer: &str, snapshotter: &str) {
        self.write("peer", peer);
        self.write("snapshotter", snapshotter);
    }

    fn directories(&self) -> [Value; 2] {
        [
            self.settings("peer")["store"]["directory"].clone(),
            self.settings("snapshotter")["rootDirectory"].clone(),
        ]
    }

    /// A node whose daemons have run in the default directories.
    pub(super) fn installed() -> Self {
        let host = Self::new();
        host.configure("{}", "{}");
        host.set_up(WITH_EXTRA, &mut Journal::default());
        for name in ["peer", "snapshotter"] {
            host.write(&format!("var/lib/d7y/{name}/format"), "2\n");
        }
        host
    }

    /// Links containerd's root to another file system.
    fn add_disk(&self) -> tempfile::TempDir {
        let disk = tempfile::tempdir_in("/dev/shm").unwrap();
        symlink(disk.path(), self.at("var/lib/containerd")).unwrap();
        disk
    }
}

#[test]
fn a_first_setup_follows_containerds_disk() {
    let (host, journal) = (Host::new(), &mut Journal::default());
    let (disk, before) = (host.add_disk(), host.tree());
    host.set_up(NODE, journal);
    let [store, snapshots] = ["peer", "snapshotter"].map(|name| disk.path().join("d7y").join(name));
    assert_eq!(host.directories(), [json!(store), json!(snapshots)]);
    for start in ["ReadWritePaths=\"-", "RequiresMountsFor=\""] {
        assert!(host.read(PEER_DROP_IN).contains(&format!("{start}{}\"\n", store.display())));
    }
    let unit = host.read("etc/systemd/system/d7y-snapshotter.service.d/d7y.conf");
    assert!(unit.ends_with(&format!("RequiresMountsFor={snapshots:?}\n")), "{unit}");
    assert!(Directories::load(host.0.path()).recorded(Data::Store).unwrap().is_own);
    assert_eq!(host.set_up(NODE, journal), [""; 0]);
    journal.roll_back().unwrap();
    assert_eq!(host.tree(), before);
}

#[test]
fn containerds_root_setting_is_followed_only_to_another_disk() {
    for (root, follows) in [("/var/lib/kubelet", false), ("/link", true)] {
        let (host, disk) = (Host::new(), tempfile::tempdir_in("/dev/shm").unwrap());
        symlink(disk.path(), host.at("link")).unwrap();
        host.write(CONFIG, &format!("root = {root:?}\n{CONTAINERD}"));
        host.set_up(NODE, &mut Journal::default());
        assert_eq!(host.directories().map(|path| path.is_string()), [follows; 2]);
        assert_eq!(host.at(PEER_DROP_IN).exists(), follows);
    }
}

#[test]
fn installed_data_stays_where_it_is() {
    let (host, journal) = (Host::installed(), &mut Journal::default());
    let _disk = host.add_disk();
    assert_eq!(host.set_up(WITH_EXTRA, journal), [""; 0]);
    let host = Host::new();
    host.configure("store: {directory: /data/p}", "rootDirectory: /data/s");
    host.set_up(WITH_EXTRA, journal);
    host.write("data/p/format", "");
    host.write("data/s/format", "");
    host.configure("{}", "{}");
    assert_eq!(host.set_up(WITH_EXTRA, journal), [""; 0]);
    assert_eq!(host.directories(), ["/data/p", "/data/s"]);
}

#[test]
fn unsafe_directories_are_refused() {
    let host = Host::installed();
    host.write("full/file", "");
    host.write("repaired/lost+found/#12", "a file that fsck has recovered");
    symlink(host.at("var/lib/d7y/snapshotter"), host.at("link")).unwrap();
    for (peer, snapshotter, part) in [
        ("store: {directory: /full}", "{}", "is not empty"),
        ("{}", "rootDirectory: /full", "is not empty"),
        ("store: {directory: /repaired}", "{}", "is not empty"),
        ("store: {directory: /missing/../full}", "{}", "must not contain .."),
        ("store: {directory: /var/lib/d7y/peer/new}", "{}", "contains the other"),
        ("store: {directory: /a%b}", "{}", "without quotes"),
        ("store: {directory: /data}", "rootDirectory: /data/s", "separate directories"),
        ("store: {directory: /var/lib/d7y/snapshotter/p}", "rootDirectory: /data/s", "separate directories"),
        ("store: {directory: /link/p}", "rootDirectory: /data/s", "separate directories"),
        ("store: {directory: /data/p}", "rootDirectory: /var/lib/d7y/peer/s", "contains rootDirectory"),
    ] {
        host.configure(peer, snapshotter);
        assert!(host.error(WITH_EXTRA).contains(part), "{}", host.error(WITH_EXTRA));
    }
}

#[test]
fn a_subvolume_is_found_by_its_device() {
    let host = Host::installed();
    host.write("var/lib/d7y/peer/layers/data", "");
    let store = host.at("var/lib/d7y/peer");
    let device = fs::metadata(&store).unwrap().dev();
    assert_eq!(moving::on_other_device(&store, device), None);
    assert_eq!(moving::on_other_device(&store, device + 1), Some(store.join("layers")));
}

#[test]
fn only_a_directory_that_was_missing_is_owned() {
    let host = Host::new();
    fs::create_dir_all(host.at("mnt/nvme")).unwrap();
    host.configure("store: {directory: /mnt/nvme}", "rootDirectory: /mnt/new");
    host.set_up(WITH_EXTRA, &mut Journal::default());
    let record = Directories::load(host.0.path());
    assert_eq!(Data::ALL.map(|data| record.recorded(data).unwrap().is_own), [false, true]);
}

#[test]
fn a_path_that_leads_out_of_d7ys_own_is_not_owned() {
    let host = Host::new();
    host.write("var/lib/other/format", "");
    for path in ["/var/lib/d7y/../other", "/missing/../var/lib/other", "/var/lib/d7y"].map(Path::new) {
        let mut record = Directories::default();
        record.set(Data::Store, host.0.path(), path);
        assert!(!record.recorded(Data::Store).unwrap().is_own, "{path:?}");
    }
    host.write("var/lib/d7y/format", "");
    for path in ["/var/lib/d7y/../other", "/var/lib/d7y"].map(Path::new) {
        let current = Directories::default().current(Data::Store, host.0.path(), Some(path));
        assert_eq!(current, Some(Directory { path: path.into(), is_own: false }));
    }
}

#[test]
fn a_move_keeps_an_original_that_existed_before_the_setup() {
    let (host, journal) = (Host::new(), &mut Journal::default());
    host.write("mnt/shared/theirs", "not d7y's");
    host.configure("store: {directory: /mnt/shared}", "{}");
    host.set_up(WITH_EXTRA, journal);
    host.write("mnt/shared/format", "");
    host.configure("store: {directory: /data/p}", "{}");
    let step = host.plan_from(WITH_EXTRA, "staging").unwrap().store_move.unwrap();
    step.copy(|| Ok(())).unwrap();
    step.finish(&mut Report::new(false));
    assert_eq!(host.read("mnt/shared/theirs"), "not d7y's");
}

#[test]
fn a_failed_move_empties_a_prepared_directory_and_keeps_it() {
    let host = Host::installed();
    fs::create_dir_all(host.at("mnt/disk/lost+found")).unwrap();
    symlink(host.at("mnt/disk"), host.at("link")).unwrap();
    for target in ["/mnt/disk", "/link"] {
        host.configure(&format!("store: {{directory: {target}}}"), "{}");
        let (before, step) =
            (host.tree(), host.plan_from(WITH_EXTRA, "staging").unwrap().store_move.unwrap());
        // The peer may fail to start after a complete copy.
        step.copy(|| Ok(())).unwrap();
        step.discard().unwrap();
        assert_eq!(host.tree(), before, "{target}");
    }
}

#[test]
fn snapshots_stay_if_they_are_in_use_or_their_target_was_filled_before_the_boot() {
    let host = Host::installed();
    host.configure("{}", "rootDirectory: /data/s");
    host.set_up(WITH_EXTRA, &mut Journal::default());
    let before = host.tree();
    moving::finish_pending(host.0.path(), &mut Report::new(false), || true).unwrap();
    assert_eq!(host.tree(), before);
    host.write("data/s/theirs", "not d7y's");
    let before = host.tree();
    let error = moving::finish_pending(host.0.path(), &mut Report::new(false), || false).unwrap_err();
    assert!(format!("{error:#}").contains("is not empty"), "{error:#}");
    assert_eq!(host.tree(), before);
}

#[test]
fn a_killed_move_keeps_an_original_that_has_another_use_now() {
    let (host, old) = (Host::installed(), "var/lib/d7y/peer");
    host.configure("store: {directory: /data/p}", "{}");
    let killed = host.plan_from(WITH_EXTRA, "staging").unwrap();
    killed.store_move.as_ref().unwrap().copy(|| Ok(())).unwrap();
    super::apply(&killed.edits, &mut Journal::default());
    host.configure("store: {directory: /data/p}", &format!("rootDirectory: /{old}/s"));
    assert!(host.plan_from(WITH_EXTRA, "staging").unwrap().interrupted_move.is_none());
    fs::remove_file(host.at(old).join("format")).unwrap();
    host.write(&format!("{old}/theirs"), "not d7y's");
    host.plan_from(NODE, "staging").unwrap().interrupted_move.unwrap().finish(&mut Report::new(false));
    assert_eq!(host.read(&format!("{old}/theirs")), "not d7y's");
}

#[test]
fn a_failed_move_takes_back_an_edit_by_hand() {
    let host = Host::installed();
    host.write("etc/d7y/peer.yaml", "# mine\nstore: {directory: /data/p, limit: 7GiB}\n");
    let step = host.plan_from(NODE, "staging").unwrap().store_move.unwrap();
    step.keep_original(Data::Store).unwrap();
    assert_eq!(host.settings("peer")["store"], json!({"directory": "/var/lib/d7y/peer", "limit": "7GiB"}));
    assert!(host.read("etc/d7y/peer.yaml.old").starts_with("# mine"));
}

#[test]
fn default_directories_in_use_replace_a_stale_record() {
    let (host, journal) = (Host::new(), &mut Journal::default());
    host.configure("store: {directory: /data/p}", "rootDirectory: /data/s");
    host.set_up(WITH_EXTRA, journal);
    for directory in ["data/p", "data/s", "var/lib/d7y/peer", "var/lib/d7y/snapshotter"] {
        host.write(&format!("{directory}/format"), "");
    }
    host.write("etc/d7y/peer.yaml", "{}");
    host.write("etc/d7y/snapshotter.yaml", "{}");
    host.configure("{}", "{}");
    let warnings = host.plan_from(WITH_EXTRA, "staging").unwrap().warnings;
    assert_eq!(warnings.iter().filter(|warning| warning.contains("no longer used")).count(), 2);
    host.set_up(WITH_EXTRA, journal);
    assert_eq!(host.directories(), [Value::Null, Value::Null]);
    assert_eq!(Directories::load(host.0.path()), Directories::default());
}

#[test]
fn a_killed_move_is_repeated_or_finished() {
    let host = Host::installed();
    let plan = || host.plan_from(NODE, "staging").unwrap();
    host.write("etc/d7y/peer.yaml", "store: {directory: /data/p}\n");
    assert!(plan().store_move.unwrap().copy(|| anyhow::bail!("killed")).is_err());
    let second = plan();
    assert!(second.interrupted_move.is_none());
    second.store_move.as_ref().unwrap().copy(|| Ok(())).unwrap();
    super::apply(&second.edits, &mut Journal::default());
    let third = plan();
    assert!(third.store_move.is_none());
    third.interrupted_move.unwrap().finish(&mut Report::new(false));
    assert!(!host.at("var/lib/d7y/peer").exists() && host.at("data/p/format").exists());
    assert!(plan().interrupted_move.is_none());
}

#[test]
fn snapshots_move_at_the_next_boot() {
    let (host, journal) = (Host::installed(), &mut Journal::default());
    host.write("var/lib/d7y/snapshotter/s/1/fs/written", "by a container");
    for (settings, is_pending) in
        [("rootDirectory: /data/s", true), ("{}", false), ("rootDirectory: /data/s", true)]
    {
        host.configure("{}", settings);
        host.set_up(WITH_EXTRA, journal);
        // A package's upgrade runs setup without settings.
        host.set_up("node --manager m", journal);
        assert_eq!(host.at(MOVE_UNIT).exists(), is_pending);
        assert_eq!(host.directories()[1], "/var/lib/d7y/snapshotter");
    }
    moving::finish_pending(host.0.path(), &mut Report::new(false), || false).unwrap();
    assert_eq!(host.directories()[1], "/data/s");
    assert_eq!(host.read("data/s/s/1/fs/written"), "by a container");
    assert!(!host.at("var/lib/d7y/snapshotter").exists() && !host.at(MOVE_UNIT).exists());
    let plan = host.plan_from(WITH_EXTRA, "staging").unwrap();
    assert!(plan.edits.is_empty() && plan.warnings.is_empty(), "{:?}", (plan.edits, plan.warnings));
}

#[test]
fn a_move_includes_the_changes_made_during_its_copy() {
    let host = Host::installed();
    let from = Directory { path: "/var/lib/d7y/peer".into(), is_own: true };
    let old = |name: &str| host.at("var/lib/d7y/peer").join(name);
    host.write("var/lib/d7y/peer/evicted/data", "");
    let layer = fs::File::create(old("layer")).unwrap();
    layer.set_len(64 << 20).unwrap();
    let step = Move::new(Data::Store, host.0.path(), &from, Path::new("/data/p")).unwrap();
    let before = host.tree().len();
    assert!(step.copy(|| anyhow::bail!("the peer does not stop")).is_err());
    step.discard().unwrap();
    assert_eq!(host.tree().len(), before + 1, "only /data is new");
    let last_writes = || {
        layer.write_all_at(b"late", 1 << 20)?;
        fs::write(old("new"), "new")?;
        Ok(fs::remove_dir_all(old("evicted"))?)
    };
    step.copy(last_writes).unwrap();
    step.finish(&mut Report::new(false));
    let mut names: Vec<_> =
        fs::read_dir(host.at("data/p")).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    names.sort();
    assert_eq!(names, ["format", "layer", "new"]);
    assert_eq!(&fs::read(host.at("data/p/layer")).unwrap()[1 << 20..][..4], b"late");
    assert!(fs::metadata(host.at("data/p/layer")).unwrap().blocks() < 4096, "holes stay holes");
    assert!(!old("").exists());
}
