//! The calls about files.

use std::collections::HashSet;
use std::fs::File;
use std::sync::Arc;
use std::time::Duration;

use d7y_proto::local::{self, Request, request, response};

use super::{ANSWER_GRACE, ClientError, LocalClient, millis};

impl LocalClient {
    /// Has the peer bring a file; returns how far it is after `wait` at most, and its bytes once it is whole. Finding out which
    /// version the origin has may take until the deadline.
    pub async fn get_file(
        &self,
        file: local::GetFile,
        wait: Duration,
        deadline: Duration,
    ) -> Result<(local::FileProgress, Option<File>), ClientError> {
        let (is_ahead, is_passed) = (file.ahead, file.send_from.is_none());
        let kind = request::Kind::GetFile(local::GetFile { deadline_ms: millis(wait), ..file });
        let (response, descriptor) =
            self.exchange(Request { kind: Some(kind) }, None, deadline.max(wait + ANSWER_GRACE)).await?;
        match response.kind {
            Some(response::Kind::FileProgress(progress))
                if (progress.done && is_passed) == descriptor.is_some() || (is_ahead && !progress.done) =>
            {
                Ok((*progress, descriptor.map(File::from)))
            }
            _ => Err(ClientError::Malformed),
        }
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

    /// All files and layers in the store. The deadline is that of each page.
    pub async fn tasks(&self, deadline: Duration) -> Result<Vec<local::Task>, ClientError> {
        let (mut all, mut seen, mut from) = (Vec::new(), HashSet::new(), 0);
        loop {
            let answer = self.kind(request::Kind::ListTasks(local::ListTasks { from }), deadline).await?;
            let response::Kind::Tasks(page) = answer else { return Err(ClientError::Malformed) };
            all.extend(page.tasks.into_iter().filter(|task| seen.insert(task.id.clone())));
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
