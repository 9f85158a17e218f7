use std::sync::Arc;
use std::time::Duration;

use d7y_chassis::Spans;
use d7y_chassis::metrics::{Health, Registry};
use d7y_chassis::obstacle::DirectoryLock;
use d7y_identity::Identity;
use d7y_manager_db::entity::{member, peer};
use d7y_manager_db::{Database, DbError, Kind, Timestamp, Vault};
use d7y_origin::Origin;
use tokio::sync::Notify;

use crate::auth::Logins;
use crate::changes::{Audience, Changes, Topic};
use crate::clock::Clock;
use crate::config::Config;
use crate::issuing::Issuing;
use crate::metrics::Metrics;
use crate::pulse::Pulse;
use crate::searcher::Searcher;
use crate::survey::{self, Survey};

/// Intervals without a word after which a member is in no view.
const MISSED_INTERVALS: u32 = 3;
/// Audit records go by age alone, so that nobody can push one out.
pub(crate) const KEEP_AUDITS: Duration = Duration::from_secs(90 * 24 * 3600);

/// As handlers of requests have it.
pub(crate) type App = Arc<Manager>;

/// What all parts of the daemon share.
pub(crate) struct Manager {
    pub clock: Clock,
    pub identity: Identity,
    pub issuing: Issuing,
    /// Set if Kubernetes Nodes may join.
    pub kubernetes: Option<crate::kubernetes::Kubernetes>,
    pub db: Database,
    pub pulse: Pulse,
    pub vault: Vault,
    pub origin: Origin,
    pub documents: crate::preheat::KnownDocuments,
    /// As at the start.
    pub config: Config,
    pub metrics: Metrics,
    pub failures: crate::preheat::RecentFailures,
    pub health: Health,
    pub logins: Logins,
    pub spans: Spans,
    pub survey: Survey,
    pub changes: Changes,
    pub registry: Arc<Registry>,
    pub searcher: Searcher,
    /// There is a new job.
    pub new_job: Notify,
    /// Held by whatever still uses the database.
    pub _lock: DirectoryLock,
}

impl Manager {
    /// Members of a kind that are not silent.
    pub async fn alive(&self, kind: Kind) -> Result<Vec<member::Model>, DbError> {
        self.db.alive(kind, self.horizon()).await
    }

    /// Peers of the schedulers that are not silent.
    pub async fn peers(&self) -> Result<Vec<peer::Model>, DbError> {
        self.db.peers(self.horizon()).await
    }

    /// Peers that were connected and are not now. `created_at` is the time since which each is offline.
    pub async fn offline_peers(&self) -> Result<Vec<peer::Model>, DbError> {
        self.db.offline_peers(self.horizon(), self.clock.wall()).await
    }

    /// Updates the offline peers in the database, the overview and the metrics.
    pub async fn survey_offline(&self) -> Result<(), DbError> {
        self.db
            .sweep_offline(self.horizon(), self.clock.wall(), self.config.peers.forget_after.get())
            .await?;
        let offline = self.offline_peers().await?;
        self.metrics.offline_peers.set(i64::try_from(offline.len()).unwrap_or(i64::MAX));
        self.survey.set_offline(offline);
        Ok(())
    }

    /// For ever.
    pub async fn keep_surveying(&self) {
        let mut ticks = tokio::time::interval(survey::EVERY);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            // A start with a clock that was ahead has listed too few.
            let _ = self.issuing.list_revoked(&self.db).await;
            // Whoever asks for a view learns of the database's fault himself.
            if let (Ok(schedulers), Ok(clusters)) =
                (self.alive(Kind::Scheduler).await, self.db.clusters().await)
            {
                self.survey.look(clusters, schedulers, self.clock.wall()).await;
            }
            match self.survey_offline().await {
                // The pulse reports an outage.
                Ok(()) | Err(DbError::Unavailable(..)) => {}
                Err(error) => tracing::warn!("failed to update the list of offline peers: {error}"),
            }
            self.changes.tell([(Topic::Survey, Audience::All)].into());
        }
    }

    /// How long a member may be silent.
    pub fn heartbeat_timeout(&self) -> Duration {
        self.config.keep_alive.interval.get() * MISSED_INTERVALS
    }

    /// The time since which a member has to have been heard. It stands while nothing can be noted.
    pub fn horizon(&self) -> Timestamp {
        self.pulse.stopped_at().unwrap_or_else(|| self.clock.steady()).minus(self.heartbeat_timeout())
    }
}
