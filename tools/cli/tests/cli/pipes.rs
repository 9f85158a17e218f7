//! Output that cannot be written.

use std::process::Command;

#[test]
fn a_closed_pipe_is_no_failure_and_a_full_disk_is() {
    let directory = tempfile::tempdir().unwrap();
    let secret = directory.path().join("secret");
    std::fs::write(&secret, d7y_identity::ClusterSecret::generate().expose()).unwrap();
    let authority = ["cluster", "authority", "--file", secret.to_str().unwrap()];
    let d7y = || Command::new(env!("CARGO_BIN_EXE_d7y"));
    let missing = ["cluster", "authority", "--file", "/nonexistent"];
    for (args, code) in
        [(&authority[..], 0), (&["completions", "bash"], 0), (&["config-reference"], 0), (&missing, 1)]
    {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let ended = d7y().args(args).stdout(writer.try_clone().unwrap()).stderr(writer).status().unwrap();
        assert_eq!(ended.code(), Some(code), "{args:?}");
    }
    let full = std::fs::File::options().write(true).open("/dev/full").unwrap();
    let ended = d7y().args(authority).stdout(full).output().unwrap();
    let said = String::from_utf8_lossy(&ended.stderr);
    assert!(ended.status.code() == Some(1) && said.contains("failed to write the output"), "{ended:?}");
}
