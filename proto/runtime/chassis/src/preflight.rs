//! The checks of `--check-config` that look beyond the configuration: files, directories and addresses.
//!
//! They write nothing, and they pass while the daemon is running, because operators check before a restart. Permissions
//! are those of the user who runs the check.

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::FileTypeExt;
use std::path::Path;

use tokio::runtime::Runtime;

use crate::listen::{BindError, bind_tcp};
use crate::obstacle;

/// The state column of a listening socket in `/proc/net/tcp`.
const TCP_LISTEN: &str = "0A";

/// Collects the errors that would stop a daemon's start.
pub struct Preflight<'a> {
    /// The name of the daemon's program.
    name: &'a str,
    runtime: &'a Runtime,
    addresses: Vec<SocketAddr>,
    errors: Vec<anyhow::Error>,
}

impl Preflight<'_> {
    /// Runs the daemon's checks and returns every error.
    pub(crate) fn run(name: &str, check: impl FnOnce(&mut Preflight<'_>)) -> Vec<anyhow::Error> {
        let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => runtime,
            Err(error) => return vec![error.into()],
        };
        let _entered = runtime.enter();
        let mut checks = Preflight { name, runtime: &runtime, addresses: Vec::new(), errors: Vec::new() };
        check(&mut checks);
        checks.errors
    }

    /// Records the error of a step that the start needs, or returns its value.
    pub fn require<T>(&mut self, result: Result<T, impl Into<anyhow::Error>>) -> Option<T> {
        result.map_err(|error| self.errors.push(error.into())).ok()
    }

    /// Runs an asynchronous check to its end.
    pub fn block_on<T>(&self, check: impl Future<Output = T>) -> T {
        self.runtime.block_on(check)
    }

    /// Checks that the directory can be created or written. Returns false if it cannot.
    pub fn directory(&mut self, path: &Path, key: &'static str) -> bool {
        self.require(obstacle::check_directory(path, key)).is_some()
    }

    /// Checks that the daemon can listen on the address, or already does.
    pub fn address(&mut self, address: SocketAddr, key: &'static str) {
        // Binding without listening does not block a daemon that starts at the same moment.
        let bound = match bind_tcp(address).map(drop) {
            _ if self.addresses.iter().any(|other| overlap(*other, address)) => {
                Err(io::ErrorKind::AddrInUse.into())
            }
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && listens(self.name, address.port()) => {
                Ok(())
            }
            probed => probed,
        };
        self.addresses.push(address);
        self.require(bound.map_err(|source| BindError::Tcp { address, key, source }));
    }

    /// Checks that a Unix socket can be created at the path. An existing socket is the running daemon's, or stale.
    pub fn socket(&mut self, path: &Path, key: &'static str) {
        if fs::symlink_metadata(path).is_ok_and(|found| !found.file_type().is_socket()) {
            return self.errors.push(BindError::NotASocket { path: path.to_owned(), key }.into());
        }
        let usable = std::os::unix::net::SocketAddr::from_pathname(path)
            .and_then(|_| obstacle::can_write_in(path.parent().unwrap_or(path)));
        self.require(usable.map_err(|source| BindError::Unix { path: path.to_owned(), key, source }));
    }
}

fn overlap(a: SocketAddr, b: SocketAddr) -> bool {
    // `[::]` includes the IPv4 addresses.
    let covers = |a: SocketAddr, b: SocketAddr| a.ip().is_unspecified() && (a.is_ipv6() || b.is_ipv4());
    a.port() != 0 && a.port() == b.port() && (a.ip() == b.ip() || covers(a, b) || covers(b, a))
}

/// Returns true if a running process of this daemon listens on the port, or hides its descriptors from this user.
fn listens(name: &str, port: u16) -> bool {
    let sockets = listening_sockets(port);
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten().map(|entry| entry.path());
    let is_daemon =
        |process: &Path| fs::read_to_string(process.join("comm")).is_ok_and(|comm| comm.trim_end() == name);
    let is_listener = |descriptor: fs::DirEntry| match fs::read_link(descriptor.path()) {
        Ok(target) => sockets.iter().any(|socket| target == Path::new(socket)),
        Err(error) => error.kind() == io::ErrorKind::PermissionDenied,
    };
    processes.filter(|process| is_daemon(process)).any(|process| match fs::read_dir(process.join("fd")) {
        Ok(descriptors) => descriptors.flatten().any(is_listener),
        Err(error) => error.kind() == io::ErrorKind::PermissionDenied,
    })
}

/// The sockets that listen on the port, as `/proc/PID/fd` names them.
fn listening_sockets(port: u16) -> Vec<String> {
    let suffix = format!(":{port:04X}");
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"].map(|path| fs::read_to_string(path).unwrap_or_default());
    let socket = |line: &str| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [_, local, _, TCP_LISTEN, _, _, _, _, _, inode, ..] if local.ends_with(&suffix) => {
            Some(format!("socket:[{inode}]"))
        }
        _ => None,
    };
    tables.iter().flat_map(|table| table.lines()).filter_map(socket).collect()
}
