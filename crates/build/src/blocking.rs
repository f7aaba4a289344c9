//! Runs blocking work outside the async runtime, and stops it when its build is cancelled.

use std::{
    cell::RefCell,
    io,
    sync::{Arc, Weak},
};

thread_local! {
    /// A weak reference to the caller that waits for this thread's work. It expires when the caller is cancelled.
    static CALLER: RefCell<Option<Weak<()>>> = const { RefCell::new(None) };
}

/// Runs `work` on a blocking thread. Once the future is dropped, [`check_cancelled`] fails within `work`.
pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    struct Reset;
    impl Drop for Reset {
        fn drop(&mut self) {
            CALLER.set(None);
        }
    }
    let waiting = Arc::new(());
    let caller = Arc::downgrade(&waiting);
    let done = tokio::task::spawn_blocking(move || {
        CALLER.set(Some(caller));
        let _reset = Reset;
        work()
    });
    let done = done.await;
    drop(waiting);
    done.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
}

/// Fails if the caller of [`blocking`] has stopped waiting for the result. Call this in long loops.
pub(crate) fn check_cancelled() -> io::Result<()> {
    let is_gone = |caller: &Weak<()>| caller.strong_count() == 0;
    if CALLER.with_borrow(|caller| caller.as_ref().is_some_and(is_gone)) {
        return Err(io::Error::other("the build was cancelled"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn work_stops_when_its_caller_is_dropped() {
        let ((started, has_started), (stopped, has_stopped)) =
            (oneshot::channel(), oneshot::channel());
        let caller = tokio::spawn(blocking(move || {
            started.send(check_cancelled().is_ok()).unwrap();
            while check_cancelled().is_ok() {
                std::thread::yield_now();
            }
            stopped.send(()).unwrap();
        }));
        assert!(has_started.await.unwrap());
        caller.abort();
        has_stopped.await.unwrap();
    }
}
