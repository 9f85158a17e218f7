//! Inode and device numbers in a container.

use std::collections::{BTreeMap, HashSet};
use std::os::unix::fs::{DirEntryExt, PermissionsExt};
use std::path::PathBuf;

use super::*;

const LINKED_FILES: usize = 50;

type Shorten = fn(u64) -> u64;
/// The types in which programs keep an inode number. Node.js has `f64`, and git and cpio have `u32`.
const NUMBER_TYPES: [(&str, Shorten); 4] = [
    ("u64", |number| number),
    ("f64", |number| (number as f64).to_bits()),
    ("f64 of i64", |number| (number as i64 as f64).to_bits()),
    ("u32", |number| (number as u32).into()),
];

/// Files that are hard links into a package cache. Each such layer has the same shape, and so the same numbers in its bootstrap.
fn packages(name: &str) -> BuiltLayer {
    let mut entries = vec![directory("app/", 0o755, 0), directory("cache/", 0o755, 0)];
    for number in 0..LINKED_FILES {
        let path: &str = format!("app/{name}{number}").leak();
        entries.push(file(path, path.into()));
        entries.push(hard_link(format!("cache/{name}{number}").leak(), path));
    }
    entries.push(file(format!("{name}/deep/er/single").leak(), name.into()));
    build(&entries)
}

fn with_loader(whiteout: &[Entry]) -> Vec<BuiltLayer> {
    let loader = build(&[symlink("usr/lib/ld-linux.so.2", "../lib32/ld-linux.so.2")]);
    vec![packages("a"), loader, packages("b"), build(whiteout)]
}

/// Every path below the root, with its metadata and the number that its directory lists.
fn walk(root: &Path) -> BTreeMap<PathBuf, (fs::Metadata, u64)> {
    let (mut found, mut open) = (BTreeMap::new(), vec![root.to_owned()]);
    while let Some(directory) = open.pop() {
        for entry in fs::read_dir(directory).unwrap().map(Result::unwrap) {
            let metadata = fs::symlink_metadata(entry.path()).unwrap();
            open.extend(metadata.is_dir().then(|| entry.path()));
            found.insert(entry.path().strip_prefix(root).unwrap().to_owned(), (metadata, entry.ino()));
        }
    }
    found
}

fn numbers(root: &Path) -> BTreeMap<PathBuf, u64> {
    walk(root).into_iter().map(|(path, (metadata, _))| (path, metadata.ino())).collect()
}

/// Checks that a copier that knows files by `key` of their number finds exactly the image's hard links.
fn assert_links(root: &Path, key: fn(u64) -> u64, what: &str) {
    let mut contents = BTreeMap::new();
    for (path, (metadata, _)) in walk(root).iter().filter(|(_, (it, _))| it.is_file() && it.nlink() > 1) {
        let content = fs::read(root.join(path)).unwrap();
        assert_eq!(
            *contents.entry(key(metadata.ino())).or_insert(content.clone()),
            content,
            "{what}: {path:?}"
        );
    }
    assert_eq!(contents.len(), 2 * LINKED_FILES, "{what}");
}

fn assert_like_overlayfs(root: &Path, what: &str) {
    let (device, found) = (fs::metadata(root).unwrap().dev(), walk(root));
    for (path, (metadata, listed)) in &found {
        assert_eq!((metadata.dev(), metadata.ino()), (device, *listed), "{what}: {path:?}");
    }
    for (name, key) in NUMBER_TYPES {
        let distinct: HashSet<_> = found.values().map(|(metadata, _)| key(metadata.ino())).collect();
        assert_eq!(distinct.len(), found.len() - 2 * LINKED_FILES, "{what}, as {name}");
        assert_links(root, key, &format!("{what}, as {name}"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn files_have_distinct_numbers_on_one_device() {
    for driver in DRIVERS {
        let setting = Setting::with(vec![packages("a"), packages("b")], driver, &[]).await;
        let root = setting.run("c1").await;
        let view = setting.containerd.view("v1", &setting.chain_ids[1].to_string()).await.unwrap();
        for root in [root, setting.node.mount("v1", &view)] {
            blocking(move || assert_like_overlayfs(&root, driver)).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn buildkit_gets_known_options_and_stable_paths() {
    const STEP: &str = "k3v8ojd0yq6m1x7c2rfe9wz4t";
    for driver in DRIVERS {
        let setting = Setting::with(vec![packages("a"), packages("b")], driver, &["trace.window=0s"]).await;
        let (step, top) = (setting.run(STEP).await, setting.chain_ids[1].to_string());
        let key = format!("{top}-view");
        let view = setting.containerd.view(&key, &top).await.unwrap();
        for option in view[0].options.iter().chain(&setting.containerd.mounts(STEP).await.unwrap()[0].options)
        {
            let known = ["lowerdir=", "upperdir=", "workdir=", "index=off"];
            assert!(known.iter().any(|name| option.starts_with(name)), "{option}");
        }
        for root in [step, setting.node.mount("view", &view)] {
            blocking(move || assert_like_overlayfs(&root, driver)).await;
        }
        setting.peer.fill();
        assert_eq!(setting.containerd.mounts(&key).await.unwrap(), view);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn thousands_of_files_stay_distinct_when_shortened() {
    let layer = |name| {
        build(&Vec::from_iter((0..2500).map(|number| file(format!("a/{name}{number}").leak(), Vec::new()))))
    };
    for driver in DRIVERS {
        let setting = Setting::with(vec![layer("x"), layer("y")], driver, &[]).await;
        let root = setting.run("c1").await.join("a");
        let numbers = blocking(move || numbers(&root)).await;
        let of_one_layer = numbers.values().take(2500).map(|number| *number as u16);
        assert_eq!(
            HashSet::<_>::from_iter(of_one_layer).len(),
            2500,
            "{driver}, as in cpio's default format"
        );
        if driver == "fuse" {
            let short: HashSet<_> = numbers.values().map(|number| *number as u16).collect();
            assert_eq!(short.len(), 5000, "cpio would mix up files of the two layers");
            assert!(
                numbers.values().all(|number| i64::try_from(*number).is_ok()),
                "a signed integer overflows"
            );
        }
        for (name, key) in NUMBER_TYPES {
            assert_eq!(
                HashSet::<_>::from_iter(numbers.values().copied().map(key)).len(),
                5000,
                "{driver}, as {name}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn changed_file_has_another_stat_in_the_next_release() {
    for driver in DRIVERS {
        let mut seen = Vec::new();
        for content in ["1.0.1", "1.0.2"] {
            let setting = Setting::with(vec![build(&[file("version", content.into())])], driver, &[]).await;
            seen.push(tokio::fs::metadata(setting.run("c1").await.join("version")).await.unwrap());
        }
        for (name, key) in NUMBER_TYPES {
            assert_ne!(key(seen[0].ino()), key(seen[1].ino()), "{driver}, as {name}");
        }
        // EROFS stores only one time.
        let [old, new] = [0, 1].map(|release| (seen[release].ctime(), seen[release].ctime_nsec()));
        assert!(driver == "erofs" || old != new, "the same ctime");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn numbers_survive_copy_up_links_and_new_mounts() {
    for driver in DRIVERS {
        let mut setting = Setting::with(vec![packages("a"), packages("b")], driver, &[]).await;
        let root = setting.run("c1").await;
        let expected = blocking(move || {
            let mut expected = numbers(&root);
            fs::set_permissions(root.join("a/deep/er/single"), fs::Permissions::from_mode(0o600)).unwrap();
            fs::hard_link(root.join("b/deep/er/single"), root.join("link")).unwrap();
            expected.insert("link".into(), expected[Path::new("b/deep/er/single")]);
            assert_eq!(numbers(&root), expected, "{driver}");
            crate::node::unmount(&root);
            expected
        })
        .await;

        // The FUSE connection ends with both daemons, so the kernel forgets every inode. The layers are complete afterwards.
        setting.kill_snapshotter();
        setting.peer_process.take().unwrap().stop().await;
        setting.peer.fill();
        setting.peer.has_trace.store(true, std::sync::atomic::Ordering::Relaxed);
        setting.peer_process = Some(setting.peer.start(&setting.node.peer_socket()));
        setting.start_snapshotter().await;
        let root = setting.node.mount("c1", &setting.containerd.mounts("c1").await.unwrap());
        blocking(move || {
            // Before a listing brings the original into the kernel's cache.
            assert_eq!(
                fs::metadata(root.join("link")).unwrap().ino(),
                expected[Path::new("link")],
                "{driver}"
            );
            assert_eq!(numbers(&root), expected, "{driver}");
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_copy_of_a_32_bit_image_keeps_an_opaque_root() {
    let top = [".wh..wh..opq", "usr/lib/ld-linux.so.2"].map(|path| file(path, Vec::new()));
    let setting = Setting::with(with_loader(&top), "fuse", &[]).await;
    let root = setting.run("c1").await;
    let names =
        |path: &str| Vec::from_iter(fs::read_dir(root.join(path)).unwrap().map(|it| it.unwrap().file_name()));
    assert_eq!([names(""), names("usr"), names("usr/lib")], [["usr"], ["lib"], ["ld-linux.so.2"]]);
}

#[tokio::test(flavor = "multi_thread")]
async fn images_with_32_bit_programs_get_small_distinct_numbers() {
    for driver in DRIVERS {
        let removed = [file("usr/lib/.wh.ld-linux.so.2", Vec::new())];
        for (image, is_32_bit) in [(with_loader(&[]), true), (with_loader(&removed), false)] {
            let setting = Setting::with(image, driver, &[]).await;
            let root = setting.run("c1").await;
            blocking(move || {
                if !is_32_bit {
                    return assert_like_overlayfs(&root, driver);
                }
                let device = fs::metadata(&root).unwrap().dev();
                for (path, (metadata, listed)) in walk(&root) {
                    assert!(metadata.ino().max(listed) <= u32::MAX.into(), "{driver}: {path:?}");
                    assert_eq!(
                        metadata.dev(),
                        device,
                        "{driver}: a backup of one file system skips {path:?}"
                    );
                }
                assert_links(&root, |number| number, driver);
            })
            .await;
        }
    }
}
