//! The allocator and its options. They are set in code, so that they do not depend on how the binary is built.
//!
//! With the C library's allocator, the daemon serves 20 % fewer requests per second (docs/decisions/0013-an-idle-daemon.md).
//! Development builds use it anyway (without the `jemalloc` feature), because jemalloc takes half a minute to compile.

#[cfg(feature = "jemalloc")]
mod jemalloc {
    #[global_allocator]
    static HEAP: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

    /// One arena per CPU; memory that is unused for one second is returned to the kernel (jemalloc(3), TUNING).
    const OPTIONS: &[u8; 53] = b"narenas_ratio:1,dirty_decay_ms:1000,muzzy_decay_ms:0\0";

    #[expect(
        unsafe_code,
        reason = "jemalloc reads its options from this symbol, which points to a NUL-terminated string"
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
