use std::ffi::OsStr;
use std::io::Write;
use std::process::{Command, Stdio};

/// How one call of `d7y` ended.
#[derive(Debug)]
pub struct Ended {
    pub code: Option<i32>,
    pub stdout: String,
    pub stderr: String,
}

impl Ended {
    /// Checks the exit code, and that each part is in one of the two outputs.
    #[track_caller]
    pub fn check(&self, code: i32, parts: &[&str]) {
        let has = |part: &&str| self.stdout.contains(part) || self.stderr.contains(part);
        assert!(self.code == Some(code) && parts.iter().all(has), "expected {code} with {parts:?}: {self:?}");
    }

    /// Checks the exit code, and that the error output has these words.
    #[track_caller]
    pub fn fails(&self, code: i32, words: &str) {
        assert!(
            self.code == Some(code) && self.stderr.contains(words),
            "expected {code} with {words:?}: {self:?}"
        );
    }
}

pub fn d7y<A: AsRef<OsStr>>(args: impl IntoIterator<Item = A>) -> Ended {
    d7y_with(&[], args)
}

/// With these variables in its environment.
pub fn d7y_with<A: AsRef<OsStr>>(variables: &[(&str, &str)], args: impl IntoIterator<Item = A>) -> Ended {
    run(command(args).envs(variables.iter().copied()), "")
}

pub fn command<A: AsRef<OsStr>>(args: impl IntoIterator<Item = A>) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_d7y"));
    command.args(args);
    command
}

/// Daemons on the test's runtime keep running meanwhile.
pub fn run(command: &mut Command, input: &str) -> Ended {
    let mut child =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    let output = tokio::task::block_in_place(|| child.wait_with_output()).unwrap();
    let [stdout, stderr] = [output.stdout, output.stderr].map(|text| String::from_utf8(text).unwrap());
    Ended { code: output.status.code(), stdout, stderr }
}
