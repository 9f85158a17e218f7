//! `d7y containerd`: prints or installs the settings with which containerd finds d7y, and repairs images after a change of snapshotter.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::Subcommand;

use crate::containerd::{
    Api, Change, CriSettings, DEFAULT_CONFIG, DEFAULT_PROGRAM, DEFAULT_ROOT, DEFAULT_SOCKET, Edit,
    Installation, Layout, NAME, Record, Stanza, UserNamespaces, Version, dump, repair,
};
use crate::doctor;

#[derive(clap::Args, Debug)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Print, install or remove the containerd configuration that d7y needs
    Config(ConfigArgs),
    /// Make Kubernetes' images usable after a change of snapshotter; running pods are not affected
    ///
    /// Images that have a container, the pause image and images that exist only on this node are copied from their old snapshotter.
    /// Other images that cannot be unpacked are removed, so that the kubelet pulls them again. Restart containerd with its new configuration first.
    /// After a switch away from d7y, the images of other namespaces get their blobs, with up to five minutes for each.
    Repair(RepairArgs),
}

#[derive(clap::Args, Debug)]
struct RepairArgs {
    /// containerd's configuration file [default: that of this host's distribution]
    #[arg(long, value_name = "PATH")]
    config: Option<PathBuf>,
    /// Path of the containerd program [default: that of this host's distribution]
    #[arg(long, value_name = "PROGRAM")]
    containerd: Option<PathBuf>,
    /// containerd's socket [default: that of this host's distribution]
    #[arg(long, value_name = "PATH")]
    address: Option<PathBuf>,
}

#[derive(clap::Args, Debug)]
struct ConfigArgs {
    #[command(flatten)]
    edit: Edit,
    /// With --undo: start new pods without d7y, but keep the plugin for existing containers
    #[arg(long, requires = "undo")]
    keep_plugin: bool,
    /// containerd's configuration file
    #[arg(long, value_name = "PATH", default_value = DEFAULT_CONFIG)]
    config: PathBuf,
    /// Path of the containerd program
    #[arg(long, value_name = "PROGRAM", default_value = DEFAULT_PROGRAM)]
    containerd: PathBuf,
    /// Write the configuration for this version, such as 1.7 or 2.2, instead of the installed one. containerd then does not validate the file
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
    /// d7y-snapshotter's configuration file, whose `driver` affects --user-namespaces auto
    #[arg(long, value_name = "PATH", default_value = doctor::DEFAULT_SNAPSHOTTER)]
    snapshotter: PathBuf,
}

#[derive(clap::ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
enum UserNamespacesArg {
    /// Test what this machine supports; keep the current setting if the test cannot run
    Auto,
    Lazy,
    Copied,
}

pub fn run(args: Args) -> Result<ExitCode> {
    match args.command {
        Command::Config(args) => configure(&args),
        Command::Repair(args) => repair_images(args),
    }
}

fn repair_images(args: RepairArgs) -> Result<ExitCode> {
    let (program, config, socket) = match (args.containerd, args.config, args.address) {
        (Some(program), Some(config), Some(socket)) => (program, config, socket),
        (program, config, socket) => {
            let layout = Layout::detect(Path::new("/"))
                .context("cannot find containerd; give --containerd, --config and --address")?;
            let config = config.unwrap_or_else(|| layout.active_config().to_owned());
            (program.unwrap_or(layout.program), config, socket.unwrap_or(layout.socket))
        }
    };
    let settings = CriSettings::of(&dump(&program, &config)?);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let changes = runtime.block_on(async {
        let api = Api::connect(&socket).await?;
        if settings.snapshotter != NAME
            && let Err(error) = repair::download_linked_blobs(&api).await
        {
            eprintln!("warning: {error:#}; run `d7y image fetch` before you save or push its images");
        }
        repair::all(&api, &settings).await
    });
    // A read of a link may still wait.
    runtime.shutdown_background();
    changes?.iter().for_each(|change| eprintln!("+ {change}"));
    eprintln!("All images of Kubernetes can start with the snapshotter {}.", settings.snapshotter);
    Ok(ExitCode::SUCCESS)
}

fn configure(args: &ConfigArgs) -> Result<ExitCode> {
    let version = match args.containerd_version {
        Some(version) => version,
        None => {
            Version::of(&args.containerd, "install containerd, or pass --containerd or --containerd-version")?
        }
    };
    let stanza = Stanza::new(version, &args.socket, &args.root)?.with(match args.user_namespaces {
        UserNamespacesArg::Lazy => UserNamespaces::Lazy,
        UserNamespacesArg::Copied => UserNamespaces::Copied,
        UserNamespacesArg::Auto => doctor::user_namespaces(&args.root, &args.snapshotter),
    });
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
        root: "/".into(),
        path: args.config.clone(),
        is_for_this_host: args.containerd_version.is_none() || args.config == Path::new(DEFAULT_CONFIG),
        checked_by: args.containerd_version.is_none().then(|| args.containerd.clone()),
    };
    let prepared =
        if args.edit.undo { installation.prepare_undo(args.keep_plugin) } else { installation.prepare() };
    let unchanged = || format!("{} was not changed", args.config.display());
    let prepared = prepared.with_context(unchanged)?;
    let changes = prepared.changes();
    let backup = if args.edit.dry_run { None } else { prepared.write().with_context(unchanged)? };
    if args.edit.undo && !args.edit.dry_run {
        Record::forget(Path::new("/"), &args.config)?;
    }
    report(args, &changes, backup);
    Ok(ExitCode::SUCCESS)
}

fn report(args: &ConfigArgs, changes: &[Change], backup: Option<PathBuf>) {
    let (path, edit) = (args.config.display(), &args.edit);
    match changes {
        [] if args.keep_plugin => println!("{path} does not select d7y"),
        [] if edit.undo => println!("{path} has no d7y settings"),
        [] => println!("{path} and its imports already have the settings that d7y needs"),
        _ if edit.dry_run => println!("{path} would change:"),
        _ => println!("{path} has changed:"),
    }
    changes.iter().for_each(|change| println!("  {change}"));
    if changes.is_empty() || edit.dry_run {
        return;
    }
    if let Some(backup) = backup {
        println!("the old file was saved as {}", backup.display());
    }
    if edit.undo && !args.keep_plugin {
        println!(
            "remove d7y's containers and images first: without the plugin, containerd can neither start nor delete them"
        );
    }
    println!("restart containerd to apply the change: systemctl restart containerd");
    println!("on a Kubernetes node, then run: d7y containerd repair");
}
