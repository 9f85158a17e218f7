//! A daemon as a process, and what it says.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::process::{Child, Command, ExitStatus};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{Id, WaitPidFlag, waitid};
use nix::unistd::Pid;

/// Far above what any of these tests needs.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// For the clients and registries of a test that is not asynchronous itself.
pub fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap()
}

/// A started daemon; killed with the test.
pub struct Running {
    child: Child,
    lines: Receiver<String>,
    /// What it has said so far.
    pub said: Vec<String>,
}

impl Running {
    pub fn start(command: Command) -> Self {
        let mut running = Self::spawn(command);
        running.wait_for("is ready");
        running
    }

    fn spawn(mut command: Command) -> Self {
        let mut child = command.spawn().unwrap();
        let log = BufReader::new(child.stderr.take().unwrap());
        let (say, lines) = channel();
        std::thread::spawn(move || log.lines().map_while(Result::ok).try_for_each(|line| say.send(line)));
        Self { child, lines, said: Vec::new() }
    }

    /// The line with these words, from now on.
    pub fn wait_for(&mut self, words: &str) -> String {
        self.listen(Some(words)).unwrap_or_else(|| panic!("it never said {words:?}: {:#?}", self.said))
    }

    /// Records its log up to the line with these words. Nothing when the log ends before.
    fn listen(&mut self, words: Option<&str>) -> Option<String> {
        let deadline = Instant::now() + TIMEOUT;
        while let Ok(line) = self.lines.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
            self.said.push(line.clone());
            if words.is_some_and(|words| line.contains(words)) {
                return Some(line);
            }
        }
        assert!(Instant::now() < deadline, "it neither ends nor says {words:?}: {:#?}", self.said);
        None
    }

    /// The address that it has logged in this field.
    pub fn address(&self, field: &str) -> SocketAddr {
        let mut words = self.said.iter().flat_map(|line| line.split_whitespace());
        let address = words.find_map(|word| word.strip_prefix(field)?.parse().ok());
        address.unwrap_or_else(|| panic!("{field} is not in {:#?}", self.said))
    }

    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// After SIGSTOP it stands still: that signal goes to one thread, and the others work on until this one has had a processor.
    pub fn signal(&self, signal: Signal) {
        let pid = Pid::from_raw(self.child.id().try_into().unwrap());
        kill(pid, signal).unwrap();
        if signal == Signal::SIGSTOP {
            waitid(Id::Pid(pid), WaitPidFlag::WSTOPPED | WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT)
                .unwrap();
        }
    }

    /// Its exit code, once it has ended by itself and said everything.
    pub fn code(&mut self) -> Option<i32> {
        self.status().code()
    }

    pub fn status(&mut self) -> ExitStatus {
        self.listen(None);
        self.child.wait().unwrap()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Whether the daemon becomes ready; else its exit code and its last words.
pub fn ready_or_refusal(command: Command) -> Result<(), (Option<i32>, String)> {
    let mut running = Running::spawn(command);
    if running.listen(Some("is ready")).is_some() {
        return Ok(());
    }
    let code = running.code();
    Err((code, running.said.last().cloned().unwrap_or_default()))
}

/// The daemon ends by itself with `code`, and its only complaint is its last line, with all of `parts`.
pub fn check_refusal(command: Command, code: i32, parts: &[&str]) {
    let mut running = Running::spawn(command);
    let (found, said) = (running.code(), running.said.join("\n"));
    assert_eq!(found, Some(code), "wanted {parts:?}: {said}");
    // That it lacks a capability here is another matter.
    let complains = |line: &&String| !line.contains(" INFO ") && !line.contains(" WARN ");
    let complaints: Vec<_> = running.said.iter().filter(complains).collect();
    let [complaint] = complaints.as_slice() else { panic!("one line was wanted: {said}") };
    assert_eq!(running.said.last(), Some(*complaint), "{said}");
    for part in parts {
        assert!(complaint.contains(part), "{part:?} is not in {complaint:?}");
    }
}

/// The whole HTTP response, with its head.
pub fn get(address: impl ToSocketAddrs, path: &str) -> String {
    ask(address, &format!("GET {path}"), "", "")
}

/// As [`get`], for any method and path, with more lines of headers and a body.
pub fn ask(address: impl ToSocketAddrs, what: &str, headers: &str, body: &str) -> String {
    let (mut stream, mut answer) = (TcpStream::connect(address).unwrap(), String::new());
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let request = format!("{what} HTTP/1.1\r\nHost: d7y\r\nConnection: close\r\n{headers}\r\n{body}");
    stream.write_all(request.as_bytes()).unwrap();
    stream.read_to_string(&mut answer).unwrap();
    answer
}
