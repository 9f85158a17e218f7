//! `d7y cluster join`: this host gets a key and a certificate of its own.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result, anyhow, ensure};
use d7y_chassis::durable::{self, Readers};
use d7y_identity::{ClusterConfig, HostKey, JoinError, JoinToken};

use super::{MANAGER_PORT, address, read};

#[derive(clap::Args, Debug)]
pub struct Args {
    /// The manager's gRPC address
    #[arg(value_name = "HOST[:PORT]")]
    manager: String,
    /// A token from `d7y cluster join-token` on the manager's host
    #[arg(env = "D7Y_JOIN_TOKEN", hide_env_values = true)]
    token: String,
    /// This host's name in the cluster, which becomes its peerId [default: its host name]
    #[arg(long)]
    name: Option<String>,
    /// File to write this host's key to (configuration key cluster.secretFile)
    #[arg(long, value_name = "PATH", default_value_os_t = ClusterConfig::default().secret_file)]
    file: PathBuf,
    /// Replace an existing secret or key. Not allowed on the manager's host, which needs the secret
    #[arg(long)]
    replace: bool,
}

pub fn run(args: &Args) -> Result<ExitCode> {
    ensure!(
        args.replace || read(&args.file)?.is_none_or(|file| file.host.is_none() && file.secrets.is_empty()),
        "this host already belongs to a cluster, according to {}; use --replace to join anyway",
        args.file.display()
    );
    let has_secret = read(&args.file).is_ok_and(|file| file.is_some_and(|file| !file.secrets.is_empty()));
    let manager = args.file.with_file_name("manager.yaml");
    ensure!(
        !has_secret || !manager.exists(),
        "cannot replace the cluster secret: this host has {}, and a manager needs the secret",
        manager.display()
    );
    join(&args.manager, &args.token, args.name.as_deref(), &args.file)?;
    Ok(ExitCode::SUCCESS)
}

/// The key is on disk before the token is used, so that a join that was cut short can be repeated.
pub fn join(manager: &str, token: &str, name: Option<&str>, file: &Path) -> Result<()> {
    // Not by clap, whose errors show the value.
    let token: JoinToken = token.parse().map_err(anyhow::Error::msg)?;
    let manager = address(manager, MANAGER_PORT)?;
    let own = super::host_name();
    let name = name.unwrap_or(&own);
    let (pending, target) = (file.with_extension("joining"), crate::containerd::file_to_replace(file)?);
    let key = pending_key(&pending).with_context(|| format!("cannot write {}", pending.display()))?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let joined = runtime.block_on(d7y_identity::join(&manager, &token, name, key));
    if let Err(JoinError::Refused(_)) = joined {
        // It may be a revoked one.
        fs::remove_file(&pending)?;
    }
    let joined = joined.map_err(|error| explained(error, &manager))?;
    durable::replace(&target, joined.expose().as_bytes(), Readers::None)
        .with_context(|| format!("cannot write {}", file.display()))?;
    fs::remove_file(&pending)?;
    let name = joined.host.as_ref().map_or("", |host| &host.membership.name);
    eprintln!("This host has joined as {name}; its key is in {}.", file.display());
    Ok(())
}

/// A token names its cluster. The advice that daemons get, to share the secret, is none for a host that joins.
fn explained(error: JoinError, manager: &str) -> anyhow::Error {
    let JoinError::Unreachable(_, cause) = &error else { return error.into() };
    match cause.kind() {
        ErrorKind::PermissionDenied => anyhow!(
            "the server at {manager} is not the manager that created this token; check the address, the token and this host's clock"
        ),
        _ => anyhow::Error::new(error)
            .context(format!("hosts join through the manager's gRPC port, usually {MANAGER_PORT}")),
    }
}

fn pending_key(path: &Path) -> Result<HostKey> {
    if let Some(key) =
        durable::read(path)?.and_then(|text| HostKey::parse(&String::from_utf8_lossy(&text)).ok())
    {
        return Ok(key);
    }
    fs::create_dir_all(path.parent().context("the path in --file has no parent directory")?)?;
    let key = HostKey::generate();
    durable::replace(path, key.expose().as_bytes(), Readers::None)?;
    Ok(key)
}
