//! `--version` of the built programs.

use std::process::Command;

use d7y_rig::command::{command, output};

#[test]
fn every_program_prints_its_commit() {
    let git = ["-C", env!("CARGO_MANIFEST_DIR"), "rev-parse", "--short=7", "HEAD"];
    let commit = std::env::var("D7Y_COMMIT").ok().filter(|commit| !commit.is_empty());
    let commit = commit.or_else(|| output(&mut command("git", git)).ok());
    let version =
        format!("{} ({})", env!("CARGO_PKG_VERSION"), commit.as_deref().unwrap_or("unknown").trim());
    for line in ["d7y", "d7y get", "d7y-manager", "d7y-peer", "d7y-scheduler", "d7y-snapshotter"] {
        let mut words = line.split(' ');
        let program = d7y_tests::built().daemon(words.next().unwrap()).unwrap();
        let printed = output(Command::new(program).args(words).arg("--version")).unwrap();
        assert_eq!(printed, format!("{} {version}\n", line.replace(' ', "-")));
    }
}

#[test]
fn the_environment_overrides_git() {
    for (variable, expected) in
        [(None, "1.2.3 (abc1234)"), (Some(""), "1.2.3 (abc1234)"), (Some("fedcba9"), "1.2.3 (fedcba9)")]
    {
        assert_eq!(d7y_chassis::version::text("1.2.3", variable, "abc1234"), expected);
    }
}
