//! Brings all parts of one preheat to this peer. Each pass downloads what is missing then, and reports every part.

use std::collections::BTreeSet;
use std::sync::Arc;

use d7y_peer_core::TaskProgress;
use d7y_peer_core::policy::{PREHEAT_ROUNDS, ROOM_COMES};
use d7y_proto::scheduler::{LayerProgress, PreheatState};
use d7y_store::{Hold, PinError, Shortage, Store};
use d7y_types::Content;
use futures_util::future::try_join_all;
use futures_util::stream::{self, StreamExt};
use parking_lot::Mutex;

use super::download::{DownloadEvent, TaskDownload};
use super::holdings::Holdings;
use super::job::{Job, progress};
use super::{listings, room};
use crate::services::Services;

/// Parts of one job under way at once; the origin has a limit of its own.
const PARTS_AT_ONCE: usize = 4;

pub(super) struct Fetch<'a> {
    services: &'a Services,
    holdings: &'a Holdings,
    job: &'a Arc<Job>,
    hold: &'a Hold,
    /// The numbers of the parts that have not failed.
    parts: BTreeSet<u32>,
    /// The result of setting the job's pin, once a pass has ended.
    pinned: Option<Result<bool, String>>,
}

impl<'a> Fetch<'a> {
    pub fn new(services: &'a Services, holdings: &'a Holdings, job: &'a Arc<Job>, hold: &'a Hold) -> Self {
        let parts = (0..).zip(&job.plan.parts).map(|(number, _)| number).collect();
        Self { services, holdings, job, hold, parts, pinned: None }
    }

    /// No part is done until all are, because one that is fetched may evict one that was.
    pub async fn pass(&mut self) {
        let is_first = self.pinned.is_none();
        if is_first
            && self.job.releases()
            && let Err(error) =
                self.change(|store, job| store.budget().release_preheated(&job.plan.content)).await
        {
            return self.fail(self.parts.clone(), &error);
        }
        let mut missing = self.missing().await;
        if is_first || !missing.is_empty() {
            self.admit(&mut missing);
            listings::fetch(self.services, &self.job.plan.snapshots).await;
        }
        // The first pass also opens the parts that are here, which renews this node's proof of access to them.
        let mut wanted = if is_first { self.parts.clone() } else { missing };
        for round in 1..=PREHEAT_ROUNDS {
            if wanted.is_empty() {
                break;
            }
            if round > 1 {
                // The snapshotter hears of the shortage, and may unmount layers that no container uses.
                self.holdings.store.budget().lacks_room();
                tokio::time::sleep(ROOM_COMES).await;
            }
            self.download_all(wanted).await;
            wanted = self.missing().await;
        }
        if !wanted.is_empty() {
            self.fail(wanted, &room::explain(&self.holdings.store, self.hold, Shortage::Limit));
        }
        if is_first {
            self.pinned = Some(self.pin().await);
        }
        self.report_done();
    }

    /// Fails the `missing` parts if they do not fit.
    fn admit(&mut self, missing: &mut BTreeSet<u32>) {
        let tasks: Vec<_> = missing.iter().flat_map(|number| self.tasks_of(*number)).collect();
        if let Err(refusal) = room::admit(&self.holdings.store, self.hold, &tasks) {
            self.fail(std::mem::take(missing), &refusal);
        }
    }

    async fn download_all(&mut self, wanted: BTreeSet<u32>) {
        let this = &*self;
        let downloads = stream::iter(wanted).map(|number| async move {
            let downloaded = this.download(number).await;
            this.tasks_of(number).iter().for_each(|content| this.hold.expect(content.task(), 0));
            let error = downloaded.err()?;
            this.job.fail(number, &error);
            Some(number)
        });
        let failed: Vec<_> = downloads.buffer_unordered(PARTS_AT_ONCE).collect().await;
        for number in failed.into_iter().flatten() {
            self.parts.remove(&number);
        }
    }

    /// Downloads a layer and its blob together, so that the layer is built while the blob arrives.
    async fn download(&self, number: u32) -> Result<(), String> {
        let Self { services, holdings, job, hold, .. } = *self;
        let tasks = self.tasks_of(number);
        let bytes = &Mutex::new(Vec::from_iter(tasks.iter().map(|task| TaskProgress::new(task.bytes()))));
        let downloads = tasks.iter().enumerate().map(|(place, content)| async move {
            let report = |event: DownloadEvent<'_>| {
                let (mut bytes, mut now) = (bytes.lock(), progress(number, PreheatState::Fetching));
                match event {
                    DownloadEvent::Opening { here, at_parent } => bytes[place].note_opening(here, at_parent),
                    DownloadEvent::Pieces(here, all) => bytes[place].note_pieces(here, all),
                    DownloadEvent::Retry(why) => now.error = why.to_owned(),
                }
                now.bytes_done = bytes.iter().map(|task| task.bytes().0).sum();
                now.bytes_total = bytes.iter().map(|task| task.bytes().1).sum();
                // An earlier round may have come further.
                let before = job.reported(number);
                if before.bytes_total == now.bytes_total {
                    now.bytes_done = now.bytes_done.max(before.bytes_done);
                }
                job.report(now);
            };
            TaskDownload { services, holdings, job, hold, content, report: &report }.run().await
        });
        try_join_all(downloads).await.map(drop)
    }

    /// The parts that have not failed, and that the store lacks now.
    async fn missing(&self) -> BTreeSet<u32> {
        let (holdings, job, mut parts) = (self.holdings.clone(), self.job.clone(), self.parts.clone());
        let find = move || {
            let is_here = |content: &Content| holdings.has_whole(content);
            parts.retain(|number| !job.plan.parts[*number as usize].iter().all(is_here));
            parts
        };
        tokio::task::spawn_blocking(find).await.unwrap_or_else(|_| self.parts.clone())
    }

    /// Returns true if the job has a pin, or the reason why it could not be set.
    async fn pin(&self) -> Result<bool, String> {
        if self.job.order.pin_until > 0 && !self.job.releases() && !self.parts.is_empty() {
            self.change(|store, job| store.budget().pin_until(&job.plan.content, job.order.pin_until))
                .await?;
        }
        Ok(self.job.order.pin_until > 0)
    }

    /// Changes the store's lists, which waits for the disk.
    async fn change(&self, change: fn(&Store, &Job) -> Result<(), PinError>) -> Result<(), String> {
        let (store, job) = (self.holdings.store.clone(), self.job.clone());
        let changed = tokio::task::spawn_blocking(move || change(&store, &job)).await;
        changed.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
    }

    fn report_done(&self) {
        // First, because a check may follow the last report at once.
        if self.parts.len() == self.job.plan.parts.len() {
            self.job.note_finished();
        }
        for number in &self.parts {
            let bytes_total = self.job.reported(*number).bytes_total;
            self.job.report(LayerProgress {
                bytes_done: bytes_total,
                bytes_total,
                pinned: self.pinned == Some(Ok(true)),
                error: self.pinned.clone().and_then(Result::err).unwrap_or_default(),
                ..progress(*number, PreheatState::Done)
            });
        }
    }

    fn fail(&mut self, parts: BTreeSet<u32>, error: &str) {
        for number in parts {
            self.job.fail(number, error);
            self.parts.remove(&number);
        }
    }

    fn tasks_of(&self, number: u32) -> &'a [Content] {
        &self.job.plan.parts[number as usize]
    }
}
