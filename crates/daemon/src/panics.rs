//! Ends the daemon when a task or thread panics.
//!
//! Tokio would drop the task and continue, and the node would look alive without one of its loops.
//! Restarting only that task could not repair the state that it shares with others. An abrupt exit
//! loses nothing: containers keep running, and the service manager starts a daemon that adopts them.

use std::{panic, process, sync::Arc, time::Duration};

use crate::log_queue::LogQueue;

/// The status of a Rust program whose main thread has panicked.
const EXIT_STATUS: i32 = 101;
const LOG_TIMEOUT: Duration = Duration::from_secs(1);

/// Makes panics fatal until it is dropped.
pub(crate) struct ExitOnPanic(());

impl ExitOnPanic {
    pub(crate) fn install(log: Arc<LogQueue>) -> Self {
        panic::set_hook(Box::new(move |info| {
            let (message, backtrace) =
                (info.payload_as_str(), std::backtrace::Backtrace::capture());
            let mut error = info.to_string();
            if backtrace.status() == std::backtrace::BacktraceStatus::Captured {
                error = format!("{error}\n{backtrace}");
            }
            if !is_fatal(shoal_engine_api::is_serving_client(), message) {
                tracing::error!(error, "failed to serve a connection");
                return;
            }

            tracing::error!(error, "exiting after a panic; containers keep running");
            log.drain(LOG_TIMEOUT);
            process::exit(EXIT_STATUS);
        }));
        Self(())
    }
}

impl Drop for ExitOnPanic {
    fn drop(&mut self) {
        // The hook cannot be changed during a panic.
        if !std::thread::panicking() {
            drop(panic::take_hook());
        }
    }
}

/// A client must not be able to restart the daemon with a request that finds a bug, so only its
/// connection ends. A lack of threads is no fault of the request, and can strike in the middle of
/// any shared work. Neither Tokio nor the standard library has a type for that panic.
fn is_fatal(is_serving_client: bool, message: Option<&str>) -> bool {
    let lacks_threads = ["OS can't spawn worker thread", "failed to spawn thread"]
        .iter()
        .any(|start| message.is_some_and(|message| message.starts_with(start)));
    !is_serving_client || lacks_threads
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_bug_in_a_clients_connection_spares_the_daemon() {
        assert!(is_fatal(false, Some("index out of bounds")));
        assert!(is_fatal(false, None));
        assert!(!is_fatal(true, Some("index out of bounds")));
        assert!(is_fatal(true, Some("OS can't spawn worker thread: EAGAIN")));
    }
}
