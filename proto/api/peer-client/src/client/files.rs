//! The calls about files.

use std::collections::HashSet;
use std::fs::File;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use d7y_proto::local::{self, Request, Response, request, response};
use tokio::net::UnixStream;
use tokio::sync::{OwnedSemaphorePermit, mpsc};

use super::driver::Call;
use super::{ANSWER_GRACE, ClientError, LocalClient, decode, millis};
use crate::frame::{Frame, encode};

/// The progress reports of one download, which the peer sends unasked.
pub struct FileReports {
    client: LocalClient,
    running: Option<Reporting>,
}

struct Reporting {
    request: local::GetFile,
    call: Call,
    interim: mpsc::Receiver<Frame>,
    _place: OwnedSemaphorePermit,
}

impl FileReports {
    /// As [`LocalClient::get_file`], but sends a request only if `file` has changed or the peer has ended its reports.
    pub async fn next(
        &mut self,
        file: local::GetFile,
        every: Duration,
        deadline: Duration,
    ) -> Result<(local::FileProgress, Option<File>), ClientError> {
        let running = self.running.take().filter(|running| running.request == file);
        let mut running = match running {
            Some(running) => running,
            None => match self.subscribe(&file, every).await? {
                Some(running) => running,
                None => return self.client.get_file(file, every, deadline).await,
            },
        };
        let frame = tokio::select! {
            biased;
            last = running.call.answer() => last,
            Some(report) = running.interim.recv() => {
                self.running = Some(running);
                Some(report)
            }
            () = tokio::time::sleep(deadline.max(every + ANSWER_GRACE)) => return Err(ClientError::Deadline(deadline)),
        };
        progress_of(&file, decode(frame)?)
    }

    /// Returns `None` for a file without a version: after a restart of the peer, the same request could name another version.
    async fn subscribe(
        &self,
        file: &local::GetFile,
        every: Duration,
    ) -> Result<Option<Reporting>, ClientError> {
        let place = self.client.0.reporting.clone().try_acquire_owned().ok();
        let Some(_place) = place.filter(|_| file.file.as_ref().is_some_and(|file| file.version.is_some()))
        else {
            return Ok(None);
        };
        let request = get_request(local::GetFile { reports_progress: true, ..file.clone() }, every);
        let (message, (reports, interim)) =
            (encode(&request).map_err(ClientError::Request)?, mpsc::channel(1));
        let sent = tokio::time::timeout(every, self.client.0.shared.send(message, None, Some(reports))).await;
        Ok(sent.ok().flatten().map(|call| Reporting { request: file.clone(), call, interim, _place }))
    }
}

fn get_request(file: local::GetFile, wait: Duration) -> Request {
    Request { kind: Some(request::Kind::GetFile(local::GetFile { deadline_ms: millis(wait), ..file })) }
}

fn progress_of(
    asked: &local::GetFile,
    (response, descriptor): (Response, Option<OwnedFd>),
) -> Result<(local::FileProgress, Option<File>), ClientError> {
    match response.kind {
        Some(response::Kind::FileProgress(progress))
            if (progress.done && asked.send_from.is_none()) == descriptor.is_some()
                || (asked.ahead && !progress.done) =>
        {
            Ok((*progress, descriptor.map(File::from)))
        }
        _ => Err(ClientError::Malformed),
    }
}

impl LocalClient {
    /// Has the peer bring a file; returns how far it is after `wait` at most, and its bytes once it is whole. Finding out which
    /// version the origin has may take until the deadline.
    pub async fn get_file(
        &self,
        file: local::GetFile,
        wait: Duration,
        deadline: Duration,
    ) -> Result<(local::FileProgress, Option<File>), ClientError> {
        let answer =
            self.exchange(get_request(file.clone(), wait), None, deadline.max(wait + ANSWER_GRACE)).await?;
        progress_of(&file, answer)
    }

    /// Counts the peer's answers, including progress reports and answers that came after their deadline.
    pub fn answers(&self) -> u64 {
        self.0.shared.answers.load(Ordering::Relaxed)
    }

    /// For a caller that follows a download to its end.
    pub fn file_reports(&self) -> FileReports {
        FileReports { client: self.clone(), running: None }
    }

    /// A range of a file, within `wait`: `ReadFile` in `local.proto`.
    pub async fn read_file(
        &self,
        mut read: local::ReadFile,
        wait: Duration,
    ) -> Result<(local::FileBytes, Option<File>), ClientError> {
        read.wanted.iter_mut().for_each(|wanted| wanted.deadline_ms = millis(wait));
        let request = Request { kind: Some(request::Kind::ReadFile(read)) };
        let (response, descriptor) = self.exchange(request, None, wait + ANSWER_GRACE.max(wait / 4)).await?;
        match response.kind {
            Some(response::Kind::FileBytes(bytes)) => Ok((bytes, descriptor.map(File::from))),
            _ => Err(ClientError::Malformed),
        }
    }

    /// Keeps files from eviction until the returned socket is dropped. A read from the socket ends when the peer does.
    pub async fn hold_files(
        &self,
        hold: local::HoldFiles,
        deadline: Duration,
    ) -> Result<UnixStream, ClientError> {
        let (ours, theirs) = UnixStream::pair().map_err(ClientError::Descriptor)?;
        let theirs = Arc::new(theirs.into_std().map_err(ClientError::Descriptor)?.into());
        let request = Request { kind: Some(request::Kind::HoldFiles(hold)) };
        self.exchange(request, Some(theirs), deadline).await.map(|_| ours)
    }

    /// The bytes that further files can take in the peer's cache.
    pub async fn cache_room(&self, deadline: Duration) -> Result<u64, ClientError> {
        match self.kind(request::Kind::GetCacheRoom(local::GetCacheRoom {}), deadline).await? {
            response::Kind::CacheRoom(room) => Ok(room.bytes),
            _ => Err(ClientError::Malformed),
        }
    }

    /// All files and layers in the store. The deadline is that of each page.
    pub async fn tasks(&self, deadline: Duration) -> Result<Vec<local::Task>, ClientError> {
        Ok(self.tasks_and_downloads(deadline).await?.tasks)
    }

    /// The same, with the downloads that are running.
    pub async fn tasks_and_downloads(&self, deadline: Duration) -> Result<local::Tasks, ClientError> {
        let (mut all, mut seen, mut from) = (local::Tasks::default(), HashSet::new(), 0);
        loop {
            let answer = self.kind(request::Kind::ListTasks(local::ListTasks { from }), deadline).await?;
            let response::Kind::Tasks(page) = answer else { return Err(ClientError::Malformed) };
            all.tasks.extend(page.tasks.into_iter().filter(|task| seen.insert(task.id.clone())));
            all.downloads.extend(page.downloads);
            from = page.next;
            if from == 0 {
                return Ok(all);
            }
        }
    }

    /// Makes a pinned task of an open file; returns the seeds that take a copy.
    pub async fn import_file(
        &self,
        import: local::ImportFile,
        file: File,
        deadline: Duration,
    ) -> Result<Vec<String>, ClientError> {
        let request = Request { kind: Some(request::Kind::ImportFile(import)) };
        match self.exchange(request, Some(Arc::new(file.into())), deadline).await?.0.kind {
            Some(response::Kind::FileImported(imported)) => Ok(imported.seeds),
            _ => Err(ClientError::Malformed),
        }
    }

    /// The holders of a task, by the scheduler's word.
    pub async fn locate_task(
        &self,
        name: local::locate_task::Name,
        deadline: Duration,
    ) -> Result<local::Whereabouts, ClientError> {
        match self.kind(request::Kind::LocateTask(local::LocateTask { name: Some(name) }), deadline).await? {
            response::Kind::Whereabouts(whereabouts) => Ok(whereabouts),
            _ => Err(ClientError::Malformed),
        }
    }

    pub async fn change_task(
        &self,
        task: &local::Task,
        change: local::Change,
        deadline: Duration,
    ) -> Result<(), ClientError> {
        let change = local::ChangeTask { id: task.id.clone(), change: change.into() };
        self.done(request::Kind::ChangeTask(change), deadline).await
    }
}
