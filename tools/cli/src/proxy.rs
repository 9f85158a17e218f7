//! `d7y proxy`: what programs need to download through this node's peer.

use std::path::Path;
use std::process::{self, ExitCode};

use anyhow::{Context, Result, ensure};
use d7y_chassis::durable::{self, Readers};
use d7y_command::http::reachable;
use d7y_peer::Config;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use crate::node_peer::NodePeer;

/// A system's authorities: the directory for added ones, the program that takes them in, and the bundle that it writes.
const SYSTEMS: [[&str; 3]; 3] = [
    ["/usr/local/share/ca-certificates", "update-ca-certificates", "/etc/ssl/certs/ca-certificates.crt"],
    ["/etc/pki/ca-trust/source/anchors", "update-ca-trust", "/etc/pki/tls/certs/ca-bundle.crt"],
    ["/etc/pki/trust/anchors", "update-ca-certificates", "/etc/ssl/ca-bundle.pem"],
];

#[derive(clap::Args, Debug)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    peer: NodePeer,
}

#[derive(clap::Subcommand, Debug)]
enum Command {
    /// Print the environment variables that make programs use the peer as a proxy: eval "$(d7y proxy env)"
    Env,
    /// Print the CA certificate that clients must trust for the hosts in proxy.decrypt
    Ca {
        /// Add the certificate to this host's trust store
        #[arg(long)]
        install: bool,
        /// Remove the certificate from this host's trust store
        #[arg(long, conflicts_with = "install")]
        undo: bool,
    },
}

pub fn run(args: &Args) -> Result<ExitCode> {
    let config = args.peer.config()?;
    match args.command {
        Command::Env => {
            variables(&config)?.iter().for_each(|(name, value)| println!("export {name}='{value}'"))
        }
        Command::Ca { undo: true, .. } => trust(None)?,
        Command::Ca { install: true, .. } => trust(Some(&certificate(&config)?))?,
        Command::Ca { .. } => print!("{}", certificate(&config)?),
    }
    Ok(ExitCode::SUCCESS)
}

fn variables(config: &Config) -> Result<Vec<(&'static str, String)>> {
    let (hub, mut variables) = (config.hub.listen.map(reachable), Vec::new());
    if let Some(at) = hub {
        variables.push(("HF_ENDPOINT", format!("http://{at}")));
        variables.push(("MODELSCOPE_ENDPOINT", format!("http://{at}/-/modelscope")));
    }
    if let Some(at) = config.proxy.listen.map(reachable) {
        let encoded = |text| utf8_percent_encode(text, NON_ALPHANUMERIC);
        let login = config.proxy.login.expose().split_once(':');
        let login = login
            .map(|(user, password)| format!("{}:{}@", encoded(user), encoded(password)))
            .unwrap_or_default();
        variables.extend(["http_proxy", "https_proxy"].map(|name| (name, format!("http://{login}{at}"))));
        let before = ["no_proxy", "NO_PROXY"]
            .map(|name| std::env::var(name).unwrap_or_default())
            .join(",")
            .replace('\'', "");
        let hub = hub.map(|at| at.ip().to_string()).unwrap_or_default();
        // The proxy leads to none of these.
        let refused = [
            "localhost",
            "127.0.0.1",
            "169.254.169.254",
            "169.254.170.2",
            "169.254.170.23",
            "metadata.google.internal",
            &hub,
        ];
        let exempt: std::collections::BTreeSet<_> =
            before.split(',').chain(refused).filter(|host| !host.is_empty()).collect();
        variables.push(("no_proxy", Vec::from_iter(exempt).join(",")));
        // Python and Node bring authorities of their own.
        if let (Ok([.., bundle]), false) = (system(), config.proxy.decrypt.is_empty()) {
            variables.extend(
                ["SSL_CERT_FILE", "REQUESTS_CA_BUNDLE", "NODE_EXTRA_CA_CERTS"]
                    .map(|name| (name, bundle.into())),
            );
        }
    }
    ensure!(!variables.is_empty(), "the peer has no proxy; set proxy.listen: 127.0.0.1:4001 and restart it");
    Ok(variables)
}

/// The first one in its file, which may hold the key, too.
fn certificate(config: &Config) -> Result<String> {
    const END: &str = "-----END CERTIFICATE-----";
    let path = config.proxy_ca_file();
    let missing = || {
        format!(
            "cannot read {}; the peer creates it when it starts with proxy.listen and proxy.decrypt set",
            path.display()
        )
    };
    let text = std::fs::read_to_string(&path).with_context(missing)?;
    let found = text.find("-----BEGIN CERTIFICATE-----").and_then(|at| text[at..].split_once(END));
    Ok(format!("{}{END}\n", found.with_context(|| format!("{} holds no certificate", path.display()))?.0))
}

fn trust(certificate: Option<&str>) -> Result<()> {
    let [directory, update, _] = system()?;
    let path = Path::new(directory).join("d7y-proxy.crt");
    let changed = match certificate {
        Some(certificate) => durable::replace(&path, certificate.as_bytes(), Readers::All),
        None if path.exists() => std::fs::remove_file(&path),
        None => Ok(()),
    };
    changed.with_context(|| format!("cannot change {}", path.display()))?;
    forget_on_debian();
    let ended = process::Command::new(update)
        .stdout(std::io::stderr())
        .status()
        .with_context(|| format!("cannot run {update}"))?;
    ensure!(ended.success(), "{update} ended with {ended}");
    Ok(())
}

/// Debian's program takes no notice of a certificate that has gone or changed: its link stays, and Java goes on trusting it.
fn forget_on_debian() {
    if std::fs::remove_file("/etc/ssl/certs/d7y-proxy.pem").is_ok() {
        let delete =
            "-delete -alias debian:d7y-proxy.pem -keystore /etc/ssl/certs/java/cacerts -storepass changeit";
        // Fails where there is no Java.
        let _ = process::Command::new("keytool").args(delete.split(' ')).output();
    }
}

fn system() -> Result<[&'static str; 3]> {
    let found = SYSTEMS.into_iter().find(|[directory, ..]| Path::new(directory).is_dir());
    found.context("cannot find this host's trust store; add the output of `d7y proxy ca` to it manually")
}
