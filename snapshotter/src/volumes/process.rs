//! Starts the mount of a volume, and talks to it.

use std::io;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use d7y_volume::{Access, Admission, Failure, Progress, Reason, Request};
use rustix::io::Errno;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::process::Command;
use tokio::time::sleep;

use super::confine;
use super::converge::Mount;
use super::record::Record;
use crate::agent;

const RENEWAL_TIMEOUT: Duration = Duration::from_secs(5);
const ADMISSION_POLL: Duration = Duration::from_millis(5);
/// The part of the command's output that is kept. It may quote an origin that the pod's author controls.
const MAX_OUTPUT_BYTES: u64 = 64 << 10;
/// The exit code of a Rust program that has panicked. Its message may quote a credential.
const PANICKED: i32 = 101;
/// The snapshotter's own variables that the command needs to reach an origin.
const INHERITED: [&str; 9] = [
    "PATH",
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "NO_PROXY",
    "http_proxy",
    "https_proxy",
    "no_proxy",
    "SSL_CERT_FILE",
    "SSL_CERT_DIR",
];

/// Returns when the peer has admitted the files. The command may bind the mount of one of the `others`.
pub async fn mount(request: &Request, target: &Path, others: &[Record]) -> Result<(), Failure> {
    let mut child = command(target, others).await.and_then(|mut it| it.spawn()).map_err(failed)?;
    // The command gives up when this pipe is closed.
    let mut input = child.stdin.take().expect("it is piped");
    let line = serde_json::to_string(request).map_err(|error| failed(error.into()))? + "\n";
    // A command that has ended says why.
    let _ = input.write_all(line.as_bytes()).await;
    let (stdout, stderr) =
        (child.stdout.take().expect("it is piped"), child.stderr.take().expect("it is piped"));
    let (stdout, stderr, status) =
        tokio::try_join!(beginning_of(stdout), beginning_of(stderr), child.wait()).map_err(failed)?;
    if confine::was_killed(status) {
        return Err(Failure::new(Reason::Killed, "its mount was killed, probably for lack of memory"));
    }
    if !status.success() {
        // Without a failure, the command has not got as far as its request.
        let said = stderr.lines().last().filter(|_| status.code() != Some(PANICKED)).unwrap_or_default();
        let unexplained = Failure::new(Reason::Other, format!("d7y mount has ended with {status}. {said}"));
        return Err(serde_json::from_str(&stdout).unwrap_or(unexplained));
    }
    loop {
        match state_of(target).await {
            Mount::Live(progress) => match progress.admission {
                Admission::Admitted => return Ok(()),
                Admission::Refused(cause) => return Err(Failure::new(Reason::Other, cause)),
                Admission::Pending => {}
            },
            Mount::Silent => {}
            Mount::Absent | Mount::Dead => {
                return Err(Failure::new(Reason::Killed, "its mount has ended, probably for lack of memory"));
            }
        }
        sleep(ADMISSION_POLL).await;
    }
}

pub async fn state_of(target: &Path) -> Mount {
    let target = target.to_owned();
    match tokio::task::spawn_blocking(move || Progress::of(&target)).await {
        Ok(Ok(progress)) => Mount::Live(Box::new(progress)),
        Ok(Err(error)) => match Errno::from_io_error(&error) {
            Some(Errno::NOENT | Errno::NODATA | Errno::NOTSUP) => Mount::Absent,
            Some(Errno::NOTCONN | Errno::CONNABORTED | Errno::CONNREFUSED) => Mount::Dead,
            _ => Mount::Silent,
        },
        Err(_) => Mount::Silent,
    }
}

/// Returns true if the mount has taken the credentials.
pub async fn renew(socket: &Path, access: &Access) -> bool {
    let exchange = async {
        let mut stream = UnixStream::connect(socket).await?;
        agent::send(&mut stream, access).await?;
        agent::receive::<bool>(&mut stream).await
    };
    matches!(tokio::time::timeout(RENEWAL_TIMEOUT, exchange).await, Ok(Ok(true)))
}

pub fn failed(error: io::Error) -> Failure {
    Failure::new(Reason::Other, format!("cannot mount the volume: {error}"))
}

/// `d7y mount`, with none of the node's credentials in its environment.
async fn command(target: &Path, others: &[Record]) -> io::Result<Command> {
    let mut command = confine::command(&std::env::current_exe()?.with_file_name("d7y")).await?;
    command.args(["mount", "--volume"]);
    for other in others {
        command.arg("--share").arg(&other.target);
    }
    command.args(["--", "-"]).arg(target).current_dir("/");
    command.env_clear().envs(INHERITED.into_iter().filter_map(|name| Some((name, std::env::var_os(name)?))));
    command.env("HOME", "/proc/none");
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    Ok(command)
}

/// Reads and discards the rest, so that the command does not block.
async fn beginning_of(mut output: impl AsyncRead + Unpin) -> io::Result<String> {
    let mut kept = Vec::new();
    (&mut output).take(MAX_OUTPUT_BYTES).read_to_end(&mut kept).await?;
    tokio::io::copy(&mut output, &mut tokio::io::sink()).await?;
    Ok(String::from_utf8_lossy(&kept).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn long_output_is_drained_and_not_kept() {
        let mut output = tokio::io::repeat(b'x').take(10 * MAX_OUTPUT_BYTES);
        let kept = beginning_of(&mut output).await.unwrap();
        assert_eq!((kept.len() as u64, output.limit()), (MAX_OUTPUT_BYTES, 0));
    }
}
