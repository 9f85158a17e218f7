use std::ffi::OsString;
use std::io;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rustix::fs::StatVfsMountFlags;
use serde::Deserialize;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, Command};
use tokio::time::timeout;

use crate::error::{HelperError, safe_to_print};
use crate::net::MAX_RECORD_BYTES;
use crate::registry::credentials::Login;

/// The wait for the rest of a failed helper's standard error. A daemon that the helper has started may keep the pipe open.
const STDERR_WAIT: Duration = Duration::from_millis(200);
const ALWAYS_PASSED: [&str; 3] = ["PATH", "HOME", "DOCKER_CONFIG"];
/// The user name by which helpers mark an identity token (docker-credential-helpers).
const TOKEN_USER: &str = "<token>";
/// The message that helpers print, with a failure, when nobody is logged in.
const NOT_FOUND: &str = "credentials not found";

/// The end of a helper's file name: `docker-credential-<name>`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HelperName(String);

impl HelperName {
    /// Only names that stay in the directories of `PATH`.
    pub fn new(name: &str) -> Option<Self> {
        let safe = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
        (!name.is_empty() && name.len() <= 64 && name.chars().all(safe)).then(|| Self(name.to_owned()))
    }
}

/// Runs credential helpers with a bare environment and a time limit.
#[derive(Debug, Clone)]
pub(crate) struct Helpers {
    limit: Duration,
    environment: Vec<(OsString, OsString)>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct HelperOutput {
    username: String,
    secret: String,
}

impl Helpers {
    pub fn new(limit: Duration, environment: Vec<(OsString, OsString)>) -> Self {
        Self { limit, environment }
    }

    /// With what helpers always need of this process's environment, and `passed` besides.
    pub fn from_env(limit: Duration, passed: &[String]) -> Self {
        let keys = ALWAYS_PASSED.into_iter().chain(passed.iter().map(String::as_str));
        Self::new(limit, keys.filter_map(|key| Some((key.into(), std::env::var_os(key)?))).collect())
    }

    /// Asks `docker-credential-<name> get` for the credentials of `server`; none when it has none.
    pub async fn get(&self, name: &HelperName, server: &str) -> Result<Option<Login>, HelperError> {
        let helper = || name.0.clone();
        let start = |error: io::Error| HelperError::Start { helper: helper(), kind: error.kind() };
        let mut command = Command::new(format!("docker-credential-{}", name.0));
        command.arg("get").env_clear().envs(self.environment.iter().map(|(key, value)| (key, value)));
        let mut errors = Vec::new();
        let (status, output) = timeout(self.limit, converse(command, server, &mut errors))
            .await
            .map_err(|_| HelperError::Timeout { helper: helper(), limit: self.limit })?
            .map_err(start)?;
        if !status.success() {
            let none = String::from_utf8_lossy(&output).contains(NOT_FOUND);
            let stderr = safe_to_print(&String::from_utf8_lossy(&errors));
            return match self.read_only_home() {
                _ if none => Ok(None),
                Some(home) => Err(HelperError::ReadOnlyHome { helper: helper(), status, stderr, home }),
                None => Err(HelperError::Failed { helper: helper(), status, stderr }),
            };
        }
        let answer: HelperOutput =
            serde_json::from_slice(&output).map_err(|_| HelperError::Answer { helper: helper() })?;

        Ok(Some(if answer.username == TOKEN_USER {
            Login::IdentityToken(answer.secret)
        } else {
            Login::Password { user: answer.username, password: answer.secret }
        }))
    }

    /// The helpers' home directory, if it is on a read-only mount, as under systemd's `ProtectHome=read-only`.
    fn read_only_home(&self) -> Option<String> {
        let (_, home) = self.environment.iter().find(|(key, _)| key == "HOME")?;
        let flags = rustix::fs::statvfs(home.as_os_str()).ok()?.f_flag;
        flags.contains(StatVfsMountFlags::RDONLY).then(|| home.to_string_lossy().into_owned())
    }
}

/// Runs the command, and returns its exit status and standard output. The start of the standard error goes to `errors`.
/// Dropping the future kills the process.
pub(super) async fn converse(
    mut command: Command,
    input: &str,
    errors: &mut Vec<u8>,
) -> io::Result<(ExitStatus, Vec<u8>)> {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.kill_on_drop(true).spawn()?;
    let stderr = child.stderr.take();
    let mut reading = std::pin::pin!(async move {
        let Some(mut stderr) = stderr else { return };
        let _ = (&mut stderr).take(MAX_RECORD_BYTES as u64).read_to_end(errors).await;
        // A full pipe would block the helper.
        let _ = tokio::io::copy(&mut stderr, &mut tokio::io::sink()).await;
    });
    let mut answering = std::pin::pin!(answer(&mut child, input));
    let (status, output) = tokio::select! {
        answered = &mut answering => answered?,
        () = &mut reading => return answering.await,
    };
    if !status.success() {
        let _ = timeout(STDERR_WAIT, reading).await;
    }
    Ok((status, output))
}

async fn answer(child: &mut Child, input: &str) -> io::Result<(ExitStatus, Vec<u8>)> {
    if let Some(mut stdin) = child.stdin.take() {
        // A helper that does not read its input may still answer.
        let _ = stdin.write_all(input.as_bytes()).await;
    }
    let mut output = Vec::new();
    if let Some(stdout) = child.stdout.take() {
        stdout.take(MAX_RECORD_BYTES as u64).read_to_end(&mut output).await?;
    }
    Ok((child.wait().await?, output))
}
