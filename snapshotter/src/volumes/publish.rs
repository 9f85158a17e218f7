//! Mounts and removes the volumes of pods.

use std::io;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, SystemTime};

use d7y_fuse::mounts;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::process::Command;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::Status;

use super::confine;
use super::quota::Quota;
use super::record::{Record, Records, unless_missing};
use super::request::MountRequest;
use d7y_volume::{Admission, Progress};

/// The kubelet gives up on a call after two minutes, and would then show no reason.
const ANSWER_WITHIN: Duration = Duration::from_secs(100);
const ADMISSION_POLL: Duration = Duration::from_millis(5);
const DOWNLOAD_POLL: Duration = Duration::from_millis(200);
/// The part of the command's standard error that is kept. It may quote an origin that the pod's author controls.
const MAX_STDERR_BYTES: u64 = 64 << 10;
/// A source and an error fit into an Event together.
const MAX_SOURCE_CHARS: usize = 256;
pub(super) const MAX_ERROR_CHARS: usize = 700;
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

pub(super) struct Publisher {
    records: Records,
    quota: Quota,
}

impl Publisher {
    pub fn new(records: Records) -> Self {
        Self { records, quota: Quota::default() }
    }

    /// After `FAILED_PRECONDITION` nothing of the volume is left. After `UNAVAILABLE` its download goes on.
    pub async fn publish(&self, target: &Path, request: &MountRequest) -> Result<(), Status> {
        let deadline = Instant::now() + ANSWER_WITHIN;
        let mut record = self.records.of(target).unwrap_or_else(|| Record {
            target: target.to_owned(),
            pod: request.pod.clone(),
            source: shortened(&request.shown_source(), MAX_SOURCE_CHARS),
            identity: request.identity(),
            asked_ms: now_ms(),
            mounted_ms: None,
            published_ms: None,
        });
        if !is_usable(&record, request).await {
            (record.identity, record.published_ms) = (request.identity(), None);
            if let Err(problem) = self.mount_in_turn(&mut record, request, deadline).await {
                self.unpublish(target)?;
                let problem = shortened(&problem, MAX_ERROR_CHARS);
                return Err(Status::failed_precondition(format!("{}: {problem}", record.source)));
            }
        }
        if record.published_ms.is_none() {
            if request.is_complete_wanted {
                await_download(&record, deadline).await?;
            }
            self.records.save(&Record { published_ms: Some(now_ms()), ..record })?;
        }
        Ok(())
    }

    /// The mount's processes end by themselves when its last pod has gone.
    pub fn unpublish(&self, target: &Path) -> Result<(), Status> {
        mounts::unmount_lazy(target).map_err(|error| Status::internal(error.to_string()))?;
        std::fs::remove_dir(target).or_else(unless_missing)?;
        Ok(self.records.remove(target)?)
    }

    async fn mount_in_turn(
        &self,
        record: &mut Record,
        request: &MountRequest,
        deadline: Instant,
    ) -> Result<(), String> {
        self.quota.admit(&self.records, record)?;
        let _turn = timeout_at(deadline, self.quota.turn(record)).await.map_err(|_| Quota::busy_message())?;
        let late = "timed out listing its files; check that the node reaches the origin";
        timeout_at(deadline, self.mount(record, request)).await.map_err(|_| late)?
    }

    async fn mount(&self, record: &mut Record, request: &MountRequest) -> Result<(), String> {
        let failed = |error: io::Error| format!("cannot mount the volume: {error}");
        mounts::unmount_lazy(&record.target).map_err(|error| failed(io::Error::other(error)))?;
        record.mounted_ms = None;
        self.records.save(record).map_err(failed)?;
        let mut others = self.records.all();
        others.retain(|other| other.identity == record.identity && other.mounted_ms.is_some());
        let mut child =
            command(request, &record.target, &others).await.and_then(|mut it| it.spawn()).map_err(failed)?;
        if let Some(mut input) = child.stdin.take() {
            // A command that has ended says why on its standard error.
            let _ = input.write_all(request.headers.as_bytes()).await;
        }
        let stderr = beginning_of(child.stderr.take().expect("it is piped")).await.map_err(failed)?;
        let status = child.wait().await.map_err(failed)?;
        if confine::was_killed(status) {
            return Err(format!(
                "its mount was killed, probably for lack of memory: {}",
                confine::memory_limits()
            ));
        }
        if !status.success() {
            return Err(last_error(&stderr));
        }
        loop {
            match progress_of(&record.target).await.map(|progress| progress.admission) {
                Ok(Admission::Admitted) => break,
                Ok(Admission::Refused(reason)) => return Err(reason),
                Err(error) if error.kind() != io::ErrorKind::TimedOut => return Err(failed(error)),
                Ok(Admission::Pending) | Err(_) => sleep(ADMISSION_POLL).await,
            }
        }
        record.mounted_ms = Some(now_ms());
        self.records.save(record).map_err(failed)
    }
}

/// True if an earlier call's mount can stay. The kubelet asks again after each of its restarts, and while a pod waits.
async fn is_usable(record: &Record, request: &MountRequest) -> bool {
    let is_waiting = record.published_ms.is_none();
    // A waiting pod's Secret may have been corrected, and its service account's token may have expired.
    if record.mounted_ms.is_none() || (is_waiting && record.identity != request.identity()) {
        return false;
    }
    match progress_of(&record.target).await {
        Ok(progress) => !(is_waiting && request.web_identity.is_some() && progress.error.is_some()),
        Err(error) => error.kind() == io::ErrorKind::TimedOut,
    }
}

async fn await_download(record: &Record, deadline: Instant) -> Result<(), Status> {
    loop {
        let progress = progress_of(&record.target).await;
        let state = match &progress {
            Ok(Progress { complete_unix_ms: Some(_), .. }) => return Ok(()),
            Ok(Progress { error: Some(error), .. }) => {
                format!("the download fails, and is repeated: {error}")
            }
            Ok(progress) if Instant::now() >= deadline => format!("{} is downloaded", progress.summary()),
            Err(error) if Instant::now() >= deadline => format!("its mount does not answer: {error}"),
            _ => {
                sleep(DOWNLOAD_POLL).await;
                continue;
            }
        };
        return Err(Status::unavailable(format!("waiting for all of {}: {state}", record.source)));
    }
}

async fn progress_of(target: &Path) -> io::Result<Progress> {
    let target = target.to_owned();
    tokio::task::spawn_blocking(move || Progress::of(&target)).await?
}

/// `d7y mount`, with none of the node's credentials in its environment. It may bind the mount of one of the `others`.
async fn command(request: &MountRequest, target: &Path, others: &[Record]) -> io::Result<Command> {
    let mut command = confine::command(&std::env::current_exe()?.with_file_name("d7y")).await?;
    command.args(["mount", "--volume"]).args(&request.flags);
    for other in others {
        command.arg("--share").arg(&other.target);
    }
    command.args((!request.headers.is_empty()).then_some("--header=@-")).args(["--", "-"]).arg(target);
    command.env_clear().envs(INHERITED.into_iter().filter_map(|name| Some((name, std::env::var_os(name)?))));
    // The source may hold a password or a signature, and systemd-run would expand a dollar sign in it.
    command.env("HOME", "/proc/none").env("D7Y_VOLUME_SOURCE", &request.source).envs(&request.environment);
    command.envs(request.web_identity.as_ref().map(|(_, token)| ("D7Y_WEB_IDENTITY_TOKEN", token)));
    command
        .current_dir("/")
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .kill_on_drop(true);
    Ok(command)
}

/// Reads and discards the rest, so that the command does not block.
async fn beginning_of(mut stderr: impl AsyncRead + Unpin) -> io::Result<String> {
    let mut kept = Vec::new();
    (&mut stderr).take(MAX_STDERR_BYTES).read_to_end(&mut kept).await?;
    tokio::io::copy(&mut stderr, &mut tokio::io::sink()).await?;
    Ok(String::from_utf8_lossy(&kept).into_owned())
}

/// Leaves out the middle of a long text, because an error ends with its cause or its advice.
pub(super) fn shortened(text: &str, max_chars: usize) -> String {
    let (chars, half) = (text.chars().count(), (max_chars - 1) / 2);
    if chars <= max_chars {
        return text.to_owned();
    }
    text.chars().take(half).chain(['…']).chain(text.chars().skip(chars - half)).collect()
}

/// The command's last message, in one line.
fn last_error(stderr: &str) -> String {
    let message = stderr.rsplit_once("d7y: cannot mount: ").or_else(|| stderr.rsplit_once("d7y: "));
    let lines = message.map_or(stderr, |(_, message)| message).lines().map(str::trim);
    let lines = lines.take_while(|line| !line.is_empty()).collect::<Vec<_>>();
    let text =
        if lines.is_empty() { "d7y mount has ended without a message".to_owned() } else { lines.join("; ") };
    // A pod has attributes and a Secret instead of flags and variables.
    text.replace("--include and --exclude", "the attributes include and exclude")
        .replace("; add -r", "")
        .replace("none was given", "the volume has no nodePublishSecretRef")
}

fn now_ms() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn long_stderr_is_drained_and_not_kept() {
        let mut stderr = tokio::io::repeat(b'x').take(10 * MAX_STDERR_BYTES);
        let kept = beginning_of(&mut stderr).await.unwrap();
        assert_eq!((kept.len() as u64, stderr.limit()), (MAX_STDERR_BYTES, 0));
    }
}
