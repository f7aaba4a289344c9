//! Health checks, following Docker's rules (moby `daemon/health.go`). The rules are pure; `Monitor` runs the probes, one at a
//! time.

use std::{collections::VecDeque, time::Duration};

use shoal_image::{DockerFields, Healthcheck, Image};
use shoal_runtime::{ExecError, ExecOutcome, ExecSpec, OperationError, Runtime, Started};
use shoal_types::{ContainerId, Timestamp, spec::HealthCheck, text::error_chain};
use strum::IntoStaticStr;
use tokio::{
    sync::watch,
    time::{self, Instant},
};
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use crate::clock;

const INTERVAL: Duration = Duration::from_secs(30);
const TIMEOUT: Duration = Duration::from_secs(30);
const START_INTERVAL: Duration = Duration::from_secs(5);
const RETRIES: u32 = 3;

/// Only this many bytes from the start of a probe's output are kept (`maxOutputLen`).
const OUTPUT_LIMIT: usize = 4096;

/// The number of results that are kept (`maxLogEntries`).
const MAX_LOG_ENTRIES: usize = 5;

/// The delay before retrying a probe that could not run because of a problem of the node.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The shortest pause between early probes, each of which starts a process.
const MIN_EARLY_PAUSE: Duration = Duration::from_millis(50);

/// Returns the pause between the probes of a program that has been awaited for `waited`. It adds
/// at most 5 % to the wait, and stays short during the minute in which a client may be waiting too.
pub fn startup_pause(waited: Duration) -> Duration {
    let longest = if waited < Duration::from_mins(1) {
        Duration::from_millis(200)
    } else {
        Duration::from_secs(1)
    };
    (waited / 20).clamp(Duration::from_millis(10), longest)
}

/// A health check with all defaults applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Check {
    /// The program and its arguments.
    pub command: Vec<String>,
    pub interval: Duration,
    pub timeout: Duration,
    pub start_period: Duration,
    pub start_interval: Duration,
    /// The start period has an interval that someone has chosen, so no early probes are added.
    pub is_paced: bool,
    /// Failures in a row that make a container unhealthy; at least 1.
    pub retries: u32,
}

impl Check {
    /// Returns the effective health check of a container, or `None` if it has none or it is disabled.
    pub fn of(own: Option<&HealthCheck>, image: Option<&Image>) -> Option<Self> {
        match image {
            Some(image) => Self::merge(own, image.config.docker()),
            None => Self::merge(own, &DockerFields::default()),
        }
    }

    /// Takes each value from the container's check, then the image's, then Docker's default.
    fn merge(service: Option<&HealthCheck>, image: &DockerFields) -> Option<Self> {
        let image_check = image.healthcheck.as_ref();
        let test = service.map(|check| &check.test);
        let test = test
            .filter(|test| !test.is_empty())
            .or_else(|| image_check.map(|check| &check.test))?;
        let (kind, rest) = test.split_first()?;
        let command = match kind.as_str() {
            "CMD" => rest.to_vec(),
            "CMD-SHELL" => {
                let default = || ["/bin/sh", "-c"].map(str::to_owned).to_vec();
                let shell = image.shell.clone().filter(|shell| !shell.is_empty());
                [shell.unwrap_or_else(default).as_slice(), rest].concat()
            }
            // "NONE" disables the check, and Docker treats any other word the same way.
            _ => return None,
        };
        let time = |of_service: fn(&HealthCheck) -> Duration,
                    of_image: fn(&Healthcheck) -> Duration,
                    default: Duration| {
            let times = [service.map(of_service), image_check.map(of_image)];
            let set = times.into_iter().flatten().find(|time| !time.is_zero());
            set.unwrap_or(default)
        };
        let own_retries = service.map(|check| check.retries).into_iter();
        let mut retries = own_retries.chain(image_check.map(|check| check.retries));
        let start_period = time(|c| c.start_period, |c| c.start_period, Duration::ZERO);
        let chosen = time(|c| c.start_interval, |c| c.start_interval, Duration::ZERO);
        Some(Self {
            command,
            is_paced: !start_period.is_zero() && !chosen.is_zero(),
            interval: time(|c| c.interval, |c| c.interval, INTERVAL),
            timeout: time(|c| c.timeout, |c| c.timeout, TIMEOUT),
            start_period,
            start_interval: time(|c| c.start_interval, |c| c.start_interval, START_INTERVAL),
            retries: retries.find(|count| *count > 0).unwrap_or(RETRIES),
        })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
pub enum HealthStatus {
    /// No probe has succeeded yet.
    Starting,
    Healthy,
    Unhealthy,
}

impl HealthStatus {
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// The result of one probe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Probe {
    pub start: Timestamp,
    pub end: Timestamp,
    /// 0 if healthy; -1 if the probe could not run or timed out.
    pub exit_code: i32,
    pub output: String,
}

/// The health of a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Health {
    pub status: HealthStatus,
    pub failing_streak: u32,
    /// The last five results, oldest first.
    pub log: VecDeque<Probe>,
}

impl Health {
    /// Returns the initial health. A container that `was_healthy` under a previous daemon stays healthy until enough probes fail.
    pub fn new(was_healthy: bool) -> Self {
        let status = if was_healthy {
            HealthStatus::Healthy
        } else {
            HealthStatus::Starting
        };
        Self {
            status,
            failing_streak: 0,
            log: VecDeque::new(),
        }
    }

    /// Returns the delay before the next probe of a container that has been running for `age`.
    pub fn pause(&self, check: &Check, age: Duration) -> Duration {
        if age < check.start_period && self.status == HealthStatus::Starting {
            check.start_interval
        } else {
            check.interval
        }
    }

    /// Records the result of a probe that began when the container had been running for `age`.
    pub fn probed(&mut self, check: &Check, age: Duration, probe: Probe) {
        let healthy = probe.exit_code == 0;
        self.log.push_back(probe);
        while self.log.len() > MAX_LOG_ENTRIES {
            self.log.pop_front();
        }
        if healthy {
            self.failing_streak = 0;
            self.status = HealthStatus::Healthy;
            return;
        }
        // The start period ends with the first success.
        if self.status == HealthStatus::Starting && age < check.start_period {
            return;
        }
        self.failing_streak = self.failing_streak.saturating_add(1);
        if self.failing_streak >= check.retries {
            self.status = HealthStatus::Unhealthy;
        }
    }
}

/// Probes one container until it is dropped.
pub(crate) struct Monitor {
    health: watch::Receiver<Health>,
    is_awaited: watch::Sender<bool>,
    _task: AbortOnDropHandle<()>,
}

impl Monitor {
    pub(crate) fn start(
        runtime: Runtime,
        container: ContainerId,
        check: Check,
        process: Started,
        health: Health,
    ) -> Self {
        let age = jiff::Timestamp::now().duration_since(process.started_at);
        let age = Duration::try_from(age).unwrap_or_default();
        let started = Instant::now().checked_sub(age).unwrap_or_else(Instant::now);
        Self::spawn(container, check, started, health, move |check| {
            let runtime = runtime.clone();
            async move { probe(&runtime, container, &check).await }
        })
    }

    fn spawn<F: Future<Output = Option<Probe>> + Send + 'static>(
        container: ContainerId,
        check: Check,
        started: Instant,
        mut health: Health,
        run: impl Fn(Check) -> F + Send + Sync + 'static,
    ) -> Self {
        let (sender, receiver) = watch::channel(health.clone());
        let (is_awaited, mut awaited) = watch::channel(false);
        let work = async move {
            let mut due = Box::pin(time::sleep(health.pause(&check, started.elapsed())));
            let mut early_pause = Duration::ZERO;
            loop {
                let early = async {
                    time::sleep(early_pause).await;
                    awaited.wait_for(|is_awaited| *is_awaited).await.is_ok()
                };
                let is_early = tokio::select! {
                    biased;
                    () = &mut due => false,
                    true = early, if health.status == HealthStatus::Starting && !check.is_paced => true,
                };

                let age = started.elapsed();
                let probe = run(check.clone()).await;
                // A check that starts a whole runtime must leave the CPU to the starting program.
                let duration = started.elapsed().saturating_sub(age);
                early_pause = startup_pause(age).max(MIN_EARLY_PAUSE).max(duration);
                if is_early && probe.as_ref().is_none_or(|probe| probe.exit_code != 0) {
                    continue;
                }
                let Some(probe) = probe else {
                    due.set(time::sleep(RETRY_DELAY.min(check.interval)));
                    continue;
                };

                let before = health.status;
                health.probed(&check, age, probe);
                if health.status != before {
                    info!(container.id = %container, from = ?before, to = ?health.status, "container health changed");
                }
                if sender.send(health.clone()).is_err() {
                    return;
                }
                due.set(time::sleep(health.pause(&check, started.elapsed())));
            }
        };
        Self {
            health: receiver,
            is_awaited,
            _task: AbortOnDropHandle::new(tokio::spawn(work)),
        }
    }

    /// Adds early probes until the first success. Their failures do not count.
    pub(crate) fn hurry(&self) {
        self.is_awaited.send_replace(true);
    }

    pub(crate) fn latest(&mut self) -> Health {
        self.health.borrow_and_update().clone()
    }

    /// Resolves when there is a result that [`Self::latest`] has not returned yet.
    pub(crate) async fn changed(&mut self) {
        if self.health.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// Runs a probe. Returns `None` if it failed for a reason unrelated to the container's health.
async fn probe(runtime: &Runtime, container: ContainerId, check: &Check) -> Option<Probe> {
    let start = clock::now();
    let spec = ExecSpec {
        args: check.command.clone(),
        timeout: Some(check.timeout),
        output_limit: OUTPUT_LIMIT,
        ..ExecSpec::default()
    };
    let result = runtime.exec(container.as_str(), spec).await;
    let (exit_code, output) = match result {
        Ok(outcome) => probe_result(outcome, check.timeout),
        Err(
            error @ (ExecError::Interrupted
            | ExecError::Operation(
                OperationError::NotFound(_)
                | OperationError::State(_)
                | OperationError::Supervisor(_),
            )),
        ) => {
            warn!(container.id = %container, error = error_chain(&error), "failed to run the health check; retrying");
            return None;
        }
        Err(error @ ExecError::Start { .. }) => (
            -1,
            format!(
                "OCI runtime exec failed: exec failed: unable to start container process: {error}: unknown"
            ),
        ),
        Err(error) => (-1, error_chain(&error)),
    };
    Some(Probe {
        start,
        end: clock::now(),
        exit_code,
        output,
    })
}

/// Returns the exit code and output of a probe, as Docker reports them.
fn probe_result(outcome: ExecOutcome, timeout: Duration) -> (i32, String) {
    let mut text = String::from_utf8_lossy(&outcome.output).into_owned();
    if outcome.truncated {
        text.push_str("...");
    }
    if !outcome.timed_out {
        return (outcome.status, text);
    }
    let exceeded = format!("Health check exceeded timeout ({})", go_duration(timeout));
    let text = if text.is_empty() {
        exceeded
    } else {
        format!("{exceeded}: {text}")
    };
    (-1, text)
}

/// Formats a duration of at least a millisecond as Go does.
fn go_duration(time: Duration) -> String {
    if time < Duration::from_secs(1) {
        return format!("{}ms", time.as_secs_f64() * 1000.0);
    }
    let (minutes, seconds) = (time.as_secs() / 60, time.as_secs() % 60);
    let fraction = Duration::new(seconds, time.subsec_nanos()).as_secs_f64();
    match (minutes / 60, minutes % 60) {
        (0, 0) => format!("{fraction}s"),
        (0, minutes) => format!("{minutes}m{fraction}s"),
        (hours, minutes) => format!("{hours}h{minutes}m{fraction}s"),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn words(words: &[&str]) -> Vec<String> {
        words.iter().map(|word| (*word).to_owned()).collect()
    }

    fn service(test: &[&str]) -> HealthCheck {
        HealthCheck {
            test: words(test),
            interval: Duration::ZERO,
            timeout: Duration::ZERO,
            start_period: Duration::ZERO,
            start_interval: Duration::ZERO,
            retries: 0,
        }
    }

    fn image(test: &[&str]) -> DockerFields {
        DockerFields {
            healthcheck: Some(Healthcheck {
                test: words(test),
                interval: Duration::from_secs(7),
                retries: 9,
                ..Healthcheck::default()
            }),
            ..DockerFields::default()
        }
    }

    fn probe(exit_code: i32) -> Probe {
        Probe {
            start: Timestamp::EPOCH,
            end: Timestamp::EPOCH,
            exit_code,
            output: String::new(),
        }
    }

    #[test]
    fn the_services_values_go_over_the_images_and_the_defaults() {
        let none = DockerFields::default();
        assert_eq!(Check::merge(None, &none), None);
        assert_eq!(Check::merge(Some(&service(&[])), &none), None);
        let check = Check::merge(Some(&service(&["CMD", "a", "b"])), &none).expect("a check");
        let expected = Check {
            command: words(&["a", "b"]),
            interval: INTERVAL,
            timeout: TIMEOUT,
            start_period: Duration::ZERO,
            start_interval: START_INTERVAL,
            is_paced: false,
            retries: RETRIES,
        };
        assert_eq!(check, expected);
        let of_image = image(&["CMD-SHELL", "curl x"]);
        let check = Check::merge(None, &of_image).expect("the image's");
        assert_eq!(check.command, words(&["/bin/sh", "-c", "curl x"]));
        assert_eq!((check.interval.as_secs(), check.retries), (7, 9));
        let mut own = service(&[]);
        own.retries = 2;
        let check = Check::merge(Some(&own), &of_image).expect("both");
        assert_eq!((check.interval.as_secs(), check.retries), (7, 2));
        assert_eq!(Check::merge(Some(&service(&["NONE"])), &of_image), None);
        assert_eq!(Check::merge(None, &image(&["NONE"])), None);
        let with_shell = DockerFields {
            shell: Some(words(&["/bin/bash", "-xc"])),
            ..of_image
        };
        let check = Check::merge(None, &with_shell).expect("a check");
        assert_eq!(check.command, words(&["/bin/bash", "-xc", "curl x"]));
    }

    #[tokio::test(start_paused = true)]
    async fn early_probes_find_the_first_success_and_never_count_as_failures() {
        use HealthStatus::{Healthy, Starting, Unhealthy};

        // When the check begins to pass, and when the status changes, in virtual seconds.
        for (is_awaited, passes_at, status, changes_at) in [
            (false, 0, Healthy, 30),
            (true, 0, Healthy, 0),
            (true, 25, Healthy, 25),
            (true, 100, Unhealthy, 90),
        ] {
            let check = Check::of(Some(&service(&["CMD", "x"])), None).expect("a check");
            let (id, started) = ("a".repeat(64).parse().expect("an ID"), Instant::now());
            let run = move |_| async move {
                Some(probe(i32::from(started.elapsed().as_secs() < passes_at)))
            };
            let mut monitor = Monitor::spawn(id, check, started, Health::new(false), run);
            if is_awaited {
                monitor.hurry();
            }

            while monitor.latest().status == Starting {
                monitor.changed().await;
            }
            assert_eq!(monitor.latest().status, status);
            assert_eq!(started.elapsed().as_millis() / 250, changes_at * 4);
        }
    }

    #[test]
    fn results_are_told_in_dockers_words() {
        let outcome = |text: &str, truncated, timed_out| ExecOutcome {
            status: 137,
            output: text.as_bytes().to_vec(),
            truncated,
            timed_out,
        };
        let probe_result = |outcome| probe_result(outcome, Duration::from_millis(1500));
        assert_eq!(
            probe_result(outcome("x", true, false)),
            (137, "x...".to_owned())
        );
        let text = "Health check exceeded timeout (1.5s)";
        assert_eq!(
            probe_result(outcome("", false, true)),
            (-1, text.to_owned())
        );
        assert_eq!(
            probe_result(outcome("y", false, true)),
            (-1, format!("{text}: y"))
        );
        assert_eq!(go_duration(Duration::from_millis(250)), "250ms");
        assert_eq!(go_duration(Duration::from_secs(90)), "1m30s");
    }

    proptest! {
        /// Compares with an independent formulation of the rules in Docker's documentation.
        #[test]
        fn a_series_of_results_gives_the_documented_state(
            was_healthy: bool,
            retries in 1u32..5,
            start_period in 0u64..20,
            results in prop::collection::vec((0u64..3, any::<bool>()), 0..40),
        ) {
            let mut check = Check::merge(Some(&service(&["CMD", "x"])), &DockerFields::default())
                .expect("a check");
            check.retries = retries;
            check.start_period = Duration::from_secs(start_period);
            let mut health = Health::new(was_healthy);
            let (mut age, mut seen) = (0, Vec::new());
            for (pause, good) in results {
                age += pause;
                health.probed(&check, Duration::from_secs(age), probe(i32::from(!good)));
                seen.push((age, good));

                let succeeded = seen.iter().any(|(_, good)| *good);
                let bad = seen.iter().rev().take_while(|(_, good)| !good);
                let counted = bad.filter(|(age, _)| {
                    was_healthy || succeeded || *age >= start_period
                });
                let streak = u32::try_from(counted.count()).expect("few");
                prop_assert_eq!(health.failing_streak, streak);
                let expected = if streak >= retries {
                    HealthStatus::Unhealthy
                } else if succeeded && health.log.back().is_some_and(|last| last.exit_code == 0) {
                    HealthStatus::Healthy
                } else {
                    health.status
                };
                prop_assert_eq!(health.status, expected);
                let never = !succeeded && !was_healthy;
                prop_assert_eq!(
                    health.status == HealthStatus::Starting,
                    never && streak < retries
                );
                prop_assert!(health.log.len() == seen.len().min(MAX_LOG_ENTRIES));
            }
        }

        #[test]
        fn probes_come_more_often_only_while_a_container_starts(
            age in 0u64..100,
            start_period in 0u64..100,
            code in prop::option::of(0..2),
        ) {
            let mut check = Check::merge(Some(&service(&["CMD", "x"])), &DockerFields::default())
                .expect("a check");
            check.start_period = Duration::from_secs(start_period);
            check.retries = 1;
            let age = Duration::from_secs(age);
            let mut health = Health::new(false);
            if let Some(code) = code {
                health.probed(&check, age, probe(code));
            }
            let starting = health.status == HealthStatus::Starting && age < check.start_period;
            let expected = if starting { START_INTERVAL } else { INTERVAL };
            prop_assert_eq!(health.pause(&check, age), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_chosen_start_interval_replaces_the_early_probes() {
        let own = HealthCheck {
            start_period: Duration::from_mins(1),
            start_interval: Duration::from_secs(7),
            ..service(&["CMD", "x"])
        };
        let check = Check::of(Some(&own), None).expect("a check");
        let (id, started) = ("a".repeat(64).parse().expect("an ID"), Instant::now());
        let run = |_| async { Some(probe(0)) };
        let mut monitor = Monitor::spawn(id, check, started, Health::new(false), run);
        monitor.hurry();

        monitor.changed().await;
        assert_eq!(started.elapsed().as_secs(), 7);
    }
}
