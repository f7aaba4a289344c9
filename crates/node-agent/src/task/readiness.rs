//! The readiness probe of a task with routes. The task stays in Starting, and gets no requests, until all routed ports answer.

use std::{
    collections::BTreeSet,
    fs::File,
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use shoal_engine::{
    container::health::{HealthStatus, startup_pause},
    sockets,
};
use shoal_types::{Unready, spec::TaskRoute};
use tokio::{
    net::TcpStream,
    sync::watch,
    time::{self, Instant},
};
use tokio_util::task::AbortOnDropHandle;

/// A task that is not ready within this time fails, unless its health check has a longer start period.
const TIMEOUT: Duration = Duration::from_mins(5);
/// The time for a task that keeps [rejecting](NotReady::is_rejection) the probe.
const REJECTION_TIMEOUT: Duration = Duration::from_secs(20);
pub(super) const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
/// Most programs need a moment to start, so earlier failures are not reported.
const REPORT_AFTER: Duration = Duration::from_secs(5);
/// The most listening addresses that a message names.
const MAX_LISTED: usize = 5;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Readiness {
    /// Holds the message for the task's status, which is empty at first.
    Waiting(String),
    Ready,
    /// Holds the error with which the task fails.
    TimedOut(String),
    /// The task is running, but fails its [later probes](super::recheck) with this error.
    Lapsed(Unready, String),
}

impl Readiness {
    /// Returns the health to decide with: a task must be both ready and healthy to enter Running.
    pub(crate) fn combine(&self, health: Option<HealthStatus>) -> Option<HealthStatus> {
        match (self, health) {
            (Self::TimedOut(_), _) | (_, Some(HealthStatus::Unhealthy)) => {
                Some(HealthStatus::Unhealthy)
            }
            (Self::Waiting(_), _) => Some(HealthStatus::Starting),
            (Self::Ready | Self::Lapsed(..), health) => health,
        }
    }
}

/// Probes one container. Dropping it ends the probes.
pub(crate) struct Probe {
    pub(crate) routes: Vec<TaskRoute>,
    readiness: watch::Receiver<Readiness>,
    _task: AbortOnDropHandle<()>,
}

impl Probe {
    /// Probes a starting container until it is ready, or the timeout expires.
    pub(crate) fn start(
        pid: u32,
        addr: Ipv4Addr,
        routes: Vec<TaskRoute>,
        start_period: Duration,
    ) -> Self {
        let probed: Arc<[TaskRoute]> = routes.clone().into();
        let attempt = move || {
            let routes = probed.clone();
            async move {
                for route in &*routes {
                    check(pid, addr, route).await?;
                }
                Ok(())
            }
        };
        let waiting = Readiness::Waiting(String::new());
        Self::spawn(routes, waiting, |sender| {
            repeat(attempt, start_period, sender)
        })
    }

    pub(super) fn spawn<F: Future<Output = ()> + Send + 'static>(
        routes: Vec<TaskRoute>,
        initial: Readiness,
        run: impl FnOnce(watch::Sender<Readiness>) -> F,
    ) -> Self {
        let (sender, readiness) = watch::channel(initial);
        Self {
            routes,
            readiness,
            _task: AbortOnDropHandle::new(tokio::spawn(run(sender))),
        }
    }

    pub(crate) fn latest(&self) -> Readiness {
        self.readiness.borrow().clone()
    }

    /// Resolves when the readiness changes. It is cancel-safe.
    pub(crate) async fn changed(&mut self) {
        if self.readiness.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub(super) enum NotReady {
    #[error("port {port} of its route refuses connections; {}", advice(*port, listening))]
    Refused {
        port: u16,
        listening: BTreeSet<SocketAddr>,
    },
    #[error("GET {path} on port {port} returned status {status}")]
    Status {
        port: u16,
        path: String,
        status: u16,
    },
    #[error("failed to probe port {port}: {error}")]
    Io { port: u16, error: io::Error },
}

impl NotReady {
    /// Returns whether the program has started, and objects to the request itself. 403 and 404 do not
    /// count, because web servers send them until their application is in place.
    fn is_rejection(&self) -> bool {
        matches!(
            self,
            Self::Status {
                status: 400 | 401 | 405 | 406 | 421 | 426,
                ..
            }
        )
    }
}

async fn repeat<F>(
    attempt: impl Fn() -> F,
    start_period: Duration,
    sender: watch::Sender<Readiness>,
) where
    F: Future<Output = Result<(), NotReady>>,
{
    let (began, timeout) = (Instant::now(), TIMEOUT.max(start_period));
    let mut rejected_at = None;
    let last = loop {
        let Err(error) = attempt().await else {
            break Readiness::Ready;
        };
        let waited = began.elapsed();
        rejected_at = error.is_rejection().then(|| rejected_at.unwrap_or(waited));
        if waited >= start_period && rejected_at.is_some_and(|at| waited >= at + REJECTION_TIMEOUT)
        {
            break Readiness::TimedOut(format!(
                "the task keeps rejecting its readiness probe: {error}"
            ));
        }
        if waited >= timeout {
            let minutes = timeout.as_secs() / 60;
            break Readiness::TimedOut(format!(
                "the task was not ready within {minutes} minutes: {error}"
            ));
        }
        let waiting = Readiness::Waiting(format!("the task is not ready yet: {error}"));
        if waited >= REPORT_AFTER && *sender.borrow() != waiting {
            sender.send_replace(waiting);
        }
        time::sleep(startup_pause(waited)).await;
    };
    sender.send_replace(last);
}

/// Connects from the network namespace of the process `pid`, so it also works on nodes without a router.
pub(super) async fn connect(pid: u32, addr: Ipv4Addr, port: u16) -> io::Result<TcpStream> {
    let namespace = File::open(format!("/proc/{pid}/ns/net"))?;
    sockets::connect(namespace.into(), (addr, port).into()).await
}

pub(super) async fn check(pid: u32, addr: Ipv4Addr, route: &TaskRoute) -> Result<(), NotReady> {
    let port = route.port;
    let request = async {
        let stream = connect(pid, addr, port).await?;
        let Some(path) = &route.ready else {
            return Ok(None);
        };
        let status = shoal_router::probe(stream, &route.host, path, route.h2c, route.tls).await?;
        Ok((status >= 400).then(|| (path.clone(), status)))
    };
    let result = time::timeout(ATTEMPT_TIMEOUT, request).await;
    match result.unwrap_or_else(|_| Err(io::Error::from(io::ErrorKind::TimedOut))) {
        Ok(None) => Ok(()),
        Ok(Some((path, status))) => Err(NotReady::Status { port, path, status }),
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
            let listening = sockets::listening(pid).await;
            Err(NotReady::Refused { port, listening })
        }
        Err(error) => Err(NotReady::Io { port, error }),
    }
}

/// Explains a refused connection to `port`, and names the fix.
fn advice(port: u16, listening: &BTreeSet<SocketAddr>) -> String {
    let on_port = listening.iter().find(|addr| addr.port() == port);
    let all: Vec<_> = listening
        .iter()
        .take(MAX_LISTED)
        .map(SocketAddr::to_string)
        .collect();
    match on_port {
        Some(addr) => {
            format!("the program listens only on {addr}, so make it listen on 0.0.0.0:{port}")
        }
        None if all.is_empty() => "the program listens on no port".to_owned(),
        None => format!(
            "the program listens on {}, so check the route's port",
            all.join(", ")
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_starts_only_when_it_is_ready_and_healthy() {
        use HealthStatus::{Healthy, Starting, Unhealthy};
        let all = [None, Some(Starting), Some(Healthy), Some(Unhealthy)];
        let combined = |readiness: Readiness| all.map(|health| readiness.combine(health));
        assert_eq!(combined(Readiness::Ready), all);
        assert_eq!(
            combined(Readiness::Waiting(String::new())),
            [Starting, Starting, Starting, Unhealthy].map(Some)
        );
        assert_eq!(
            combined(Readiness::TimedOut(String::new())),
            [Some(Unhealthy); 4]
        );
    }

    #[test]
    fn a_refused_connection_is_explained() {
        let advice = |addrs: &[&str]| {
            advice(
                80,
                &addrs.iter().map(|addr| addr.parse().unwrap()).collect(),
            )
        };
        assert_eq!(advice(&[]), "the program listens on no port");
        assert_eq!(
            advice(&["0.0.0.0:3000", "127.0.0.1:80"]),
            "the program listens only on 127.0.0.1:80, so make it listen on 0.0.0.0:80"
        );
        assert_eq!(
            advice(&["0.0.0.0:3000", "[::]:3000"]),
            "the program listens on 0.0.0.0:3000, [::]:3000, so check the route's port"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn the_cause_is_reported_early_and_the_task_fails_after_five_minutes_or_its_start_period()
    {
        for (start_period, minutes) in [(1, 5), (15, 15)] {
            let (sender, mut readiness) = watch::channel(Readiness::Waiting(String::new()));
            let (began, port, status) = (Instant::now(), 80, 503);
            let attempt = move || {
                std::future::ready(Err(NotReady::Status {
                    port,
                    path: "/up".to_owned(),
                    status,
                }))
            };
            tokio::spawn(repeat(attempt, Duration::from_mins(start_period), sender));
            let mut seen = Vec::new();
            while readiness.changed().await.is_ok() {
                seen.push((began.elapsed().as_secs(), readiness.borrow().clone()));
            }
            let cause = "GET /up on port 80 returned status 503";
            let waiting = Readiness::Waiting(format!("the task is not ready yet: {cause}"));
            let failed = Readiness::TimedOut(format!(
                "the task was not ready within {minutes} minutes: {cause}"
            ));
            assert_eq!(seen, [(5, waiting), (60 * minutes, failed)]);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_lasting_rejection_fails_early_but_a_slow_start_gets_its_time() {
        // The status until second 60 and after it, the start period, and the end of the wait.
        for (first, later, start_period, seconds) in [
            (400, 400, 0, 20),
            (400, 400, 90, 90),
            (503, 401, 0, 80),
            (404, 404, 0, 300),
        ] {
            let (sender, readiness) = watch::channel(Readiness::Waiting(String::new()));
            let began = Instant::now();
            let attempt = move || {
                std::future::ready(Err(NotReady::Status {
                    port: 80,
                    path: "/up".to_owned(),
                    status: if began.elapsed().as_secs() < 60 {
                        first
                    } else {
                        later
                    },
                }))
            };
            repeat(attempt, Duration::from_secs(start_period), sender).await;

            assert!(matches!(*readiness.borrow(), Readiness::TimedOut(_)));
            assert!(
                began.elapsed().as_secs().abs_diff(seconds) <= 1,
                "{first} {later}"
            );
        }
    }
}
