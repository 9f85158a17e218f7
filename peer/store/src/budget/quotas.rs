//! Quotas: the files of one application make room for each other before they push anything else out.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use d7y_types::Content;

use super::Budget;
use crate::error::StoreError;
use crate::holds::Rank;
use crate::task::StoredTask;

impl Budget {
    /// Replaces the quotas, in bytes by application. Files in segments count towards none.
    pub fn set_quotas(&self, quotas: impl IntoIterator<Item = (String, u64)>) {
        *self.quotas.lock() = quotas.into_iter().collect();
    }

    /// The most that one task of an application may have.
    pub fn limit_for(&self, application: &str) -> u64 {
        self.quota_of(application).unwrap_or(u64::MAX).min(self.limit_bytes.load(Ordering::Relaxed))
    }

    pub fn quota_of(&self, application: &str) -> Option<u64> {
        self.quotas.lock().get(application).copied()
    }

    /// Evicts files of its application until a new task fits into their quota; not those that are still coming.
    pub fn make_room_in_quota(&self, new: &Content) -> Result<(), StoreError> {
        let Some(quota) = self.quota_of(new.application()) else { return Ok(()) };
        let is_preheat = self.is_only_preheated(new.task());
        self.evict_beyond(new.application(), quota, new.bytes().unwrap_or_default(), |file| {
            (file.readable().is_full() || self.is_idle(file))
                && !(is_preheat && self.is_kept_or_pinned(file.digest()))
        })
    }

    /// Evicts what is beyond a quota and not in use: the quota is new, or files have come side by side.
    pub(super) fn keep_to_quotas(&self) -> Result<(), StoreError> {
        let quotas = self.quotas.lock().clone();
        quotas
            .iter()
            .try_for_each(|(name, quota)| self.evict_beyond(name, *quota, 0, |file| self.is_idle(file)))
    }

    fn is_idle(&self, file: &StoredTask) -> bool {
        !file.last_use.is_within(*self.spared_for.lock())
    }

    fn evict_beyond(
        &self,
        application: &str,
        quota: u64,
        coming_bytes: u64,
        may_go: impl Fn(&StoredTask) -> bool,
    ) -> Result<(), StoreError> {
        // No file is given up for one that is larger than the quota, and so will not stay.
        let Some(most_bytes) = quota.checked_sub(coming_bytes) else { return Ok(()) };
        let fits = |file: &StoredTask| file.content_bytes() <= quota;
        let _evicting = self.evicting.lock();
        let is_its = |file: &&Arc<StoredTask>| file.reference().application() == application;
        let mut files: Vec<_> = self.contents.tasks.lock().values().filter(is_its).cloned().collect();
        let mut kept: u64 = files.iter().filter(|file| fits(file)).map(|file| file.kept_bytes()).sum();
        files.sort_by_cached_key(|file| (self.is_kept_or_pinned(file.digest()), file.last_use.place()));
        for file in files {
            if kept <= most_bytes && fits(&file) {
                continue;
            }
            let evicted = self.evict(|layers| {
                let stays = self.rank(&file) == Rank::InUse;
                layers
                    .get(&file.digest())
                    .filter(|held| Arc::ptr_eq(held, &file) && !stays && may_go(held))
                    .cloned()
            })?;
            kept = kept.saturating_sub(evicted.filter(|_| fits(&file)).unwrap_or_default());
        }
        Ok(())
    }
}
