//! `d7y docker|podman|crio config`: programs that pull whole images are told to ask this node's peer first (`mirror.listen`).
//! `d7y mirror config` is the same for all that are on this machine.

pub mod certs;
pub mod probe;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result, bail, ensure};
use clap::{Subcommand, ValueEnum};
use serde_json::{Map, Value};
use toml_edit::{DocumentMut, Item};

use crate::containerd::{self, Edit, Registries, back_up, config_path, links, pulls, read, replace};
use probe::{Listener, probe};

const DOCKER_HUB: &str = "docker.io";
const HEADING: &str = "# Of d7y mirror config: this node's peer, which has images from the swarm.\n";

#[derive(Subcommand, Debug)]
pub enum OfAll {
    /// Print, install or remove the settings with which Docker, Podman, CRI-O and containerd pull whole images through this node's peer
    Config {
        /// Programs to configure. Default: all that are installed on this machine
        #[arg(value_enum)]
        clients: Vec<Client>,
        #[command(flatten)]
        args: ConfigArgs,
    },
}

#[derive(Subcommand, Debug)]
pub enum OfOne {
    /// Print, install or remove the settings that make this program pull whole images through this node's peer
    Config(ConfigArgs),
}

#[derive(clap::Args, Debug)]
pub struct ConfigArgs {
    #[command(flatten)]
    edit: Edit,
    /// Address of the peer's mirror (its key `mirror.listen`)
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:4001", value_parser = host)]
    at: String,
    /// Registry that Podman and CRI-O pull through the mirror. Can be repeated
    #[arg(long, value_name = "HOST", default_value = DOCKER_HUB, value_parser = host)]
    registry: Vec<String>,
    /// Directory that holds these programs' configuration
    #[arg(long, value_name = "DIR", default_value = "/etc", hide = true)]
    etc: PathBuf,
}

#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub enum Client {
    /// containerd, and so nerdctl and Kubernetes, with any snapshotter
    Containerd,
    /// Only for Docker Hub images; Docker does not support mirrors of other registries
    Docker,
    /// Podman, Buildah and skopeo
    Podman,
    /// CRI-O, which uses the same configuration file as Podman
    Crio,
}

pub fn of_all(OfAll::Config { mut clients, args }: OfAll) -> Result<ExitCode> {
    if clients.is_empty() {
        let is_here = |client: &&Client| args.etc.join(client.directory()).is_dir();
        clients.extend(Client::value_variants().iter().filter(is_here));
    }
    ensure!(
        !clients.is_empty(),
        "found none of containerd, Docker, Podman and CRI-O on this machine; name the program to configure"
    );
    // CRI-O has Podman's directory too, and has to be told of the change.
    if clients.contains(&Client::Crio) {
        clients.retain(|client| *client != Client::Podman);
    }
    configure(&clients, &args)
}

pub fn of_one(client: Client, OfOne::Config(args): OfOne) -> Result<ExitCode> {
    configure(&[client], &args)
}

fn configure(clients: &[Client], args: &ConfigArgs) -> Result<ExitCode> {
    let listener = args.edit.write.then(|| probe(&args.at));
    ensure!(
        listener != Some(Listener::Other),
        "{} does not answer as a d7y mirror, so pulls through it could hang or fail; nothing was changed. Set \
         `mirror.listen` in /etc/d7y/peer.yaml to a free port, restart d7y-peer, and give that address with --at",
        args.at
    );
    for client in clients {
        let edit = |file| edit(*client, &args.etc.join(file), args, !args.edit.undo);
        match client {
            Client::Containerd => configure_containerd(args)?,
            Client::Docker => edit("docker/daemon.json")?,
            Client::Podman | Client::Crio => edit("containers/registries.conf.d/50-d7y.conf")?,
        }
    }
    if clients.contains(&Client::Docker) && !args.edit.undo {
        for registry in args.registry.iter().filter(|registry| *registry != DOCKER_HUB) {
            let (at, in_path) = (&args.at, in_path(registry));
            eprintln!(
                "Docker uses mirrors only for Docker Hub; pull images of {registry} as {at}/{in_path}/IMAGE"
            );
        }
    }
    if listener == Some(Listener::None) {
        let at = &args.at;
        eprintln!(
            "nothing listens at {at} yet; set `mirror.listen: {at}` in /etc/d7y/peer.yaml and restart d7y-peer"
        );
    }
    Ok(ExitCode::SUCCESS)
}

fn configure_containerd(args: &ConfigArgs) -> Result<()> {
    let config = args.etc.join("containerd/config.toml");
    let effective = containerd::dump(Path::new(containerd::DEFAULT_PROGRAM), &config).ok();
    let listed = effective.iter().flat_map(|effective| Registries::of_user(effective).directories);
    // containerd's default names the real /etc, also when the command is given another.
    let in_etc = |path: &Path| path.strip_prefix("/etc").map_or(path.to_owned(), |rest| args.etc.join(rest));
    let configured: Vec<_> = listed.map(in_etc).collect();
    // nerdctl searches both without being told.
    let usual = [args.etc.join("containerd/certs.d"), args.etc.join("docker/certs.d")];
    let is_set = !configured.is_empty() && (config.exists() || configured != usual);
    let directories = if is_set { &configured } else { certs::assumed(&usual) };
    let place =
        certs::place(directories, &args.at).context("containerd has no directory for registry settings")?;
    let others: BTreeSet<_> = configured.iter().chain(&usual).filter(|other| *other != place).collect();
    let has_entry = |file: &PathBuf| {
        read(file).ok().flatten().is_some_and(|text| certs::without(&text, &args.at) != text)
    };
    // One directory's `_default` may be a link to another's.
    let is_other = |file: &PathBuf| file.canonicalize().ok() != certs::file(place).canonicalize().ok();
    let stale = others.into_iter().map(|other| certs::file(other));
    let stale: Vec<_> = stale.filter(has_entry).filter(is_other).collect();
    edit(Client::Containerd, &certs::file(place), args, !args.edit.undo)?;
    if args.edit.only_prints() {
        return Ok(());
    }
    for file in stale {
        edit(Client::Containerd, &file, args, false)?;
    }
    let is_linked = effective.as_ref().and_then(config_path::replaced).is_some();
    if is_linked && !args.edit.dry_run {
        links::needed(&configured, &[]).iter().try_for_each(links::Link::write)?;
    }
    if args.edit.undo {
        return Ok(());
    }
    if effective.is_some() && configured.is_empty() {
        eprintln!(
            "Kubernetes does not use the mirror yet; set `config_path = {:?}` in the registry table of \
             containerd's CRI plugin in {}, and restart containerd",
            std::env::join_paths(directories)?,
            config.display()
        );
    }
    if configured.len() > 1 && !is_linked && effective.as_ref().is_some_and(uses_transfer_service) {
        eprintln!(
            "Kubernetes may not use the mirror: containerd 2.1 and later can ignore a config_path with several \
             directories. Name only one in {} and run this command again, or set `use_local_image_pull = true`, which turns off \
             image verifiers; then restart containerd",
            config.display()
        );
    }
    if let Some(warning) = bypass_warning(&certs::bypassing(directories, place, &args.at), &args.at) {
        eprintln!("{warning}");
    }
    Ok(())
}

fn uses_transfer_service(effective: &containerd::Document) -> bool {
    let is_local = effective.get(&["plugins", "io.containerd.cri.v1.images", "use_local_image_pull"]);
    is_local.and_then(Item::as_bool) == Some(false) && pulls::bypass(effective).is_none()
}

/// The message about registries whose own settings take the place of the mirror's entry.
pub fn bypass_warning(registries: &[String], at: &str) -> Option<String> {
    (!registries.is_empty()).then(|| {
        format!(
            "containerd does not use the mirror for registries with settings of their own. To change that, add \
             [host.\"{}\"] as the first host in their hosts.toml: {}",
            url(at),
            registries.join(", ")
        )
    })
}

/// Adds the mirror to a client's file if it `is_wanted` there, and removes it otherwise.
fn edit(client: Client, path: &Path, args: &ConfigArgs, is_wanted: bool) -> Result<()> {
    try_edit(client, path, args, is_wanted).with_context(|| format!("{} was not changed", path.display()))
}

fn try_edit(client: Client, path: &Path, args: &ConfigArgs, is_wanted: bool) -> Result<()> {
    let (shown, old) = (path.display(), read(path)?);
    let text = old.as_deref().unwrap_or_default();
    let new = if is_wanted { client.with(text, path, args) } else { client.without(text, args) }?;
    if args.edit.only_prints() {
        eprintln!("# {shown}; --write installs it");
        print!("{new}");
    } else if new == text {
        println!("{shown} needs no change");
    } else if args.edit.dry_run {
        containerd::file_to_replace(path)?;
        println!("{shown} would change:");
        for (sign, these, others) in [('-', text, &*new), ('+', &*new, text)] {
            let lines = these.lines().filter(|line| !others.lines().any(|other| other == *line));
            lines.filter(|line| !line.is_empty()).for_each(|line| println!("  {sign} {line}"));
        }
    } else {
        // What this very command writes into an empty file is nobody's to lose.
        let owners = old.as_deref().filter(|old| client.with("", path, args).ok().as_deref() != Some(*old));
        change(path, owners, &new)?;
        println!("{shown} has changed; {}", client.then(&args.edit));
        if client == Client::Containerd {
            certs::remove_empty_directory(path);
        }
    }
    Ok(())
}

/// With anything else in its file Docker does not start, and Podman pulls nothing.
fn host(text: &str) -> Result<String, &'static str> {
    let is_plain = text.chars().all(|c| c.is_ascii_alphanumeric() || "._-:[]".contains(c));
    match is_plain && url::Url::parse(&url(text)).is_ok() {
        true => Ok(text.to_owned()),
        false => Err("expected a host or host:port, without scheme and path"),
    }
}

/// Saves `old` beside the file. An empty text removes the file, unless it is the target of a link.
fn change(file: &Path, old: Option<&str>, new: &str) -> Result<()> {
    let path = &containerd::file_to_replace(file)?;
    if let Some(old) = old {
        println!("the old file was saved as {}", back_up(path, old)?.display());
    }
    match new.is_empty() && !file.is_symlink() {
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
            Self::Crio => "crio",
        }
    }

    fn then(self, edit: &Edit) -> &'static str {
        match self {
            Self::Containerd => "containerd applies it at the next pull",
            // A reload takes no notice of a key that has gone.
            Self::Docker if edit.undo => {
                "Docker keeps using the peer until you run systemctl restart docker, which stops containers unless live-restore is on"
            }
            Self::Docker => "to apply it, run: systemctl reload docker",
            Self::Podman => "the change applies from the next pull",
            Self::Crio => "to apply it, run: systemctl reload crio",
        }
    }

    fn with(self, text: &str, path: &Path, args: &ConfigArgs) -> Result<String> {
        match self {
            Self::Containerd => certs::with(text, path, &args.at),
            Self::Docker => docker(text, &args.at, Some(url(&args.at).into())),
            Self::Podman | Self::Crio => {
                ensure_unclaimed(path, &args.registry)?;
                let of = |registry: &String| {
                    let in_path = in_path(registry);
                    format!(
                        "\n[[registry]]\nprefix = \"{registry}\"\nlocation = \"{registry}\"\n\n[[registry.mirror]]\n\
                         location = \"{}/{in_path}\"\ninsecure = true\n",
                        args.at
                    )
                };
                ensure!(!args.registry.is_empty(), "name at least one registry with --registry");
                Ok(HEADING.to_owned() + &args.registry.iter().map(of).collect::<String>())
            }
        }
    }

    fn without(self, text: &str, args: &ConfigArgs) -> Result<String> {
        match self {
            Self::Containerd => Ok(certs::without(text, &args.at)),
            Self::Docker => docker(text, &args.at, None),
            Self::Podman | Self::Crio => Ok(String::new()),
        }
    }
}

fn url(at: &str) -> String {
    format!("http://{at}")
}

const MIRRORS: &str = "registry-mirrors";

/// Parses Docker's `daemon.json`, which may be empty.
pub(crate) fn docker_settings(text: &str) -> Result<Map<String, Value>> {
    let json = text.trim_start_matches('\u{feff}');
    let json = if json.trim().is_empty() { "{}" } else { json };
    serde_json::from_str(json).context("the file is not a JSON object (Docker allows no comments)")
}

/// Docker's file with `first` and then the mirrors other than the peer; as its owner wrote it where that is no change.
fn docker(text: &str, at: &str, first: Option<Value>) -> Result<String> {
    let mut settings = docker_settings(text)?;
    let key = settings
        .keys()
        .find(|key| key.eq_ignore_ascii_case(MIRRORS))
        .cloned()
        .unwrap_or_else(|| MIRRORS.to_owned());
    let before = match settings.remove(MIRRORS).or_else(|| settings.remove(&key)) {
        None | Some(Value::Null) => Vec::new(),
        Some(Value::Array(mirrors)) => mirrors,
        Some(_) => bail!("the file's {MIRRORS} is not a list"),
    };
    let is_other =
        |mirror: &&Value| mirror.as_str().is_none_or(|mirror| mirror.trim_end_matches('/') != url(at));
    let mirrors: Vec<_> = first.into_iter().chain(before.iter().filter(is_other).cloned()).collect();
    if mirrors == before {
        return Ok(text.to_owned());
    }
    if !mirrors.is_empty() {
        settings.insert(MIRRORS.to_owned(), mirrors.into());
    }
    Ok(if settings.is_empty() { String::new() } else { serde_json::to_string_pretty(&settings)? + "\n" })
}

/// Of two entries for one registry only the later counts (containers-registries.conf.d(5)): ours would lift the owner's `blocked`,
/// `insecure` and mirrors, or be ignored.
fn ensure_unclaimed(ours: &Path, registries: &[String]) -> Result<()> {
    let directory = ours.parent().context("the configuration file's path has no parent directory")?;
    let beside = std::fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    let beside = beside.filter(|path| path != ours && path.extension().is_some_and(|end| end == "conf"));
    for path in beside.chain([directory.with_extension("")]) {
        let shown = path.display();
        let text = read(&path).with_context(|| shown.to_string())?.unwrap_or_default();
        let file: DocumentMut = text.parse().with_context(|| format!("{shown} is not valid TOML"))?;
        let covers =
            |name: &str, ours: &str| name.strip_prefix('*').map_or(name == ours, |end| ours.ends_with(end));
        if let Some(registry) = registries.iter().find(|ours| claimed(&file).any(|name| covers(name, ours))) {
            bail!(
                "{shown} already has an entry for {registry}, and only one entry applies; add the peer \
                 there, as the first [[registry.mirror]] with location = \"PEER:PORT/{}\" and insecure = \
                 true",
                in_path(registry)
            );
        }
    }
    Ok(())
}

/// The registries that a registries.conf has entries for, in either version of its format.
fn claimed(file: &DocumentMut) -> impl Iterator<Item = &str> {
    let tables = file.get("registry").and_then(Item::as_array_of_tables).into_iter().flatten();
    let named = tables.filter_map(|table| table.get("prefix").or(table.get("location"))?.as_str());
    let lists = ["insecure", "block"]
        .into_iter()
        .filter_map(|list| file.get("registries")?.get(list)?.get("registries")?.as_array());
    named.chain(lists.flatten().filter_map(toml_edit::Value::as_str))
}

/// An image name has no colon in its path, and Podman refuses to pull by one that has.
fn in_path(registry: &str) -> String {
    registry.replace(':', ".port")
}
