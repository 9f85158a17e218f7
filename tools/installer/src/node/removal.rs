//! The agent's part of `helm uninstall`.

use anyhow::Result;
use d7y_chassis::Backoff;
use d7y_kubernetes::marks::{INSTALLED, is_installed};
use serde_json::Value;
use tokio::sync::Mutex;

use super::converge::turns::{Purpose, Seat, Turn};
use super::host::{self, Staging};
use super::installer::OTHER_SECRET;
use super::membership::{Membership, Owner};
use super::state::State;
use super::status::{CLOSED_TAINT, RETRY, Status};
use super::{admission, leases};

/// The revision under which nodes take Leases to uninstall.
const UNINSTALL: &str = "uninstall";

pub struct Removal<'a> {
    membership: &'a Membership<'a>,
    status: &'a Status<'a>,
    seat: Seat,
}

impl<'a> Removal<'a> {
    pub fn new(membership: &'a Membership<'a>, status: &'a Status<'a>, seat: Seat) -> Self {
        Self { membership, status, seat: Seat { revision: UNINSTALL.to_owned(), ..seat } }
    }

    /// Holds `changing` while the host changes. An error means that the host is unchanged and that the attempt can be repeated.
    pub async fn run(&self, mut taints: Vec<String>, changing: &Mutex<()>) -> Result<()> {
        taints.push(CLOSED_TAINT.to_owned());
        if let Some(refusal) = self.status.remove_taints(&taints).await? {
            self.status.warn("Tainted", &refusal).await;
        }
        let node = self.status.node().await?;
        match (self.membership.owner(&host::key_file()), is_installed(&node)) {
            (Owner::Agent, _) | (Owner::None, true) => {}
            // Agents of earlier versions did not mark the secret that they copied, so it cannot be told from a user's.
            (Owner::User, true) => {
                let message =
                    format!("{OTHER_SECRET} To keep that installation, remove the Node's label {INSTALLED}.");
                self.status.report(State::UninstallFailed, &message).await;
                return Ok(());
            }
            // `d7y setup` has refused such a host, or no agent has run it there.
            (Owner::None | Owner::User, false) => {
                self.finish_turn(false).await?;
                return self.status.clear().await;
            }
        }
        let mut backoff = Backoff::new(RETRY.0, RETRY.1);
        while let Some(obstacle) = admission::obstacle(self.status, &self.status.node().await?).await? {
            self.status.report(State::UninstallFailed, &obstacle).await;
            tokio::time::sleep(backoff.next_delay()).await;
        }
        let staging = Staging::new().await?;
        self.take_turn(&node).await?;
        let _changing = changing.lock().await;
        let message = "Switching this node back to its previous snapshotter.";
        self.status.report(State::Uninstalling, message).await;
        let report = staging.run(&["uninstall"]).await;
        drop(staging);
        for warning in &report.warnings {
            self.status.warn("UninstallWarning", warning).await;
        }
        self.status.persist(|| self.finish_turn(report.has_failed())).await;
        match report.has_failed() {
            true => self.status.report(State::UninstallFailed, &report.message()).await,
            false => self.status.persist(|| self.status.clear()).await,
        }
        Ok(())
    }

    async fn take_turn(&self, node: &Value) -> Result<()> {
        let mut backoff = Backoff::new(RETRY.0, RETRY.1);
        loop {
            match self.seat.turn(Purpose::Rollout, &leases::list(self.status.release()).await?) {
                Turn::Taken => return Ok(()),
                Turn::Create(name) => leases::create(self.status.release(), &name, node).await?,
                Turn::Delete(lease) => leases::delete(self.status.release(), &lease).await?,
                Turn::Wait(state, message) => {
                    self.status.report(state, &message).await;
                    tokio::time::sleep(backoff.next_delay()).await;
                }
            }
        }
    }

    async fn finish_turn(&self, has_failed: bool) -> Result<()> {
        match self.seat.own(&leases::list(self.status.release()).await?) {
            Some(lease) if has_failed => leases::mark_failed(self.status.release(), lease, UNINSTALL).await,
            Some(lease) => leases::delete(self.status.release(), lease).await,
            None => Ok(()),
        }
    }
}
