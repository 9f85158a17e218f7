//! Faults of the configuration. `tests/integration/daemons/signals.rs` tests how every daemon ends.

use std::net::TcpListener;
use std::os::unix::ffi::OsStrExt;
use std::process::{Command, Output};

const PRIVATE: [&str; 4] = ["--set", "server.listen=127.0.0.1:0", "--set", "metrics.listen=127.0.0.1:0"];

fn scheduler(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_d7y-scheduler"));
    command.args(arguments).env_clear();
    command
}

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&[output.stdout.as_slice(), &output.stderr].concat()).into_owned()
}

#[test]
fn faults_are_told_before_anything_starts() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = format!("server.listen={}", taken.local_addr().unwrap());
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("scheduler.yaml");
    std::fs::write(&file, "server:\n  listn: 127.0.0.1:1\n").unwrap();
    let file = file.to_str().unwrap();
    let table: [(&[&str], i32, &[&str]); 7] = [
        (&[&["--check-config", "--config=/dev/null"][..], &PRIVATE].concat(), 0, &["ok"]),
        (&["--check-config", "--config", file], 78, &["line 2", "listn", "listen"]),
        (&["--config", "/nonexistent.yaml"], 78, &["/nonexistent.yaml", "there is no configuration file"]),
        (
            &["--check-config", "--set", "heartbeat.interval=0s", "--set", "settle=5h"],
            78,
            &["2 fault(s)", "heartbeat.interval", "settle"],
        ),
        (&["--log-level", "loud=="], 78, &["log.level"]),
        (&["--set", &taken, PRIVATE[2], PRIVATE[3]], 69, &["server.listen", "address is in use"]),
        (&["--print-config"], 0, &["interval: 5s", "listen: 0.0.0.0:8002"]),
    ];
    for (arguments, code, parts) in table {
        let output = scheduler(arguments).output().unwrap();
        let told = text(&output);
        assert_eq!(output.status.code(), Some(code), "{arguments:?}: {told}");
        for part in parts {
            assert!(told.contains(part), "{arguments:?}: {told:?} lacks {part:?}");
        }
    }
}

#[test]
fn the_environment_counts() {
    let output = scheduler(&["--print-config"]).env("D7Y_SCHEDULER__SETTLE", "7s").output().unwrap();
    assert!(text(&output).contains("settle: 7s"), "{}", text(&output));
    let no_text = std::ffi::OsStr::from_bytes(b"\xff");
    let output = scheduler(&["--check-config"]).env("D7Y_SCHEDULER__SETTLE", no_text).output().unwrap();
    assert_eq!(output.status.code(), Some(78));
    assert!(text(&output).contains("D7Y_SCHEDULER__SETTLE: is not UTF-8"), "{}", text(&output));
}
