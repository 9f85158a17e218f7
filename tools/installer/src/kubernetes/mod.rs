//! `d7y kubernetes`: the steps that the Helm chart's Jobs run, and the objects that they share with `d7y node`.
//!
//! `secret` generates the release's Secret, and `uninstall` waits for the agents to uninstall. `release` has the shared objects.

pub mod host;
pub mod release;
mod secret;
mod uninstall;

use std::ffi::OsString;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{self, ExitCode};

use anyhow::{Context, Result, ensure};

#[derive(clap::Subcommand, Debug)]
pub enum Command {
    /// Generate the cluster's Secret if it is missing, check it, and publish its public keys
    Init {
        #[command(flatten)]
        at: release::Args,
        /// Name of the Secret
        #[arg(long, value_name = "NAME")]
        secret: String,
        /// Fail if the Secret is missing
        #[arg(long)]
        existing: bool,
    },
    /// Have every agent uninstall d7y from its node, and wait for them
    Uninstall(release::Args),
    /// Log in to the manager in D7Y_MANAGER as root for ten minutes, and run a d7y command
    AsRoot {
        /// File with root's password
        #[arg(long, value_name = "PATH")]
        password_file: PathBuf,
        /// The command, without `d7y`
        #[arg(last = true, required = true)]
        command: Vec<OsString>,
    },
    /// Serve the CSI driver of model volumes on this host until the snapshotter runs
    VolumeDriver,
    /// Run a program on the host of this privileged pod
    OnHost {
        /// The program and its arguments
        #[arg(last = true, required = true)]
        command: Vec<OsString>,
    },
}

pub fn run(command: &Command) -> Result<ExitCode> {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build();
    match command {
        Command::Init { at, secret, existing } => {
            runtime()?.block_on(secret::init(&at.open()?, secret, *existing))?;
        }
        Command::Uninstall(at) => runtime()?.block_on(uninstall::run(&at.open()?))?,
        Command::AsRoot { password_file, command } => as_root(password_file, command)?,
        Command::VolumeDriver => runtime()?.block_on(volume_driver())?,
        Command::OnHost { command } => return Err(host::exec(command)),
    }
    Ok(ExitCode::SUCCESS)
}

async fn volume_driver() -> Result<()> {
    let config = crate::doctor::settings::snapshotter();
    // The agent starts this command again, and so finds a repaired file.
    ensure!(
        !config.volumes.kubelet_directories.is_empty(),
        "cannot serve model volumes: snapshotter.yaml is invalid, or has no volumes.kubeletDirectories"
    );
    tokio::select! {
        () = d7y_snapshotter::volumes::stand_in(&config) => Ok(()),
        signal = d7y_command::signals::ended() => signal.map(drop),
    }
}

/// The image has no shell that could redirect the password into `d7y login`.
fn as_root(password: &Path, command: &[OsString]) -> Result<()> {
    let d7y = std::env::current_exe()?;
    let password = File::open(password).with_context(|| format!("cannot read {}", password.display()))?;
    let login = ["login", "--password-stdin", "--scope", "all", "--expires", "10m"];
    ensure!(
        process::Command::new(&d7y).args(login).stdin(password).status()?.success(),
        "cannot log in to the manager"
    );
    ensure!(process::Command::new(&d7y).args(command).status()?.success(), "the command failed");
    Ok(())
}
