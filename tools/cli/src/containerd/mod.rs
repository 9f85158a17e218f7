//! `d7y containerd config`: the stanza with which containerd finds d7y, printed or installed.

mod document;
mod install;
mod stanza;
mod version;

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::Subcommand;

use crate::doctor;
pub use document::Document;
use install::{Installation, Outcome};
pub use install::{back_up, dump, read, replace};
pub use stanza::{NAME, Registries, Stanza, UserNamespaces};
pub use version::Version;

pub const DEFAULT_CONFIG: &str = "/etc/containerd/config.toml";
pub const DEFAULT_PROGRAM: &str = "containerd";
pub const DEFAULT_SOCKET: &str = "/run/d7y/snapshotter.sock";
pub const DEFAULT_ROOT: &str = "/var/lib/d7y/snapshotter";

#[derive(clap::Args, Debug)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Print the configuration that containerd needs, install it, or take it out
    Config(ConfigArgs),
}

#[derive(clap::Args, Debug)]
struct ConfigArgs {
    #[command(flatten)]
    edit: Edit,
    /// containerd's configuration file
    #[arg(long, value_name = "PATH", default_value = DEFAULT_CONFIG)]
    config: PathBuf,
    /// The containerd that reads the file
    #[arg(long, value_name = "PROGRAM", default_value = DEFAULT_PROGRAM)]
    containerd: PathBuf,
    /// For this version, such as 1.7 or 2.2, instead of the one that the program says; the file is then not tried
    #[arg(long, value_name = "VERSION")]
    containerd_version: Option<Version>,
    /// d7y-snapshotter's socket
    #[arg(long, value_name = "PATH", default_value = DEFAULT_SOCKET)]
    socket: PathBuf,
    /// d7y-snapshotter's rootDirectory
    #[arg(long, value_name = "PATH", default_value = DEFAULT_ROOT)]
    root: PathBuf,
    /// Whether containers with user namespaces get lazy layers (containerd 2.x), or copies of whole images
    #[arg(long, value_enum, default_value_t = UserNamespacesArg::Auto)]
    user_namespaces: UserNamespacesArg,
    /// d7y-snapshotter's configuration file, whose driver has a say in that
    #[arg(long, value_name = "PATH", default_value = doctor::DEFAULT_SNAPSHOTTER)]
    snapshotter: PathBuf,
}

/// The flags of all commands that change another program's configuration.
#[derive(clap::Args, Debug)]
pub struct Edit {
    /// Install it: other settings and comments stay, the old file is kept beside the new one
    #[arg(long)]
    pub write: bool,
    /// Take it out again
    #[arg(long, conflicts_with = "write")]
    pub undo: bool,
    /// Say what --write or --undo would change, and change nothing
    #[arg(long)]
    pub dry_run: bool,
}

impl Edit {
    pub fn only_prints(&self) -> bool {
        !(self.write || self.undo || self.dry_run)
    }
}

#[derive(clap::ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
enum UserNamespacesArg {
    /// What this machine can, by trying; nothing changes where it cannot be tried
    Auto,
    Lazy,
    Copied,
}

impl ConfigArgs {
    fn user_namespaces(&self) -> UserNamespaces {
        match self.user_namespaces {
            UserNamespacesArg::Lazy => UserNamespaces::Lazy,
            UserNamespacesArg::Copied => UserNamespaces::Copied,
            UserNamespacesArg::Auto => doctor::user_namespaces(&self.root, &self.snapshotter),
        }
    }
}

pub fn run(args: Args) -> Result<ExitCode> {
    let Command::Config(args) = args.command;
    let version = match args.containerd_version {
        Some(version) => version,
        None => Version::of(&args.containerd)?,
    };
    let stanza = Stanza::new(version, &args.socket, &args.root)?.with(args.user_namespaces());
    if args.edit.only_prints() {
        eprintln!(
            "# for containerd {version}; d7y containerd config --write installs it in {}",
            args.config.display()
        );
        print!("{}", stanza.alone());
        return Ok(ExitCode::SUCCESS);
    }
    let installation = Installation {
        stanza,
        path: args.config.clone(),
        checked_by: args.containerd_version.is_none().then_some(args.containerd),
    };
    let prepared = if args.edit.undo { installation.prepare_undo() } else { installation.prepare() };
    let outcome = prepared
        .and_then(|prepared| if args.edit.dry_run { Ok(prepared.pretend()) } else { prepared.write() })
        .with_context(|| format!("{} was left as it is", args.config.display()))?;
    report(&outcome, &args.config, &args.edit);
    Ok(ExitCode::SUCCESS)
}

fn report(outcome: &Outcome, path: &std::path::Path, edit: &Edit) {
    let path = path.display();
    match outcome {
        Outcome::AlreadyThere if edit.undo => println!("{path} has nothing of d7y"),
        Outcome::AlreadyThere => println!("{path}, with what it imports, already has all that d7y needs"),
        Outcome::Would(changes) => {
            println!("{path} would change:");
            changes.iter().for_each(|change| println!("  {change}"));
        }
        Outcome::Written { changes, backup } => {
            println!("{path} has changed:");
            changes.iter().for_each(|change| println!("  {change}"));
            if let Some(backup) = backup {
                println!("the old file is {}", backup.display());
            }
            if edit.undo {
                println!(
                    "remove d7y's containers and images first: without it containerd can neither start nor delete them"
                );
            }
            println!("containerd reads it at its next start: systemctl restart containerd");
        }
    }
}
