//! The checks on reads for the volumes of pods, whose authors do not trust each other.
//!
//! A hub's file is cached under its digest, and a repository can list a digest without having the file. The volume's mount has checked
//! that the pod may read its repository. [`PodReads::prove`] checks that the repository has the cached bytes. A file's title names its
//! repository and path, and is set by the mount.

use std::collections::HashMap;
use std::sync::Arc;

use d7y_origin::FileAccess;
use d7y_store::{Layer, Store};
use d7y_types::{Content, FailureCode, TaskId};
use parking_lot::Mutex;

use crate::access::user;
use crate::content::answers::Answers;
use crate::content::plain_file;
use crate::failure::OpenFailure;
use crate::open::Opener;
use crate::progress::Open;

/// The files that all volumes may be opening at once. The other half of the peer's openings is left for images.
const MAX_POD_OPENINGS: usize = 2048;
/// One origin that hangs leaves room for the others.
const MAX_POD_OPENINGS_OF_A_HOST: usize = 512;

pub(super) struct PodReads {
    store: Arc<Store>,
    opener: Arc<Opener>,
    openings: Mutex<PodOpenings>,
    /// By task and title.
    proven: Answers<()>,
}

/// The tasks that volumes have begun to open, each with its origin's host. Some may have ended.
#[derive(Default)]
struct PodOpenings(HashMap<TaskId, String>);

impl PodReads {
    pub fn new(store: &Arc<Store>, opener: &Arc<Opener>) -> Self {
        Self {
            store: store.clone(),
            opener: opener.clone(),
            openings: Mutex::default(),
            proven: Answers::default(),
        }
    }

    /// Opens a file for any caller, and for a pod within the limits.
    pub async fn open(&self, file: &Content, access: &FileAccess) -> Result<Open, OpenFailure> {
        if access.is_for_pod() && !self.opener.is_here_or_coming(file.task()) {
            self.openings.lock().add(file.task(), file.host(), |task| self.opener.is_opening(task))?;
        }
        self.opener.open_file(file, access.clone()).await
    }

    /// Ok if the caller is no pod, or may have the copy that this node holds.
    pub async fn prove(
        &self,
        asked: &Content,
        access: &FileAccess,
        held: &Arc<Layer>,
    ) -> Result<(), OpenFailure> {
        // Only a request with the same headers finds a private file.
        let file =
            plain_file(asked).filter(|file| access.is_for_pod() && file.digest.is_some() && !file.is_private);
        let Some(file) = file else { return Ok(()) };
        let title = if file.title.is_empty() { &file.url } else { &file.title };
        let came_from_there = plain_file(held.reference()).is_some_and(|first| first.title == *title);
        if came_from_there || self.opener.parts().0.is_known_public(held) {
            return Ok(());
        }
        let proof = self.proven.cell(blake3::keyed_hash(&file.task().0, title.as_bytes()));
        proof.get_or_try_init(|| Box::pin(self.prove_once(asked, title, held))).await.copied()
    }

    /// The proof is kept on disk, so that a restarted peer serves the volume while its hub is down.
    async fn prove_once(&self, asked: &Content, title: &str, held: &Arc<Layer>) -> Result<(), OpenFailure> {
        let (layer, name) = (held.clone(), title.to_owned());
        let is_marked = move || !layer.is_small() && layer.proven_at(&name).is_some();
        if tokio::task::spawn_blocking(is_marked).await.unwrap_or(false) {
            return Ok(());
        }
        // On this code the mount reports the failure at once, and reads its own origin.
        let refused = |failure: OpenFailure| OpenFailure::new(FailureCode::Unauthorized, failure.message);
        user::prove(&self.opener.parts().0, asked, held).await.map_err(refused)?;
        if !held.is_small() {
            let (store, layer, name) = (self.store.clone(), held.clone(), title.to_owned());
            // A lost mark costs another proof.
            let _ = tokio::task::spawn_blocking(move || store.mark_proven(&layer, &name)).await;
        }
        Ok(())
    }
}

impl PodOpenings {
    fn add(
        &mut self,
        task: TaskId,
        host: &str,
        is_running: impl Fn(TaskId) -> bool,
    ) -> Result<(), OpenFailure> {
        self.0.retain(|task, _| is_running(*task));
        let of_host = self.0.values().filter(|other| *other == host).count();
        if self.0.len() >= MAX_POD_OPENINGS || of_host >= MAX_POD_OPENINGS_OF_A_HOST {
            let problem = format!(
                "this node's volumes already download {MAX_POD_OPENINGS} files, or {MAX_POD_OPENINGS_OF_A_HOST} from {host}"
            );
            return Err(OpenFailure::new(FailureCode::Unavailable, problem));
        }
        self.0.insert(task, host.to_owned());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pod_openings_are_limited_by_host_and_in_all_until_they_end() {
        let mut openings = PodOpenings::default();
        let mut admitted = |host: &str, are_running: bool| {
            let tasks = (0..600).map(|number| TaskId::of_fields([format!("{host} {number}")]));
            tasks.filter(|task| openings.add(*task, host, |_| are_running).is_ok()).count()
        };
        assert_eq!(["a", "b", "c", "d", "e"].map(|host| admitted(host, true)), [512, 512, 512, 512, 0]);
        assert_eq!(admitted("e", false), 600);
    }
}
