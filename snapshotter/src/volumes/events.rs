//! Has the node's agent record the Events of pods. After a reboot the agent starts later than the driver, so an Event waits for it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::converge::{CHECK_EVERY, Notice, Problem};
use super::record::{PodName, Record};
use super::wording::Subject;
use crate::agent::{self, Request, VolumeEvent};

#[derive(Default)]
pub(super) struct Events {
    /// The last Event of each volume and topic.
    waiting: Mutex<BTreeMap<(PathBuf, String), VolumeEvent>>,
    added: Notify,
}

impl Events {
    pub fn add(&self, record: &Record, subject: Subject<'_>, notice: &Notice) {
        let (reason, message) = subject.notice(notice);
        let kind = match notice {
            Notice::Failing(Problem::Mount(failure)) => format!("mount {:?}", failure.reason),
            Notice::Failing(Problem::Download(failure)) => format!("download {:?}", failure.reason),
            Notice::Failing(problem) => format!("{:?}", std::mem::discriminant(problem)),
            _ => String::new(),
        };
        let (PodName { namespace, name, uid }, topic) =
            (record.pod.clone(), format!("{} {reason} {kind}", record.name()));
        let is_normal = matches!(notice, Notice::Revision(_) | Notice::Waiting(_));
        let key = (record.target.clone(), topic.clone());
        let event =
            VolumeEvent { namespace, name, uid, message, reason: reason.to_owned(), is_normal, topic };
        if self.waiting.lock().insert(key, event).is_none() {
            self.added.notify_one();
        }
    }

    pub fn forget(&self, target: &Path) {
        self.waiting.lock().retain(|(other, _), _| other != target);
    }

    /// Never returns. A node need not have an agent.
    pub async fn deliver(&self) {
        loop {
            let waiting = self.waiting.lock().clone();
            for (key, event) in waiting {
                if agent::ask(&Request::Volume(event)).await.is_ok() {
                    self.waiting.lock().remove(&key);
                }
            }
            let _ = tokio::time::timeout(CHECK_EVERY, self.added.notified()).await;
        }
    }
}
