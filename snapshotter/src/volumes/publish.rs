//! Mounts and removes the volumes of pods.

use std::collections::HashMap;
use std::io;
use std::path::Path;
use std::process::Stdio;
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use d7y_fuse::mounts;
use parking_lot::Mutex;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::Status;

use super::progress::{Admission, Progress};
use super::record::{Record, Records, unless_missing};
use super::request::MountRequest;

/// The kubelet gives up on a call after two minutes, and would then show no reason.
const ANSWER_WITHIN: Duration = Duration::from_secs(100);
const ADMISSION_POLL: Duration = Duration::from_millis(5);
const DOWNLOAD_POLL: Duration = Duration::from_millis(200);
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
    /// By identity. Pods that start together take turns, so that the second finds the mount of the first.
    turns: Mutex<HashMap<String, Weak<tokio::sync::Mutex<()>>>>,
}

impl Publisher {
    pub fn new(records: Records) -> Self {
        Self { records, turns: Mutex::default() }
    }

    /// After `FAILED_PRECONDITION` nothing of the volume is left. After `UNAVAILABLE` its download goes on.
    pub async fn publish(&self, target: &Path, request: &MountRequest) -> Result<(), Status> {
        let deadline = Instant::now() + ANSWER_WITHIN;
        let mut record = self.records.of(target).unwrap_or_else(|| Record {
            target: target.to_owned(),
            pod: request.pod.clone(),
            source: request.shown_source(),
            identity: request.identity(),
            asked_ms: now_ms(),
            mounted_ms: None,
            published_ms: None,
        });
        if !is_usable(&record, request).await {
            (record.identity, record.published_ms) = (request.identity(), None);
            let mounted = timeout_at(deadline, self.mount(&mut record, request)).await;
            let late = "timed out listing its files; check that the node reaches the origin";
            if let Err(problem) = mounted.unwrap_or_else(|_| Err(late.to_owned())) {
                self.unpublish(target)?;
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

    async fn mount(&self, record: &mut Record, request: &MountRequest) -> Result<(), String> {
        let turn = self.turn(&record.identity);
        let _turn = turn.lock().await;
        let failed = |error: io::Error| format!("cannot mount the volume: {error}");
        mounts::unmount_lazy(&record.target).map_err(|error| failed(io::Error::other(error)))?;
        record.mounted_ms = None;
        self.records.save(record).map_err(failed)?;
        let mut others = self.records.all();
        others.retain(|other| other.identity == record.identity && other.mounted_ms.is_some());
        let mut child =
            command(request, &record.target, &others).and_then(|mut it| it.spawn()).map_err(failed)?;
        if let Some(mut input) = child.stdin.take() {
            // A command that has ended says why on its standard error.
            let _ = input.write_all(request.headers.as_bytes()).await;
        }
        let output = child.wait_with_output().await.map_err(failed)?;
        if !output.status.success() {
            return Err(last_error(&String::from_utf8_lossy(&output.stderr)));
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

    fn turn(&self, identity: &str) -> Arc<tokio::sync::Mutex<()>> {
        let mut turns = self.turns.lock();
        turns.retain(|_, turn| turn.strong_count() > 0);
        let turn = turns.get(identity).and_then(Weak::upgrade).unwrap_or_default();
        turns.insert(identity.to_owned(), Arc::downgrade(&turn));
        turn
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
fn command(request: &MountRequest, target: &Path, others: &[Record]) -> io::Result<Command> {
    let program = std::env::current_exe()?.with_file_name("d7y");
    // In a control group of its own, the mount outlives whatever ends the snapshotter's unit.
    let is_unit = std::env::var_os("INVOCATION_ID").is_some() && Path::new("/run/systemd/system").exists();
    let mut command = Command::new(if is_unit { Path::new("systemd-run") } else { &program });
    if is_unit {
        command
            .args(["--scope", "--quiet", "--collect", "--description=d7y model volume", "--"])
            .arg(&program);
    }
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
