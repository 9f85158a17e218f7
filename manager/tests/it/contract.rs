//! The manager against its own OpenAPI document, as schemathesis reads that.

use std::process::Command;

/// `D7Y_EXAMPLES` and `D7Y_SEED` look further.
#[test]
fn privileged_schemathesis_finds_nothing() {
    let schemathesis = d7y_skip::tools().join("python/bin/schemathesis");
    if !schemathesis.exists() {
        return d7y_skip::test("schemathesis: cargo xtask setup");
    }
    let directory = tempfile::tempdir().unwrap();
    let mut run = Command::new("timeout");
    run.args(["--signal=KILL", "30m", "unshare", "--map-root-user", "--net", "--pid", "--kill-child", "sh"]);
    run.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/contract/run.sh"));
    run.arg(env!("CARGO_BIN_EXE_d7y-manager")).arg(schemathesis);
    // The other phases take most of the time.
    run.env("D7Y_PHASES", d7y_skip::size("examples,fuzzing", ""));
    let ended = run.current_dir(directory.path()).env("no_proxy", "*").output().unwrap();
    let said = String::from_utf8_lossy(&[ended.stdout, ended.stderr].concat()).into_owned();
    assert!(ended.status.success(), "{said}");
    println!("{said}");
}
