//! Keeping a server of page faults from waiting for the memory that only it can free.

use std::io;

use rustix::process::configure_io_flusher_behavior;

/// Just above "never kill": the kernel reserves -1000 for that, and a leak of ours must not take the node down.
const OOM_SCORE_ADJ: &str = "-999";

/// Protects the process as far as its privileges go. Call it in `main`, before the first thread.
///
/// Returns the name and the result of each setting. A refusal usually means a missing CAP_SYS_RESOURCE.
pub fn protect_from_reclaim() -> [(&'static str, io::Result<()>); 2] {
    [
        // Allocations of this thread, and of threads that it starts, do not wait for I/O, which could be I/O to ourselves.
        ("PR_SET_IO_FLUSHER", configure_io_flusher_behavior(true).map_err(io::Error::from)),
        // The out-of-memory killer takes others first.
        ("oom_score_adj", std::fs::write("/proc/self/oom_score_adj", OOM_SCORE_ADJ)),
    ]
}

/// The calling thread's part of it, for threads that somebody else may have started first; a refusal has been reported
/// by [`protect_from_reclaim`].
pub(crate) fn protect_thread() {
    let _ = configure_io_flusher_behavior(true);
}

/// Of this kernel: 64 KiB on some arm64 machines.
pub(crate) fn page_bytes() -> u32 {
    let found = nix::unistd::sysconf(nix::unistd::SysconfVar::PAGE_SIZE);
    found.ok().flatten().and_then(|bytes| u32::try_from(bytes).ok()).unwrap_or(4096)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_is_told_and_harmless() {
        let [(_, io_flusher), _] = protect_from_reclaim();
        if let Err(error) = io_flusher {
            assert!(matches!(error.raw_os_error(), Some(libc::EPERM | libc::EINVAL)), "{error}");
        }
    }
}
