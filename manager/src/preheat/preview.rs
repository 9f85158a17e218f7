//! The nodes that jobs would be for, without starting them.

use std::time::Instant;

use d7y_manager_core::Cluster;

use super::fleet::Fleet;
use super::nodes::Nodes;
use super::order::Unwished;
use crate::auth::reach::Reach;
use crate::manager::Manager;

impl Manager {
    /// The clusters in which a job would choose its peers now. Without `ids`, those of a job that names none.
    pub(crate) async fn preview(&self, reach: &Reach, ids: &[i64]) -> Result<Vec<Cluster>, Unwished> {
        let (nodes, mut clusters) = (Nodes::list(self).await.map_err(Unwished::Conflict)?, Vec::new());
        for id in self.open_clusters(reach, ids).await? {
            let view = Fleet::default().view(self, id, Instant::now()).await?;
            clusters.extend(view.map(|view| nodes.cluster(&view, true)));
        }
        Ok(clusters)
    }
}
