//! Files of which a part is here: a download that was interrupted goes on where it stood.

use std::collections::HashMap;
use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use d7y_types::TaskId;
use parking_lot::Mutex;

use crate::error::StoreError;
use crate::staging::{Staging, StagingArea};

/// A part that nobody has gone on with for this long is dropped; earlier when its room is needed.
const KEPT: Duration = Duration::from_secs(24 * 3600);
const SUFFIX: &str = ".file";

#[derive(Debug, Default)]
pub(crate) struct Unfinished(Mutex<HashMap<TaskId, Arc<Staging>>>);

impl Unfinished {
    /// Takes over what an earlier process has left in the directory, and deletes all else there.
    pub fn open(directory: &Path, area: &StagingArea) -> io::Result<Self> {
        let mut found = HashMap::new();
        let entries = match fs::read_dir(directory) {
            Err(missing) if missing.kind() == io::ErrorKind::NotFound => return Ok(Self::default()),
            entries => entries?,
        };
        for entry in entries {
            let path = entry?.path();
            let is_file = path.to_string_lossy().ends_with(SUFFIX);
            let staging = is_file.then(|| Staging::reopen(&path, area.clone()));
            match staging {
                Some(Ok(Some(staging))) if path.ends_with(Self::name(staging.reference().task())) => {
                    found.insert(staging.reference().task(), staging.shared());
                }
                _ if path.is_dir() => fs::remove_dir_all(&path)?,
                _ => fs::remove_file(&path)?,
            }
        }
        Ok(Self(Mutex::new(found)))
    }

    /// The name of a file's directory.
    pub fn name(task: TaskId) -> String {
        format!("{}{SUFFIX}", task.to_hex())
    }

    /// The part that is here, or a new beginning.
    pub fn stage(
        &self,
        task: TaskId,
        begin: impl FnOnce() -> Result<Staging, StoreError>,
    ) -> Result<Arc<Staging>, StoreError> {
        let mut files = self.0.lock();
        if let Some(staging) = files.get(&task).filter(|staging| staging.directory.exists()) {
            *staging.last_use.lock() = Instant::now();
            return Ok(staging.clone());
        }
        files.remove(&task);
        let staging = begin()?.shared();
        files.insert(task, staging.clone());
        Ok(staging)
    }

    /// Drops what was begun of a file when it is not to be gone on with.
    pub fn keep_if(&self, task: TaskId, is_good: impl Fn(&Staging) -> bool) {
        let mut files = self.0.lock();
        let is_bad = files.get(&task).is_some_and(|staging| !is_good(staging));
        let gone = is_bad.then(|| files.remove(&task)).flatten();
        drop(files);
        gone.iter().for_each(|staging| staging.discard());
    }

    pub fn get(&self, task: TaskId) -> Option<Arc<Staging>> {
        self.0.lock().get(&task).cloned()
    }

    pub fn forget(&self, task: TaskId) {
        self.0.lock().remove(&task);
    }

    /// Drops one that nobody works on; false when there is none.
    pub fn drop_idle(&self, user: Option<TaskId>) -> bool {
        self.drop_where(1, |task, _| Some(task) != user) > 0
    }

    pub fn drop_old(&self) {
        self.drop_where(usize::MAX, |_, staging| staging.last_use.lock().elapsed() > KEPT);
    }

    pub fn drop_where(&self, most: usize, is_to_go: impl Fn(TaskId, &Staging) -> bool) -> usize {
        let mut files = self.0.lock();
        let going =
            files.extract_if(|task, staging| Arc::strong_count(staging) == 1 && is_to_go(*task, staging));
        let gone: Vec<_> = going.take(most).map(|(_, staging)| staging).collect();
        drop(files);
        gone.iter().for_each(|staging| staging.discard());
        gone.len()
    }
}
