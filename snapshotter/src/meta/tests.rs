use std::fs;
use std::path::Path;

use super::*;

struct Fixture {
    directory: tempfile::TempDir,
    store: Store,
}

impl Fixture {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let store = open(directory.path());
        Self { directory, store }
    }

    fn reopen(self) -> Self {
        self.reopen_after(|_| {})
    }

    fn reopen_after(self, change: impl FnOnce(&Path)) -> Self {
        let Self { directory, store } = self;
        drop(store);
        change(directory.path());
        let store = open(directory.path());
        Self { directory, store }
    }

    fn create(&self, kind: Kind, name: &str, parent: &str) -> &'static str {
        let new = NewSnapshot { name: name.into(), parent: parent.into(), labels: Labels::new() };
        verdict(self.store.create(kind, new))
    }

    fn commit(&self, key: &str, name: &str) -> &'static str {
        self.commit_on(key, name, "")
    }

    fn commit_on(&self, key: &str, name: &str, parent: &str) -> &'static str {
        let usage = Usage { bytes: 5, inodes: 2 };
        let (key, name, parent) = (key.into(), name.into(), parent.into());
        verdict(self.store.commit(Committing { key, name, parent, usage, labels: Labels::new() }))
    }

    fn names(&self) -> Vec<String> {
        let all = self.store.list(&Filters::default());
        all.iter().map(|row| format!("{} {}", row.kind.as_str(), row.name)).collect()
    }
}

fn open(directory: &Path) -> Store {
    Store::open(&directory.join("db"), &directory.join("rows")).unwrap()
}

fn verdict<T>(result: Result<T, MetaError>) -> &'static str {
    match result {
        Ok(_) => "ok",
        Err(MetaError::AlreadyExists(_)) => "exists",
        Err(MetaError::NotFound(_)) => "not found",
        Err(MetaError::ParentNotCommitted(_)) => "parent not committed",
        Err(MetaError::NotActive(_)) => "not active",
        Err(MetaError::HasChildren(_)) => "has children",
        Err(MetaError::OtherParent { .. }) => "other parent",
        Err(MetaError::Immutable(_)) => "immutable",
        Err(MetaError::NoName) => "no name",
        Err(error) => panic!("{error}"),
    }
}

#[test]
fn one_key_space_and_only_committed_parents() {
    let fixture = Fixture::new();
    let steps = [
        (fixture.create(Kind::Active, "a", ""), "ok"),
        (fixture.create(Kind::Active, "a", ""), "exists"),
        (fixture.create(Kind::View, "a", ""), "exists"),
        (fixture.create(Kind::Active, "", ""), "no name"),
        (fixture.create(Kind::Active, "b", "a"), "parent not committed"),
        (fixture.create(Kind::Active, "b", "nobody"), "not found"),
        (fixture.commit("nobody", "c"), "not found"),
        (fixture.commit("a", "a"), "exists"),
        (fixture.commit("a", "c"), "ok"),
        (fixture.commit("a", "c"), "exists"),
        (fixture.commit("a", "d"), "not found"),
        (fixture.create(Kind::View, "v", "c"), "ok"),
        (fixture.create(Kind::Active, "v", "c"), "exists"),
        (fixture.commit("v", "w"), "not active"),
        (fixture.commit("c", "w"), "not active"),
        (verdict(fixture.store.remove("c")), "has children"),
        (verdict(fixture.store.remove("v")), "ok"),
        (verdict(fixture.store.remove("v")), "not found"),
        (verdict(fixture.store.remove("c")), "ok"),
    ];
    for (number, (got, expected)) in steps.into_iter().enumerate() {
        assert_eq!(got, expected, "step {number}");
    }
    assert_eq!(fixture.names(), [""; 0]);
}

#[test]
fn a_refused_removal_says_so() {
    let fixture = Fixture::new();
    fixture.create(Kind::Active, "a", "");
    fixture.commit("a", "base");
    fixture.create(Kind::Active, "child", "base");
    let error = fixture.store.remove("base").err().unwrap();
    assert!(error.to_string().contains("remove"), "{error}");
}

#[test]
fn everything_survives_a_restart() {
    let fixture = Fixture::new();
    fixture.create(Kind::Active, "a", "");
    fixture.commit("a", "base");
    fixture.create(Kind::Active, "top", "base");
    let before = fixture.store.chain("top").unwrap();
    let fixture = fixture.reopen();
    assert_eq!(fixture.store.chain("top").unwrap(), before);
    assert_eq!(before[1].usage, Some(Usage { bytes: 5, inodes: 2 }));
    assert_eq!(verdict(fixture.store.remove("base")), "has children");
    assert_eq!(verdict(fixture.store.remove("top")), "ok");
    fixture.create(Kind::Active, "later", "base");
    assert!(fixture.store.get("later").unwrap().id > before[0].id, "an id was used twice");
    let fixture = fixture.reopen();
    assert_eq!(fixture.names(), ["committed base", "active later"]);
}

#[test]
fn the_parent_may_come_with_the_commit() {
    let fixture = Fixture::new();
    fixture.create(Kind::Active, "a", "");
    fixture.commit("a", "base");
    fixture.create(Kind::Active, "b", "");
    let steps = [
        (fixture.commit_on("b", "x", "nobody"), "not found"),
        (fixture.commit_on("b", "top", "base"), "ok"),
        (fixture.create(Kind::Active, "c", "base"), "ok"),
        (fixture.commit_on("c", "y", "top"), "other parent"),
        (fixture.commit_on("c", "y", "base"), "ok"),
        (verdict(fixture.store.remove("base")), "has children"),
    ];
    for (got, expected) in steps {
        assert_eq!(got, expected);
    }
    assert_eq!(fixture.store.get("top").unwrap().parent, "base");
}

fn claim(layer: u8) -> RemoteLayer {
    let digest = |n| d7y_types::Sha256Digest([n; 32]);
    let layer = d7y_types::LayerRef {
        registry: "r.example".into(),
        repository: "a".into(),
        digest: digest(layer),
        diff_id: digest(9),
        size: 1,
        compression: d7y_types::Compression::Gzip,
        format: d7y_types::Format::Tar,
    };
    let reference = "r.example/a:1".into();
    RemoteLayer {
        layer,
        chain_id: digest(9),
        manifest: digest(8),
        reference,
        proven: false,
        unchecked: false,
        is_32_bit: false,
    }
}

#[test]
fn a_claim_yields_to_a_proof_and_a_proof_to_nothing() {
    let fixture = Fixture::new();
    let row = NewSnapshot { name: "c".into(), ..NewSnapshot::default() };
    fixture.store.create_remote(row, claim(1)).unwrap();
    let fixture = fixture.reopen();
    assert!(!fixture.store.get("c").unwrap().remote.as_ref().unwrap().proven);
    let proven = RemoteLayer { proven: true, ..claim(2) };
    assert_eq!(fixture.store.prove("c", claim(2)).unwrap().remote, Some(proven.clone()));
    assert_eq!(fixture.store.prove("c", claim(3)).unwrap().remote, Some(proven.clone()));
    let fixture = fixture.reopen();
    assert_eq!(fixture.store.get("c").unwrap().remote, Some(proven));
}

#[test]
fn updates_obey_the_mask() {
    let labels = |pairs: &[(&str, &str)]| {
        pairs.iter().map(|(key, value)| ((*key).into(), (*value).into())).collect::<Labels>()
    };
    let table: [(&[&str], Labels, &str, Labels); 6] = [
        (&[], labels(&[("c", "3")]), "ok", labels(&[("c", "3")])),
        (&["labels"], labels(&[("c", "3")]), "ok", labels(&[("c", "3")])),
        (&["labels.a"], labels(&[("a", "9"), ("b", "9")]), "ok", labels(&[("a", "9"), ("b", "2")])),
        (
            &["labels.x.y/z"],
            labels(&[("x.y/z", "9")]),
            "ok",
            labels(&[("a", "1"), ("b", "2"), ("x.y/z", "9")]),
        ),
        (&["labels.a"], labels(&[]), "ok", labels(&[("b", "2")])),
        (&["parent"], labels(&[]), "immutable", labels(&[("a", "1"), ("b", "2")])),
    ];
    for (paths, new, expected, after) in table {
        let fixture = Fixture::new();
        let first = labels(&[("a", "1"), ("b", "2"), ("empty", "")]);
        let row = NewSnapshot { name: "s".into(), parent: String::new(), labels: first };
        fixture.store.create(Kind::Active, row).unwrap();
        let paths: Vec<_> = paths.iter().map(|path| (*path).into()).collect();
        let updating = Updating { name: "s".into(), labels: new, paths: paths.clone() };
        assert_eq!(verdict(fixture.store.update(updating)), expected, "{paths:?}");
        let fixture = fixture.reopen();
        assert_eq!(fixture.store.get("s").unwrap().labels, after, "{paths:?}");
    }
}

#[test]
fn a_layer_that_containerd_has_unpacked_stays_unpacked_when_the_database_is_lost() {
    let fixture = Fixture::new();
    let row = NewSnapshot { name: "c".into(), ..NewSnapshot::default() };
    fixture.store.create_remote(row, claim(1)).unwrap();
    fixture.store.unpacked("c", Usage { bytes: 5, inodes: 2 }).unwrap();
    let fixture = fixture.reopen_after(|directory| fs::remove_file(directory.join("db")).unwrap());
    assert_eq!(
        fixture.store.get("c").unwrap().remote,
        None,
        "its files would be deleted as those of a layer"
    );
}

/// In a mount namespace of the test's thread.
struct SmallDisk {
    directory: tempfile::TempDir,
}

impl SmallDisk {
    fn new() -> Self {
        use nix::mount::{MsFlags, mount};
        use nix::sched::{CloneFlags, unshare};
        unshare(CloneFlags::CLONE_FS | CloneFlags::CLONE_NEWNS).unwrap();
        mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>).unwrap();
        let directory = tempfile::tempdir().unwrap();
        let none = MsFlags::empty();
        mount(Some("tmpfs"), directory.path(), Some("tmpfs"), none, Some("size=16m")).unwrap();
        Self { directory }
    }

    /// As somebody else's files do.
    fn fill(&self) {
        let filler = fs::File::create(self.filler()).unwrap();
        let full = std::io::copy(&mut std::io::repeat(1), &mut &filler).unwrap_err();
        assert_eq!(full.kind(), std::io::ErrorKind::StorageFull);
    }

    fn filler(&self) -> std::path::PathBuf {
        self.directory.path().join("filler")
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = nix::mount::umount2(self.directory.path(), nix::mount::MntFlags::MNT_DETACH);
    }
}

/// redb refuses every further write to a database that has failed once.
#[test]
fn a_disk_that_was_full_takes_snapshots_again() {
    if !nix::unistd::geteuid().is_root() {
        return d7y_skip::test("root");
    }
    let disk = SmallDisk::new();
    let store = open(disk.directory.path());
    let create = |name: String| {
        let labels = Labels::from([("a".into(), "x".repeat(100_000))]);
        store.create(Kind::Active, NewSnapshot { name, parent: String::new(), labels })
    };
    create("first".into()).unwrap();
    disk.fill();
    let failed = (0..1000).find_map(|number| Some((number, create(number.to_string()).err()?)));
    let (created, error) = failed.expect("the disk is full");
    assert!(matches!(error, MetaError::Database(_)), "{error}");
    // So that whoever removes images can free the disk.
    store.remove("first").unwrap();
    fs::remove_file(disk.filler()).unwrap();
    create("after".into()).unwrap();
    let names = |store: &Store| -> Vec<_> {
        store.list(&Filters::default()).iter().map(|row| row.name.clone()).collect()
    };
    let known = names(&store);
    assert_eq!(known.len(), created + 1, "{known:?}");
    drop(store);
    assert_eq!(names(&open(disk.directory.path())), known);
}

/// Readers in containers wait for the next snapshotter, and only it can remove what fills the disk.
#[test]
fn a_full_disk_keeps_nobody_from_opening_what_is_there() {
    if !nix::unistd::geteuid().is_root() {
        return d7y_skip::test("root");
    }
    let disk = SmallDisk::new();
    let path = disk.directory.path();
    let store = open(path);
    store.create(Kind::Active, NewSnapshot { name: "first".into(), ..NewSnapshot::default() }).unwrap();
    // As after a kill.
    fs::copy(path.join("db"), path.join("left")).unwrap();
    drop(store);
    fs::rename(path.join("left"), path.join("db")).unwrap();
    disk.fill();
    assert!(open(path).get("first").is_ok());
}

/// What a power cut, a disk and whoever tidies up make of a file.
fn damages(content: &[u8]) -> Vec<Option<Vec<u8>>> {
    let flipped = |at: usize| {
        let mut flipped = content.to_vec();
        flipped[at] ^= 0x55;
        Some(flipped)
    };
    let (length, part) = (content.len(), content.len() / 40);
    let cut = [0, 100, length / 3, length / 2, length - 1].map(|length| Some(content[..length].to_vec()));
    let zeroed = [0..length, 0..length / 2, length / 2..length].map(|range| {
        let mut zeroed = content.to_vec();
        zeroed[range].fill(0);
        Some(zeroed)
    });
    let near_the_start = (0..512).step_by(7).map(flipped);
    let anywhere = (0..length).step_by(part).map(flipped);
    cut.into_iter().chain(zeroed).chain([None]).chain(near_the_start).chain(anywhere).collect()
}

fn image_and_container() -> Fixture {
    let fixture = Fixture::new();
    fixture.create(Kind::Active, "a", "");
    fixture.commit("a", "base");
    fixture.create(Kind::Active, "gone", "base");
    fixture.create(Kind::Active, "container", "base");
    fixture.store.remove("gone").unwrap();
    fixture
}

#[test]
fn a_damaged_database_is_made_anew_from_the_copies_of_its_rows() {
    let mut fixture = image_and_container();
    let before = fixture.store.chain("container").unwrap();
    drop(fixture.store);
    let (database, content) =
        (fixture.directory.path().join("db"), fs::read(fixture.directory.path().join("db")));
    for (number, damaged) in damages(&content.unwrap()).into_iter().enumerate() {
        match damaged {
            Some(damaged) => fs::write(&database, damaged).unwrap(),
            None => fs::remove_file(&database).unwrap(),
        }
        fixture.store = open(fixture.directory.path());
        assert_eq!(fixture.store.chain("container").unwrap(), before, "damage {number}");
        assert_eq!(fixture.names(), ["committed base", "active container"], "damage {number}");
        assert!(fixture.store.next_id() > before[0].id, "damage {number}: an id would come twice");
        drop(fixture.store);
    }
}

#[test]
fn damaged_copies_are_made_anew_from_the_database() {
    let mut fixture = image_and_container();
    for damage in [b"".as_slice(), b"sha256:00\n{}", b"x"] {
        fixture = fixture.reopen_after(|directory| {
            for copy in fs::read_dir(directory.join("rows")).unwrap() {
                fs::write(copy.unwrap().path(), damage).unwrap();
            }
        });
        assert_eq!(fixture.names(), ["committed base", "active container"]);
    }
    fixture = fixture.reopen_after(|directory| fs::remove_dir_all(directory.join("rows")).unwrap());
    fixture = fixture.reopen_after(|directory| fs::remove_file(directory.join("db")).unwrap());
    assert_eq!(fixture.names(), ["committed base", "active container"]);
}

#[test]
fn of_an_older_database_and_later_copies_the_later_state_of_each_row_counts() {
    let fixture = image_and_container();
    let mut yesterday = Vec::new();
    let fixture = fixture.reopen_after(|directory| yesterday = fs::read(directory.join("db")).unwrap());
    fixture.commit("container", "image");
    fixture.create(Kind::Active, "container", "image");
    let labels = Labels::from([("a".into(), "1".into())]);
    let updating = Updating { name: "base".into(), labels: labels.clone(), paths: Vec::new() };
    fixture.store.update(updating).unwrap();
    let today = fixture.store.chain("container").unwrap();
    let fixture = fixture.reopen_after(|directory| fs::write(directory.join("db"), &yesterday).unwrap());
    assert_eq!(fixture.store.chain("container").unwrap(), today);
    assert_eq!(fixture.store.get("base").unwrap().labels, labels);
    assert_eq!(fixture.names(), ["committed base", "active container", "committed image"]);
    let fixture = fixture.reopen_after(|directory| fs::remove_dir_all(directory.join("rows")).unwrap());
    assert_eq!(fixture.store.chain("container").unwrap(), today, "the database was not brought up to date");
}

#[test]
fn a_list_by_parent_follows_every_change() {
    let fixture = Fixture::new();
    let below = |filters: &[&str]| -> Vec<_> {
        fixture.store.list(&Filters::parse(filters).unwrap()).iter().map(|row| row.name.clone()).collect()
    };
    fixture.create(Kind::Active, "a", "");
    fixture.commit("a", "base");
    fixture.create(Kind::Active, "b", "");
    fixture.create(Kind::View, "view", "base");
    assert_eq!(below(&["parent==\"\""]), ["b", "base"]);
    fixture.commit_on("b", "top", "base");
    assert_eq!(below(&["parent==base"]), ["top", "view"]);
    let labels = Labels::from([("key".to_owned(), "value".to_owned())]);
    fixture.store.update(Updating { name: "top".into(), labels, paths: Vec::new() }).unwrap();
    assert_eq!(below(&["labels.key==value,parent==base"]), ["top"]);
    fixture.store.remove("view").unwrap();
    assert_eq!(below(&["parent==base", "name==base"]), ["base", "top"]);
    assert_eq!(below(&["parent!=base"]), ["base"]);
}
