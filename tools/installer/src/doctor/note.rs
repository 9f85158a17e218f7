//! The lines that the doctor leaves for the peer, which shows them in the console. No daemon may mount or run containerd to find them out.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::SystemTime;

use d7y_chassis::durable::{self, Readers};
use serde_json::json;

use super::check::Check;

/// The first words of their names. Of the rest the console has newer word, and a fault of a configuration may quote it.
const OF_THE_HOST: [&str; 6] = ["kernel", "containerd", "kubelet", "disk", "registry", "clock"];

/// Leaves nothing where no peer has run yet, or for somebody who is not allowed to.
pub fn leave(file: &Path, checks: &[Check], now: SystemTime) -> io::Result<()> {
    let is_of_the_host =
        |check: &&Check| check.name.split('.').next().is_some_and(|word| OF_THE_HOST.contains(&word));
    // Behind the first line containerd quotes its file, in which there may be passwords.
    let in_brief = |check: &Check| Check {
        detail: check.detail.split(['\n', '\r']).flat_map(|line| line.split("\\n")).take(1).collect(),
        ..check.clone()
    };
    let note = json!({
        "at": humantime::format_rfc3339_seconds(now).to_string(),
        "checks": checks.iter().filter(is_of_the_host).map(in_brief).collect::<Vec<_>>(),
    });
    match durable::replace(file, note.to_string().as_bytes(), Readers::All) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) => Ok(()),
        left => left,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_left_that_may_quote_a_file() {
        let directory = tempfile::tempdir().unwrap();
        let checks = [
            Check::ok("config.peer", "secret"),
            Check::ok("containerd.config", "bad\nsecret"),
            Check::ok("containerd.config", r#"msg="worse\n3| secret""#),
        ];
        leave(&directory.path().join("no store/note"), &checks, SystemTime::UNIX_EPOCH).unwrap();
        leave(&directory.path().join("note"), &checks, SystemTime::UNIX_EPOCH).unwrap();
        let note = std::fs::read_to_string(directory.path().join("note")).unwrap();
        assert!(note.contains("bad") && note.contains("worse") && !note.contains("secret"), "{note}");
    }
}
