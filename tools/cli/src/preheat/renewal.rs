//! The signed URLs of one job's files. Only this command has the credentials to sign new ones.

use d7y_origin::{FileAccess, Origin, OriginError};
use d7y_types::FileRef;

use super::files::File;
use super::job::Job;

pub struct Renewal {
    pub files: Vec<File>,
    pub origin: Origin,
}

impl Renewal {
    /// The files with their newest URLs.
    pub fn references(&self) -> Vec<FileRef> {
        self.files
            .iter()
            .map(|file| FileRef { url: file.located.url().current(), ..file.reference.clone() })
            .collect()
    }

    /// True if `job` has failed on a URL that the origin now refuses, and a new one is accepted. All URLs are new then.
    pub async fn would_help(&self, job: &Job) -> bool {
        let Some(url) = job.failed_task().and_then(|number| Some(self.files.get(number)?.located.url()))
        else {
            return false;
        };
        if !self.is_refused(&url.current()).await {
            return false;
        }
        self.refresh().await;
        !self.is_refused(&url.current()).await
    }

    pub async fn refresh(&self) {
        for file in &self.files {
            file.located.url().refresh().await;
        }
    }

    async fn is_refused(&self, url: &str) -> bool {
        matches!(self.origin.find_file(url, &FileAccess::default()).await, Err(OriginError::NoAccess { .. }))
    }
}
