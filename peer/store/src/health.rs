//! The store's health: the disk takes what it is given, and the directory is still this process's own.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use rustix::fs::{Access, access};
use rustix::io::Errno;

use crate::contents::Contents;
use crate::disk::{self, Lock, Refused};
use crate::error::StoreError;
use crate::format;
use crate::store::Store;

impl Store {
    /// Ok when the store's directories can be written.
    pub fn check_directories(&self) -> Result<(), StoreError> {
        self.contents.check_directories()
    }
}

impl Contents {
    /// Ok when layers can be made and chunks be kept: a disk may become read-only or fail, and somebody may delete the
    /// directory where it cannot be made again, or start another peer there. Says nothing about room.
    fn check_directories(&self) -> Result<(), StoreError> {
        for path in ["layers", "staging"].map(|name| self.options.directory.join(name)) {
            // What is missing is made with the next layer, and not while somebody is still deleting.
            let may_write = |ancestor: &Path| access(ancestor, Access::WRITE_OK | Access::EXEC_OK);
            let first = path.ancestors().map(may_write).find(|found| *found != Err(Errno::NOENT));
            if let Some(Err(refused)) = first {
                return Err(StoreError::io(path)(refused.into()));
            }
        }
        if disk::lock_path(&self.options.directory).exists() {
            self.claim()?;
        }
        self.check_writes()
    }

    /// A file system that has shut itself down after an error lets itself be asked (access(2)) as ever, and refuses what is
    /// written. So a refusal is told at least once, and until something is taken again.
    fn check_writes(&self) -> Result<(), StoreError> {
        let Some(last) = self.refused.lock().take() else { return Ok(()) };
        // Not under the lock: a disk may take its time to refuse, and others note what it refused them.
        let probe = self.options.directory.join("staging").join("probe");
        let written = File::create(&probe).and_then(|file| {
            file.write_all_at(&[0; 4096], 0)?;
            file.sync_data()
        });
        let _ = fs::remove_file(&probe);
        if written.is_ok() && !last.news {
            return Ok(());
        }
        let told = StoreError::io(&last.path)(last.errno.into());
        let news = last.news;
        self.refused.lock().get_or_insert(Refused { news: false, ..last });
        match written {
            _ if news => Err(told),
            // Room is another matter, and what is missing is made with the next layer.
            Err(error) if error.kind() != io::ErrorKind::NotFound => match StoreError::io(&probe)(error) {
                StoreError::Full(_) => Ok(()),
                other => Err(other),
            },
            _ => Ok(()),
        }
    }

    pub(crate) fn noted<T>(&self, written: Result<T, StoreError>) -> Result<T, StoreError> {
        if let Err(StoreError::Full(shortage)) = &written {
            *self.last_shortage.lock() = *shortage;
        }
        if let Err(StoreError::Io { path, source }) = &written
            && let Some(errno) = Errno::from_io_error(source)
            // Whoever deletes the store is no fault of the disk's.
            && errno != Errno::NOENT
        {
            *self.refused.lock() = Some(Refused { path: path.clone(), errno, news: true });
        }
        written
    }

    pub(crate) fn make_directories(&self) -> Result<(), StoreError> {
        self.noted(disk::make_private_directories(&self.options.directory))?;
        self.claim()
    }

    /// A deleted directory has taken its lock and its version along: another peer could have it then.
    fn claim(&self) -> Result<(), StoreError> {
        let directory = &self.options.directory;
        let mut lock = self.lock.lock();
        if !lock.is_of(directory) {
            let again = Lock::take(directory)?;
            format::raise(directory)?;
            *lock = again;
        }
        Ok(())
    }
}
