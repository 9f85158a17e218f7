//! The whole copy of a mounted file: brought, held for a while, and let go.

use std::fs::File;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use d7y_fuse::OpenKind;
use d7y_peer_client::{ClientError, LinkState};
use d7y_peer_core::policy::{DELIVERY_FAULT_STANDS, MOUNTED_READ_DEADLINE};
use d7y_proto::local::{GetFile, Priority, Reason};
use tokio::time::{sleep, timeout};

use super::liveness::Late;
use super::{ANSWER_TIMEOUT, Copy, Files, Mute, Ranges, State, node_of};
use crate::failure::Shared;

/// A whole file's descriptor is held this long after its last open. It keeps the disk's room when the file is evicted, and the peer knows of no use meanwhile.
const HOLD: Duration = Duration::from_secs(10);
/// The same of a small copy outside of the store, which would have to come from the origin again.
const HOLD_OWN: Duration = Duration::from_secs(3600);
/// The interval at which the peer reports the progress of a file.
const REPORT_EVERY: Duration = Duration::from_secs(1);

impl Files {
    pub(super) async fn whole(self: &Arc<Self>, number: usize) -> Result<Arc<File>> {
        let mut state = self.all[number].state.subscribe();
        self.all[number].has_read(u64::MAX);
        let mut failing_since = None;
        loop {
            self.begin_copy(number);
            let State { copy, ranges, .. } =
                state.wait_for(|state| !matches!(state.copy, Copy::Coming)).await?.clone();
            match copy {
                Copy::Whole(whole) => return Ok(whole),
                Copy::Failed(_) if ranges == Ranges::NewlyIgnored => state.changed().await?,
                Copy::Failed(why)
                    if may_pass(&why)
                        && self.waited_since(*failing_since.get_or_insert_with(Instant::now))
                            < MOUNTED_READ_DEADLINE =>
                {
                    state.changed().await?
                }
                Copy::Failed(why) => bail!(Shared(why)),
                Copy::Unknown | Copy::Coming => {}
            }
        }
    }

    /// Starts to download a file with the priority of `d7y get`.
    pub(super) fn want_all(self: &Arc<Self>, number: usize) {
        if self.may_cache(number) {
            self.all[number].has_read(u64::MAX);
            self.begin_copy(number);
        }
    }

    pub(super) fn may_cache(&self, number: usize) -> bool {
        let is_busy = |other: usize| {
            self.opens.kind(node_of(other)) != OpenKind::Closed
                || matches!(self.all[other].state.borrow().copy, Copy::Coming)
        };
        self.rationing.lock().admits(number, self.all[number].bytes(), is_busy)
    }

    pub(super) fn begin_copy(self: &Arc<Self>, number: usize) {
        let begin = |state: &mut State| {
            matches!(state.copy, Copy::Unknown).then(|| state.copy = Copy::Coming).is_some()
        };
        if self.all[number].state.send_if_modified(begin) {
            self.runtime.spawn(self.clone().hold_copy(number));
        }
    }

    /// The one writer of a file's copy, until that is `Unknown` again.
    async fn hold_copy(self: Arc<Self>, number: usize) {
        let file = &self.all[number];
        let mut readmitted = self.volume.readmitted.subscribe();
        let mut brought = Box::pin(self.bring(number)).await;
        let (is_of_store, has_ranges) = (brought.is_ok(), file.state.borrow().ranges == Ranges::Assumed);
        if let Err(error) = &brought {
            self.say(file, &file.said[0], &format!("is not cached on this node: {error:#}"));
            if (file.is_small() || !has_ranges)
                && let Some(own) = Box::pin(self.own_copy(file)).await
            {
                brought = own;
            }
        }
        let is_own = brought.is_ok() && !is_of_store && file.is_small();
        let stands = if brought.as_ref().err().is_some_and(|error| !may_pass(error)) {
            DELIVERY_FAULT_STANDS
        } else {
            HOLD
        };
        let copy = brought.map_or_else(|error| Copy::Failed(error.into()), |whole| Copy::Whole(whole.into()));
        file.state.send_modify(|state| {
            state.copy = copy.clone();
            if !has_ranges {
                state.ranges = Ranges::Ignored;
            }
        });
        let bytes = file.bytes() as u32;
        let room = is_own.then(|| self.own_room.try_acquire_many(bytes).ok()).flatten();
        match copy {
            Copy::Whole(whole) if is_of_store => self.hold_stored(number, &whole).await,
            Copy::Whole(whole) if !file.is_small() => self.hold_large_own(number, &whole).await,
            Copy::Failed(_) => {
                let mut state = file.state.subscribe();
                tokio::select! {
                    _ = timeout(stands, readmitted.changed()) => {}
                    () = async { drop(state.wait_for(|it| it.ranges == Ranges::NewlyIgnored).await) } => {}
                }
            }
            _ => sleep(if room.is_some() { HOLD_OWN } else { stands }).await,
        }
        file.state.send_modify(|state| state.copy = Copy::Unknown);
    }

    async fn hold_stored(&self, number: usize, whole: &Arc<File>) {
        loop {
            self.hold_while_open(number, whole).await;
            if self.is_volume() {
                self.all[number].opened.notified().await;
                continue;
            }
            sleep(HOLD).await;
            let _ = self.peer.link().wait_for(|link| *link != LinkState::Down).await;
            if self.opens.kind(node_of(number)) != OpenKind::Cached {
                return;
            }
        }
    }

    /// Frees the disk soon after the last open, because the next shard of a model needs the space.
    async fn hold_large_own(&self, number: usize, whole: &Arc<File>) {
        loop {
            self.hold_while_open(number, whole).await;
            sleep(HOLD).await;
            if self.opens.kind(node_of(number)) == OpenKind::Closed {
                return;
            }
        }
    }

    async fn bring(&self, number: usize) -> Result<File> {
        let (file, mut bytes_done, mut reports) = (&self.all[number], 0, self.peer.file_reports());
        let mut late_since: Option<Instant> = None;
        loop {
            if !self.order.borrow().is_due(number) {
                // The peer ends a download for which no client waits, and keeps its pieces.
                reports = self.peer.file_reports();
                self.order.subscribe().wait_for(|order| order.is_due(number)).await?;
            }
            let admitted = self.locate(file).await?;
            let (download, url) = (admitted.located.download(), admitted.located.url());
            let priority = if file.detours.lock().wants_all() { Priority::Normal } else { Priority::Low };
            let wanted = GetFile { priority: priority.into(), ..self.wanted(file, &download) };
            if self.liveness.is_mute() {
                return Err(Mute.into());
            }
            let before = self.liveness.contact();
            let within = if file.is_small() { self.read_timeout } else { ANSWER_TIMEOUT };
            let report = tokio::select! {
                report = reports.next(wanted, REPORT_EVERY, within) => report,
                () = file.wanted.notified(), if priority == Priority::Low => continue,
            };
            report.iter().for_each(|(progress, _)| file.note_progress(progress));
            match report {
                Ok((progress, None)) => {
                    late_since = None;
                    if progress.bytes_done > bytes_done {
                        bytes_done = progress.bytes_done;
                        url.note_progress();
                    }
                }
                Err(ClientError::Refused { reason: Reason::Unauthorized, .. })
                    if url.renew(&download.url).await => {}
                Ok((progress, Some(whole))) if Some(progress.bytes_total) == file.found.version.bytes => {
                    return Ok(whole);
                }
                Ok(_) => bail!("the file's length differs from the one that its origin reported"),
                Err(error) => {
                    if download.digest.is_some()
                        && matches!(
                            error,
                            ClientError::Refused { reason: Reason::Misnamed | Reason::BadReply, .. }
                        )
                    {
                        file.state.send_modify(|state| state.is_doubted = true);
                        self.unwanted_pages.0.send(number).await?;
                    }
                    let error = self.liveness.note_failure(error, before);
                    let late_for = late_since.get_or_insert_with(Instant::now).elapsed();
                    if !error.is::<Late>() || late_for >= MOUNTED_READ_DEADLINE {
                        return Err(error);
                    }
                }
            }
        }
    }
}

fn may_pass(error: &anyhow::Error) -> bool {
    match error.downcast_ref() {
        Some(ClientError::Refused { reason, .. }) => {
            matches!(reason, Reason::Deadline | Reason::Unavailable | Reason::Internal)
        }
        other => other.is_some() || error.is::<Mute>(),
    }
}
