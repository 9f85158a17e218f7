//! Limits each connection of a server, as an object store does, and as a cloud does between its hosts.
//!
//! The limit is the kernel's TCP pacing. It is set on the server's listening socket, from which each accepted connection inherits it.
//! A proxy would cost CPU time and hide the clients' addresses, and tc can limit each flow only with a scheduler that some kernels lack.

use std::net::TcpListener;
use std::os::fd::{AsRawFd, RawFd};

use anyhow::{Context, Result, ensure};
use nix::errno::Errno;
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};

/// Limits the bytes per second that a process sends on each of its present and future connections at this port.
///
/// # Errors
/// The process has no socket at the port, or the kernel does not share its descriptors.
pub fn limit_each(process: nix::unistd::Pid, port: u16, bytes_per_second: u32) -> Result<()> {
    let handle = pidfd_open(Pid::from_raw(process.as_raw()).context("no process")?, PidfdFlags::empty())?;
    let mut limited = 0;
    for entry in std::fs::read_dir(format!("/proc/{process}/fd"))? {
        let number: RawFd = entry?.file_name().to_string_lossy().parse()?;
        let socket = match pidfd_getfd(&handle, number, PidfdGetfdFlags::empty()) {
            // It was closed after the listing.
            Err(rustix::io::Errno::BADF) => continue,
            copy => TcpListener::from(copy.context("failed to copy a descriptor of the server")?),
        };
        if socket.local_addr().is_ok_and(|address| address.port() == port) {
            set_pacing_rate(&socket, bytes_per_second)?;
            limited += 1;
        }
    }
    ensure!(limited > 0, "process {process} has no socket at port {port}");
    Ok(())
}

#[allow(unsafe_code, reason = "no crate wraps SO_MAX_PACING_RATE")]
fn set_pacing_rate(socket: &TcpListener, bytes_per_second: u32) -> Result<()> {
    let (value, length) = ((&raw const bytes_per_second).cast(), size_of::<u32>() as libc::socklen_t);
    // SAFETY: the descriptor is open, and the kernel only reads `length` bytes at `value`, which outlive the call.
    let result = unsafe {
        libc::setsockopt(socket.as_raw_fd(), libc::SOL_SOCKET, libc::SO_MAX_PACING_RATE, value, length)
    };
    Errno::result(result).map(drop).context("failed to set a socket's pacing rate")
}
