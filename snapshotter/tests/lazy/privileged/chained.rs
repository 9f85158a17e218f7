//! What a chain of layers shows, beside what the image specification says and what containerd's unpacker makes of it.

use std::collections::BTreeMap;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::process::Command;

use super::*;
use crate::image::{tar, xattr};

/// Path and what is there: mode, owner, content.
type Shown = BTreeMap<String, (u32, u32, Vec<u8>)>;

fn gone(path: &'static str) -> Entry {
    file(path, Vec::new())
}

/// Layers applied one by one, as layer.md of the image specification says: first a layer's whiteouts, then its files.
fn applied(layers: &[Vec<Entry>]) -> Shown {
    let mut shown = Shown::new();
    for layer in layers {
        for entry in layer {
            let (parent, name) = entry.path.rsplit_once('/').unwrap_or(("", entry.path));
            let inside = |directory: &str, path: &str| {
                directory.is_empty() || path.strip_prefix(directory).is_some_and(|rest| rest.starts_with('/'))
            };
            match name.strip_prefix(".wh.") {
                Some(".wh..opq") => shown.retain(|path, _| !inside(parent, path)),
                Some(hidden) => {
                    let hidden = if parent.is_empty() { hidden.into() } else { format!("{parent}/{hidden}") };
                    shown.retain(|path, _| *path != hidden && !inside(&hidden, path));
                }
                None => {}
            }
        }
        for Entry { path, kind, mode, uid, content, .. } in layer {
            let path = path.trim_end_matches('/');
            let name = path.rsplit('/').next().unwrap();
            if name.starts_with(".wh.") || path == "." {
                continue;
            }
            let is_directory = *kind == b'5';
            let mode = if is_directory { mode | 0o040_000 } else { mode | 0o100_000 };
            shown.insert(path.into(), (mode, *uid, content.clone()));
        }
    }
    shown
}

/// Every name that a directory lists is looked at, as `ls -la` does.
fn walk(root: &Path) -> Shown {
    let (mut shown, mut open) = (Shown::new(), vec![PathBuf::new()]);
    while let Some(directory) = open.pop() {
        for entry in fs::read_dir(root.join(&directory)).unwrap() {
            let path = directory.join(entry.unwrap().file_name());
            let text = String::from_utf8_lossy(path.as_os_str().as_bytes()).into_owned();
            let metadata = fs::symlink_metadata(root.join(&path));
            let metadata = metadata.unwrap_or_else(|error| panic!("{text} is listed: {error}"));
            let content = if metadata.is_file() { fs::read(root.join(&path)).unwrap() } else { Vec::new() };
            if metadata.is_dir() {
                open.push(path);
            }
            shown.insert(text, (metadata.mode(), metadata.uid(), content));
        }
    }
    shown
}

/// The tools of people.
fn tools_agree(root: &Path) {
    let copy = tempfile::tempdir().unwrap();
    let run = |program: &str, arguments: &[&str]| {
        let output = Command::new(program).args(arguments).arg(root).output().unwrap();
        assert!(output.status.success(), "{program}: {}", String::from_utf8_lossy(&output.stderr));
    };
    run("ls", &["-laR"]);
    run("du", &["-a"]);
    let target = copy.path().join("copy");
    let copied = Command::new("cp").arg("-a").arg(root).arg(&target).output().unwrap();
    assert!(copied.status.success(), "cp: {}", String::from_utf8_lossy(&copied.stderr));
    assert_eq!(walk(&target), walk(root));
}

async fn check_chain(layers: Vec<Vec<Entry>>, what: &str) {
    for driver in DRIVERS {
        let built = layers.iter().map(|layer| build(layer)).collect();
        let setting = Setting::with(built, driver, &[]).await;
        let top = setting.containerd.pull(&setting.chain_ids).await;
        let container = setting.run_on("c1", &top).await;
        let view = setting.node.mount("v1", &setting.containerd.view("v1", &top).await.unwrap());
        for (root, kind) in [(container, "container"), (view, "view")] {
            let (expected, what) = (applied(&layers), format!("{what}, {driver}, {kind}"));
            blocking(move || {
                assert_eq!(walk(&root), expected, "{what}");
                tools_agree(&root);
            })
            .await;
        }
    }
}

fn below() -> Vec<Entry> {
    vec![
        directory("kept/", 0o755, 0),
        file("kept/a", b"a".to_vec()),
        file("kept/b", b"b".to_vec()),
        directory("d/", 0o711, 3),
        file("d/x", b"x".to_vec()),
        directory("d/sub/", 0o755, 0),
        file("d/sub/y", b"y".to_vec()),
        file("plain", b"plain".to_vec()),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn an_opaque_root_hides_all_that_lies_below() {
    let opaque = vec![gone(".wh..wh..opq"), directory("d/", 0o750, 1), file("d/new", b"new".to_vec())];
    check_chain(vec![below(), opaque.clone()], "on top").await;
    let above = vec![file("above", b"above".to_vec()), gone("d/.wh.new"), gone("d/.wh.x"), gone(".wh.plain")];
    check_chain(vec![below(), opaque, above], "in the middle").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn whiteouts_that_hide_nothing_are_not_there() {
    check_chain(vec![vec![gone(".wh.nothing"), file("f", b"f".to_vec())]], "a chain of one layer").await;
    let opaque = vec![directory("d/", 0o711, 3), gone("d/.wh..wh..opq"), gone("d/.wh.x"), gone("d/.wh.zz")];
    check_chain(vec![below(), opaque], "in an opaque directory").await;
    let fresh = vec![directory("new/", 0o755, 0), gone("new/.wh.x"), gone("kept/.wh.a"), gone("kept/.wh.zz")];
    check_chain(vec![below(), fresh], "in a directory that no lower layer has").await;
    let removed = vec![gone(".wh.d"), gone("kept/.wh.b")];
    let again = vec![directory("d/", 0o700, 9), gone("d/.wh.x"), gone("d/.wh.sub"), gone("kept/.wh.b")];
    let on_top = vec![gone("d/.wh.x"), gone(".wh.plain")];
    check_chain(vec![below(), removed, again, on_top], "removed and added again").await;
    let replaced = vec![gone(".wh.plain")];
    let directory_now =
        vec![directory("plain/", 0o755, 0), gone("plain/.wh.x"), file("plain/y", b"y".to_vec())];
    check_chain(vec![below(), replaced, directory_now], "a directory instead of a file").await;
}

/// Layers that containerd has unpacked lie between lazy ones.
#[tokio::test(flavor = "multi_thread")]
async fn whiteouts_are_weighed_against_unpacked_layers_too() {
    for driver in DRIVERS {
        let above =
            [gone(".wh.from-containerd"), gone("kept/.wh.a"), directory("d/", 0o755, 0), gone("d/.wh.x")];
        let built = vec![build(&below()), build(&[]), build(&above)];
        let setting = Setting::with(built, driver, &[]).await;
        let base = setting.containerd.pull(&setting.chain_ids[..1]).await;
        let mounts = setting.containerd.prepare("extract-1-abcd", &base, &[]).await.unwrap();
        let unpacking = setting.node.mount("unpacking", &mounts);
        fs::write(unpacking.join("from-containerd"), "here").unwrap();
        fs::remove_file(unpacking.join("kept/a")).unwrap();
        fs::remove_dir_all(unpacking.join("d")).unwrap();
        crate::node::unmount(&unpacking);
        let middle = setting.chain_ids[1].to_string();
        setting.containerd.commit("extract-1-abcd", &middle).await.unwrap();
        let lazy = setting.containerd.pull_layer(setting.chain_ids[2], &middle).await.unwrap_err();
        assert_eq!(lazy.code(), Code::AlreadyExists);
        let root = setting.run_on("c1", &setting.chain_ids[2].to_string()).await;
        blocking(move || {
            let names: Vec<_> = walk(&root).into_keys().collect();
            assert_eq!(names, ["d", "kept", "kept/b", "plain"]);
        })
        .await;
    }
}

/// overlayfs finds the origin of a copied-up file by the UUID of its layer.
#[tokio::test(flavor = "multi_thread")]
async fn a_hard_link_made_in_a_container_is_the_same_file() {
    let setting = Setting::new("erofs", &[]).await;
    let root = setting.run("c1").await;
    blocking(move || {
        fs::hard_link(root.join("etc/passwd"), root.join("etc/linked")).unwrap();
        let identity = |name: &str| {
            let found = fs::metadata(root.join(name)).unwrap();
            (found.dev(), found.ino(), found.nlink())
        };
        assert_eq!(identity("etc/linked"), identity("etc/passwd"));
        assert_eq!(identity("etc/linked").2, 2);
    })
    .await;
}

fn root_of(mounted: &Path) -> (u32, u32, u32, bool) {
    let found = fs::metadata(mounted).unwrap();
    let mut value = [0; 16];
    let has_xattr = rustix::fs::lgetxattr(mounted, "user.k", &mut value[..]).is_ok();
    (found.mode(), found.uid(), found.gid(), has_xattr)
}

/// containerd's unpacker ignores what a tar says of the root.
#[tokio::test(flavor = "multi_thread")]
async fn the_root_is_what_containerds_unpacker_makes_of_it() {
    let layers = [
        vec![xattr("user.k", "v"), directory("./", 0o700, 7), file("a", b"a".to_vec())],
        vec![directory("./", 0o1777, 9), file("b", b"b".to_vec())],
    ];
    for driver in DRIVERS {
        let built = layers.iter().map(|layer| build(layer)).collect();
        let setting = Setting::with(built, driver, &[]).await;
        let tars: Vec<_> = layers.iter().map(|layer| tar(layer)).collect();
        let plain = setting.node.mount("plain", &setting.containerd.unpack_plainly(&tars).await);
        let root = setting.run("c1").await;
        let top = setting.chain_ids[1].to_string();
        let view = setting.node.mount("v1", &setting.containerd.view("v1", &top).await.unwrap());
        blocking(move || {
            assert_eq!(walk(&root), walk(&plain));
            assert_eq!(root_of(&root), root_of(&plain), "{driver}");
            assert_eq!(root_of(&view), root_of(&plain), "{driver}");
        })
        .await;
    }
}

/// As docs/reference/limitations.md says.
#[tokio::test(flavor = "multi_thread")]
async fn unbuffered_reads_are_as_the_known_edges_say() {
    use std::os::unix::fs::OpenOptionsExt;
    const O_DIRECT: i32 = rustix::fs::OFlags::DIRECT.bits() as i32;
    for driver in DRIVERS {
        let setting = Setting::new(driver, &[]).await;
        let root = setting.run("c1").await;
        blocking(move || {
            let opened = fs::OpenOptions::new().read(true).custom_flags(O_DIRECT).open(root.join("usr/big"));
            match driver {
                "erofs" => assert_eq!(opened.unwrap_err().raw_os_error(), Some(22)),
                _ => drop(opened.expect("FUSE takes it")),
            }
            assert!(read(&root, "usr/big").unwrap() == noise(1, BIG_BYTES));
        })
        .await;
    }
}
