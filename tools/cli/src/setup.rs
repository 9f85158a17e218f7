//! `d7y setup`: makes this host a part of a cluster.
//!
//! What it does is a list of steps that can be taken by hand, too: `--dry-run` prints them. Run again, after an upgrade for instance, it puts in place
//! what has changed, and leaves each configuration that is there as it is.

use std::ffi::OsStr;
use std::fmt;
use std::fs::{self, Permissions};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use anyhow::{Context, Result, bail, ensure};
use d7y_identity::ClusterFile;
use d7y_types::is_address;

use crate::cluster::{self, MANAGER_PORT, address};

const PROGRAMS: &str = "/usr/local/bin";
const SECRET: &str = "/etc/d7y/cluster.secret";
const INDEX_KEY: &str = "/etc/d7y/index.key";
const CONTAINERD: &str = "/etc/containerd/config.toml";
/// A line of a peer's configuration.
const SEED: &str = "role: seed";
/// Without a `cluster` section, a copy of the file would start in plaintext on a host that has no secret.
const SECURE: &str = "cluster: {plaintext: false}\n";
/// Each daemon's, and where it lies.
const UNITS: [(&str, &str); 4] = [
    ("d7y-manager", include_str!("../../../deploy/systemd/d7y-manager.service")),
    ("d7y-scheduler", include_str!("../../../deploy/systemd/d7y-scheduler.service")),
    ("d7y-peer", include_str!("../../../deploy/systemd/d7y-peer.service")),
    ("d7y-snapshotter", include_str!("../../../deploy/systemd/d7y-snapshotter.service")),
];
const TMPFILES: &str = include_str!("../../../deploy/systemd/d7y.tmpfiles.conf");

#[derive(clap::Args, Debug)]
pub struct Args {
    /// What this host is; a first one is often manager, scheduler and seed
    #[arg(value_name = "ROLE", value_enum, required = true)]
    roles: Vec<Role>,
    /// The manager's host, as all others reach it
    #[arg(long, value_name = "HOST[:PORT]", required_unless_present = "scheduler")]
    manager: Option<String>,
    /// What `d7y cluster join-token` has printed on the manager's host; without one this host needs the cluster's secret
    #[arg(long, env = "D7Y_JOIN_TOKEN", hide_env_values = true, requires = "manager")]
    token: Option<String>,
    /// Without a manager: the scheduler's host
    #[arg(long, value_name = "HOST[:PORT]", conflicts_with = "manager")]
    scheduler: Option<String>,
    /// Without a manager: a seed's host; may be given many times
    #[arg(long, value_name = "HOST[:PORT]", conflicts_with = "manager")]
    seed: Vec<String>,
    /// Leave containerd as it is; otherwise it is told of d7y and restarted, which containers outlive
    #[arg(long)]
    no_containerd: bool,
    /// Print the steps, and take none
    #[arg(long)]
    dry_run: bool,
}

#[derive(clap::ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Manager,
    Scheduler,
    /// Reads registries for all
    Seed,
    /// Runs containers
    Node,
}

pub fn run(args: &Args) -> Result<ExitCode> {
    let programs = std::env::current_exe().context("cannot tell where d7y lies")?;
    let programs = programs.parent().context("d7y lies in no directory")?;
    let steps = args.steps(programs)?;
    if args.dry_run {
        steps.iter().for_each(|step| println!("{step}"));
        return Ok(ExitCode::SUCCESS);
    }
    ensure!(rustix::process::geteuid().is_root(), "only root can set up a host: sudo");
    ensure!(
        Path::new("/run/systemd/system").exists(),
        "this host does not run systemd; docs/how-to/install.md says what it would start"
    );
    for step in &steps {
        eprintln!("+ {step}");
        step.take().with_context(|| format!("not done: {step}"))?;
    }
    if args.is(Role::Manager) {
        eprintln!(
            "The console: port 8080, HTTPS. Its first user is root; the password, from the first start: journalctl -u d7y-manager | grep password"
        );
        eprintln!("Other hosts join with a token: d7y cluster join-token --role node --uses COUNT");
    }
    if !args.has_peer() {
        return Ok(ExitCode::SUCCESS);
    }
    let found = Command::new(Path::new(PROGRAMS).join("d7y")).arg("doctor").status()?;
    Ok(if found.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// One thing to do.
#[derive(Debug)]
enum Step {
    Directory(&'static str),
    /// A secret that only another host has.
    Need {
        file: &'static str,
        from: String,
    },
    /// Joins with a token, unless the host is one of a cluster already.
    Join {
        manager: String,
        token: String,
    },
    Install {
        program: PathBuf,
        to: PathBuf,
    },
    Write {
        to: PathBuf,
        text: String,
    },
    /// The same, unless there is one.
    Configure {
        to: PathBuf,
        text: String,
    },
    Run(Vec<String>),
    /// Makes the cluster's secret. One that is there stays as it is, as older versions may still read it.
    Found,
    /// Also those that run: their programs may have changed.
    Start(Vec<&'static str>),
    /// Tells containerd of d7y, and starts it anew where it had to be told.
    Introduce,
}

impl Args {
    fn is(&self, role: Role) -> bool {
        self.roles.contains(&role)
    }

    fn has_peer(&self) -> bool {
        self.is(Role::Seed) || self.is(Role::Node)
    }

    /// Where the cluster's secret is made.
    fn is_first_host(&self) -> bool {
        self.is(Role::Manager) || (self.manager.is_none() && self.is(Role::Scheduler))
    }

    fn daemons(&self) -> Vec<(&'static str, &'static str)> {
        let runs = |daemon| match daemon {
            "d7y-manager" => self.is(Role::Manager),
            "d7y-scheduler" => self.is(Role::Scheduler),
            "d7y-peer" => self.has_peer(),
            _ => self.is(Role::Node),
        };
        UNITS.into_iter().filter(|(daemon, _)| runs(*daemon)).collect()
    }

    fn steps(&self, programs: &Path) -> Result<Vec<Step>> {
        if self.is(Role::Seed) && self.is(Role::Node) {
            bail!("one peer cannot be both: give the seed a host of its own, or leave it out");
        }
        let (found, daemons) = (self.found()?, self.daemons());
        // Manager and scheduler run as users of their own.
        let mut steps = vec![Step::Directory("/etc/d7y")];
        if !self.is_first_host() {
            let from =
                self.manager.as_ref().or(self.scheduler.as_ref()).map_or("FIRST-HOST", |first| host(first));
            let needs = |file| Step::Need { file, from: from.to_owned() };
            steps.push(match self.manager.clone().zip(self.token.clone()) {
                Some((manager, token)) => Step::Join { manager, token },
                None => needs(SECRET),
            });
            steps.extend(self.is(Role::Seed).then(|| needs(INDEX_KEY)));
        }
        for program in ["d7y"].into_iter().chain(daemons.iter().map(|(daemon, _)| *daemon)) {
            let to = Path::new(PROGRAMS).join(program);
            steps.push(Step::Install { program: programs.join(program), to });
        }
        for (daemon, unit) in &daemons {
            let to = format!("/etc/systemd/system/{daemon}.service").into();
            steps.push(Step::Write { to, text: (*unit).to_owned() });
        }
        if self.has_peer() {
            steps.push(Step::Write { to: "/usr/lib/tmpfiles.d/d7y.conf".into(), text: TMPFILES.to_owned() });
            steps.push(run_words("systemd-tmpfiles --create d7y.conf"));
        }
        if self.is_first_host() {
            steps.push(Step::Found);
        }
        for (daemon, _) in &daemons {
            let text = match *daemon {
                "d7y-scheduler" => format!("{}{}", self.advertised("", 8002), found.for_scheduler),
                "d7y-peer" => {
                    let role = if self.is(Role::Seed) { format!("{SEED}\n") } else { String::new() };
                    format!("{role}{}{}", self.advertised("transfer:\n  ", 4000), found.for_peers)
                }
                _ => String::new(),
            };
            let text = if *daemon == "d7y-snapshotter" { "{}\n".to_owned() } else { text + SECURE };
            let name = daemon.trim_start_matches("d7y-");
            steps.push(Step::Configure { to: format!("/etc/d7y/{name}.yaml").into(), text });
        }
        steps.push(run_words("systemctl daemon-reload"));
        steps.push(Step::Start(daemons.iter().map(|(daemon, _)| *daemon).collect()));
        steps.extend((self.is(Role::Node) && !self.no_containerd).then_some(Step::Introduce));
        Ok(steps)
    }

    /// On the first host manager and scheduler see the others come from a loopback address, which is of no use elsewhere: they say where they
    /// are.
    fn advertised(&self, within: &str, port: u16) -> String {
        let first = self.manager.as_ref().or(self.scheduler.as_ref()).filter(|_| self.is_first_host());
        first.map_or_else(String::new, |first| format!("{within}advertise: \"{}:{port}\"\n", host(first)))
    }

    /// How daemons are told of each other.
    fn found(&self) -> Result<Found> {
        if let Some(manager) = &self.manager {
            let text = format!("manager:\n  address: \"{}\"\n", address(manager, MANAGER_PORT)?);
            return Ok(Found { for_scheduler: text.clone(), for_peers: text });
        }
        let scheduler = address(self.scheduler.as_deref().unwrap_or_default(), 8002)?;
        let seeds = self.seed.iter().map(|seed| Ok(format!("\"{}\"", address(seed, 4000)?)));
        let seeds = seeds.collect::<Result<Vec<_>>>()?.join(", ");
        let for_peers = format!("scheduler:\n  address: \"{scheduler}\"\nseeds: [{seeds}]\n");
        Ok(Found { for_scheduler: String::new(), for_peers })
    }
}

struct Found {
    for_scheduler: String,
    for_peers: String,
}

fn run_words(line: &str) -> Step {
    Step::Run(line.split(' ').map(str::to_owned).collect())
}

fn host(address: &str) -> &str {
    if is_address(address) { address.rsplit_once(':').map_or(address, |(host, _)| host) } else { address }
}

impl Step {
    fn take(&self) -> Result<()> {
        match self {
            Self::Directory(path) => {
                fs::create_dir_all(path)?;
                fs::set_permissions(path, Permissions::from_mode(0o755))?;
            }
            // Of a cluster whose nodes list their seeds' keys.
            Self::Need { file: INDEX_KEY, .. } if !secret_names_a_key() => {}
            Self::Join { .. } if Path::new(SECRET).exists() => {
                eprintln!("  it is there and stays; to join anew: d7y cluster join --replace");
            }
            Self::Join { manager, token } => cluster::join(manager, token, None, Path::new(SECRET))?,
            Self::Need { file, from } => {
                let token = "give --token what `d7y cluster join-token` prints on the manager's host, or ";
                let instead = if *file == SECRET { token } else { "" };
                ensure!(Path::new(file).exists(), "it is not here yet: {instead}scp -p {from}:{file} {file}");
                chown(file, Some(0), Some(0))?;
                fs::set_permissions(file, Permissions::from_mode(0o600))?;
            }
            Self::Install { program, to } if program == to => {}
            Self::Install { program, to } => {
                let bytes = fs::read(program)
                    .with_context(|| format!("{} has to lie beside d7y", program.display()))?;
                put(to, &bytes, 0o755)?;
            }
            Self::Write { to, text } => put(to, text.as_bytes(), 0o644)?,
            Self::Configure { to, text } => match fs::read_to_string(to) {
                Ok(there) => keep(to, &there, text)?,
                Err(error) if error.kind() == ErrorKind::NotFound => put(to, text.as_bytes(), 0o644)?,
                Err(error) => return Err(error.into()),
            },
            Self::Run(words) => run_to_end(words)?,
            Self::Found if Path::new(SECRET).exists() => {}
            Self::Found => run_to_end(&[&format!("{PROGRAMS}/d7y"), "cluster", "init"])?,
            Self::Start(daemons) => {
                run_to_end(&[&["systemctl", "enable"][..], &**daemons].concat())?;
                run_to_end(&[&["systemctl", "restart"][..], &**daemons].concat())?;
            }
            Self::Introduce => {
                let before = fs::read(CONTAINERD).ok();
                run_to_end(&[&format!("{PROGRAMS}/d7y"), "containerd", "config", "--write"])?;
                let verb = if fs::read(CONTAINERD).ok() == before { "start" } else { "restart" };
                run_to_end(&["systemctl", verb, "containerd"])?;
            }
        }
        Ok(())
    }
}

fn secret_names_a_key() -> bool {
    let file = fs::read_to_string(SECRET).ok().and_then(|text| ClusterFile::parse(&text).ok());
    file.is_some_and(|file| !file.index_keys.is_empty())
}

/// A configuration that is there stays, unless it says that the host is something else.
fn keep(path: &Path, there: &str, wanted: &str) -> Result<()> {
    let is_seed = |text: &str| text.lines().any(|line| line.trim_end() == SEED);
    let (path, is_peers) = (path.display(), path.ends_with("peer.yaml"));
    if is_peers && is_seed(there) != is_seed(wanted) {
        bail!(
            "{path} says otherwise whether this host is a seed; move it away, if it is to be another one now"
        );
    }
    if there != wanted {
        eprintln!(
            "  it is there and stays; a new one would say:\n    {}",
            wanted.trim_end().replace('\n', "\n    ")
        );
    }
    Ok(())
}

fn run_to_end(words: &[impl AsRef<OsStr>]) -> Result<()> {
    let status = Command::new(&words[0]).args(&words[1..]).status()?;
    ensure!(status.success(), "it ended with {status}");
    Ok(())
}

/// In one step, so that a program that runs keeps the file that it has.
fn put(to: &Path, bytes: &[u8], mode: u32) -> Result<()> {
    if fs::read(to).is_ok_and(|there| there == bytes) {
        return Ok(());
    }
    let directory = to.parent().context("it has no directory")?;
    fs::create_dir_all(directory)?;
    let mut file = tempfile::NamedTempFile::new_in(directory)?;
    file.write_all(bytes)?;
    file.as_file().set_permissions(Permissions::from_mode(mode))?;
    file.as_file().sync_all()?;
    file.persist(to)?;
    Ok(())
}

/// As it would be typed.
impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(path) => write!(f, "install -d -m 755 {path}"),
            Self::Need { file, from } => write!(f, "[ -e {file} ]  # scp -p {from}:{file} {file}"),
            Self::Join { manager, .. } => write!(f, "[ -e {SECRET} ] || d7y cluster join {manager} TOKEN"),
            Self::Install { program, to } => {
                write!(f, "install -m 755 {} {}", program.display(), to.display())
            }
            Self::Write { to, .. } => write!(f, "write {}", to.display()),
            Self::Configure { to, text } => {
                write!(
                    f,
                    "write {}, unless it is there: {}",
                    to.display(),
                    text.trim_end().replace('\n', "\\n")
                )
            }
            Self::Run(words) => f.write_str(&words.join(" ")),
            Self::Found => write!(f, "[ -e {SECRET} ] || {PROGRAMS}/d7y cluster init"),
            Self::Start(daemons) => {
                let daemons = daemons.join(" ");
                write!(f, "systemctl enable {daemons} && systemctl restart {daemons}")
            }
            Self::Introduce => {
                write!(f, "{PROGRAMS}/d7y containerd config --write && systemctl restart containerd")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: Args,
    }

    fn steps(line: &str) -> String {
        let line = Line::try_parse_from(std::iter::once("setup").chain(line.split(' '))).unwrap();
        let steps = line.args.steps(Path::new("/here"));
        steps.map_or_else(
            |error| error.to_string(),
            |steps| steps.iter().map(|step| format!("{step}\n")).collect(),
        )
    }

    #[test]
    fn a_first_host_makes_the_secret_and_others_need_it() {
        let first = steps("manager scheduler seed --manager m.example");
        assert!(first.find("cluster init") < first.find("systemctl restart"));
        assert_eq!(first.matches("cluster: {plaintext: false}\n").count(), 3, "{first}");
        for part in [
            "install -m 755 /here/d7y-manager /usr/local/bin/d7y-manager\n",
            "[ -e /etc/d7y/cluster.secret ] || /usr/local/bin/d7y cluster init\n",
            "scheduler.yaml, unless it is there: advertise: \"m.example:8002\"\\nmanager:\\n  address: \"m.example:65003\"\\n",
            "peer.yaml, unless it is there: role: seed\\ntransfer:\\n  advertise: \"m.example:4000\"\\nmanager:\\n  address: \"m.example:65003\"\\n",
            "systemctl restart d7y-manager d7y-scheduler d7y-peer\n",
        ] {
            assert!(first.contains(part), "{part:?} is not in\n{first}");
        }
        assert!(!first.contains("containerd") && !first.contains("scp"), "{first}");
        let node = steps("node --manager m.example:7000");
        let needs = "[ -e /etc/d7y/cluster.secret ]  # scp -p m.example:/etc/d7y/cluster.secret /etc/d7y/cluster.secret\n";
        assert!(node.contains(needs) && node.contains("address: \"m.example:7000\""), "{node}");
        assert!(node.ends_with("d7y containerd config --write && systemctl restart containerd\n"), "{node}");
        assert!(!node.contains("cluster init") && !node.contains("index.key"), "{node}");
        let joining = steps("node --manager m.example --token d7yj_s3cret");
        assert!(joining.contains("|| d7y cluster join m.example TOKEN\n"), "{joining}");
        assert!(!joining.contains("scp") && !joining.contains("s3cret"), "{joining}");
        assert!(steps("seed --manager m.example").contains("[ -e /etc/d7y/index.key ]"));
        let both = steps("manager scheduler node --manager m.example");
        assert!(
            both.contains("peer.yaml, unless it is there: transfer:\\n  advertise: \"m.example:4000\""),
            "{both}"
        );
    }

    #[test]
    fn without_a_manager_peers_are_told_of_scheduler_and_seeds() {
        let node = steps("node --scheduler s.example --seed one --seed two:4100 --no-containerd");
        let told = "scheduler:\\n  address: \"s.example:8002\"\\nseeds: [\"one:4000\", \"two:4100\"]\\n";
        assert!(
            node.contains(told) && node.ends_with("systemctl restart d7y-peer d7y-snapshotter\n"),
            "{node}"
        );
        assert!(steps("scheduler --scheduler s.example").contains("there: advertise: \"s.example:8002\"\\n"));
        assert!(steps("seed node --manager m").contains("cannot be both"));
        assert!(steps("node --manager http://m").contains("is no host"));
    }

    #[test]
    fn a_configuration_stays_unless_the_host_becomes_something_else() {
        let path = Path::new("/etc/d7y/peer.yaml");
        keep(path, "store: {limit: 1GiB}\n", "manager: {}\n").unwrap();
        let other = keep(path, "role: seed\n", "manager: {}\n").unwrap_err().to_string();
        assert!(other.contains("move it away"), "{other}");
    }
}
