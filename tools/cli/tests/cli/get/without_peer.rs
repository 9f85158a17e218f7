//! `d7y get` without a peer: resuming, skipping and the last line.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::process::Child;
use std::time::Duration;

use super::*;
use crate::program::run;

const BYTES: usize = 2_000_000;
const KEPT: usize = 1_500_000;
const REST: &str = "bytes=1500000-";
const ALL: &str = "";

fn content(version: u8) -> Vec<u8> {
    let mut content = vec![0; BYTES];
    blake3::Hasher::new().update(&[version]).finalize_xof().fill(&mut content);
    content
}

/// Downloads of one URL to one file, whose name is as long as a name can be.
struct Site {
    place: Place,
    url: String,
    output: PathBuf,
    flags: Vec<String>,
}

impl Site {
    fn new(has_digest: bool) -> Self {
        let place = Place::new();
        fs::create_dir(place.path("out")).unwrap();
        place.origin.add_page("/a", content(1));
        let digest = place.origin.add_blob("files", content(1)).digest;
        Self {
            url: format!("http://{}/a", place.origin.host()),
            output: place.path("out").join("a".repeat(255)),
            flags: has_digest.then(|| format!("--digest={digest}")).into_iter().collect(),
            place,
        }
    }

    fn command(&self) -> Command {
        let mut get = command(["get", &self.url, "--peer", "peer.yaml", "--timeout", "120s", "-o"]);
        get.arg(&self.output).args(&self.flags).current_dir(&self.place.directory);
        get
    }

    fn partial(&self) -> Option<PathBuf> {
        let directory = self.place.outputs().into_iter().find(|name| name.starts_with(".d7y-get-"))?;
        Some(fs::read_dir(self.place.path("out").join(directory)).ok()?.next()?.ok()?.path())
    }

    /// A command that has written `KEPT` bytes. It gets the rest when the second value is dropped.
    fn start(&self) -> (Child, tokio::sync::watch::Sender<()>) {
        let hold = self.place.origin.withhold(KEPT..BYTES);
        let mut child = self.command().spawn().unwrap();
        while self.partial().is_none_or(|path| fs::metadata(path).unwrap().len() < KEPT as u64) {
            assert_eq!(child.try_wait().unwrap(), None, "there is no partial file");
            std::thread::sleep(Duration::from_millis(10));
        }
        (child, hold)
    }

    fn interrupt(&self, name: &str) {
        let (mut child, _hold) = self.start();
        signal(&child, name);
        assert!(!child.wait().unwrap().success() && !self.output.is_file());
        self.place.origin.always(Turn::Serve);
    }

    /// Downloads successfully, and returns the range of each GET.
    fn get(&self) -> Vec<String> {
        let before = self.place.origin.seen().len();
        run(&mut self.command(), "").check(0, &[]);
        let gets = self.place.origin.seen().into_iter().skip(before).filter(|seen| seen.method == "GET");
        gets.map(|seen| seen.range.unwrap_or_default()).filter(|range| range != "bytes=0-0").collect()
    }

    fn has_only(&self, version: u8) -> bool {
        fs::read(&self.output).unwrap() == content(version) && self.place.outputs().len() == 1
    }
}

fn signal(child: &Child, name: &str) {
    assert!(Command::new("kill").arg(name).arg(child.id().to_string()).status().unwrap().success());
}

/// Keeps the modification time.
fn overwrite(path: &PathBuf, bytes: &[u8], at: usize) {
    let file = File::options().write(true).open(path).unwrap();
    let modified = file.metadata().unwrap().modified().unwrap();
    file.write_all_at(bytes, at as u64).unwrap();
    file.set_modified(modified).unwrap();
}

/// Its name, whether the digest is known, the event between two runs, and the second run's version and requests.
type Case = (&'static str, bool, fn(&mut Site), u8, &'static [&'static str]);

#[test]
fn resume_requests_only_the_rest_after_any_signal() {
    for (has_digest, name) in [(false, "-TERM"), (false, "-KILL"), (true, "-KILL")] {
        let mut site = Site::new(has_digest);
        site.url += "?Expires=1&Signature=first";
        site.interrupt(name);
        site.url = site.url.replace("first", "second");
        assert_eq!(site.get(), [REST], "{name}");
        assert!(site.has_only(1), "{name}");
    }
}

#[test]
fn resume_continues_a_blob_of_an_artifact() {
    let mut site = Site::new(false);
    let blob = site.place.origin.add_blob("files", content(1));
    let layer = serde_json::json!({"mediaType": "application/octet-stream", "digest": blob.digest.to_string(),
        "size": BYTES, "annotations": {"org.opencontainers.image.title": "a"}});
    let manifest = serde_json::json!({"schemaVersion": 2, "config": layer, "layers": [layer]});
    site.place.origin.add_manifest("files", "1", manifest.to_string());
    (site.url, site.output) = (format!("oci://{}/files:1", blob.registry), site.place.path("out"));
    site.interrupt("-KILL");
    assert!(site.get().contains(&REST.to_owned()));
    site.output.push("a");
    assert!(site.has_only(1));
}

#[test]
fn resume_never_joins_different_content() {
    let cases: [Case; 11] = [
        ("new version", false, |it| it.place.origin.add_page("/a", content(2)), 2, &[ALL]),
        ("other URL", false, |it| it.url += "?b", 1, &[ALL]),
        ("other headers", false, |it| it.flags.push("-HAccept: b".into()), 1, &[ALL]),
        ("no cache", true, |it| it.flags.push("--no-cache".into()), 1, &[ALL]),
        ("range ignored", false, |it| it.place.origin.then([Turn::IgnoreRange(BYTES)]), 1, &[REST]),
        ("range not satisfiable", false, |it| it.place.origin.then([Turn::status(416)]), 1, &[REST, ALL]),
        ("range refused", false, |it| it.place.origin.then([Turn::status(400)]), 1, &[REST, ALL]),
        ("corrupt", true, |it| overwrite(&it.partial().unwrap(), &[0; 99], 7), 1, &[REST, ALL]),
        ("too long", false, |it| overwrite(&it.partial().unwrap(), &[0], BYTES), 1, &[ALL]),
        ("complete", false, |it| overwrite(&it.partial().unwrap(), &content(1), 0), 1, &[]),
        ("a peer has started", false, |it| it.place.start_peer(), 1, &[ALL]),
    ];
    for (case, has_digest, event, version, requests) in cases {
        let mut site = Site::new(has_digest);
        site.interrupt("-KILL");
        event(&mut site);
        assert_eq!(site.get(), requests, "{case}");
        assert!(site.has_only(version), "{case}");
    }
}

#[test]
fn resume_keeps_the_part_after_an_outage_but_not_after_a_mismatch() {
    let site = Site::new(true);
    site.interrupt("-KILL");
    site.place.origin.always(Turn::status(403));
    run(&mut site.command(), "").fails(1, "403");
    assert_eq!(fs::metadata(site.partial().unwrap()).unwrap().len(), KEPT as u64);
    site.place.origin.always(Turn::Flip(KEPT));
    run(&mut site.command(), "").fails(1, "digest mismatch");
    assert_eq!(site.place.outputs(), [""; 0]);
}

#[test]
fn concurrent_runs_each_write_a_whole_version() {
    for (version, loses_partial) in [(2, false), (1, true)] {
        let site = Site::new(false);
        let (mut first, hold) = site.start();
        signal(&first, "-STOP");
        if loses_partial {
            fs::remove_file(site.partial().unwrap()).unwrap();
        }
        site.place.origin.always(Turn::Serve);
        site.place.origin.add_page("/a", content(version));
        let (second, written) = (run(&mut site.command(), ""), fs::read(&site.output));
        site.place.origin.add_page("/a", content(1));
        drop(hold);
        signal(&first, "-CONT");
        assert!(first.wait().unwrap().success() && site.has_only(1));
        assert!(second.code == Some(0) && written.unwrap() == content(version), "{second:?}");
    }
}

#[test]
fn concurrent_run_waits_and_then_skips_or_resumes() {
    for (is_killed, requests) in [(false, 1), (true, 2)] {
        let site = Site::new(true);
        let (mut first, hold) = site.start();
        let mut second = site.command().stderr(Stdio::piped()).spawn().unwrap();
        let mut said = BufReader::new(second.stderr.take().unwrap()).lines();
        assert!(said.any(|line| line.unwrap().contains("waiting for another command")));
        site.place.origin.always(Turn::Serve);
        if is_killed {
            first.kill().unwrap();
            first.wait().unwrap();
        }
        drop(hold);
        assert!(second.wait().unwrap().success() && first.wait().unwrap().success() != is_killed);
        let seen = site.place.origin.seen();
        let ranges = seen.iter().filter(|it| it.method == "GET").map(|it| it.range.as_deref().unwrap_or(ALL));
        assert_eq!(ranges.filter(|range| *range != "bytes=0-0").collect::<Vec<_>>(), [ALL, REST][..requests]);
        assert!(site.has_only(1));
    }
}

#[test]
fn pipe_gets_bytes_during_the_download_without_a_temporary_file() {
    let mut site = Site::new(false);
    site.output = "-".into();
    let hold = site.place.origin.withhold(KEPT..BYTES);
    let ((mut pipe, end), mut bytes) = (std::io::pipe().unwrap(), vec![0]);
    // Event loops hand such pipes to their children.
    rustix::fs::fcntl_setfl(&end, rustix::fs::OFlags::NONBLOCK).unwrap();
    let mut get = site.command().env("TMPDIR", site.place.path("absent")).stdout(end).spawn().unwrap();
    pipe.read_exact(&mut bytes).unwrap();
    drop(hold);
    pipe.read_to_end(&mut bytes).unwrap();
    assert!(get.wait().unwrap().success() && bytes == content(1));
}

#[test]
fn pipe_gets_nothing_before_the_users_digest_is_verified() {
    let mut site = Site::new(true);
    site.output = "-".into();
    run(site.command().env("TMPDIR", "absent"), "").fails(1, "temporary file in absent");
    site.place.origin.always(Turn::Flip(KEPT));
    let ended = run(&mut site.command(), "");
    assert!(ended.stdout.is_empty() && ended.stderr.contains("digest mismatch"), "{}", ended.stderr);
}

#[test]
fn open_file_is_written_and_not_replaced() {
    let mut site = Site::new(false);
    site.output = "/dev/stdout".into();
    let mut unnamed = tempfile::tempfile().unwrap();
    let named = File::create_new(site.place.path("named")).unwrap();
    assert!(site.command().stdout(named.try_clone().unwrap()).status().unwrap().success());
    assert_eq!(named.metadata().unwrap().len(), BYTES as u64);
    site.output = "/dev/fd/1".into();
    assert!(site.command().stdout(unnamed.try_clone().unwrap()).status().unwrap().success());
    let mut bytes = Vec::new();
    unnamed.read_to_end(&mut bytes).unwrap();
    assert!(bytes == content(1));
}

#[test]
fn skip_applies_only_to_a_file_that_is_right() {
    let cases: [Case; 9] = [
        ("same digest", true, |_| {}, 1, &[]),
        ("changed, with a digest", true, |it| overwrite(&it.output, &[0; 9], KEPT), 1, &[ALL]),
        ("longer", true, |it| overwrite(&it.output, &[0], BYTES), 1, &[ALL]),
        ("no cache", true, |it| it.flags.push("--no-cache".into()), 1, &[ALL]),
        ("same version", false, |_| {}, 1, &[]),
        ("changed", false, |it| overwrite(&it.output, &[0; 9], KEPT), 1, &[ALL]),
        ("new version", false, |it| it.place.origin.add_page("/a", content(2)), 2, &[ALL]),
        ("other URL", false, |it| it.url += "?b", 1, &[ALL]),
        ("other headers", false, |it| it.flags.push("-HAccept: b".into()), 1, &[ALL]),
    ];
    for (case, has_digest, event, version, requests) in cases {
        let mut site = Site::new(has_digest);
        site.get();
        let attribute = rustix::fs::setxattr(&site.output, "user.a", b"a", rustix::fs::XattrFlags::empty());
        event(&mut site);
        assert_eq!(site.get(), if has_digest || attribute.is_ok() { requests } else { &[ALL] }, "{case}");
        assert!(site.has_only(version), "{case}");
        run(site.command().arg("--checksum=crc32:1"), "").fails(1, "checksum mismatch");
        assert!(site.has_only(version), "{case}");
    }
}

#[test]
fn success_ends_with_a_summary_and_prints_no_error() {
    let site = Site::new(true);
    let list = format!("{0} a {1}\n{0} b {1}", site.url, &site.flags[0]["--digest=".len()..]);
    for summary in
        ["Done: 2 files (4.0 MB) in out, after ", "Done: 2 files (4.0 MB) in out, 2 already complete, "]
    {
        let mut get = command(["get", "-i", "-", "--peer", "peer.yaml", "-o", "out"]);
        let said = run(get.current_dir(&site.place.directory), &list).stderr;
        assert!(said.lines().last().unwrap().starts_with(summary) && !said.contains("error"), "{said}");
    }
}
