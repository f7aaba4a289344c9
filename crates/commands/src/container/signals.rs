//! Forwards signals to a container.

use std::task::Poll;

use shoal_api_types::client::Client;
use shoal_project::text::human;
use tokio::sync::oneshot;
use tokio_util::task::AbortOnDropHandle;

use crate::{
    error::{CliError, Result, with_status},
    platform::{self, Signal, SignalName as Name},
};

/// Caught signals, which no longer have their default action.
pub(crate) struct Signals(Vec<(Name, Signal)>);

impl Signals {
    pub(crate) fn catch(names: &[Name]) -> Self {
        let caught = names
            .iter()
            .filter_map(|name| Some((*name, platform::catch_signal(*name).ok()?)));
        Self(caught.collect())
    }

    /// Waits for `count` signals.
    async fn count(&mut self, count: u32) {
        for _ in 0..count {
            self.next().await;
        }
    }

    pub(crate) async fn next(&mut self) -> Name {
        std::future::poll_fn(|cx| {
            for (name, signal) in &mut self.0 {
                if signal.poll_recv(cx).is_ready() {
                    return Poll::Ready(*name);
                }
            }
            Poll::Pending
        })
        .await
    }
}

/// Returns the exit status that a shell reports for a process that was killed by `signal`.
pub(crate) fn ended_by(signal: Name) -> CliError {
    with_status(
        u8::try_from(128 + signal as i32).unwrap_or(u8::MAX),
        CliError::Interrupted,
    )
}

/// Forwards signals to a container until it is dropped.
pub(super) struct Forwarding {
    /// The signal that ends this process, after forwarding failed repeatedly.
    gave_up: oneshot::Receiver<Name>,
    /// SIGINT and SIGTERM are counted separately, so that the user can exit even if the daemon hangs.
    interrupts: Signals,
    container: String,
    _task: AbortOnDropHandle<()>,
}

impl Forwarding {
    /// After this many signals that could not be forwarded, this process exits.
    const MAX_SIGNALS: u32 = 3;

    pub(super) fn begin(api: &Client, container: &str) -> Self {
        let interrupts = Signals::catch(platform::INTERRUPT_SIGNALS);
        let id = container.to_owned();
        let (api, container) = (api.clone(), container.to_owned());
        let mut signals = Signals::catch(platform::FORWARDED_SIGNALS);
        let (sender, gave_up) = oneshot::channel();
        let task = tokio::spawn(async move {
            let mut failures = 0;
            loop {
                let signal = signals.next().await;
                let kill = api.container_action(&container, "kill");
                let sent = kill.query("signal", signal.as_str()).await;
                failures = if sent.is_ok() { 0 } else { failures + 1 };
                if failures == Self::MAX_SIGNALS {
                    let _ = sender.send(signal);
                    return;
                }
            }
        });
        Self {
            gave_up,
            interrupts,
            container: id,
            _task: AbortOnDropHandle::new(task),
        }
    }

    /// Runs `work`, but stops early if forwarding keeps failing or the user interrupts repeatedly.
    pub(super) async fn during<T>(
        forwarding: Option<Self>,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let Some(mut forwarding) = forwarding else {
            return work.await;
        };
        tokio::select! {
            done = work => done,
            Ok(signal) = &mut forwarding.gave_up => Err(ended_by(signal)),
            () = forwarding.interrupts.count(Self::MAX_SIGNALS) => Err(forced_exit(&forwarding.container)),
        }
    }
}

/// Returns the error for exiting while the container may still be running.
fn forced_exit(container: &str) -> CliError {
    let id = human::short_id(container);
    CliError::message(format!(
        "\ngot 3 SIGTERM/SIGINTs, forcefully exiting\nThe container is still running. Stop it with: shoal stop {id}"
    ))
}

#[cfg(test)]
mod tests {
    use nix::sys::signal::raise;

    use super::*;

    #[tokio::test]
    async fn the_third_signal_is_the_last() {
        // SIGURG is ignored by default.
        let mut signals = Signals::catch(&[Name::SIGURG]);
        let mut counted = std::pin::pin!(signals.count(3));
        for _ in 0..2 {
            raise(Name::SIGURG).unwrap();
            let short = std::time::Duration::from_millis(100);
            assert!(tokio::time::timeout(short, &mut counted).await.is_err());
        }
        raise(Name::SIGURG).unwrap();
        counted.await;
        assert!(
            forced_exit("0123456789abcdef")
                .to_string()
                .ends_with("shoal stop 0123456789ab")
        );
    }
}
