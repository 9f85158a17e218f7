//! Returns the memory of a finished transfer to the kernel.

/// Does nothing while buffers are in use, so a running transfer takes no new page faults.
pub fn release_unused() {
    if d7y_chassis::buffers::release_unused() {
        trim_heaps();
    }
}

/// By itself glibc shrinks a heap only at its end, so one live allocation there keeps all the freed chunks below it.
#[allow(unsafe_code, reason = "no crate wraps malloc_trim")]
fn trim_heaps() {
    // SAFETY: the call takes no pointer, is thread-safe, and discards only pages that hold no allocation.
    #[cfg(target_env = "gnu")]
    unsafe {
        nix::libc::malloc_trim(0);
    }
}
