//! Origins at which each attempt is a login and some commands: FTP and SFTP.

use std::ops::Range;
use std::time::Duration;

use async_trait::async_trait;
use d7y_types::FileVersion;

use crate::config::Timeouts;
use crate::error::{OriginError, TreeFault, Wait};
use crate::net::Patience;
use crate::tree::client::{ListedKind, TreePath, TreeRead};
use crate::tree::tree_url::TreeUrl;

/// One path at such an origin, without any limit of time.
///
/// Some failures of a login look the same whether the server refuses or is away. They count as `unclear`.
#[async_trait]
pub(crate) trait Dialogue: Send + Sync {
    /// The fault of an unclear failure until a login has worked. It is final: servers lock out whose logins fail.
    const AT_FIRST: TreeFault;

    async fn look(&self, unclear: TreeFault) -> Result<FileVersion, OriginError>;

    async fn retrieve(
        &self,
        version: &FileVersion,
        range: Range<u64>,
    ) -> Result<Box<dyn TreeRead>, OriginError>;

    async fn list(&self, unclear: TreeFault) -> Result<Vec<(Vec<u8>, ListedKind)>, OriginError>;
}

/// A path whose dialogues have the time for one answer each.
pub(crate) fn timed(
    dialogue: impl Dialogue + 'static,
    url: &TreeUrl,
    timeouts: &Timeouts,
) -> Box<dyn TreePath> {
    Box::new(TimedDialogue { dialogue, server: url.server.clone(), within: timeouts.short_response() })
}

struct TimedDialogue<D> {
    dialogue: D,
    server: String,
    within: Duration,
}

impl<D> TimedDialogue<D> {
    async fn hold<T>(
        &self,
        patience: &mut Patience,
        dialogue: impl Future<Output = Result<T, OriginError>>,
    ) -> Result<T, OriginError> {
        patience.run(&self.server, Wait::Response, self.within, dialogue).await?
    }
}

#[async_trait]
impl<D: Dialogue> TreePath for TimedDialogue<D> {
    async fn version(&self, patience: &mut Patience) -> Result<FileVersion, OriginError> {
        self.hold(patience, self.dialogue.look(TreeFault::Passing)).await
    }

    async fn find(&self, patience: &mut Patience) -> Result<FileVersion, OriginError> {
        self.hold(patience, self.dialogue.look(D::AT_FIRST)).await
    }

    async fn read(
        &self,
        version: &FileVersion,
        range: Range<u64>,
        patience: &mut Patience,
    ) -> Result<Box<dyn TreeRead>, OriginError> {
        self.hold(patience, self.dialogue.retrieve(version, range)).await
    }

    async fn entries(&self, patience: &mut Patience) -> Result<Vec<(Vec<u8>, ListedKind)>, OriginError> {
        self.hold(patience, self.dialogue.list(D::AT_FIRST)).await
    }
}
