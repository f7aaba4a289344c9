//! Signals that this process gets in place of a container.

use std::task::Poll;

use nix::sys::signal::Signal as Name;
use shoal_api_types::client::Client;
use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    sync::oneshot,
};
use tokio_util::task::AbortOnDropHandle;

use crate::{
    error::{CliError, Result},
    output::human,
};

/// What ends a process that does nothing about it, or means something to many programs. Not the change of the window's
/// size: a container's terminal is told of it anyhow, and without one some servers take it as a request to end.
const CAUGHT: [Name; 9] = [
    Name::SIGALRM,
    Name::SIGCONT,
    Name::SIGHUP,
    Name::SIGINT,
    Name::SIGQUIT,
    Name::SIGTERM,
    Name::SIGTSTP,
    Name::SIGUSR1,
    Name::SIGUSR2,
];

/// Signals that have no effect on this process any more.
pub(super) struct Signals(Vec<(Name, Signal)>);

impl Signals {
    pub(super) fn catch(names: &[Name]) -> Self {
        let caught = names.iter().filter_map(|name| {
            let kind = SignalKind::from_raw(*name as i32);
            Some((*name, signal(kind).ok()?))
        });
        Self(caught.collect())
    }

    /// Waits until so many have come.
    async fn count(&mut self, wanted: u32) {
        for _ in 0..wanted {
            self.next().await;
        }
    }

    pub(super) async fn next(&mut self) -> Name {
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

/// How a shell sees the end of a process by a signal.
pub(super) fn ended_by(signal: Name) -> CliError {
    CliError::Ended {
        code: u8::try_from(128 + signal as i32).unwrap_or(u8::MAX),
        message: String::new(),
    }
}

/// Signals go to a container until this is dropped.
pub(super) struct Forwarding {
    /// The signal that is to end this process after all.
    in_vain: oneshot::Receiver<Name>,
    /// Requests to end, counted apart: a daemon that does not answer must not keep the user here.
    endings: Signals,
    container: String,
    _task: AbortOnDropHandle<()>,
}

impl Forwarding {
    /// So many signals in a row that no container took mean that the user has had enough.
    const PATIENCE: u32 = 3;

    pub(super) fn begin(api: &Client, container: &str) -> Self {
        let endings = Signals::catch(&[Name::SIGINT, Name::SIGTERM]);
        let id = container.to_owned();
        let (api, container) = (api.clone(), container.to_owned());
        let mut signals = Signals::catch(&CAUGHT);
        let (sender, in_vain) = oneshot::channel();
        let task = tokio::spawn(async move {
            let mut failures = 0;
            loop {
                let signal = signals.next().await;
                let kill = api.container_action(&container, "kill");
                let sent = kill.query("signal", signal.as_str()).await;
                failures = if sent.is_ok() { 0 } else { failures + 1 };
                if failures == Self::PATIENCE {
                    let _ = sender.send(signal);
                    return;
                }
            }
        });
        Self {
            in_vain,
            endings,
            container: id,
            _task: AbortOnDropHandle::new(task),
        }
    }

    /// Does `work`, which ends early when signals find no container any more, or when the user insists.
    pub(super) async fn during<T>(
        forwarding: Option<Self>,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let Some(mut forwarding) = forwarding else {
            return work.await;
        };
        tokio::select! {
            done = work => done,
            Ok(signal) = &mut forwarding.in_vain => Err(ended_by(signal)),
            () = forwarding.endings.count(Self::PATIENCE) => Err(left(&forwarding.container)),
        }
    }
}

/// Says that this process ends and its container may not.
fn left(container: &str) -> CliError {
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
        // One that does nothing to a process that has not asked for it.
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
            left("0123456789abcdef")
                .to_string()
                .ends_with("shoal stop 0123456789ab")
        );
    }
}
