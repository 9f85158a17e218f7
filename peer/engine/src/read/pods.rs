//! Limits the downloads that the volumes of pods begin, because their authors do not trust each other.

use std::collections::HashMap;
use std::sync::Arc;

use d7y_origin::FileAccess;
use d7y_types::{Content, TaskId};
use parking_lot::Mutex;

use crate::failure::{OpenFailure, unavailable};
use crate::index::Opener;
use crate::progress::Open;

/// The files that all volumes may be opening at once. The other half of the peer's openings is left for images.
const MAX_POD_OPENINGS: usize = 2048;
/// One origin that hangs leaves room for the others.
const MAX_POD_OPENINGS_OF_A_HOST: usize = 512;

pub(super) struct PodReads {
    opener: Arc<Opener>,
    openings: Mutex<PodOpenings>,
}

/// The tasks that volumes have begun to open, each with its origin's host. Some may have ended.
#[derive(Default)]
struct PodOpenings(HashMap<TaskId, String>);

impl PodReads {
    pub fn new(opener: &Arc<Opener>) -> Self {
        Self { opener: opener.clone(), openings: Mutex::default() }
    }

    /// Opens a file for any caller, and for a pod within the limits.
    pub async fn open(&self, file: &Content, access: &FileAccess) -> Result<Open, OpenFailure> {
        if access.is_for_pod() && !self.opener.is_here_or_coming(file.task()) {
            let is_running = |task| self.opener.openings().is_running(task);
            self.openings.lock().add(file.task(), file.host(), is_running)?;
        }
        self.opener.open_file(file, access.clone()).await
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
            return Err(unavailable(problem));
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
