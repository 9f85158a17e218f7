//! Requests that have been taken and not answered, in a file that outlives this process.
//!
//! Before Linux 6.9 the kernel sends none of them again when their server has died: whoever waits for one waits for ever. On such a
//! kernel each is written down before it is handled, and the next server handles what it finds. That costs two writes into memory a
//! request, and nothing on later kernels.
//!
//! The kernel delivers each request into an [`Inbox`], a mapped part of the same file. So a request is in the file from the moment it
//! is taken, and no kill can fall between taking it and writing it down.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::ptr::NonNull;

use parking_lot::Mutex;

/// The smallest request buffer that leaves room for every request of a read-only mount. The kernel insists on 8 KiB
/// and on `max_write` plus headers; the longest that a read-only mount really sends is a BATCH_FORGET, which fills
/// whatever it is given.
pub(crate) const REQUEST_BYTES: usize = 64 << 10;

/// The slots before the inboxes. Release 1ee44634 knows only these.
const FIRST_SLOTS: u32 = 4096;
/// Threads that can have an inbox.
const INBOXES: usize = 64;
/// Requests at once: the slots after the inboxes hold the most background requests that the kernel allows. Further requests are not
/// recorded. The file is sparse, so only slots that were used take memory.
const SLOTS: u32 = FIRST_SLOTS + u16::MAX as u32;
/// A length, and a request: a read, or a name.
const SLOT_BYTES: usize = 512;
const LENGTH_BYTES: usize = 2;
/// A request begins with its length in a `u32` (`fuse_in_header`).
const REQUEST_LENGTH_BYTES: usize = 4;

#[derive(Debug)]
pub(crate) struct Ledger {
    file: File,
    free: Mutex<Vec<u32>>,
}

/// Where a request is written down.
#[derive(Debug)]
pub(crate) struct Slot(u32);

/// The buffer into which one thread takes requests.
pub(crate) struct Inbox(NonNull<u8>);

/// Requests that were found written down.
type Found = Vec<(Slot, Vec<u8>)>;

impl Ledger {
    /// An empty one, for a new connection.
    pub fn create(path: &Path) -> io::Result<Self> {
        // Not truncated in place: a thread of the last session may still have it mapped.
        let _ = std::fs::remove_file(path);
        let file = options().truncate(true).open(path)?;
        Ok(Self { file, free: Mutex::new((0..SLOTS).rev().collect()) })
    }

    /// The one of the server before, and what it had not answered.
    pub fn open(path: &Path) -> io::Result<(Self, Found)> {
        let file = options().open(path)?;
        let (mut free, mut found, end) = (Vec::new(), Found::new(), file.metadata()?.len());
        for slot in (0..SLOTS).rev() {
            let mut bytes = [0; SLOT_BYTES];
            // What lies behind the end was never written.
            if place(slot) < end {
                let _ = file.read_exact_at(&mut bytes, place(slot));
            }
            let (length, rest) = bytes.split_at(LENGTH_BYTES);
            let length = usize::from(u16::from_le_bytes([length[0], length[1]]));
            match rest.get(..length).filter(|request| !request.is_empty()) {
                Some(request) => found.push((Slot(slot), request.to_vec())),
                None => free.push(slot),
            }
        }
        let ledger = Self { file, free: Mutex::new(free) };
        ledger.empty_inboxes(&mut found)?;
        Ok((ledger, found))
    }

    /// Writes down the requests that the last server had taken and not yet written down.
    fn empty_inboxes(&self, found: &mut Found) -> io::Result<()> {
        let mut bytes = [0; SLOT_BYTES];
        for place in (0..INBOXES).map(inbox_place) {
            if self.file.read_exact_at(&mut bytes, place).is_err() {
                break;
            }
            let length = u32::from_ne_bytes([bytes[0], bytes[1], bytes[2], bytes[3]]) as usize;
            let is_new =
                |request: &&[u8]| !request.is_empty() && found.iter().all(|(_, known)| known != request);
            if let Some(request) = bytes.get(..length).filter(is_new) {
                found.extend(self.note(request).map(|slot| (slot, request.to_vec())));
            }
            self.file.write_all_at(&[0; REQUEST_LENGTH_BYTES], place)?;
        }
        Ok(())
    }

    /// Maps the inbox of the serving thread with this number. Each number is used by one thread.
    #[allow(unsafe_code, reason = "mmap has no safe wrapper")]
    pub fn inbox(&self, number: usize) -> io::Result<Inbox> {
        if number >= INBOXES {
            return Err(io::Error::other("too many threads serve the connection"));
        }
        // Written first, so that a full file system is an error here and not a SIGBUS later.
        self.file.write_all_at(&vec![0; REQUEST_BYTES], inbox_place(number))?;
        let offset = libc::off_t::try_from(inbox_place(number)).map_err(io::Error::other)?;
        let (access, file) = (libc::PROT_READ | libc::PROT_WRITE, self.file.as_raw_fd());
        // SAFETY: the kernel chooses the address, so no memory of this process is replaced.
        let start = unsafe {
            libc::mmap(std::ptr::null_mut(), REQUEST_BYTES, access, libc::MAP_SHARED, file, offset)
        };
        NonNull::new(start.cast())
            .filter(|_| start != libc::MAP_FAILED)
            .map(Inbox)
            .ok_or_else(io::Error::last_os_error)
    }

    /// Nothing when it cannot be written down: then it is handled all the same.
    pub fn note(&self, request: &[u8]) -> Option<Slot> {
        let mut bytes = [0; SLOT_BYTES];
        let length = u16::try_from(request.len()).ok()?;
        bytes[..LENGTH_BYTES].copy_from_slice(&length.to_le_bytes());
        bytes[LENGTH_BYTES..].get_mut(..request.len())?.copy_from_slice(request);
        let slot = self.free.lock().pop()?;
        match self.file.write_all_at(&bytes, place(slot)) {
            Ok(()) => Some(Slot(slot)),
            Err(error) => {
                tracing::debug!(%error, "failed to record a pending FUSE request; it may hang if the snapshotter is killed now");
                self.free.lock().push(slot);
                None
            }
        }
    }

    /// The request has its answer.
    pub fn strike(&self, Slot(slot): Slot) {
        // Handled twice it would be answered in vain.
        let _ = self.file.write_all_at(&[0; LENGTH_BYTES], place(slot));
        self.free.lock().push(slot);
    }
}

#[allow(unsafe_code, reason = "the inbox is a mapping")]
impl Inbox {
    pub fn buffer(&mut self) -> &mut [u8] {
        // SAFETY: the mapping has this length and lives as long as `self`. The file is never shortened, and only the next
        // server, which starts after this one has stopped taking requests, writes to this part of it.
        unsafe { std::slice::from_raw_parts_mut(self.0.as_ptr(), REQUEST_BYTES) }
    }

    /// Copies the request out and writes it down, and only then marks the inbox as empty.
    pub fn transfer(&mut self, ledger: &Ledger, request: &mut [u8]) -> Option<Slot> {
        request.copy_from_slice(&self.buffer()[..request.len()]);
        let slot = ledger.note(request);
        self.buffer()[..REQUEST_LENGTH_BYTES].fill(0);
        slot
    }
}

#[allow(unsafe_code, reason = "munmap has no safe wrapper")]
impl Drop for Inbox {
    fn drop(&mut self) {
        // SAFETY: this is the mapping that `Ledger::inbox` made, and no borrow of it outlives `self`.
        unsafe { libc::munmap(self.0.as_ptr().cast(), REQUEST_BYTES) };
    }
}

/// Inboxes follow the first slots, aligned for pages of up to 64 KiB.
fn inbox_place(number: usize) -> u64 {
    (FIRST_SLOTS as usize * SLOT_BYTES + number * REQUEST_BYTES) as u64
}

fn options() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).mode(0o600);
    options
}

fn place(slot: u32) -> u64 {
    let inboxes = if slot < FIRST_SLOTS { 0 } else { INBOXES * REQUEST_BYTES };
    (slot as usize * SLOT_BYTES + inboxes) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_found_once_wherever_the_server_was_killed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("requests");
        let ledger = Ledger::create(&path).unwrap();
        let request = |name: u8| [&80_u32.to_ne_bytes()[..], &[name; 76]].concat();
        let [_taken, _noted, mut transferred, mut answered] = [0, 1, 2, 3].map(|name| {
            let mut inbox = ledger.inbox(name.into()).unwrap();
            inbox.buffer()[..80].copy_from_slice(&request(name));
            inbox
        });
        ledger.note(&request(1)).unwrap();
        transferred.transfer(&ledger, &mut [0; 80]).unwrap();
        ledger.strike(answered.transfer(&ledger, &mut [0; 80]).unwrap());
        for _ in 0..2 {
            let mut found: Vec<_> =
                Ledger::open(&path).unwrap().1.into_iter().map(|(_, bytes)| bytes).collect();
            found.sort();
            assert_eq!(found, [0, 1, 2].map(request));
        }
    }

    #[test]
    fn requests_beyond_the_first_slots_are_found() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("requests");
        let ledger = Ledger::create(&path).unwrap();
        let requests: Vec<_> = (0..2 * FIRST_SLOTS).map(|number| number.to_be_bytes().to_vec()).collect();
        assert!(requests.iter().all(|request| ledger.note(request).is_some()));
        let _inboxes = [0, INBOXES - 1].map(|number| ledger.inbox(number).unwrap());
        let mut found: Vec<_> = Ledger::open(&path).unwrap().1.into_iter().map(|(_, bytes)| bytes).collect();
        found.sort();
        assert!(found == requests);
    }

    #[test]
    fn what_was_not_struck_is_found_by_the_next() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("requests");
        let ledger = Ledger::create(&path).unwrap();
        let slots: Vec<_> = (1..=3).map(|n| ledger.note(&[n; 80]).unwrap()).collect();
        assert!(ledger.note(&[0; SLOT_BYTES]).is_none(), "it is no read and no name");
        let [one, _two, three] = slots.try_into().unwrap();
        ledger.strike(one);
        ledger.strike(three);
        for _ in 0..2 {
            let (next, mut found) = Ledger::open(&path).unwrap();
            let (slot, request) = found.pop().unwrap();
            assert!(found.is_empty() && request == [2; 80]);
            let other = next.note(&[9]).unwrap();
            assert_ne!(other.0, slot.0);
            next.strike(other);
        }
        assert!(Ledger::create(&path).is_ok() && Ledger::open(&path).unwrap().1.is_empty());
    }
}
