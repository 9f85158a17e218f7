//! The manager's part in it.

use std::sync::Arc;
use std::time::Duration;

use d7y_manager_db::{DbError, Kind};
use tokio::time::{Instant, MissedTickBehavior};

use super::{Roster, Rows};
use crate::channels::chain;
use crate::manager::Manager;

/// Also the age at which a roster is read again, for what other replicas have changed.
const EVERY: Duration = Duration::from_secs(1);
/// The longest that a peer waits for a newer roster.
const PEERS_TIMEOUT: Duration = Duration::from_secs(2);
/// The part of the manager's health.
const DATABASE: &str = "database";

impl Manager {
    /// For ever.
    pub async fn keep_pulse(&self) {
        let mut ticks = tokio::time::interval(EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut last, mut told) = (self.clock.steady(), None);
        loop {
            ticks.tick().await;
            let outage = self.pulse.stopped_at().map(|_| self.heartbeat_timeout());
            let problem = match self.db.wind_clock(self.clock.steady(), outage).await {
                Ok(now) => {
                    self.clock.catch_up(now);
                    (last, *self.pulse.stopped_at.lock()) = (now, None);
                    // So that there is one when the database fails.
                    let _ = self.roster().await;
                    self.db.recent_outage().map(|outage| outage.to_string())
                }
                Err(error) => {
                    *self.pulse.stopped_at.lock() = Some(last);
                    Some(if matches!(error, DbError::Unavailable(..)) {
                        error.to_string()
                    } else {
                        chain(&error)
                    })
                }
            };
            if problem.is_some() {
                self.issuing.cannot_renew();
            }
            if problem != told {
                self.tell(problem.as_deref());
                told = problem;
            }
        }
    }

    /// As it is now; as it was read last where the database does not say soon.
    pub async fn roster(&self) -> Result<Roster, DbError> {
        let Some(known) = self.pulse.roster.lock().clone() else { return self.current_roster().await };
        if self.pulse.stopped_at().is_none()
            && let Ok(Ok(current)) = tokio::time::timeout(PEERS_TIMEOUT, self.current_roster()).await
        {
            return Ok(current);
        }
        Ok(Roster { horizon: known.horizon, rows: known })
    }

    async fn current_roster(&self) -> Result<Roster, DbError> {
        let wanted = self.db.changes();
        let _alone = self.pulse.reading.lock().await;
        let (known, horizon) = (self.pulse.roster.lock().clone(), self.horizon());
        if let Some(rows) = known.filter(|rows| rows.changes >= wanted && rows.read.elapsed() < EVERY) {
            return Ok(Roster { rows, horizon });
        }
        let (read, changes) = (Instant::now(), self.db.changes());
        let clusters = self.db.clusters().await?;
        let mut members = self.db.alive(Kind::Scheduler, horizon).await?;
        members.extend(self.db.alive(Kind::Seed, horizon).await?);
        let rows = Arc::new(Rows { clusters, members, horizon, read, changes });
        *self.pulse.roster.lock() = Some(rows.clone());
        Ok(Roster { rows, horizon })
    }

    fn tell(&self, problem: Option<&str>) {
        match problem {
            Some(problem) => {
                tracing::error!(
                    "the database is unavailable, so changes are refused and peers get the last known configuration: {problem}"
                );
                self.health.fail(DATABASE, problem);
            }
            None => {
                tracing::info!("the manager's database can be written again");
                self.health.recover(DATABASE);
            }
        }
    }
}
