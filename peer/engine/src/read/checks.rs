//! Runs the check of a whole file's digest once, however many requests wait for it.

use d7y_types::PackId;
use futures_util::FutureExt;
use futures_util::future::{self, BoxFuture, Shared};
use parking_lot::Mutex;

use crate::bounded::Lru;
use crate::failure::{OpenFailure, internal};
use crate::origin::names::MAX_TASKS;

/// Checks of whole files against their digests. That of a large one outlasts many questions, which all wait for the same.
#[derive(Default)]
pub struct Checks(Mutex<Lru<PackId, Check, MAX_TASKS>>);

type Check = Shared<BoxFuture<'static, Result<(), OpenFailure>>>;

impl Checks {
    /// A table that was found right stays so; a failure is forgotten once somebody has heard of it.
    pub async fn once(
        &self,
        table: PackId,
        check: impl FnOnce() -> Result<(), OpenFailure> + Send + 'static,
    ) -> Result<(), OpenFailure> {
        let begin = || {
            tokio::task::spawn_blocking(check).map(|ended| ended.map_err(internal).flatten()).boxed().shared()
        };
        let checking = self.0.lock().get_or_insert(table, begin).clone();
        checking.await.inspect_err(|_| drop(self.0.lock().pop(&table)))
    }

    /// Records that bytes which match the table had the file's digest.
    pub fn note_passed(&self, table: PackId) {
        self.0.lock().put(table, future::ok(()).boxed().shared());
    }

    /// False while a check is still running.
    pub fn has_passed(&self, table: PackId) -> bool {
        let check = self.0.lock().get(&table).cloned();
        matches!(check.and_then(FutureExt::now_or_never), Some(Ok(())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each question began to hash the file anew, and none lasted until that was done.
    #[tokio::test]
    async fn a_check_outlasts_the_question_that_began_it() {
        let (checks, (end, ended)) = (Checks::default(), std::sync::mpsc::channel());
        let table = PackId { layer: d7y_types::Sha256Digest([1; 32]), table: d7y_types::TableHash([2; 32]) };
        assert!(checks.once(table, move || ended.recv().unwrap()).now_or_never().is_none());
        assert!(!checks.has_passed(table));
        end.send(Ok(())).unwrap();
        checks.once(table, || panic!("begun anew")).await.unwrap();
        assert!(checks.has_passed(table));
        let other = PackId { table: d7y_types::TableHash([3; 32]), ..table };
        assert!(!checks.has_passed(other));
        checks.note_passed(other);
        assert!(checks.has_passed(other));
    }
}
