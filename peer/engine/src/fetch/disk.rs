//! The fetch loop's part in keeping slow disks away from readers (`docs/adr/0055`).

use d7y_peer_core::policy::{READ_LASTS, READER_NOTICE};
use d7y_peer_core::{DiskBacklog, Event, Request, TaskEvent};
use d7y_store::{DiskLag, StoredTask};
use d7y_types::{Lane, Moment};

use super::handle::ReadKind;
use super::{FetchLoop, FileReaders};
use crate::clock;

impl FetchLoop {
    pub(super) fn disk_changed(&mut self, lag: DiskLag) {
        let ahead_bytes = self.context.store.disk_state().ahead_bytes;
        let backlog = DiskBacklog { ahead_bytes, is_full: lag == DiskLag::Full };
        self.feed(Event::DiskBehind((lag != DiskLag::None).then_some(backlog)));
    }

    pub(super) fn note_reader(&mut self, task: &StoredTask, kind: ReadKind) {
        let now = clock::now();
        match kind {
            _ if !task.reference().is_verbatim() => {}
            ReadKind::Stored(lane) if lane == Lane::Background || task.has_discarded() => {}
            ReadKind::Stored(_) | ReadKind::Pieces => self.file_readers.any = Some(now),
            ReadKind::Download(_) => {
                self.file_readers = FileReaders { any: Some(now), sequential: Some(now) }
            }
        }
    }

    /// Tells a seed that a program waits for its pieces. The lane does not show that, because downloads share theirs with preheats.
    pub(super) fn tell_of_reader(&mut self, request: &Request) {
        let now = clock::now();
        let is_recent = |at: Option<Moment>| at.is_some_and(|at| now.since(at) < READER_NOTICE);
        let Some(entry) = self.entries.get(&request.task).filter(|it| it.task.reference().is_verbatim())
        else {
            return;
        };
        if is_recent(self.file_readers.any)
            && let Some(link) = self.links.get_mut(request.parent)
            && link.parent.seed
            && !is_recent(link.told_of_reader)
        {
            link.told_of_reader = Some(now);
            link.client.want(entry.task.pack(), Lane::Demand, &request.pieces[..1]);
        }
    }

    /// While a program reads one file, those that are fetched ahead of it come in order too. A seed can then read ahead for them.
    pub(super) fn order_if_ahead(&mut self, task: &StoredTask, kind: ReadKind) {
        let has_reader = self.file_readers.sequential.is_some_and(|at| clock::now().since(at) < READ_LASTS);
        if has_reader && task.reference().is_verbatim() && matches!(kind, ReadKind::Stored(Lane::Preheat)) {
            self.tell(task.digest(), TaskEvent::InOrder);
        }
    }

    /// Tells the core and the children of the pieces that were discarded, and notes the readers that still wait.
    pub(super) fn poll_disk(&mut self) {
        let waiters =
            self.waiters.values().filter_map(|it| Some((self.entries.get(&it.task)?.task.clone(), it.kind)));
        for (layer, kind) in waiters.collect::<Vec<_>>() {
            self.note_reader(&layer, kind);
            self.order_if_ahead(&layer, kind);
        }
        let changes =
            self.entries.values().filter_map(|it| Some((it.task.pack(), it.task.take_discarded()?)));
        for (pack, mut discarded) in changes.collect::<Vec<_>>() {
            self.context.haves.withdraw(pack);
            discarded.retain(|number| {
                self.entries.get(&pack.layer).is_some_and(|it| !self.context.counts_on(&it.task, *number))
            });
            self.tell(pack.layer, TaskEvent::Absent(discarded.clone()));
            if self.context.parts.config.background {
                self.tell(pack.layer, TaskEvent::Wanted(Lane::Background, discarded));
            }
        }
    }
}
