use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use d7y_chassis::durable::{self, Readers};
use d7y_identity::{Bulletin, Identity, PublicKey};
use d7y_proto::manager::manager_client::ManagerClient;
use d7y_proto::manager::{self as wire, DiscoverRequest, Discovery, Kind, Whereabouts};
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};

use crate::config::ManagerConfig;
use crate::connect::{backoff, chain, connect};

/// Shorter is the load of a cluster, whatever a manager says.
const LEAST_REFRESH: Duration = Duration::from_millis(20);

/// Where a peer's cluster is.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Discovered {
    /// Its name.
    pub cluster: String,
    /// host:port, in the order in which to try them.
    pub schedulers: Vec<String>,
    pub seeds: Vec<String>,
    /// What the cluster's members are to be set to, by key: see `d7y_chassis::Managed`.
    pub config: BTreeMap<String, String>,
}

/// What asking needs.
pub struct Asking {
    /// For whom the settings are to be.
    pub kind: Kind,
    pub config: ManagerConfig,
    pub identity: Identity,
    pub version: &'static str,
    /// Of a node, which is looked for in the clusters' scopes when it names no cluster.
    pub whereabouts: Option<Whereabouts>,
    /// Where the last answer is kept, by whoever has a place for it.
    pub file: Option<PathBuf>,
    /// Whether it also stays alive with the manager: then that says, and not this, when the manager is away.
    pub is_member: bool,
    /// Asks at once when notified: what is known turned out to be wrong.
    pub again: Arc<Notify>,
}

impl Asking {
    /// For a peer's settings, keeping nothing.
    pub fn new(config: &ManagerConfig, identity: &Identity, version: &'static str) -> Self {
        Self {
            kind: Kind::Unspecified,
            config: config.clone(),
            identity: identity.clone(),
            version,
            whereabouts: None,
            file: None,
            is_member: false,
            again: Arc::default(),
        }
    }
}

/// Asks for as long as the peer runs, beginning with what was known when it last ran. Beside that it keeps the certificate of a
/// host that has joined.
pub async fn discover(asking: Asking, known: watch::Sender<Discovered>) {
    tokio::join!(keep_asking(&asking, known), asking.identity.keep_certified(&asking.config.address));
}

async fn keep_asking(asking: &Asking, known: watch::Sender<Discovered>) {
    known.send_replace(asking.file.as_deref().map(kept).unwrap_or_default());
    let mut backoff = backoff();
    let mut lost = false;
    loop {
        let wait = match ask(asking).await {
            Ok(mut answer) => {
                if let Some(said) = answer.bulletin.take() {
                    asking.identity.hear(bulletin(said)).await;
                }
                if std::mem::take(&mut lost) && !asking.is_member {
                    tracing::info!(manager = asking.config.address, "the manager is reachable again");
                }
                let refresh = Duration::from_millis(u64::from(answer.refresh_ms)).max(LEAST_REFRESH);
                let learned = learn(&known.borrow(), answer);
                if let Some(now) = learned {
                    // First, so that what holds is what a next start finds.
                    if let Some(file) = asking.file.clone() {
                        keep(file, now.clone()).await;
                    }
                    known.send_replace(now);
                }
                let is_alone = known.borrow().schedulers.is_empty();
                match is_alone {
                    // When all starts at once, the scheduler may join the manager just after this peer has asked.
                    true => refresh.min(backoff.next_delay()),
                    false => {
                        backoff.reset();
                        refresh
                    }
                }
            }
            Err(why) => {
                if !std::mem::replace(&mut lost, true) && !asking.is_member {
                    tracing::warn!(
                        manager = asking.config.address,
                        "the manager does not answer; continuing with the known schedulers and seeds: {why}"
                    );
                }
                backoff.next_delay()
            }
        };
        let _ = tokio::time::timeout(wait, asking.again.notified()).await;
        tokio::time::sleep(LEAST_REFRESH).await;
    }
}

/// Why there is no answer, in one line.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub enum AskError {
    /// The manager is there and knows no such cluster.
    NoCluster(String),
    Other(String),
}

/// Asks once, also for somebody who only looks whether the manager is there.
pub async fn ask(asking: &Asking) -> Result<Discovery, AskError> {
    let Asking { config, identity, .. } = asking;
    let request = DiscoverRequest {
        cluster: config.cluster.clone(),
        peer_id: identity.name().to_string(),
        version: asking.version.to_owned(),
        kind: asking.kind.into(),
        revoked_digest: identity.revoked_digest().into(),
        whereabouts: asking.whereabouts.clone(),
    };
    let channel = connect(&config.address, identity).await.map_err(AskError::Other)?;
    let mut client = ManagerClient::new(channel);
    let answer = client.discover(request).await.map_err(|status| match status.code() {
        // It says itself what is wrong.
        tonic::Code::NotFound => AskError::NoCluster(status.message().to_owned()),
        tonic::Code::Internal => AskError::Other(status.message().to_owned()),
        // In TLS 1.3 a client hears only now that its certificate was refused.
        _ => {
            identity.renew_soon();
            AskError::Other(chain(&status))
        }
    })?;
    Ok(answer.into_inner())
}

fn bulletin(wire::Bulletin { as_of_ms, authorities, revoked }: wire::Bulletin) -> Bulletin {
    let key = |bytes: Vec<u8>| bytes.try_into().ok().map(PublicKey);
    Bulletin {
        as_of_ms,
        authorities: authorities.into_iter().take(MAX_AUTHORITIES).filter_map(key).collect(),
        revoked: revoked.map(|revoked| revoked.keys.into_iter().filter_map(key).collect()),
    }
}

/// A cluster has one, and two while its secret is changed.
const MAX_AUTHORITIES: usize = 16;
/// Schedulers, and seeds, of one cluster that are looked for.
const MAX_HOSTS: usize = 1024;

/// What is known with this answer, where that is something else. Settings are what they are, none too. An empty list is no
/// news: a manager that has just started has not heard of anybody yet, and whom it forgot may still be there. Of another
/// cluster nobody is kept.
fn learn(known: &Discovered, answer: Discovery) -> Option<Discovered> {
    let has_moved = !known.cluster.is_empty() && known.cluster != answer.cluster;
    let mut now = if has_moved { Discovered::default() } else { known.clone() };
    now.cluster = answer.cluster;
    for (known, mut told) in [(&mut now.schedulers, answer.schedulers), (&mut now.seeds, answer.seeds)] {
        told.truncate(MAX_HOSTS);
        if !told.is_empty() {
            *known = told;
        }
    }
    now.config = answer.config.into_iter().collect();
    if *known == now {
        return None;
    }
    tracing::info!(cluster = now.cluster, schedulers = ?now.schedulers, seeds = ?now.seeds, config = ?now.config, "received the cluster's schedulers, seeds and settings from the manager");
    Some(now)
}

/// Where the disk may take its time.
async fn keep(file: PathBuf, now: Discovered) {
    let shown = file.display().to_string();
    let saved = tokio::task::spawn_blocking(move || save(&file, &now)).await;
    if let Err(error) = saved.unwrap_or(Ok(())) {
        tracing::warn!(file = shown, %error, "failed to save the manager's discovery data for the next start");
    }
}

/// The last answer. A missing or damaged file is an empty one: the manager says it again.
pub fn kept(file: &Path) -> Discovered {
    fs::read(file).ok().and_then(|text| serde_json::from_slice(&text).ok()).unwrap_or_default()
}

fn save(file: &Path, known: &Discovered) -> io::Result<()> {
    durable::replace(file, &serde_json::to_vec(known)?, Readers::All)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_are_kept_and_an_empty_one_changes_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("discovered.json");
        let mut known = kept(&file);
        let list = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
        type Names = &'static [&'static str];
        let table: [(Names, Names, Names, Names); 4] = [
            (&["s:1"], &[], &["s:1"], &[]),
            (&[], &["a:1", "b:1"], &["s:1"], &["a:1", "b:1"]),
            (&[], &[], &["s:1"], &["a:1", "b:1"]),
            (&["t:1"], &["b:1"], &["t:1"], &["b:1"]),
        ];
        for (schedulers, seeds, then_schedulers, then_seeds) in table {
            let answer =
                Discovery { schedulers: list(schedulers), seeds: list(seeds), ..Discovery::default() };
            if let Some(now) = learn(&known, answer) {
                save(&file, &now).unwrap();
                known = now;
            }
            let (schedulers, seeds) = (list(then_schedulers), list(then_seeds));
            let expected = Discovered { schedulers, seeds, ..Discovered::default() };
            assert_eq!(known, expected);
            assert_eq!(kept(&file), expected);
        }
        let seeds = vec!["a:1".to_owned(); 100_000];
        let many = learn(&known, Discovery { seeds, ..Discovery::default() }).unwrap();
        assert_eq!(many.seeds.len(), MAX_HOSTS, "each is looked for");
        let level = |level: &str| [("log.level".to_owned(), level.to_owned())];
        let config = level("debug").into();
        let known = learn(&known, Discovery { config, ..Discovery::default() }).unwrap();
        save(&file, &known).unwrap();
        assert_eq!(kept(&file).config, level("debug").into());
        save(&file, &learn(&known, Discovery::default()).unwrap()).unwrap();
        assert!(kept(&file).config.is_empty(), "what is no longer set is forgotten");
        fs::write(&file, "{\"schedulers\":").unwrap();
        assert_eq!(kept(&file), Discovered::default(), "a damaged file is an empty one");
    }

    #[test]
    fn a_node_that_is_sent_to_another_cluster_keeps_nobody_of_the_last() {
        let of = |cluster: &str| Discovery { cluster: cluster.into(), ..Discovery::default() };
        let known = Discovered { seeds: vec!["a:1".into()], ..Discovered::default() };
        let known = learn(&known, of("east")).unwrap();
        assert_eq!(known.seeds, ["a:1"], "an older version has kept no name");
        assert!(learn(&known, of("west")).unwrap().seeds.is_empty());
    }
}
