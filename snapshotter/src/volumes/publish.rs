//! Carries out the steps that each volume's [`Converger`] chooses, for the kubelet's calls and at regular checks.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use std::{fs, io};

use d7y_fuse::{FuseDevice, Privileges, mounts};
use d7y_volume::{Failure, Reason, Request};
use tokio::sync::{Mutex, MutexGuard, Notify};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::converge::{ANSWER_WITHIN, CHECK_EVERY, Converger, Facts, Mount, Notice, Problem, Step};
use super::events::Events;
use super::process;
use super::quota::Quota;
use super::record::{Pins, PodName, Record, Records};
use super::request::MountRequest;
use super::wording::{MAX_SOURCE_CHARS, Subject, shortened};
use crate::agent;
use crate::metrics::Metrics;
use crate::place::unless_missing;

/// The interval at which a call tells a running check to stop.
const INTERRUPT_EVERY: Duration = Duration::from_millis(50);
/// Only a person or a crash leaves more than one mount on a directory.
const MAX_STACKED_MOUNTS: usize = 8;

pub(super) struct Publisher {
    records: Records,
    pins: Pins,
    quota: Quota,
    events: Events,
    metrics: Metrics,
    slots: parking_lot::Mutex<HashMap<PathBuf, Arc<Slot>>>,
    began: Instant,
}

/// One pass at a time changes a volume. A call interrupts a check.
#[derive(Default)]
struct Slot {
    volume: Mutex<Volume>,
    called: Notify,
}

#[derive(Default)]
struct Volume {
    converger: Converger,
    /// The last valid one. Its credentials are only in memory.
    request: Option<MountRequest>,
}

impl Publisher {
    pub fn new(records: Records, pins: Pins, metrics: Metrics) -> Self {
        let (quota, events, slots) = Default::default();
        Self { records, pins, quota, events, metrics, slots, began: Instant::now() }
    }

    /// The error is for the pod's Event.
    pub async fn publish(&self, target: &Path, request: Result<MountRequest, String>) -> Result<(), String> {
        let slot = self.slot(target);
        let mut volume = slot.interrupt().await;
        let wanted = request.as_ref().map(MountRequest::wanted).map_err(String::clone);
        volume.converger.begin_call(wanted, self.began.elapsed());
        volume.request = request.ok().or(volume.request.take());
        let result = self.converge(target, &mut volume).await;
        let source = volume.request.as_ref().map(shown_source).unwrap_or_default();
        result.map_err(|problem| volume.subject(&source, self.pins.of(target).is_some()).refusal(&problem))
    }

    /// The mount's processes end by themselves when its last pod has gone.
    pub async fn unpublish(&self, target: &Path) -> io::Result<()> {
        let slot = self.slot(target);
        let mut volume = slot.interrupt().await;
        *volume = Volume::default();
        self.events.forget(target);
        self.pins.remove(target);
        self.remove(target)
    }

    /// Never returns.
    pub async fn keep_checking(self: &Arc<Self>) {
        self.pins.remove_orphans();
        let checking = async {
            let mut checks = JoinSet::new();
            loop {
                while checks.try_join_next().is_some() {}
                let targets: Vec<_> = self.records.all().into_iter().map(|record| record.target).collect();
                self.metrics.set_volumes(targets.len());
                self.slots
                    .lock()
                    .retain(|target, slot| Arc::strong_count(slot) > 1 || targets.contains(target));
                for target in targets {
                    checks.spawn(self.clone().check(target));
                }
                sleep(CHECK_EVERY).await;
            }
        };
        tokio::join!(checking, self.events.deliver());
    }

    async fn check(self: Arc<Self>, target: PathBuf) {
        let slot = self.slot(&target);
        let Ok(mut volume) = slot.volume.try_lock() else { return };
        volume.converger.begin_check();
        tokio::select! {
            () = slot.called.notified() => {}
            _ = self.converge(&target, &mut volume) => {}
        }
    }

    async fn converge(&self, target: &Path, volume: &mut Volume) -> Result<(), Problem> {
        let deadline = Instant::now() + ANSWER_WITHIN;
        loop {
            let (mount, record) = (process::state_of(target).await, self.records.of(target));
            let facts = Facts {
                mount,
                identity: record.as_ref().filter(|it| it.mounted_ms.is_some()).map(|it| it.identity.clone()),
                is_published: record.as_ref().is_some_and(|it| it.published_ms.is_some()),
                is_pinned: self.pins.of(target).is_some(),
            };
            let step = volume.converger.next(&facts, self.began.elapsed());
            let record = record.unwrap_or_else(|| volume.new_record(target));
            if facts.is_published && matches!(facts.mount, Mount::Live(_)) {
                // The kubelet binds a container's subPath again only if nothing is mounted there.
                // Each pass does this, because the pass that has replaced the mount may have been interrupted.
                record.stale_sub_paths().iter().for_each(|path| drop(mounts::unmount_lazy(path)));
            }
            for notice in volume.converger.take_notices() {
                if let Notice::Failing(problem) = &notice {
                    self.count(problem);
                }
                self.events.add(&record, volume.subject(&record.source, facts.is_pinned), &notice);
            }
            match step {
                // A published volume's problem was counted with its notice.
                Step::Done(result) if facts.is_published => return result,
                Step::Done(result) => return result.inspect_err(|problem| self.count(problem)),
                Step::Publish => self
                    .records
                    .save(&Record { published_ms: Some(now_ms()), ..record })
                    .map_err(|error| Problem::Mount(process::failed(error)))
                    .inspect_err(|problem| self.count(problem))?,
                step => {
                    if let Err(error) = self.carry_out(step, (&facts, record), volume, deadline).await {
                        tracing::warn!(%error, target = %target.display(), "failed to update a model volume");
                    }
                }
            }
        }
    }

    fn count(&self, problem: &Problem) {
        problem.reason().into_iter().for_each(|reason| self.metrics.volume_failed(reason));
    }

    async fn carry_out(
        &self,
        step: Step,
        (facts, record): (&Facts, Record),
        volume: &mut Volume,
        deadline: Instant,
    ) -> io::Result<()> {
        let Volume { converger, request } = volume;
        match (step, request, &facts.mount) {
            (Step::Mount, Some(request), _) => {
                let result = self.mount(record, request, deadline).await;
                converger.note_mount(result, facts, self.began.elapsed());
            }
            (Step::Renew, Some(request), Mount::Live(progress)) => {
                if let Some(socket) = &progress.socket
                    && process::renew(socket, &request.access).await
                {
                    converger.note_renewal();
                    self.records.save(&Record { identity: request.identity(), ..record })?;
                }
            }
            (Step::Block, ..) => {
                create_directory(&record.target)?;
                drop(FuseDevice::mount(&record.target, Privileges::Files).map_err(io::Error::other)?);
            }
            (Step::Remove, ..) => self.remove(&record.target)?,
            (Step::Pin(version), ..) => self.pins.save(&record.target, version)?,
            (Step::AskForProbes, ..) => {
                let (volume, PodName { namespace, name: pod, .. }) = (record.name(), record.pod);
                let needs = agent::ask(&agent::Request::VolumeNeeds { namespace, pod, volume }).await;
                let limit = needs.ok().and_then(|it| it.probe_seconds).map(Duration::from_secs);
                converger.note_probes(limit, self.began.elapsed());
            }
            (Step::Wait(pause), ..) => sleep(pause).await,
            (Step::Mount | Step::Renew | Step::Publish | Step::Done(_), ..) => {}
        }
        Ok(())
    }

    async fn mount(&self, record: Record, request: &MountRequest, deadline: Instant) -> Result<(), Failure> {
        let (is_in_use, other) = (record.published_ms.is_some(), |cause| Failure::new(Reason::Other, cause));
        let mut record = Record {
            identity: request.identity(),
            mounted_ms: record.mounted_ms.filter(|_| is_in_use),
            ..record
        };
        self.quota.admit(&self.records, &record).map_err(other)?;
        if !is_in_use {
            self.records.save(&record).map_err(process::failed)?;
        }
        let _turn =
            timeout_at(deadline, self.quota.turn(&record)).await.map_err(|_| other(Quota::busy_message()))?;
        create_directory(&record.target).map_err(process::failed)?;
        let mut others = self.records.all();
        others.retain(|it| {
            it.identity == record.identity && it.mounted_ms.is_some() && it.target != record.target
        });
        let request =
            Request { access: request.access.clone(), pin: self.pins.of(&record.target), is_in_use };
        let mounting = timeout_at(deadline, process::mount(&request, &record.target, &others));
        mounting.await.map_err(|_| Failure::new(Reason::TimedOut, "timed out listing its files"))??;
        self.metrics.volume_mounted();
        record.mounted_ms.get_or_insert_with(now_ms);
        self.records.save(&record).map_err(process::failed)
    }

    fn remove(&self, target: &Path) -> io::Result<()> {
        // First, so that no check mounts the volume again.
        self.records.remove(target)?;
        for _ in 0..MAX_STACKED_MOUNTS {
            mounts::unmount_lazy(target).map_err(io::Error::other)?;
            match fs::remove_dir(target) {
                Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {}
                removed => return removed.or_else(unless_missing),
            }
        }
        Err(io::ErrorKind::ResourceBusy.into())
    }

    fn slot(&self, target: &Path) -> Arc<Slot> {
        self.slots.lock().entry(target.to_owned()).or_default().clone()
    }
}

impl Slot {
    async fn interrupt(&self) -> MutexGuard<'_, Volume> {
        loop {
            self.called.notify_waiters();
            if let Ok(volume) = timeout(INTERRUPT_EVERY, self.volume.lock()).await {
                return volume;
            }
        }
    }
}

impl Volume {
    fn new_record(&self, target: &Path) -> Record {
        let (pod, source) =
            self.request.as_ref().map(|it| (it.pod.clone(), shown_source(it))).unwrap_or_default();
        Record { target: target.to_owned(), pod, source, asked_ms: now_ms(), ..Record::default() }
    }

    fn subject<'a>(&self, source: &'a str, is_pinned: bool) -> Subject<'a> {
        Subject {
            source,
            is_pinned,
            lacks_credentials: self.request.as_ref().is_some_and(|it| it.access.credentials.is_empty()),
        }
    }
}

fn shown_source(request: &MountRequest) -> String {
    shortened(&request.shown_source(), MAX_SOURCE_CHARS)
}

fn create_directory(target: &Path) -> io::Result<()> {
    fs::create_dir(target)
        .or_else(|error| if error.kind() == io::ErrorKind::AlreadyExists { Ok(()) } else { Err(error) })
}

fn now_ms() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64
}
