//! The allocator, and its options: in the program itself, so that every way to build it gives the same one.
//!
//! With the C library's allocator the daemon answers a fifth fewer requests a second (docs/decisions/0013-an-idle-daemon.md).
//! Builds for trying things use it all the same (feature `jemalloc`), since jemalloc takes half a minute to compile.

#[cfg(feature = "jemalloc")]
mod jemalloc {
    #[global_allocator]
    static HEAP: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

    /// As many heaps as processors, and what has not been in use for a second goes back to the kernel (jemalloc(3), TUNING).
    const OPTIONS: &[u8; 53] = b"narenas_ratio:1,dirty_decay_ms:1000,muzzy_decay_ms:0\0";

    #[expect(
        unsafe_code,
        reason = "jemalloc reads its options from the symbol of this name: a pointer to a string that ends with a zero"
    )]
    #[unsafe(export_name = "malloc_conf")]
    #[used]
    static MALLOC_CONF: &[u8; 53] = OPTIONS;
}

/// Starts the thread that returns unused memory to the kernel while the process is idle. Returns a warning if that fails.
pub(crate) fn purge_in_background() -> Option<String> {
    #[cfg(feature = "jemalloc")]
    if let Err(error) = tikv_jemalloc_ctl::background_thread::write(true) {
        return Some(format!(
            "failed to start jemalloc's background thread: {error}"
        ));
    }
    None
}
