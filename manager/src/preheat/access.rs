//! Opens the layers of a private image to peers that have no login for it. They get a token of the registry that allows only pulls
//! from one repository, or else a [`Grant`] of the manager. Both last for some minutes, and the login stays here.

use std::time::{Duration, Instant};

use d7y_origin::image::ImageName;
use d7y_origin::{MAX_LIFE, PullAccess};
use d7y_proto::scheduler as wire;

use super::grants::Grant;
use super::resolve::ResolveError;
use crate::manager::Manager;

/// How long after a failure the next attempt to renew comes, while the old token lives.
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// What the peers of one job are given; nothing of it is in the job's row.
#[derive(Debug, Default)]
pub(super) struct Access {
    /// With its end. None where peers need nothing.
    grant: Option<(wire::PullGrant, Instant)>,
    is_known: bool,
    /// Never, when nothing ends.
    renew_at: Option<Instant>,
}

impl Access {
    /// Asks for a token, or for a newer one well before the last one ends.
    ///
    /// # Errors
    /// When peers can be given nothing that opens the layers.
    pub async fn keep(
        &mut self,
        manager: &Manager,
        image: &ImageName,
        right: Grant,
    ) -> Result<(), ResolveError> {
        if self.is_known && self.renew_at.is_none_or(|at| Instant::now() < at) {
            return Ok(());
        }
        let (access, origin) = match manager.pull_access(right.reader, image, right.manifest, true).await {
            Ok(found) => found,
            Err(error) if error.is_transient() && self.grant().is_some() => {
                self.renew_at = Some(Instant::now() + RETRY_AFTER);
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        let (registry, repository) = (image.registry.clone(), image.repository.clone());
        let mut grant = wire::PullGrant { registry, repository, ..Default::default() };
        let life = match access {
            PullAccess::Own => None,
            PullAccess::Token(token) => {
                grant.authorization = token.expose().to_owned();
                Some(token.life())
            }
            PullAccess::Password => {
                let (ends, is_of_node) = (manager.clock.steady().plus(MAX_LIFE).0, origin.is_delegated());
                grant.manager_grant = Grant { ends: Some(ends), is_of_node, ..right }.encrypt(manager);
                grant.authorization = "Bearer ".to_owned();
                grant.is_of_node = is_of_node;
                Some(MAX_LIFE)
            }
        };
        self.grant = life.map(|life| (grant, Instant::now() + life));
        (self.is_known, self.renew_at) = (true, life.map(|life| Instant::now() + life / 2));
        Ok(())
    }

    /// The advice for a job that has failed although the manager could read the image.
    pub fn remark(&self) -> Option<String> {
        let advice = "only a node has a login for this image, which serves other peers only if the registry redirects to storage; \
                      name a pull secret in the chart's value pullSecrets";
        self.grant.as_ref().filter(|(grant, _)| grant.is_of_node).map(|_| advice.to_owned())
    }

    /// The grant, while it lives.
    pub fn grant(&self) -> Option<wire::PullGrant> {
        let (grant, ends) = self.grant.as_ref()?;
        let left = ends.saturating_duration_since(Instant::now());
        let lives_ms = u32::try_from(left.as_millis()).unwrap_or(u32::MAX);
        (lives_ms > 0).then(|| wire::PullGrant { lives_ms, ..grant.clone() })
    }
}
