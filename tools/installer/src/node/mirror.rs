//! The agent in mirror mode: a sidecar that keeps the peer's key, lists the peer in containerd's registry settings while it
//! answers ([`Entry`]), and records an Event on the Node if pulls do not go through it ([`Usage`]).

mod entry;
mod usage;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use d7y_chassis::durable::{self, Readers};
use d7y_chassis::{Backoff, Health};
use tokio::sync::watch;

use super::membership::Membership;
use super::status::{HEALTH, Status};
use crate::mirror::probe::{Listener, probe};
use entry::{Entry, Findings};
use usage::{Requests, Usage};

/// The chart's `mirror.listen`.
const AT: &str = "127.0.0.1:4001";
const METRICS_PORT: u16 = 4002;
/// Pulls that start while a listed mirror hangs wait for it, so this is short.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// A peer that starts or restarts is not worth a warning.
const START_TIME: Duration = Duration::from_secs(30);

#[derive(clap::Args, Debug)]
pub struct MirrorArgs {
    /// Directories of containerd's config_path that may be changed, separated by colons. One of them lists the mirror while it answers
    #[arg(
        long,
        value_name = "PATHS",
        value_delimiter = ':',
        requires = "mirror",
        help_heading = "Mirror mode"
    )]
    mirror_certs: Vec<PathBuf>,
    /// Same as --mirror-certs PATH/containerd/certs.d
    #[arg(long, value_name = "PATH", requires = "mirror", help_heading = "Mirror mode")]
    mirror_etc: Option<PathBuf>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Listing {
    Starting,
    Listed(Findings),
    /// With the reason.
    Unlisted(String),
}

pub async fn run(
    args: &super::Args,
    membership: &Membership<'_>,
    status: &Status<'_>,
    key_file: &Path,
    health: &Health,
) -> Result<()> {
    let (MirrorArgs { mirror_certs, mirror_etc }, interval) = (&args.in_mirror_mode, args.check_interval);
    let below_etc = mirror_etc.iter().map(|etc| etc.join("containerd/certs.d"));
    let writable = mirror_certs.iter().cloned().chain(below_etc).collect();
    let entry = Entry::new(writable, key_file.with_file_name("certs.d"));
    entry.iter().for_each(Entry::configure_peer);
    let (listing, listed) = watch::channel(Listing::Starting);
    let ended = tokio::select! {
        biased;
        signal = d7y_command::signals::ended() => signal.map(drop),
        result = keep_key(membership, key_file, interval, health) => result,
        result = keep_listed(entry.as_ref(), &listing) => result,
        () = report(status, entry.as_ref(), listed, interval) => Ok(()),
    };
    ended.and(entry.as_ref().map_or(Ok(()), Entry::remove))
}

async fn keep_key(
    membership: &Membership<'_>,
    key_file: &Path,
    interval: Duration,
    health: &Health,
) -> Result<()> {
    let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(15));
    loop {
        let pause = match membership.confirm(key_file).await {
            Ok(new) => {
                if let Some(text) = new {
                    // The peer runs as another user. Only this pod can see the volume.
                    durable::replace(key_file, text.as_bytes(), Readers::All)
                        .with_context(|| format!("cannot write {}", key_file.display()))?;
                }
                backoff.reset();
                interval
            }
            Err(error) => {
                eprintln!("d7y: cannot join the cluster: {error:#}");
                backoff.next_delay()
            }
        };
        if key_file.exists() {
            health.recover(HEALTH);
        }
        tokio::time::sleep(pause).await;
    }
}

/// Without an entry, the user lists the mirror by other means.
async fn keep_listed(entry: Option<&Entry>, listing: &watch::Sender<Listing>) -> Result<()> {
    let mut answered = Instant::now();
    loop {
        let listener = tokio::task::spawn_blocking(|| probe(AT)).await?;
        let now = if listener == Listener::Mirror {
            answered = Instant::now();
            entry.map_or_else(|| Ok(Findings::default()), Entry::add).map(Listing::Listed)
        } else {
            entry.map_or(Ok(()), Entry::remove).map(|()| match answered.elapsed() < START_TIME {
                true => Listing::Starting,
                false => Listing::Unlisted(format!(
                    "the peer does not answer at {AT}; see its log, and check that no other program uses the port"
                )),
            })
        };
        let now = now.unwrap_or_else(|error| Listing::Unlisted(format!("{error:#}")));
        listing.send_if_modified(|old| std::mem::replace(old, now.clone()) != now);
        tokio::time::sleep(PROBE_INTERVAL).await;
    }
}

/// This is a loop of its own, so that a slow API server does not delay the removal of the entry.
async fn report(
    status: &Status<'_>,
    entry: Option<&Entry>,
    mut listing: watch::Receiver<Listing>,
    interval: Duration,
) {
    let mut listed: Option<(Instant, Usage)> = None;
    loop {
        let node = status.node().await;
        if let (Some(entry), Ok(node)) = (entry, &node) {
            entry.note_node(node, Path::new("/"));
        }
        let now = listing.borrow_and_update().clone();
        let mut warnings = Vec::new();
        match &now {
            Listing::Starting => listed = None,
            Listing::Unlisted(reason) => {
                listed = None;
                warnings.push(("MirrorUnused", format!("Pulls do not use the mirror: {reason}.")));
            }
            Listing::Listed(findings) => {
                let (since, usage) = listed.get_or_insert_with(|| (Instant::now(), Usage::default()));
                match observe(node).await {
                    Ok((node, requests)) => {
                        let problem = usage.problem(&node, findings, requests, since.elapsed());
                        warnings.extend(problem.map(|message| ("MirrorUnused", message)));
                    }
                    Err(error) => {
                        eprintln!("d7y: cannot check whether containerd uses the mirror: {error:#}")
                    }
                }
                let bypassing = crate::mirror::bypass_warning(&findings.bypassing, AT);
                warnings.extend(bypassing.map(|message| ("MirrorBypassed", message)));
            }
        }
        for (reason, message) in warnings {
            status.warn(reason, &message).await;
        }
        drop(tokio::time::timeout(interval, listing.changed()).await);
    }
}

/// The Node has been read first, so the requests include those for each of its images.
async fn observe(node: Result<serde_json::Value>) -> Result<(serde_json::Value, Requests)> {
    let node = node?;
    let metrics =
        d7y_command::http::get(SocketAddr::from((Ipv4Addr::LOCALHOST, METRICS_PORT)), "/metrics").await?;
    Ok((node, Requests::parse(&metrics.body).context("the peer's metrics lack the mirror's counters")?))
}
