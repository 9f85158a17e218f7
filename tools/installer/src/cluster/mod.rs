//! `d7y cluster`: what makes several hosts one cluster.

mod hosts;
mod join;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result, bail, ensure};
use clap::Subcommand;
use d7y_chassis::durable::{self, Readers};
use d7y_identity::{ClusterConfig, ClusterFile, ClusterSecret, IndexKey};
use d7y_types::is_address;

use crate::containerd::file_to_replace;
pub use join::join;

/// Of the manager's gRPC.
pub const MANAGER_PORT: u16 = 65003;

#[derive(clap::Args, Debug)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Create the cluster secret and the seeds' signing key on the first host; existing files are kept
    Init {
        /// File for the secret (configuration key cluster.secretFile). The signing key is written to index.key in the same directory
        #[arg(long, value_name = "PATH", default_value_os_t = ClusterConfig::default().secret_file)]
        file: PathBuf,
    },
    /// Create a token for other hosts to join with; run this on the manager's host
    JoinToken(hosts::TokenArgs),
    /// Join a cluster with a token, and get a key and a certificate for this host
    Join(join::Args),
    /// List the hosts that have joined and the usable join tokens; run this on the manager's host
    Hosts(hosts::Manager),
    /// Revoke a host or a join token; run this on the manager's host
    Revoke(hosts::RevokeArgs),
    /// Print the cluster's CA certificate, with which clients verify the manager (D7Y_MANAGER_CA, curl --cacert)
    Authority {
        /// File with the cluster secret
        #[arg(long, value_name = "PATH", default_value_os_t = ClusterConfig::default().secret_file)]
        file: PathBuf,
    },
}

pub fn run(args: &Args) -> Result<ExitCode> {
    match &args.command {
        Command::Init { file } => make(file),
        Command::JoinToken(args) => hosts::make_token(args),
        Command::Join(args) => join::run(args),
        Command::Hosts(at) => hosts::list(at),
        Command::Revoke(args) => hosts::revoke(args),
        Command::Authority { file } => {
            secrets(file)?.iter().for_each(|secret| print!("{}", secret.authority_pem()));
            Ok(ExitCode::SUCCESS)
        }
    }
}

/// `host:port`, with this port where none is given.
pub fn address(given: &str, port: u16) -> Result<String> {
    let with_port = format!("{given}:{port}");
    match (is_address(given), is_address(&with_port)) {
        (true, _) => Ok(given.to_owned()),
        (false, true) => Ok(with_port),
        (false, false) => bail!("{given:?} is not a valid host or host:port"),
    }
}

fn host_name() -> String {
    std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default().trim().to_owned()
}

fn read(file: &Path) -> Result<Option<ClusterFile>> {
    let parsed =
        || durable::read(file)?.map(|text| Ok(ClusterFile::parse(&String::from_utf8(text)?)?)).transpose();
    parsed().map_err(|error: anyhow::Error| error.context(format!("cannot read {}", file.display())))
}

/// At least one.
fn secrets(file: &Path) -> Result<Vec<ClusterSecret>> {
    let found = read(file)?.map(|found| found.secrets).filter(|secrets| !secrets.is_empty());
    found.with_context(|| {
        format!("{} does not contain the cluster secret; run this on the manager's host", file.display())
    })
}

fn make(file: &Path) -> Result<ExitCode> {
    let key = file.with_file_name("index.key");
    let (secret, index) = (file.display(), key.display());
    match init(file, &key)? {
        Made::Nothing => eprintln!("{secret} already exists and was not changed."),
        Made::Key => eprintln!(
            "{secret} already existed and now includes the seeds' public key. Copy it to the other hosts again."
        ),
        Made::Secret => eprintln!("Created {secret} and the seeds' signing key {index}. Back up both."),
    }
    println!(
        "scp -p {secret} HOST:{secret}  # to add a host; with a manager, use d7y cluster join-token instead"
    );
    if key.exists() {
        println!(
            "scp -p {index} SEED:{index}  # to add a seed; nodes keep this key only with gossip.layerTrust: members"
        );
        if key != d7y_peer::Config::default().index_trust.signing_key_file {
            eprintln!("In a seed's peer.yaml: indexTrust: {{signingKeyFile: {index}}}");
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// What was missing.
enum Made {
    Nothing,
    /// The secret of an older version names none.
    Key,
    Secret,
}

fn init(file: &Path, key: &Path) -> Result<Made> {
    let (file, key) = (&file_to_replace(file)?, &file_to_replace(key)?);
    let cannot_read = || format!("cannot read {}", file.display());
    let (mut text, made) = match durable::read(file).with_context(cannot_read)? {
        Some(found) => (String::from_utf8(found).with_context(cannot_read)?, Made::Key),
        None => (ClusterSecret::generate().expose(), Made::Secret),
    };
    let ClusterFile { secrets, host, index_keys } = ClusterFile::parse(&text).with_context(cannot_read)?;
    ensure!(
        host.is_none(),
        "this host has already joined a cluster; remove {} to create a new cluster",
        file.display()
    );
    let made = if secrets.is_empty() { Made::Secret } else { made };
    if secrets.is_empty() {
        text = format!("{}\n{}", text.trim_end(), ClusterSecret::generate().expose());
    } else if !index_keys.is_empty() {
        return Ok(Made::Nothing);
    }
    if let Some(directory) = file.parent() {
        std::fs::create_dir_all(directory)?;
    }
    // First, so that no secret names a key that nobody has.
    let line = index_key(key).with_context(|| format!("cannot use {}", key.display()))?.line();
    text = format!("{}\n{line}\n", text.trim_end());
    durable::replace(file, text.as_bytes(), Readers::None)
        .with_context(|| format!("cannot write {}", file.display()))?;
    Ok(made)
}

/// The one that is there, or a new one.
fn index_key(file: &Path) -> Result<IndexKey> {
    if let Some(found) = durable::read(file)? {
        return Ok(IndexKey::parse(&String::from_utf8(found)?)?);
    }
    let key = IndexKey::generate();
    durable::replace(file, format!("{}\n", key.expose()).as_bytes(), Readers::None)?;
    Ok(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_to_a_missing_secret_or_key_creates_no_new_cluster() {
        for linked in ["cluster.secret", "index.key"] {
            let directory = tempfile::tempdir().unwrap();
            let at = |name| directory.path().join(name);
            std::os::unix::fs::symlink("unmounted/file", at(linked)).unwrap();
            let error = init(&at("cluster.secret"), &at("index.key")).err().unwrap().to_string();
            assert!(error.contains(linked) && error.contains("does not exist"), "{error}");
            assert!(at(linked).is_symlink() && directory.path().read_dir().unwrap().count() == 1);
        }
    }

    #[test]
    fn a_cluster_is_made_once_and_an_older_one_gets_its_key() {
        let directory = tempfile::tempdir().unwrap();
        let [file, key] = ["etc/cluster.secret", "etc/index.key"].map(|name| directory.path().join(name));
        assert!(matches!(init(&file, &key).unwrap(), Made::Secret));
        let read = || std::fs::read_to_string(&file).unwrap();
        let first = read();
        assert!(matches!(init(&file, &key).unwrap(), Made::Nothing));
        assert_eq!(read(), first);
        let secret = "5f".repeat(32);
        std::fs::write(&file, &secret).unwrap();
        assert!(matches!(init(&file, &key).unwrap(), Made::Key));
        let (old, new) = (ClusterFile::parse(&first).unwrap(), ClusterFile::parse(&read()).unwrap());
        assert!(read().starts_with(&secret) && new.index_keys == old.index_keys, "the key that is there");
        std::fs::write(&file, "# for people\n").unwrap();
        assert!(matches!(init(&file, &key).unwrap(), Made::Secret));
        assert_eq!(ClusterFile::parse(&read()).unwrap().secrets.len(), 1);
        std::fs::write(&file, "no secret").unwrap();
        let error = format!("{:#}", init(&file, &key).err().unwrap());
        assert!(error.contains("d7y cluster init") && read() == "no secret", "{error}");
    }
}
