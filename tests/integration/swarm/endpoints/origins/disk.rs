use std::os::unix::fs::{FileExt, symlink};
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use d7y_origin::{FileAccess, Origin, OriginConfig, RangeUse};
use d7y_peer::Role;
use d7y_types::{ByteRange, FileRef, FileVersion};
use futures_util::StreamExt;
use futures_util::future::join_all;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use serde_json::json;
use tokio::io::AsyncReadExt;

use super::{
    LARGE, assert_fails, assert_shared, find, get, origin, read, read_by, refusal, site, tell, without_peer,
};
use crate::endpoints::site::{Server, Site, server};
use crate::files::content;

fn url(site: &Site, path: &str) -> String {
    format!("file://{}", site.path(path).display())
}

fn rooted(site: &Site) -> Origin {
    origin(|config| config.file_roots = vec![site.path("www")])
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mounted_directory_is_read_once_and_nothing_beside_it() {
    let site = site().await;
    let peers = site.swarm(|config| config.origin.file_roots = vec![site.path("www")]).await;
    ["one", "two"].iter().for_each(|node| tell(&site, node, &json!({"fileRoots": [site.path("www")]})));
    assert_shared(&site, &peers, &url(&site, "www/m")).await;
    let script = "mkdir www/odd www2; echo hush > www2/secret; cd www/odd; mkfifo fifo
        ln -s ../m/.hidden inside; ln -s ../../www2/secret up; ln -s ../../www2 above; ln -s $PWD/../../www2/secret absolute
        ln -s circle circle; cd ../..; d7y get --peer one.yaml file://$PWD/www/odd/ 2> said; ls odd; grep -c 'd7y: skipping' said";
    assert_eq!(site.sh(None, script).await, "inside\n5");
    for (path, words) in [
        ("www2/secret", "origin.fileRoots"),
        ("www/../www2/secret", "origin.fileRoots"),
        ("www/%2e%2e/www2/secret", "origin.fileRoots"),
        ("www2/", "origin.fileRoots"),
        ("www/odd/up", "leads out"),
        ("www/odd/above/secret", "leads out"),
        ("www/odd/above/", "leads out"),
        ("www/odd/absolute", "leads out"),
        ("www/odd/circle", "forms a loop"),
        ("www/odd/fifo", "not a regular file"),
        ("www/odd", "use -r to download a directory"),
        ("www/none", "No such file"),
    ] {
        let said = refusal(&site, &url(&site, path)).await;
        assert!(said.contains(words), "{path}: {said}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_reads_for_itself_what_its_seed_does_not_see() {
    let site = site().await;
    let only_nodes = |config: &mut d7y_peer::Config| config.origin.file_roots = vec![site.path("www")];
    let seed = site.peer("seed", &[], |config| config.role = Role::Seed).await;
    let (one, two) = (site.peer("one", &[&seed], only_nodes).await, site.peer("two", &[&seed], |_| {}).await);
    let script = "get() { d7y get --disable-back-to-source file://$PWD/www/m/large --peer $1.yaml; }
        get one; cmp large www/m/large; ! get two 2>&1";
    assert!(site.sh(None, script).await.contains("origin.fileRoots"));
    assert_eq!(read_by(&[seed, one, two]).await, [0, LARGE, 0]);
}

/// The copy stands for the same path on another host.
#[tokio::test(flavor = "multi_thread")]
async fn another_peer_gets_the_very_file_that_it_has_seen_and_learns_of_no_other() {
    let site = site().await;
    let origin = rooted(&site);
    site.sh(None, "cp -a www/m/large www/m/copy").await;
    let (seen, stranger) =
        (find(&origin, &url(&site, "www/m/large")).await.unwrap(), FileAccess::of_stranger());
    assert!(read(&origin, &seen, &stranger).await.unwrap() == content(LARGE));
    let at = |path| FileRef { url: url(&site, path), ..seen.clone() };
    let guessed =
        |bytes| FileRef { version: FileVersion { bytes, ..FileVersion::default() }, ..seen.clone() };
    for file in [at("www/m/copy"), at("www/m/none"), at("www/m"), guessed(None), guessed(seen.version.bytes)]
    {
        assert_fails(read(&origin, &file, &stranger).await, "sees another version");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_is_written_while_it_is_read_gives_none_of_its_new_bytes() {
    let site = site().await;
    let (origin, access) = (rooted(&site), FileAccess::default());
    let file = find(&origin, &url(&site, "www/m/large")).await.unwrap();
    let part = origin.read_file_range(&file, &access, ByteRange::new(7, 300_000));
    assert!(part.await.unwrap() == content(LARGE)[7..300_007]);
    let mut stream = origin.download_file(&file, &access, 0, RangeUse::default()).unwrap();
    let mut given = stream.next().await.unwrap().unwrap().to_vec();
    let writing = std::fs::File::options().write(true).open(site.path("www/m/large")).unwrap();
    writing.write_all_at(b"new", 2_000_000).unwrap();
    let ended = loop {
        match stream.next().await.unwrap() {
            Ok(bytes) => given.extend_from_slice(&bytes),
            failed => break failed,
        }
    };
    assert_fails(ended, "has changed; request it again");
    assert!(content(LARGE).starts_with(&given));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_that_is_swapped_for_a_link_leads_nowhere_else() {
    let site = site().await;
    site.serve("swapped/file", "open".into());
    site.serve("../outside/file", "hush".into());
    let (swapped, link, ends) = (site.path("www/swapped"), site.path("www/link"), AtomicBool::new(false));
    symlink("../outside", &link).unwrap();
    let (origin, url, runtime) =
        (rooted(&site), url(&site, "www/swapped/file"), tokio::runtime::Handle::current());
    let reading = || {
        let (mut given, mut refused) = (Vec::new(), 0);
        while given.len() < 50 || refused < 50 {
            match runtime.block_on(get(&origin, &url)) {
                Ok(bytes) => given.push(bytes),
                Err(_) => refused += 1,
            }
        }
        ends.store(true, Ordering::Relaxed);
        given
    };
    let given = std::thread::scope(|threads| {
        let reader = threads.spawn(reading);
        while !ends.load(Ordering::Relaxed) && !reader.is_finished() {
            renameat_with(CWD, &swapped, CWD, &link, RenameFlags::EXCHANGE).unwrap();
            std::thread::yield_now();
        }
        reader.join().unwrap()
    });
    assert!(given.iter().all(|bytes| bytes == b"open"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_in_the_place_of_a_root_or_above_it_is_not_followed() {
    let site = site().await;
    let origin =
        origin(|config| config.file_roots = ["www", "www/a", "www/b/sub"].map(|root| site.path(root)).into());
    site.sh(
        None,
        "mkdir -p outside/sub; echo hush > outside/sub/f; ln -s ../outside www/a; ln -s ../outside www/b",
    )
    .await;
    for path in ["www/a/sub/f", "www/b/sub/f"] {
        assert_fails(get(&origin, &url(&site, path)).await, "realpath");
    }
    assert_fails(origin.list_directory(&url(&site, "www/a"), &FileAccess::default()).await, "realpath");
}

/// Another image that is built so has the same inode and times for other bytes.
#[tokio::test(flavor = "multi_thread")]
async fn a_file_in_a_mounted_image_is_refused() {
    let is_root = nix::unistd::geteuid().is_root() && std::env::var_os("D7Y_TEST_UNPRIVILEGED").is_none();
    if !is_root {
        return d7y_skip::test("root");
    }
    let site = site().await;
    without_peer(&site, &json!({"fileRoots": [site.path("www")]}));
    let script = "mkfs.erofs --quiet -T0 image www/m; get='d7y get --peer alone.yaml -o got'; $get file://$PWD/www/m/large
        unshare --mount sh -c \"mount -o loop,ro image www/m && ! $get file://$PWD/www/m/large 2>&1\"";
    let said = site.sh(None, script).await;
    assert!(said.contains("is in a mounted image"), "{said}");
}

/// `open` waits for the holder of a lease as it does for a server that is gone.
#[tokio::test(flavor = "multi_thread")]
async fn a_root_that_hangs_takes_its_own_threads_and_no_others() {
    let site = site().await;
    site.serve("hung/file", "late".into());
    let hold =
        "import fcntl, signal; signal.signal(signal.SIGIO, signal.SIG_IGN); file = open('www/hung/file')
fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_WRLCK); print(flush=True); signal.pause()";
    let mut holder = server("/usr/bin/python3");
    let mut holder =
        Server(holder.args(["-c", hold]).current_dir(site.path("")).stdout(Stdio::piped()).spawn().unwrap());
    holder.0.stdout.take().unwrap().read_u8().await.unwrap();
    let origin = origin(|config| {
        config.file_roots = vec![site.path("www/hung"), site.path("www/m")];
        (config.timeouts.idle, config.timeouts.no_progress) =
            (Some(Duration::from_secs(3).into()), Duration::from_secs(4).into());
    });
    let hung = url(&site, "www/hung/file");
    for ended in join_all((0..200).map(|_| find(&origin, &hung))).await {
        assert_fails(ended, "timed out while d7y waited");
    }
    let threads = std::fs::read_dir("/proc/self/task").unwrap().flatten();
    let names = threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("comm")).ok());
    let threads = names.filter(|name| name.trim() == "file origin").count();
    assert!((64..128).contains(&threads), "{threads}");
    assert_eq!(get(&origin, &url(&site, "www/m/.hidden")).await.unwrap(), content(2));
    drop(holder);
    assert_eq!(get(&origin, &hung).await.unwrap(), b"late");
}

#[test]
fn a_root_is_an_absolute_path_and_not_all_there_is() {
    for (root, faults) in [("/mnt/not mounted yet/", 0), ("/", 1), ("mnt", 1), ("/mnt/..", 1), ("", 1)] {
        let config = OriginConfig { file_roots: vec![root.into()], ..OriginConfig::default() };
        assert_eq!(config.faults().len(), faults, "{root}");
    }
}
