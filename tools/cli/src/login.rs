//! `d7y login` and `d7y logout`: a personal access token of the manager, kept for the commands that need one.
//!
//! The password is asked for, sent once and forgotten. What stays is a token that is good for some days and, unless more is
//! asked for, for preheats only, in a file that nobody else may read.

use std::fs;
use std::io::{self, IsTerminal, Read};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, bail, ensure};
use d7y_chassis::durable::{self, Readers};
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::manager::{self, Api, Place, Refused};

const MAX_LIFE: Duration = Duration::from_secs(100 * 366 * 24 * 3600);
const TOKENS: &str = "/api/v1/personal-access-tokens";
const DEFAULT_SCOPES: [&str; 2] = ["jobs", "all-jobs"];
/// Beside the login: a copy of the CA file that it was made with.
const AUTHORITY_FILE: &str = "manager-ca.pem";

#[derive(clap::Args, Debug)]
pub struct Args {
    /// The manager's address; prefix it with http:// if it has no TLS. Default: that of the last login, or else 127.0.0.1:8080
    #[arg(value_name = "HOST:PORT", env = "D7Y_MANAGER")]
    manager: Option<String>,
    /// User name. The first user is root, whose password is in the log of the manager's first start
    #[arg(long, value_name = "NAME", default_value = "root")]
    username: String,
    /// Read the password from standard input instead of asking for it
    #[arg(long)]
    password_stdin: bool,
    /// PEM file with the CA that signed the manager's certificate; later commands remember it. Default: the file in D7Y_MANAGER_CA
    #[arg(long, value_name = "PATH")]
    ca_file: Option<PathBuf>,
    /// What the token may access as far as your role allows, such as jobs or clusters, or all for everything. Can be repeated
    #[arg(long, value_name = "RESOURCE", default_values = DEFAULT_SCOPES)]
    scope: Vec<String>,
    /// Lifetime of the token, or never. A token that expires cannot create users, roles or providers; use --as-user on those commands
    #[arg(long, value_name = "DURATION", default_value = "90d", value_parser = end)]
    expires: TokenEnd,
}

/// In RFC 3339; none for never.
#[derive(Clone, Debug)]
struct TokenEnd(Option<String>);

fn end(text: &str) -> Result<TokenEnd> {
    if text == "never" {
        return Ok(TokenEnd(None));
    }
    let life = humantime::parse_duration(text)?;
    ensure!(life <= MAX_LIFE, "the token's lifetime is more than a hundred years; use --expires never");
    Ok(TokenEnd(Some(humantime::format_rfc3339_seconds(SystemTime::now() + life).to_string())))
}

/// What `d7y login` keeps.
#[derive(Serialize, Deserialize)]
pub struct Login {
    /// A URL; the token goes nowhere else. Earlier releases saved `host:port`, which meant HTTP in 75fd835 and HTTPS in 7c55f28.
    pub manager: String,
    pub token: String,
    /// The token's id at the manager. Earlier releases did not save it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    token_id: Option<i64>,
    /// Whether [`AUTHORITY_FILE`] holds the CA of this manager.
    #[serde(default)]
    has_authority: bool,
}

pub async fn run(args: &Args) -> Result<ExitCode> {
    let path =
        file().context("cannot save the login without a home directory; set HOME or XDG_CONFIG_HOME")?;
    // A damaged login is replaced.
    let last = Login::load().ok().flatten();
    let last_manager = last.as_ref().map(|last| last.manager.as_str());
    let place = Place::parse(args.manager.as_deref().or(last_manager).unwrap_or(manager::DEFAULT));
    let authority =
        args.ca_file.clone().or(path_in(manager::AUTHORITY)).or_else(|| last?.authority_for(&place));
    let read = |file: &PathBuf| fs::read(file).with_context(|| format!("cannot read {}", file.display()));
    let certificates = authority.as_ref().map(read).transpose()?;
    if !args.password_stdin && io::stdin().is_terminal() {
        // Before the user types a password in vain.
        place.probe(authority.as_deref()).await?;
    }
    let password = password(&format!("{} at {place}", args.username), args.password_stdin)?;
    let api = Api::with_password(&place, &args.username, &password, authority);
    let TokenEnd(until) = &args.expires;
    let host = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let name = format!("d7y login {}", host.trim());
    let name: String = name.trim_end().chars().take(64).collect();
    let mut scopes = if args.scope == ["all"] { &[][..] } else { &args.scope };
    let wanted = |scopes: &[String]| json!({ "name": name, "scopes": scopes, "expired_at": until });
    let mut made = api.post(TOKENS, &wanted(scopes)).await;
    // A manager of 0.5.0 does not know `all-jobs`, which is part of its `jobs`.
    let refused = made.as_ref().err().and_then(|error| error.downcast_ref::<Refused>());
    if args.scope == DEFAULT_SCOPES && refused.is_some_and(|it| it.status == 400) {
        scopes = &scopes[..1];
        made = api.post(TOKENS, &wanted(scopes)).await;
    }
    let made = made.context("the login failed")?;
    let token = made["token"].as_str().context("the manager's response has no token")?.to_owned();
    if let Some(certificates) = &certificates {
        save(&path.with_file_name(AUTHORITY_FILE), certificates)?;
    }
    let kept = Login {
        manager: place.url(),
        token,
        token_id: made["id"].as_i64(),
        has_authority: certificates.is_some(),
    };
    save(&path, &serde_json::to_vec(&kept)?)?;
    let until = until.as_deref().unwrap_or("the token is revoked");
    eprintln!(
        "d7y: {} is logged in to {place} until {until}; the token is in {}",
        args.username,
        path.display()
    );
    if !scopes.is_empty() {
        eprintln!(
            "d7y: the token covers only {}; log in with --scope all for other commands",
            scopes.join(", ")
        );
    }
    Ok(ExitCode::SUCCESS)
}

/// The saved login is deleted even if the manager cannot revoke its token. The exit code is then 1.
pub async fn logout() -> Result<ExitCode> {
    let Some(path) = file().filter(|path| path.exists()) else {
        eprintln!("d7y: you are not logged in");
        return Ok(ExitCode::SUCCESS);
    };
    let revoked = async { Login::read(&path)?.revoke().await }.await;
    fs::remove_file(&path).with_context(|| format!("cannot delete {}", path.display()))?;
    let _ = fs::remove_file(path.with_file_name(AUTHORITY_FILE));
    revoked.context(
        "the saved login was deleted, but its token is still valid; revoke it on the console's Tokens page",
    )?;
    eprintln!("d7y: you are logged out, and the token is revoked");
    Ok(ExitCode::SUCCESS)
}

impl Login {
    /// What was kept, if somebody has logged in.
    pub fn load() -> Result<Option<Self>> {
        let Some(path) = file() else { return Ok(None) };
        match fs::metadata(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Ok(found) if found.permissions().mode() & 0o077 != 0 => {
                bail!(
                    "{} can be read by others; run `d7y logout` to revoke its token, and log in again",
                    path.display()
                )
            }
            _ => Self::read(&path).map(Some),
        }
    }

    fn read(path: &Path) -> Result<Self> {
        let shown = path.display();
        let text = fs::read_to_string(path).with_context(|| format!("cannot read {shown}"))?;
        serde_json::from_str(&text).map_err(|_| anyhow::anyhow!("{shown} is damaged; run `d7y login` again"))
    }

    /// Returns the file with the saved CA if this login is for `manager`.
    pub fn authority_for(&self, manager: &Place) -> Option<PathBuf> {
        let is_saved = self.has_authority && Place::parse(&self.manager) == *manager;
        file().filter(|_| is_saved).map(|login| login.with_file_name(AUTHORITY_FILE))
    }

    async fn revoke(&self) -> Result<()> {
        let id = self.token_id.context("an earlier release saved this login without the token's id")?;
        let place = Place::parse(&self.manager);
        let api = Api::with_token(&place, &self.token, self.authority_for(&place));
        match api.ask("DELETE", &format!("{TOKENS}/{id}"), None).await {
            // It has expired, or is revoked already.
            Err(error) if matches!(error.downcast_ref(), Some(Refused { status: 401, .. })) => Ok(()),
            answer => answer.map(drop),
        }
    }

    /// Returns the token if this login is for `manager`. A login without a scheme is sent over HTTP to another host only if the
    /// user has named `manager` with `http://`.
    pub fn token_for(self, manager: &Place) -> Option<String> {
        if Place::parse(&self.manager) == *manager {
            return Some(self.token);
        }
        if self.manager.contains("://") || Place::parse(&self.manager).without_tls() != *manager {
            return None;
        }
        eprintln!(
            "d7y: sending the saved token unencrypted; `d7y login {manager}` saves HTTP for this manager"
        );
        Some(self.token)
    }
}

/// Writes the file in one step, and never readable by others.
fn save(path: &Path, content: &[u8]) -> Result<()> {
    let write = || {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(path.parent().unwrap_or(path))?;
        durable::replace(path, content, Readers::None)
    };
    write().with_context(|| format!("cannot write {}", path.display()))
}

fn file() -> Option<PathBuf> {
    let config = path_in("XDG_CONFIG_HOME").or_else(|| Some(path_in("HOME")?.join(".config")))?;
    Some(config.join("d7y").join("login.json"))
}

/// The path in an environment variable, unless that is empty.
pub fn path_in(variable: &str) -> Option<PathBuf> {
    std::env::var_os(variable).filter(|value| !value.is_empty()).map(PathBuf::from)
}

/// Reads the password from standard input, or asks for that of `account` on the terminal.
pub fn password(account: &str, from_stdin: bool) -> Result<String> {
    let mut text = String::new();
    if from_stdin {
        io::stdin().read_to_string(&mut text).context("cannot read the password")?;
    } else if io::stdin().is_terminal() {
        eprint!("Password of {account}: ");
        let before = tcgetattr(io::stdin())?;
        let mut quiet = before.clone();
        quiet.local_modes.remove(LocalModes::ECHO);
        tcsetattr(io::stdin(), OptionalActions::Flush, &quiet)?;
        let read = io::stdin().read_line(&mut text);
        let _ = tcsetattr(io::stdin(), OptionalActions::Flush, &before);
        eprintln!();
        read.context("cannot read the password")?;
    } else {
        bail!("cannot prompt for a password without a terminal; use --password-stdin");
    }
    d7y_chassis::config::secret_in(&text).map(str::to_owned).context("the password is empty")
}
