use std::collections::{BTreeMap, VecDeque};

use shoal_types::ContainerId;
use tempfile::TempDir;

use super::*;
use crate::{engine::Engine, events::Subject, for_tests::fake_engine};

/// Stops its container if it runs, and otherwise plays back the results of its actions.
struct Script {
    container: Container,
    stop: Stop,
    results: VecDeque<Result<Flow, StepError>>,
    /// A new goal is set when this many results are left.
    new_goal_at: Option<usize>,
    recovery: Recovery,
    /// The `is_final` of each failure.
    failures: Vec<bool>,
    was_stopped: bool,
}

impl Workload for Script {
    type Action = ();

    fn container(&mut self) -> &mut Container {
        &mut self.container
    }

    fn refresh(&mut self) -> bool {
        self.new_goal_at == Some(self.results.len())
    }

    fn decide(&self, observed: &Observation) -> Plan<()> {
        let stop = observed.running().map(|_| Step::Stop(self.stop));
        stop.unwrap_or(Step::Act(())).into()
    }

    async fn act(&mut self, (): (), observed: &Observation) -> Result<Flow, StepError> {
        self.was_stopped = observed.was_stopped;
        self.results.pop_front().unwrap_or(Ok(Flow::Done))
    }

    async fn failed(&mut self, _error: &str, is_final: bool) -> Recovery {
        self.failures.push(is_final);
        self.recovery
    }
}

async fn script() -> (Script, Engine, TempDir) {
    let dir = tempfile::tempdir().expect("a directory");
    let engine = fake_engine(dir.path()).await;
    let subject = Subject {
        id: ContainerId::from_random([1; 32]),
        name: "c1".to_owned(),
        image: "busybox".to_owned(),
        labels: BTreeMap::new(),
        networks: Vec::new(),
        volumes: Vec::new(),
    };
    let script = Script {
        container: Container::new(&engine, subject, false),
        stop: Stop {
            signal: Some(Signal::TERM),
            timeout: Some(Duration::from_secs(10)),
        },
        results: VecDeque::new(),
        new_goal_at: None,
        recovery: Recovery::Retry,
        failures: Vec::new(),
        was_stopped: false,
    };
    (script, engine, dir)
}

fn transient() -> Result<Flow, StepError> {
    Err(StepError::Transient("busy".to_owned()))
}

#[tokio::test(start_paused = true)]
#[ignore = "needs root"]
async fn transient_failures_back_off_and_become_final_despite_other_steps_succeeding() {
    let (mut script, _engine, _dir) = script().await;
    script.results = (0..9)
        .flat_map(|_| [transient(), Ok(Flow::Inspect)])
        .collect();
    let began = Instant::now();
    drive(&mut script).await;
    assert_eq!(script.failures, [&[false; 7][..], &[true; 2]].concat());
    assert_eq!(began.elapsed(), BACKOFF * ((1..=8).sum::<u32>() + 8));
}

#[tokio::test(start_paused = true)]
#[ignore = "needs root"]
async fn a_new_goal_gets_new_attempts() {
    let (mut script, _engine, _dir) = script().await;
    script.results = vec![transient(); 14].into();
    script.new_goal_at = Some(7);
    drive(&mut script).await;
    assert_eq!(script.failures, [false; 14]);
}

#[tokio::test(start_paused = true)]
#[ignore = "needs root"]
async fn a_permanent_failure_is_final_at_once_and_can_end_the_lifecycle() {
    let (mut script, _engine, _dir) = script().await;
    script.results = [Err(StepError::Permanent("invalid".to_owned())), transient()].into();
    script.recovery = Recovery::Abort;
    drive(&mut script).await;
    assert_eq!(script.failures, [true]);
}

#[tokio::test(start_paused = true)]
#[ignore = "needs root"]
async fn a_container_is_killed_only_if_it_outlives_the_stop_timeout() {
    // A fake container exits on any signal, so it outlives only a stop that sends none.
    for (signal, sent, seconds) in [(Some(Signal::TERM), 15, 0), (None, 9, 10)] {
        let (mut script, engine, _dir) = script().await;
        script.stop.signal = signal;
        assert!(script.container.create_fake());
        script.container.start().await.expect("it was created");
        let began = Instant::now();
        drive(&mut script).await;
        assert_eq!(
            (began.elapsed().as_secs(), script.was_stopped),
            (seconds, true)
        );
        let mut events = engine.events().listen().expect("the first listener");
        let events = std::iter::from_fn(|| events.try_recv().ok());
        let kinds: Vec<_> = events.map(|event| event.kind).collect();
        assert_eq!(
            kinds,
            [EventKind::Started, EventKind::Signalled { signal: sent }]
        );
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_deleted_container_is_not_inspected_until_it_is_created_again() {
    let (Script { mut container, .. }, engine, _dir) = script().await;
    let keep = shoal_runtime::Keep::default();
    container.delete(keep).await.expect("a deletion");

    // Only a request to the supervisor would find this container.
    let fake = engine.runtime().as_fake().expect("a fake runtime");
    fake.create(container.id().as_str());
    assert!(matches!(container.inspect().await, Ok((None, _))));

    assert!(container.create_fake());
    assert!(matches!(container.inspect().await, Ok((Some(_), _))));
}
