//! Certificates that the manager issues: how it makes them, and how a host keeps its own and hears of others'.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;

use d7y_chassis::Backoff;
use d7y_chassis::durable::{self, Readers};
use futures_util::FutureExt;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::Identity;
use crate::cluster_file::ClusterFile;
use crate::component::HostTerms;
use crate::host_key::PublicKey;
use crate::join::{Admission, Application, JoinError, apply};
use crate::keys::{IdentityError, Proof};
use crate::membership::Membership;
use crate::standing::Bulletin;

/// Between two attempts to renew: the first pause, and the longest.
const RETRY: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(30));
/// The manager's time is written down this often, where nothing else changes.
const KEEP_TIME_EVERY_MS: u64 = 3_600_000;

/// The content of `cluster.stateFile`: what was heard from the manager, for a start without it.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct State {
    /// The key of the host that has joined, or of the authority: what another has heard does not count.
    pub owner: Option<PublicKey>,
    pub membership: Option<Membership>,
    pub as_of_ms: u64,
    pub revoked: BTreeSet<PublicKey>,
}

impl State {
    /// A missing or damaged file is an empty one: the manager says it again.
    pub fn read(path: &Path, file: &ClusterFile) -> Self {
        let state = std::fs::read(path).ok().and_then(|text| serde_json::from_slice::<Self>(&text).ok());
        let is_own = |owner: PublicKey| file.owners().contains(&owner);
        state.filter(|state| state.owner.is_some_and(is_own)).unwrap_or_default()
    }
}

impl Identity {
    /// The authorities of the cluster's secrets, the signing one first; none where this host has no secret.
    pub fn authorities(&self) -> Vec<PublicKey> {
        self.cluster_file()
            .map(|file| file.secrets.iter().map(|secret| secret.public()).collect())
            .unwrap_or_default()
    }

    /// Certifies a host's key for a span of milliseconds since 1970.
    pub fn issue(
        &self,
        key: PublicKey,
        host: HostTerms<'_>,
        life_ms: Range<u64>,
    ) -> Result<Admission, IdentityError> {
        let file = self.cluster_file().ok_or(IdentityError::NoAuthority)?;
        let secret = file.secrets.first().ok_or(IdentityError::NoAuthority)?;
        let certificate = secret.certify(key, host, Duration::from_millis(life_ms.end));
        let certificate =
            certificate.map_err(|error| IdentityError::Certificate(std::io::Error::other(error)))?;
        let membership = Membership {
            name: host.name.to_owned(),
            certificate: hex::encode(certificate),
            issuer: secret.public(),
            issued_ms: life_ms.start,
            expires_ms: life_ms.end,
            authorities: self.authorities(),
        };
        Ok(Admission { membership, index_keys: file.index_keys.iter().copied().map(PublicKey).collect() })
    }

    /// The certificate of a host that has joined.
    pub fn membership(&self) -> Option<Membership> {
        self.0.keys.read().as_ref()?.membership.clone()
    }

    pub fn revoked(&self) -> BTreeSet<PublicKey> {
        self.0.standing.revoked()
    }

    /// Stands for [`Identity::revoked`], so that the list travels only when it has changed.
    pub fn revoked_digest(&self) -> [u8; 32] {
        self.0.standing.revoked_digest()
    }

    /// Refuses these hosts from now on, also on the connections that there are. False when they were the same.
    pub fn set_revoked(&self, keys: BTreeSet<PublicKey>) -> bool {
        self.0.standing.set_revoked(keys)
    }

    /// Takes the manager's word; none that may have come unencrypted, and none over an authority of one's own.
    pub async fn hear(&self, bulletin: Bulletin) {
        if self.is_open() || self.cluster_file().is_none() {
            return;
        }
        let Bulletin { as_of_ms, authorities, revoked } = bulletin;
        let mut is_news = revoked.is_some_and(|revoked| self.set_revoked(revoked));
        if let Some(as_of_ms) = as_of_ms {
            self.0.standing.set_time(as_of_ms);
            is_news |= as_of_ms.abs_diff(self.0.kept_as_of_ms.load(Ordering::Relaxed)) >= KEEP_TIME_EVERY_MS;
        }
        if !authorities.is_empty() && self.membership().is_some_and(|own| own.authorities != authorities) {
            match self.change_membership(|own| Membership { authorities, ..own.clone() }) {
                Ok(()) => is_news = true,
                Err(error) => {
                    tracing::warn!("failed to update the cluster's CAs; keeping the previous ones: {error}")
                }
            }
        }
        if is_news {
            self.keep_state().await;
        }
        if self.membership().is_some_and(|own| own.is_due(as_of_ms.unwrap_or_default())) {
            self.renew_soon();
        }
    }

    /// Has the certificate renewed before its time. A host that has slept, or whose manager's clock has jumped, learns that it has
    /// expired only by being refused.
    pub fn renew_soon(&self) {
        self.0.renew_now.notify_one();
    }

    /// Renews the certificate of a host that has joined, for as long as it is polled: at once, and after two thirds of each one's life.
    pub async fn keep_certified(&self, manager: &str) {
        let (mut backoff, mut problem) = (None, String::new());
        loop {
            let Some(before) = self.membership() else {
                self.0.renew_now.notified().await;
                continue;
            };
            let (began, longest) = (Instant::now(), (before.life() / 24).clamp(RETRY.0, RETRY.1));
            // Also after one that was granted: a manager whose certificates are refused at once is not asked without a pause.
            let pause = backoff.get_or_insert_with(|| Backoff::new(RETRY.0, longest)).next_delay();
            match self.renew(manager).await {
                Ok(renewed) => {
                    self.keep_state().await;
                    problem.clear();
                    tracing::debug!(life = ?renewed.life(), "renewed this host's certificate");
                    // What has asked for it meanwhile meant the old one.
                    self.0.renew_now.notified().now_or_never();
                    let _ =
                        tokio::time::timeout_at(began + renewed.renew_after(), self.0.renew_now.notified())
                            .await;
                    backoff.take_if(|_| began.elapsed() > longest);
                }
                Err(error) => {
                    let now = format!("{:#}", anyhow::Error::from(error));
                    if now != problem {
                        tracing::warn!("failed to renew this host's certificate: {now}");
                    }
                    problem = now;
                }
            }
            tokio::time::sleep_until(began + pause).await;
        }
    }

    /// Asks the manager at `host:port` for a new certificate, and shows that from now on.
    pub async fn renew(&self, manager: &str) -> Result<Membership, JoinError> {
        let host = self.cluster_file().and_then(|file| file.host).zip(self.membership());
        let unusable = |error| JoinError::Unreachable(manager.to_owned(), std::io::Error::other(error));
        let (host, own) = host.ok_or_else(|| unusable(IdentityError::NotJoined))?;
        let application = Application { key: host.key.public(), name: own.name, token: None };
        let renewed = apply(manager, &own.authorities, &host.key, application).await?.membership;
        self.change_membership(|_| renewed.clone()).map_err(unusable)?;
        Ok(renewed)
    }

    fn change_membership(&self, change: impl FnOnce(&Membership) -> Membership) -> Result<(), IdentityError> {
        let _one_at_a_time = self.0.changing.lock();
        let keys = self.0.keys.read().clone().ok_or(IdentityError::NotJoined)?;
        let changed = change(keys.membership.as_ref().ok_or(IdentityError::NotJoined)?);
        self.install(keys.proof.clone(), Some(changed))
    }

    fn cluster_file(&self) -> Option<ClusterFile> {
        match &self.0.keys.read().as_ref()?.proof {
            Proof::ClusterFile(file) => Some(ClusterFile::clone(file)),
            Proof::Files(_) => None,
        }
    }

    async fn keep_state(&self) {
        if self.0.config.state_file.as_os_str().is_empty() {
            return;
        }
        let this = self.clone();
        let kept = tokio::task::spawn_blocking(move || {
            // Of two writers the later one has the newer state.
            let _one_at_a_time = this.0.keeping.lock();
            let owner = this.cluster_file().and_then(|file| file.owners().first().copied());
            let as_of_ms = this.0.standing.as_of_ms();
            let state = State { owner, membership: this.membership(), as_of_ms, revoked: this.revoked() };
            this.0.kept_as_of_ms.store(as_of_ms, Ordering::Relaxed);
            durable::replace(&this.0.config.state_file, &serde_json::to_vec(&state)?, Readers::None)
        });
        if let Ok(Err(error)) = kept.await {
            let file = self.0.config.state_file.display();
            tracing::warn!(%file, %error, "failed to save the renewed certificate and the revoked hosts (cluster.stateFile)");
        }
    }
}
