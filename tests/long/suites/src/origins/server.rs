//! Answers requests as the registry, web server and storage of a [`Case`], and records them.
//!
//! Each connection has a thread with blocking writes. So a response that the client does not read keeps its worker.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::net::{IpAddr, TcpStream};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use d7y_rig::daemon::LOOK_AGAIN;

use super::case::{Behaviour, Case, MIB, Route};
use super::content::{Content, FIXED, MAIN};
use super::ledger::{Entry, Ledger};
use super::wire::{Connection, Request};

/// The beginning of the paths that storage serves.
pub const STORAGE: &str = "/storage/";
const PART_BYTES: u64 = 64 << 10;
/// A scanner passes smaller responses on at once. Of the others it sends one part, and then a trickle.
const SCANNED_BYTES: u64 = MIB;
const TRICKLE_BYTES: u64 = 1 << 10;
/// With this pause between its parts, a layer that is held back would take over five minutes.
const HELD_PAUSE: Duration = Duration::from_millis(200);
/// Longer than any client's timeout.
const SILENCE: Duration = Duration::from_secs(600);
/// The bytes per second after a repair, which keep the rest of a case short.
const REPAIRED_RATE: u64 = 100 * MIB;
/// A response that has fallen behind its rate makes up for at most this time.
const CATCH_UP: Duration = Duration::from_millis(50);
const QUOTA_WINDOW: Duration = Duration::from_secs(60);

pub struct Server {
    case: Case,
    content: Content,
    /// The host that redirects lead to.
    storage: String,
    began: Instant,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    ledger: Ledger,
    clients: BTreeMap<IpAddr, String>,
    /// The end of the quota's window, and the requests in it.
    window: Option<(Instant, usize)>,
    is_repaired: bool,
    has_been_silent: bool,
}

/// One request and its response.
struct Exchange<'a> {
    server: &'a Server,
    connection: &'a Connection,
    request: &'a Request,
    /// Its place in the ledger.
    number: usize,
}

impl Server {
    pub fn new(case: Case, content: Content, storage: String) -> Self {
        Self { case, content, storage, began: Instant::now(), state: Mutex::default() }
    }

    /// Gives the client at an address its name in the ledger.
    pub fn name_client(&self, address: IpAddr, name: &str) {
        self.state().clients.insert(address, name.to_owned());
    }

    pub fn ledger(&self) -> Ledger {
        self.state().ledger.clone()
    }

    /// Ends the case's behaviour: the tag moves to the fixed image, a late blob appears, and layers stop trickling.
    /// A lost or emptied blob stays so, and so does a silent connection.
    pub fn repair(&self) {
        self.state().is_repaired = true;
    }

    /// Answers the requests of a connection until it ends.
    pub fn serve(&self, stream: TcpStream) -> io::Result<()> {
        let (client, mut connection) = (stream.peer_addr()?.ip(), Connection::new(stream)?);
        while let Some(request) = connection.next_request() {
            let number = self.record(client, &request);
            let exchange = Exchange { server: self, connection: &connection, request: &request, number };
            exchange.answer().inspect_err(|_| exchange.end())?;
        }
        Ok(())
    }

    fn record(&self, client: IpAddr, request: &Request) -> usize {
        let Request { method, path, range, .. } = request;
        let blob = blob_of(path);
        let range = range.as_ref().map(|range| format!(" {range}")).unwrap_or_default();
        let named = blob.map_or_else(|| format!("{path:.34}"), |name| format!("{name:.8}"));
        let mut state = self.state();
        let entry = Entry {
            client: state.clients.get(&client).cloned().unwrap_or_else(|| client.to_string()),
            summary: format!("{method} {named}{range}"),
            blob: blob.map(str::to_owned),
            is_storage: path.starts_with(STORAGE),
            at_once: state.ledger.open().filter(|it| it.blob.is_some()).count() + usize::from(blob.is_some()),
            began: self.began.elapsed(),
            ..Entry::default()
        };
        state.ledger.entries.push(entry);
        state.ledger.entries.len() - 1
    }

    /// Counts a request. If the quota is used up, returns the headers of the refusal.
    fn charge_quota(&self) -> Option<String> {
        let (quota, now, mut state) = (self.case.quota?, Instant::now(), self.state());
        let (end, used) = state.window.filter(|(end, _)| *end > now).unwrap_or((now + QUOTA_WINDOW, 0));
        state.window = Some((end, used + 1));
        let header = quota.has_retry_after.then(|| format!("Retry-After: {}\r\n", (end - now).as_secs() + 1));
        (used >= quota.per_minute).then(|| header.unwrap_or_default())
    }

    fn has_blob(&self, name: &str) -> bool {
        let is_missing = self.case.behaviour == Some(Behaviour::Lost) || self.is_showing(Behaviour::Late);
        self.content.dir.join(name).is_file() && !(is_missing && name == self.content.top())
    }

    /// The name of the manifest that a path is for, by its tag or by its digest.
    fn manifest_of(&self, path: &str) -> Option<&str> {
        let (wanted, manifests) = (path.strip_prefix("/v2/app/manifests/")?, &self.content.manifests);
        let is_pushed_again = matches!(self.case.behaviour, Some(Behaviour::Lost | Behaviour::Emptied));
        let tag = if wanted == MAIN && is_pushed_again && self.state().is_repaired { FIXED } else { wanted };
        let by_digest = || manifests.values().find(|name| wanted.ends_with(name.as_str()));
        manifests.get(tag).or_else(by_digest).map(String::as_str)
    }

    /// True once, for the first response that reaches the second half of the top blob.
    fn goes_silent(&self, name: &str, part: Range<u64>) -> bool {
        self.is_showing(Behaviour::Silent)
            && name == self.content.top()
            && self.case.sizes.last().is_some_and(|size| part.contains(&(size / 2)))
            && !std::mem::replace(&mut self.state().has_been_silent, true)
    }

    fn holds_back(&self, name: &str) -> bool {
        self.is_showing(Behaviour::TwoImages) && self.content.drawn.iter().any(|it| it == name)
    }

    fn is_showing(&self, behaviour: Behaviour) -> bool {
        self.case.behaviour == Some(behaviour) && !self.state().is_repaired
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Exchange<'_> {
    fn answer(&self) -> io::Result<()> {
        let (Request { path, .. }, case) = (self.request, &self.server.case);
        let blob = blob_of(path).filter(|name| self.server.has_blob(name));
        if path.starts_with(STORAGE) {
            return match (blob, case.route) {
                (None, _) => self.reply(404, ""),
                (_, Route::Redirect { .. }) if !self.has_valid_signature() => self.reply(403, ""),
                (Some(name), Route::Redirect { is_own_host: true, .. } | Route::RedirectToCache { .. }) => {
                    self.send_blob(name, "")
                }
                (Some(name), _) => self.send_blob(name, &format!("x-amz-request-id: {}\r\n", self.number)),
            };
        }
        if let Some(headers) = self.server.charge_quota() {
            return self.reply(429, &headers);
        }
        while let Some(workers) = case.workers.filter(|workers| self.open_before() >= workers.count) {
            match workers.refusal {
                Some(status) => return self.reply(status, ""),
                None => self.connection.pause(LOOK_AGAIN)?,
            }
        }
        match (blob, case.route, self.server.manifest_of(path)) {
            (Some(name), Route::Redirect { life, .. }, _) => self.redirect(name, life),
            (Some(name), Route::RedirectToCache { .. }, _) => self
                .reply(307, &format!("Location: http://{}{STORAGE}{name}?token=1\r\n", self.server.storage)),
            (Some(name), ..) => self.send_blob(name, ""),
            (None, _, Some(name)) => self.send_manifest(name),
            _ => self.reply(if path == "/v2/" { 200 } else { 404 }, ""),
        }
    }

    /// The registry's open requests that arrived before this one.
    fn open_before(&self) -> usize {
        let state = self.server.state();
        state.ledger.entries[..self.number].iter().filter(|it| !it.is_storage && it.ended.is_none()).count()
    }

    /// The URL has the parameters of CloudFront's. Its signature is the end of its life, by the server's monotonic clock.
    fn redirect(&self, name: &str, life: Duration) -> io::Result<()> {
        let Server { storage, began, .. } = self.server;
        let expires = (SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default() + life).as_secs();
        let query =
            format!("Expires={expires}&Key-Pair-Id=K1&Signature={}", (began.elapsed() + life).as_millis());
        self.reply(307, &format!("Location: http://{storage}{STORAGE}{name}?{query}\r\n"))
    }

    fn has_valid_signature(&self) -> bool {
        let end =
            self.request.query.split('&').find_map(|pair| pair.strip_prefix("Signature=")?.parse().ok());
        end.is_some_and(|end| self.server.began.elapsed() < Duration::from_millis(end))
    }

    fn send_manifest(&self, name: &str) -> io::Result<()> {
        let manifest = fs::read(self.server.content.dir.join(name))?;
        let headers = format!(
            "Content-Type: application/vnd.oci.image.manifest.v1+json\r\nDocker-Content-Digest: sha256:{name}\r\n"
        );
        self.end();
        self.send_head(200, &headers, manifest.len() as u64)?;
        if self.request.method == "HEAD" { Ok(()) } else { self.connection.send(&manifest) }
    }

    fn send_blob(&self, name: &str, headers: &str) -> io::Result<()> {
        let (file, case) = (File::open(self.server.content.dir.join(name))?, &self.server.case);
        let is_emptied = case.behaviour == Some(Behaviour::Emptied) && name == self.server.content.top();
        let size = if is_emptied { 0 } else { file.metadata()?.len() };
        let is_cold = case.route == Route::ColdCache;
        let mut headers = format!("{headers}Content-Type: application/octet-stream\r\nETag: \"{name}\"\r\n");
        if !is_cold {
            headers += "Accept-Ranges: bytes\r\n";
        }
        let (status, range) = match self.request.range_of(size).filter(|_| !is_cold) {
            None => (200, 0..size),
            Some(range) if range.is_empty() => {
                return self.reply(416, &format!("Content-Range: bytes */{size}\r\n"));
            }
            Some(range) => {
                headers += &format!("Content-Range: bytes {}-{}/{size}\r\n", range.start, range.end - 1);
                (206, range)
            }
        };
        let length = range.end - range.start;
        if self.request.method == "HEAD" || is_emptied {
            self.end();
            return self.send_head(status, &headers, length);
        }
        if is_cold || matches!(case.route, Route::RedirectToCache { .. }) {
            self.note(|entry| entry.fetched_bytes = size);
        } else if case.scanner.is_some() && length >= SCANNED_BYTES {
            self.note(|entry| entry.fetched_bytes = length);
        }
        let is_config = !self.server.content.blobs.iter().any(|(blob, _)| blob == name);
        self.connection.pause(case.delay.filter(|_| !is_config).unwrap_or_default())?;
        self.send_head(status, &headers, length)?;
        let stall = case.stall.filter(|_| !is_config);
        self.send_body(name, &file, range, stall.map(|stall| (size * stall.percent / 100, stall.time)))
    }

    /// `stall` has the offset in the blob at which the response is silent, and for how long.
    fn send_body(
        &self,
        name: &str,
        file: &File,
        range: Range<u64>,
        stall: Option<(u64, Duration)>,
    ) -> io::Result<()> {
        let (case, began) = (&self.server.case, Instant::now());
        let scanner = case.scanner.filter(|_| range.end - range.start >= SCANNED_BYTES);
        let (mut at, mut due, mut buffer) = (range.start, began, vec![0; PART_BYTES as usize]);
        while at < range.end {
            let scan = scanner.and_then(|it| Some(it.pause.min(it.time.checked_sub(began.elapsed())?)));
            let trickle =
                scan.or(self.server.holds_back(name).then_some(HELD_PAUSE)).filter(|_| at > range.start);
            let end = range.end.min(at + if trickle.is_some() { TRICKLE_BYTES } else { PART_BYTES });
            if self.server.goes_silent(name, at..end) {
                self.connection.pause(SILENCE)?;
            }
            let rate = if self.server.state().is_repaired { REPAIRED_RATE } else { case.rate };
            due = due.max(Instant::now() - CATCH_UP);
            due += Duration::from_secs_f64((end - at) as f64 / rate as f64);
            due += trickle.unwrap_or_default();
            due += stall
                .filter(|(offset, _)| (at..end).contains(offset))
                .map_or(Duration::ZERO, |(_, time)| time);
            self.connection.pause(due.saturating_duration_since(Instant::now()))?;
            let part = &mut buffer[..(end - at) as usize];
            file.read_exact_at(part, at)?;
            self.note(|entry| entry.sent_bytes += end - at);
            if end == range.end {
                self.end();
            }
            self.connection.send(part)?;
            at = end;
        }
        Ok(())
    }

    /// Sends a response without a body.
    fn reply(&self, status: u16, headers: &str) -> io::Result<()> {
        self.end();
        self.send_head(status, headers, 0)
    }

    fn send_head(&self, status: u16, headers: &str, length: u64) -> io::Result<()> {
        self.note(|entry| entry.status = Some(status));
        self.connection.send_head(status, headers, length)
    }

    /// Frees the worker. This comes before a response's last write, or the client's next request could overlap with it.
    fn end(&self) {
        self.note(|entry| entry.ended = Some(self.server.began.elapsed()));
    }

    fn note(&self, change: impl FnOnce(&mut Entry)) {
        change(&mut self.server.state().ledger.entries[self.number]);
    }
}

/// The name of the blob or file that a path is for.
fn blob_of(path: &str) -> Option<&str> {
    let name =
        ["/v2/app/blobs/sha256:", "/files/", STORAGE].iter().find_map(|prefix| path.strip_prefix(prefix))?;
    name.chars().all(|letter| letter.is_ascii_alphanumeric()).then_some(name)
}
