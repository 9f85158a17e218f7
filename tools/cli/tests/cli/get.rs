//! `d7y get` beside a peer, and without one.

mod hugging_face;
mod outputs;
mod slow_disk;
mod without_peer;

use std::io::{BufRead, BufReader, Read};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::UnixListener;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use d7y_origin::testing::{Access, Ending, FakeRegistry, Turn};
use d7y_types::LayerRef;

use crate::daemons::{peer_config, tasks};
use crate::program::{Ended, command, d7y};

struct Place {
    directory: tempfile::TempDir,
    runtime: tokio::runtime::Runtime,
    origin: FakeRegistry,
}

impl Place {
    fn new() -> Self {
        Self::with(Access::Open)
    }

    fn with(access: Access) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let origin = runtime.block_on(FakeRegistry::start_with(access, Ending::Orderly));
        let this = Self { directory, runtime, origin };
        let config = format!("local:\n  socket: {}\n", this.path("peer.sock").display());
        std::fs::write(this.path("peer.yaml"), config).unwrap();
        this
    }

    fn start_peer(&self) {
        let config = peer_config("node", self.directory.path());
        self.runtime.block_on(d7y_peer::start(config, tasks())).unwrap();
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn get(&self, file: &LayerRef, more: &[&str]) -> Ended {
        let url = format!("http://{}/v2/{}/blobs/{}?name=a", file.registry, file.repository, file.digest);
        let peer = self.path("peer.yaml").display().to_string();
        d7y(["get", &url, "--peer", &peer].into_iter().chain(more.iter().copied()))
    }

    /// Names of what is in the directory for outputs.
    fn outputs(&self) -> Vec<String> {
        let entries = std::fs::read_dir(self.path("out")).unwrap();
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
    }
}

#[test]
fn a_file_is_put_where_it_belongs_with_and_without_a_peer() {
    let place = Place::new();
    let content: Vec<u8> = (0..300_001_u32).map(|n| (n * 7 / 3) as u8).collect();
    let file = place.origin.add_blob("files", content.clone());
    std::fs::create_dir(place.path("out")).unwrap();
    let out = place.path("out").join("a.bin");
    let [out_text, directory] = [&out, &place.path("out")].map(|path| path.display().to_string());
    for is_there in [false, true] {
        if is_there {
            place.start_peer();
        }
        std::fs::write(&out, "an older one").unwrap();
        let ended = place.get(&file, &["-o", &out_text]);
        assert_eq!((ended.code, ended.stdout.as_str()), (Some(0), ""), "{}", ended.stderr);
        assert_eq!(ended.stderr.contains("no peer is running"), !is_there, "{}", ended.stderr);
        assert!(std::fs::read(&out).unwrap() == content);
        assert_eq!(std::fs::metadata(&out).unwrap().permissions().mode() & 0o600, 0o600);
        place.get(&file, &["-o", &directory]).check(0, &[]);
        let mut names = place.outputs();
        names.sort();
        assert_eq!(names, ["a.bin", &file.digest.to_string()], "under its own name, and nothing beside it");
    }
    let other = format!("sha256:{}", "7".repeat(64));
    place.get(&file, &["--digest", &other, "-o", &out_text]).fails(1, "expected sha256:7777");
    assert!(std::fs::read(&out).unwrap() == content, "what was there stays");
}

/// With and without a peer. Root's `/dev/null` became a file.
#[test]
fn pipes_and_links_stay_what_they_are() {
    let place = Place::new();
    let content: Vec<u8> = (0..300_001_u32).map(|n| (n * 7 / 3) as u8).collect();
    let file = place.origin.add_blob("files", content.clone());
    let [pipe, link, private] = ["pipe", "link", "private"].map(|name| place.path(name));
    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    std::fs::write(&private, "an older one").unwrap();
    std::fs::set_permissions(&private, PermissionsExt::from_mode(0o600)).unwrap();
    std::os::unix::fs::symlink("private", &link).unwrap();
    for is_there in [false, true] {
        if is_there {
            place.start_peer();
        }
        let reader = std::thread::spawn({
            let pipe = pipe.clone();
            move || std::fs::read(pipe).unwrap()
        });
        place.get(&file, &["-o", &pipe.display().to_string()]).check(0, &[]);
        assert!(reader.join().unwrap() == content);
        assert!(std::fs::metadata(&pipe).unwrap().file_type().is_fifo());
        place.get(&file, &["-o", &link.display().to_string()]).check(0, &[]);
        assert!(std::fs::read_link(&link).is_ok() && std::fs::read(&private).unwrap() == content);
        assert_eq!(std::fs::metadata(&private).unwrap().permissions().mode() & 0o777, 0o600);
    }
    std::fs::remove_file(&private).unwrap();
    place.get(&file, &["-o", &link.display().to_string()]).check(0, &[]);
    assert!(std::fs::read_link(&link).is_ok() && std::fs::read(&private).unwrap() == content);
    std::fs::remove_file(&private).unwrap();
    std::os::unix::fs::symlink("link", &private).unwrap();
    place.get(&file, &["-o", &link.display().to_string()]).fails(1, "levels of symbolic links");
}

/// As with `docker run -v FILE`, and also `--read-only`.
#[test]
fn a_mounted_file_is_overwritten() {
    if !Command::new("unshare").args(["-rm", "true"]).status().is_ok_and(|status| status.success()) {
        return d7y_skip::test("unshare -rm");
    }
    let place = Place::new();
    let file = place.origin.add_blob("files", "text");
    let url = format!("http://{}/v2/{}/blobs/{}", file.registry, file.repository, file.digest);
    let script = r#"set -e; mkdir out; mount -t tmpfs none out; touch real out/a; mount --bind real out/a
        for mode in rw ro; do
            mount -o remount,bind,$mode out
            for check in "" --checksum=crc32:999008199; do
                echo an older one > real; "$0" get --peer peer.yaml "$1" -o out/a $check; cat real; ls -A out
            done
        done"#;
    let mut shell = Command::new("unshare");
    shell.args(["-rm", "sh", "-c", script, env!("CARGO_BIN_EXE_d7y"), &url]).current_dir(&place.directory);
    let ended = shell.output().unwrap();
    assert_eq!(String::from_utf8_lossy(&ended.stdout), "texta\n".repeat(4), "{ended:?}");
}

#[test]
fn who_is_ended_leaves_nothing_behind_and_tells_no_secret() {
    let place = Place::new();
    let file = place.origin.add_blob("files", vec![7; 300_000]);
    std::fs::create_dir(place.path("out")).unwrap();
    place.origin.always(Turn::Stall(1000));
    let (out, peer) = (place.path("out").join("a"), place.path("peer.yaml"));
    let blob = format!("{}/v2/{}/blobs/{}", file.registry, file.repository, file.digest);
    let url = format!("http://me:s3cret@{blob}?signature=abc");
    let get = || command(["get", &url, "--peer", peer.to_str().unwrap(), "-o", out.to_str().unwrap()]);
    // `nohup` makes the command ignore SIGHUP, so only the second signal ends it.
    for (hangup, signals, code) in [
        ("--default-signal=HUP", &["-TERM"][..], Some(128 + 15)),
        ("--default-signal=HUP", &["-HUP"], Some(128 + 1)),
        ("--ignore-signal=HUP", &["-HUP", "-TERM"], Some(128 + 15)),
        ("--default-signal=HUP", &["-KILL"], None),
    ] {
        let mut getting = Command::new("env");
        getting.arg(hangup).arg(get().get_program()).args(get().get_args());
        let mut getting = getting.stderr(Stdio::piped()).spawn().unwrap();
        // The message also shows that the command has begun its file and handles signals.
        let mut said = BufReader::new(getting.stderr.take().unwrap()).lines();
        assert!(said.any(|line| line.unwrap().starts_with("d7y: a: no progress for ")));
        for signal in signals {
            assert!(
                Command::new("kill").arg(signal).arg(getting.id().to_string()).status().unwrap().success()
            );
        }
        assert_eq!(getting.wait().unwrap().code(), code, "{signals:?}");
        assert_eq!(place.outputs(), [""; 0], "{signals:?}");
    }
    let ended = get().args(["--timeout", "1s"]).output().unwrap();
    let said = String::from_utf8(ended.stderr).unwrap();
    assert_eq!(ended.status.code(), Some(3), "{said}");
    assert!(said.contains("timed out after 1s") && !said.contains("keeps the downloaded part"), "{said}");
    assert!(!said.contains("s3cret") && !said.contains("signature"), "{said}");
    assert_eq!(place.outputs(), [""; 0]);
    let wrong = place.get(&file, &["-H", "Bearer s3cret"]);
    assert!(wrong.code == Some(2) && !wrong.stderr.contains("s3cret"), "{wrong:?}");
}

#[test]
fn what_cannot_be_had_is_said_with_what_to_do() {
    let place = Place::new();
    let text = place.origin.add_blob("files", "text");
    place.get(&text, &["--disable-back-to-source", "-o", "-"]).fails(1, "no peer answers");
    place.start_peer();
    assert_eq!(place.get(&text, &["-o", "-"]).stdout, "text");
    let gone = LayerRef { repository: "gone".into(), ..text.clone() };
    place.get(&gone, &["-o", "-"]).fails(1, "no such file (404");
    place.origin.always(Turn::StallHead);
    place.get(&text, &["--no-cache", "--timeout", "1s", "-o", "-"]).check(3, &[]);
    d7y(["get", "gopher://h/a"]).fails(1, "http://");
}

/// The login that the URL has, or a header in a file.
#[test]
fn a_private_directory_comes_with_the_login_that_opened_it() {
    let place = Place::with(Access::Basic("me", "secret"));
    place.origin.add_page("/pub/", r#"<a href="a">a</a>"#);
    place.origin.add_page("/pub/a", "first");
    let [peer, out, header] =
        ["peer.yaml", "out", "header"].map(|name| place.path(name).display().to_string());
    std::fs::write(&header, "Authorization: Basic bWU6c2VjcmV0\n").unwrap();
    let host = place.origin.host();
    let get = |url: &str, more: &[&str]| {
        d7y(["get", "-r", url, "--peer", &peer, "-o", &out].iter().chain(more)).check(0, &[]);
        assert_eq!(std::fs::read_to_string(place.path("out/a")).unwrap(), "first");
        std::fs::remove_dir_all(&out).unwrap();
    };
    for is_there in [false, true] {
        if is_there {
            place.start_peer();
        }
        get(&format!("http://me:secret@{host}/pub/"), &[]);
        get(&format!("http://{host}/pub/"), &["-H", &format!("@{header}")]);
    }
}

/// With a peer and without one, which is said once.
#[test]
fn a_directory_comes_with_all_that_the_origin_lists_below_it() {
    let place = Place::new();
    let pages = [
        (
            "/pub/",
            r#"<a href="../">../</a> <a href="a%20b">a b</a> <a href="sub/">sub/</a> <a href="gone">gone</a>"#,
        ),
        ("/pub/a%20b", "first"),
        ("/pub/sub/", r#"<a href="/pub/">Parent Directory</a> <a href="c">c</a>"#),
        ("/pub/sub/c", "second"),
    ];
    pages.iter().for_each(|(path, page)| place.origin.add_page(path, *page));
    let url = format!("http://{}/pub", place.origin.host());
    let peer = place.path("peer.yaml").display().to_string();
    for (is_there, out) in [(false, "out"), (true, "again")] {
        if is_there {
            place.start_peer();
        }
        let directory = place.path(out);
        let ended = d7y(["get", "-r", &url, "--peer", &peer, "-o", &directory.display().to_string()]);
        ended.fails(1, "failed to download 1 of 3 files");
        let warnings = ended.stderr.matches("no peer is running").count();
        assert_eq!(warnings, usize::from(!is_there), "{ended:?}");
        let read = |path: &str| std::fs::read_to_string(directory.join(path)).unwrap();
        assert_eq!((read("a b"), read("sub/c")), ("first".into(), "second".into()));
        if is_there {
            assert!(ended.stderr.contains("sub/c: 6 B in "), "{}", ended.stderr);
        }
    }
}

#[test]
fn killed_peer_is_reported_and_awaited_before_the_direct_download() {
    for (restarts, wait, next) in [
        (true, "180s", "out: 4 B in "),
        (false, "10s", "d7y: the peer did not restart within 10s; downloading directly from the origin"),
    ] {
        let place = Place::new();
        let file = place.origin.add_blob("files", "text");
        let listener = UnixListener::bind(place.path("peer.sock")).unwrap();
        // Like a killed peer, it leaves a request unanswered and its socket file behind.
        let dying = std::thread::spawn(move || {
            listener.incoming().any(|stream| stream.unwrap().read_exact(&mut [0]).is_ok())
        });
        let url = format!("http://{}/v2/{}/blobs/{}", file.registry, file.repository, file.digest);
        let mut get = Command::new(env!("CARGO_BIN_EXE_d7y"));
        get.current_dir(place.directory.path()).args(["get", &url, "--peer", "peer.yaml", "-o", "out"]);
        get.args(["--timeout", "60s"]).args(restarts.then_some("--disable-back-to-source"));
        let mut getting = get.stderr(Stdio::piped()).spawn().unwrap();
        let said = BufReader::new(getting.stderr.take().unwrap()).lines().map(Result::unwrap);
        let mut said = said.filter(|line| !line.contains("no progress for"));
        let lost = format!("d7y: lost the connection to the peer; waiting up to {wait} for it to restart");
        assert_eq!(said.next(), Some(lost));
        dying.join().unwrap();
        if restarts {
            place.start_peer();
        }
        let said: Vec<_> = said.collect();
        assert!(getting.wait().unwrap().success() && said[0].starts_with(next), "{said:?}");
        assert_eq!(std::fs::read_to_string(place.path("out")).unwrap(), "text");
    }
}
