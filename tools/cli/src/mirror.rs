//! `d7y mirror config`: programs that pull whole images are told to ask this node's peer first (`mirror.listen`).

use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result, bail, ensure};
use clap::{Subcommand, ValueEnum};
use serde_json::{Map, Value};

use crate::containerd::{self, Registries, back_up, read, replace};

const HEADING: &str = "# Of d7y mirror config: this node's peer, which has images from the swarm.\n";

#[derive(clap::Args, Debug)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Print what Docker, Podman and containerd need to pull whole images through this node's peer, or install it
    Config(ConfigArgs),
}

#[derive(clap::Args, Debug)]
struct ConfigArgs {
    /// For these; without one for all that are on this machine
    #[arg(value_enum)]
    clients: Vec<Client>,
    /// Install it: other settings stay, and the old file is kept beside the new one
    #[arg(long)]
    write: bool,
    /// Take it out again
    #[arg(long, conflicts_with = "write")]
    undo: bool,
    /// The peer's `mirror.listen`
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:4001")]
    at: String,
    /// Registries that Podman and CRI-O are to have from it; may be given many times
    #[arg(long, value_name = "HOST", default_value = "docker.io")]
    registry: Vec<String>,
    /// Where these programs have their configuration
    #[arg(long, value_name = "DIR", default_value = "/etc", hide = true)]
    etc: PathBuf,
}

#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
enum Client {
    /// Also nerdctl, buildkit and Kubernetes over it, whatever their snapshotter
    Containerd,
    /// Images of Docker Hub: it has no mirrors of other registries
    Docker,
    /// Also CRI-O, Buildah and skopeo
    Podman,
}

pub fn run(args: Args) -> Result<ExitCode> {
    let Command::Config(args) = args.command;
    let all = [Client::Containerd, Client::Docker, Client::Podman];
    let is_here = |client: &Client| args.etc.join(client.directory()).is_dir();
    let clients = match args.clients.is_empty() {
        true => all.into_iter().filter(is_here).collect(),
        false => args.clients.clone(),
    };
    if clients.is_empty() {
        bail!("neither containerd nor Docker nor Podman is on this machine; name the one that will be");
    }
    for client in clients {
        let path = args.etc.join(client.file());
        let shown = path.display();
        let old = read(&path).with_context(|| format!("{shown} was left as it is"))?;
        let text = old.clone().unwrap_or_default();
        let new = match args.undo {
            true => client.without(&text, &args),
            false => client.with(&text, &args),
        };
        let new = new.with_context(|| format!("{shown} was left as it is"))?;
        if !args.write && !args.undo {
            eprintln!("# {shown}; d7y mirror config --write installs it");
            print!("{new}");
            continue;
        }
        if new == text {
            println!("{shown} is as it should be");
            continue;
        }
        change(&path, old.as_deref(), &new)?;
        println!("{shown} has changed; {}", client.then());
        if client == Client::Containerd && args.write {
            warn_of_containerd(&args.etc);
        }
    }
    if args.write && TcpStream::connect(&args.at).is_err() {
        let at = &args.at;
        eprintln!(
            "nobody listens at {at} yet: set `mirror.listen: {at}` in /etc/d7y/peer.yaml and restart d7y-peer"
        );
    }
    Ok(ExitCode::SUCCESS)
}

/// Its CRI plugin looks into no directory unless it is told to: pods would go to the registries as before.
fn warn_of_containerd(etc: &Path) {
    let config = etc.join("containerd/config.toml");
    let Ok(effective) = containerd::dump(Path::new(containerd::DEFAULT_PROGRAM), &config) else { return };
    let directory = etc.join("containerd/certs.d");
    if !Registries::of(&effective).directories.contains(&&*directory) {
        eprintln!(
            "Kubernetes does not pull through it yet: set `config_path = \"{}\"` in the registry table of containerd's CRI plugin in \
             {}, and restart containerd",
            directory.display(),
            config.display()
        );
    }
}

/// An empty file goes.
fn change(path: &Path, old: Option<&str>, new: &str) -> Result<()> {
    if let Some(old) = old.filter(|old| !old.contains(HEADING)) {
        println!("the old file is {}", back_up(path, old)?.display());
    }
    match new.is_empty() {
        true => std::fs::remove_file(path).with_context(|| format!("cannot remove {}", path.display())),
        false => replace(path, new).with_context(|| format!("cannot write {}", path.display())),
    }
}

impl Client {
    fn directory(self) -> &'static str {
        match self {
            Self::Containerd => "containerd",
            Self::Docker => "docker",
            Self::Podman => "containers",
        }
    }

    fn file(self) -> &'static str {
        match self {
            Self::Containerd => "containerd/certs.d/_default/hosts.toml",
            Self::Docker => "docker/daemon.json",
            Self::Podman => "containers/registries.conf.d/50-d7y.conf",
        }
    }

    fn then(self) -> &'static str {
        match self {
            Self::Containerd => {
                "containerd reads it with the next pull, where its config_path is /etc/containerd/certs.d; registries that have a \
                 directory of their own there are not concerned"
            }
            Self::Docker => "Docker reads it when it is told to: systemctl reload docker",
            Self::Podman => "it is read with the next pull",
        }
    }

    fn with(self, text: &str, args: &ConfigArgs) -> Result<String> {
        match self {
            Self::Containerd => {
                let ours = hosts(&args.at);
                let text = self.without(text, args)?;
                // Hosts are asked in their order; what is said of all of them stands before.
                let at = match text.starts_with('[') {
                    true => 0,
                    false => text.find("\n[").map_or(text.len(), |at| at + 1),
                };
                let (before, after) = text.split_at(at);
                let gap = if before.is_empty() || before.ends_with('\n') { "" } else { "\n" };
                let new = format!("{before}{gap}{ours}{after}");
                new.parse::<toml_edit::DocumentMut>().context("it is no TOML")?;
                Ok(new)
            }
            Self::Docker => {
                let (mut settings, mut mirrors) = docker(text, &args.at)?;
                mirrors.insert(0, Value::from(url(&args.at)));
                settings.insert(MIRRORS.to_owned(), mirrors.into());
                Ok(serde_json::to_string_pretty(&settings)? + "\n")
            }
            Self::Podman => {
                let of = |registry: &String| {
                    // An image name has no colon there, and Podman refuses to pull by one that has.
                    let in_path = registry.replace(':', ".port");
                    format!(
                        "\n[[registry]]\nprefix = \"{registry}\"\nlocation = \"{registry}\"\n\n[[registry.mirror]]\n\
                         location = \"{}/{in_path}\"\ninsecure = true\n",
                        args.at
                    )
                };
                ensure!(!args.registry.is_empty(), "--registry says for which registries");
                Ok(HEADING.to_owned() + &args.registry.iter().map(of).collect::<String>())
            }
        }
    }

    fn without(self, text: &str, args: &ConfigArgs) -> Result<String> {
        match self {
            Self::Containerd => Ok(text.replace(&hosts(&args.at), "")),
            Self::Docker => {
                let (mut settings, mirrors) = docker(text, &args.at)?;
                if !mirrors.is_empty() {
                    settings.insert(MIRRORS.to_owned(), mirrors.into());
                }
                match settings.is_empty() {
                    true => Ok(String::new()),
                    false => Ok(serde_json::to_string_pretty(&settings)? + "\n"),
                }
            }
            Self::Podman => Ok(String::new()),
        }
    }
}

fn url(at: &str) -> String {
    format!("http://{at}")
}

/// The part of a hosts.toml (containerd, `docs/hosts.md`).
fn hosts(at: &str) -> String {
    format!("{HEADING}[host.\"{}\"]\n  capabilities = [\"pull\", \"resolve\"]\n", url(at))
}

const MIRRORS: &str = "registry-mirrors";

/// Docker's settings without its mirrors, and those mirrors without the peer.
fn docker(text: &str, at: &str) -> Result<(Map<String, Value>, Vec<Value>)> {
    let text = if text.trim().is_empty() { "{}" } else { text };
    let mut settings: Map<String, Value> = serde_json::from_str(text).context("it is no JSON object")?;
    let mirrors = match settings.remove(MIRRORS) {
        None | Some(Value::Null) => Vec::new(),
        Some(Value::Array(mirrors)) => mirrors,
        Some(_) => bail!("its {MIRRORS} is no list"),
    };
    let ours = [url(at), url(at) + "/"];
    let others = mirrors
        .into_iter()
        .filter(|mirror| !mirror.as_str().is_some_and(|mirror| ours.iter().any(|our| our == mirror)));
    Ok((settings, others.collect()))
}
