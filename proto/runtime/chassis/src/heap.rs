//! Returns freed memory to the kernel.

/// By itself glibc shrinks a thread's heap only at its end, so one live allocation there keeps all the freed chunks below it.
#[allow(unsafe_code, reason = "no crate wraps malloc_trim")]
pub fn trim() {
    // SAFETY: the call takes no pointer, is thread-safe, and discards only pages that hold no allocation.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::malloc_trim(0);
    }
}
