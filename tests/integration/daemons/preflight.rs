//! `--check-config` predicts the start, and the manager migrates only when the start will succeed.

use std::fs;
use std::path::Path;
use std::process::Command;

use nix::sys::signal::Signal;

use crate::daemon::{Daemon, MANAGER, PEER, SCHEDULER, SNAPSHOTTER};
use crate::obstacles::files;
use crate::running::{Running, check_refusal};

/// Runs the same command with `--check-config`. Returns the exit code and the output.
pub fn run(start: &Command) -> (Option<i32>, String) {
    let mut check = Command::new(start.get_program());
    check.args(start.get_args()).arg("--check-config");
    check.envs(start.get_envs().filter_map(|(name, value)| Some((name, value?))));
    if start.get_args().all(|argument| argument != "--config") {
        check.args(["--config", "/dev/null"]);
    }
    let output = check.output().unwrap();
    (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

/// Like [`check_refusal`], and `--check-config` reports the same code and message beforehand.
pub fn check_predicted_refusal(start: Command, code: i32, parts: &[&str]) {
    let (found, said) = run(&start);
    assert_eq!(found, Some(code), "--check-config, wanted {parts:?}: {said}");
    for part in parts {
        assert!(said.contains(part), "--check-config: {part:?} is not in {said:?}");
    }
    check_refusal(start, code, parts);
}

#[test]
fn check_config_writes_nothing() {
    let without_mounts = Daemon { mounts: false, ..SNAPSHOTTER };
    for daemon in [&PEER, &SCHEDULER, &MANAGER, &without_mounts] {
        let place = tempfile::tempdir().unwrap();
        assert_eq!(run(&daemon.command(place.path(), &[])), (Some(0), "ok\n".to_owned()));
        assert_eq!(fs::read_dir(place.path()).unwrap().count(), 0, "{}", daemon.program);
    }
    for (daemon, signal) in
        [(&PEER, Signal::SIGKILL), (&MANAGER, Signal::SIGKILL), (&MANAGER, Signal::SIGTERM)]
    {
        let place = tempfile::tempdir().unwrap();
        let mut running = Running::start(daemon.command(place.path(), &[]));
        running.signal(signal);
        running.code();
        fs::write(place.path().join("secret"), "77".repeat(32)).unwrap();
        let before = files(place.path());
        let checked = run(&daemon.command(place.path(), &["cluster.secretFile=@/secret"]));
        assert_eq!(checked, (Some(0), "ok\n".to_owned()));
        assert!(files(place.path()) == before, "{} after {signal}", daemon.program);
    }
}

#[test]
fn check_config_reports_every_error() {
    let place = tempfile::tempdir().unwrap();
    fs::write(place.path().join("garbage"), "garbage").unwrap();
    let authority = rcgen::generate_simple_self_signed(["proxy".to_owned()]).unwrap();
    fs::write(place.path().join("ca.pem"), authority.cert.pem()).unwrap();
    let keys = ["cluster.secretFile", "indexTrust.signingKeyFile", "proxy.caKeyFile"];
    let settings = keys.map(|key| format!("{key}=@/garbage"));
    let mut settings: Vec<_> = settings.iter().map(String::as_str).collect();
    settings.extend([
        "proxy.listen=127.0.0.1:0",
        "proxy.decrypt=[registry.example]",
        "proxy.caFile=@/ca.pem",
    ]);
    let (code, said) = run(&PEER.command(place.path(), &settings));
    assert_eq!((code, said.lines().count()), (Some(78), 3), "{said}");
    assert!(keys.iter().all(|key| said.contains(key)), "{said}");
}

#[test]
fn manager_migrates_only_after_all_checks_and_a_copy() {
    let place = tempfile::tempdir().unwrap();
    drop(Running::start(MANAGER.command(place.path(), &[])));
    let directory = place.path().join("manager");
    forget_last_migration(&directory.join("manager.db"));
    fs::write(place.path().join("garbage"), "garbage").unwrap();
    let before = files(&directory);
    let faults: [(&[&str], i32, &str); 4] = [
        (&["grpc.listen=0.0.0.0:0", "cluster.secretFile=@/missing"], 78, "cluster.secretFile"),
        (&["rest.certificate=@/garbage", "rest.key=@/garbage"], 78, "garbage"),
        (&["secrets.keyFile=@/garbage"], 1, "there is no key"),
        (&["metrics.listen=192.0.2.1:1"], 69, "metrics.listen"),
    ];
    for (settings, code, part) in faults {
        check_predicted_refusal(MANAGER.command(place.path(), settings), code, &[part]);
        assert!(files(&directory) == before, "{settings:?} changed the manager's files");
    }
    let running = Running::start(MANAGER.command(place.path(), &[]));
    let copy = running.said.iter().find_map(|line| Some(line.split_once(" copy=")?.1));
    let copy = Path::new(copy.expect("the log names the copy"));
    assert!(copy.starts_with(&directory) && copy.metadata().unwrap().len() > 0);
}

/// Migrations can be repeated, so this makes one pending.
fn forget_last_migration(database: &Path) {
    let forget = "DELETE FROM seaql_migrations WHERE version = (SELECT max(version) FROM seaql_migrations)";
    crate::daemon::execute(&format!("sqlite:{}", database.display()), forget);
}
