//! Keeps probing a running task with routes. The managers act on the result.
//!
//! A route without `ready=` is pinged only after a router has got no answer, so that a working
//! application receives no requests that its user did not ask for.

use std::{collections::BTreeSet, io, net::Ipv4Addr, time::Duration};

use futures_util::future::{join_all, try_join_all};
use shoal_types::{Unready, spec::TaskRoute};
use tokio::{
    sync::watch,
    time::{self, Instant},
};

use super::readiness::{ATTEMPT_TIMEOUT, NotReady, Probe, Readiness, check, connect};

const INTERVAL: Duration = Duration::from_secs(5);
/// Replaces [`INTERVAL`] while a failure awaits its confirmation.
const RETRY: Duration = Duration::from_secs(1);
/// How long all probes must fail before the task stops being ready.
const TOLERANCE: Duration = Duration::from_secs(10);
/// The timeout of the ping that follows a failed probe.
const PING_TIMEOUT: Duration = Duration::from_secs(3);

type Outcome = Result<(), (Unready, String)>;

/// `is_suspected` returns whether a router reports the task as silent, or `None` while an older
/// node keeps the cluster from acting on probes.
pub(super) fn start(
    pid: u32,
    addr: Ipv4Addr,
    routes: Vec<TaskRoute>,
    is_suspected: impl Fn() -> Option<bool> + Send + Sync + 'static,
) -> Probe {
    let (mut probed, mut seen) = (routes.clone(), BTreeSet::new());
    probed.retain(|route| seen.insert((route.port, route.ready.clone())));

    let attempt = move |has_failed: bool| {
        let (routes, is_suspected) = (probed.clone(), is_suspected());
        async move {
            match is_suspected {
                Some(is_suspected) => examine(pid, addr, &routes, is_suspected || has_failed).await,
                None => Ok(()),
            }
        }
    };
    Probe::spawn(routes, Readiness::Ready, |sender| repeat(attempt, sender))
}

/// The argument of `attempt` tells whether the previous attempt failed.
async fn repeat<F: Future<Output = Outcome>>(
    attempt: impl Fn(bool) -> F,
    sender: watch::Sender<Readiness>,
) {
    let (mut failing_since, mut reported) = (None, None);
    loop {
        let has_failed = failing_since.is_some();
        let is_undecided = has_failed && reported.is_none();
        time::sleep(if is_undecided { RETRY } else { INTERVAL }).await;

        let began = Instant::now();
        let Err((kind, error)) = attempt(has_failed).await else {
            failing_since = None;
            if reported.take().is_some() {
                sender.send_replace(Readiness::Ready);
            }
            continue;
        };

        // One timeout may be a pause of this node. A hung task has missed a ping after it.
        let is_confirmed = has_failed || kind == Unready::Hung;
        let lasted = failing_since.get_or_insert(began).elapsed();
        // Another error of the same kind is not reported, because each report is replicated.
        if is_confirmed && lasted >= TOLERANCE && reported.replace(kind) != Some(kind) {
            sender.send_replace(Readiness::Lapsed(kind, error));
        }
    }
}

async fn examine(pid: u32, addr: Ipv4Addr, routes: &[TaskRoute], is_suspected: bool) -> Outcome {
    let mut probes = Vec::new();
    for route in routes {
        probes.push(probe(pid, addr, route, is_suspected));
    }
    let Err(error) = try_join_all(probes).await else {
        return Ok(());
    };

    // A refused connection is a reaction too: the route may have the wrong port.
    let mut pings = Vec::new();
    for route in routes {
        pings.push(time::timeout(PING_TIMEOUT, ping(pid, addr, route)));
    }
    let is_hung = join_all(pings).await.iter().all(Result::is_err);
    let kind = if is_hung {
        Unready::Hung
    } else {
        Unready::Failing
    };
    Err((kind, error.to_string()))
}

async fn probe(
    pid: u32,
    addr: Ipv4Addr,
    route: &TaskRoute,
    is_suspected: bool,
) -> Result<(), NotReady> {
    let result = if route.ready.is_some() {
        check(pid, addr, route).await
    } else if is_suspected {
        let pinged = time::timeout(ATTEMPT_TIMEOUT, ping(pid, addr, route)).await;
        let port = route.port;
        pinged
            .unwrap_or_else(|elapsed| Err(elapsed.into()))
            .map_err(|error| NotReady::Io { port, error })
    } else {
        Ok(())
    };

    match result {
        Err(error) if is_excused(&error) => Ok(()),
        result => result,
    }
}

/// A working application may turn the probes away, and this node may lack the resources for one.
fn is_excused(failure: &NotReady) -> bool {
    match failure {
        NotReady::Status { status, .. } => matches!(status, 401 | 403 | 429),
        NotReady::Io { error, .. } => shoal_router::is_local_error(error),
        NotReady::Refused { .. } => false,
    }
}

async fn ping(pid: u32, addr: Ipv4Addr, route: &TaskRoute) -> io::Result<()> {
    let socket = connect(pid, addr, route.port).await?;
    shoal_router::ping(socket, &route.host, route.h2c, route.tls).await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_limit_or_a_login_does_not_end_the_readiness() {
        let excused = [401, 404, 429, 503].map(|status| {
            let (port, path) = (80, "/".to_owned());
            is_excused(&NotReady::Status { port, path, status })
        });
        assert_eq!(excused, [true, false, true, false]);
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_lasting_failure_is_reported_and_one_success_ends_it() {
        // The seconds in which probes fail, the seconds that a failure takes, and the reports.
        for (kind, outage, takes, expected) in [
            (Unready::Failing, 1..14, 0, vec![]),
            (Unready::Failing, 1..6, 10, vec![]),
            (Unready::Failing, 1..38, 0, vec![(15, false), (40, true)]),
            (Unready::Failing, 1..30, 10, vec![(26, false), (31, true)]),
            (Unready::Hung, 1..20, 13, vec![(18, false), (23, true)]),
        ] {
            let (sender, mut readiness) = watch::channel(Readiness::Ready);
            let began = Instant::now();
            let attempt = move |_| {
                let fails = outage.contains(&began.elapsed().as_secs());
                async move {
                    if !fails {
                        return Ok(());
                    }
                    time::sleep(Duration::from_secs(takes)).await;
                    Err((kind, String::new()))
                }
            };
            tokio::spawn(time::timeout(
                Duration::from_mins(1),
                repeat(attempt, sender),
            ));

            let mut seen = Vec::new();
            while readiness.changed().await.is_ok() {
                seen.push((
                    began.elapsed().as_secs(),
                    *readiness.borrow() == Readiness::Ready,
                ));
            }
            assert_eq!(seen, expected);
        }
    }
}
