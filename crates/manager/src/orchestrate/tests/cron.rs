//! The runs of scheduled jobs.

use shoal_raft_store::Rejection;
use shoal_types::{
    object::{RunOutcome, RunStep, Runs},
    spec::{Overlap, Schedule, Times},
};

use super::*;

const ONE: ServiceMode = ServiceMode::ReplicatedJob {
    max_concurrent: 1,
    total_completions: 1,
};

/// Returns a job that is due at `at(100)`, `at(200)` and so on.
fn job(mode: ServiceMode, edit: impl FnOnce(&mut Schedule)) -> Scene {
    let mut scene = Scene::new(mode);
    let mut schedule = Schedule::new(Times::Every(100));
    edit(&mut schedule);
    scene.edit(|spec| {
        spec.task.restart.condition = RestartCondition::None;
        spec.extensions.schedule = Some(schedule);
    });
    scene
}

/// Executes plans at `at(seconds)` until none has an action. New tasks are numbered from `seconds`.
fn settle(scene: &mut Scene, seconds: u32) {
    scene.now = at(seconds.into());
    assert!((0..9).any(|_| scene.step(seconds).is_empty()));
}

fn runs(scene: &Scene) -> &Runs {
    &scene.service().extensions.runs
}

fn outcomes(scene: &Scene) -> Vec<Option<RunOutcome>> {
    let history = runs(scene).history.iter();
    history.map(|run| Some(run.ended?.1)).collect()
}

/// Returns the run and the desired state of each task.
fn tasks(scene: &Scene) -> Vec<(u64, Desired)> {
    let tasks = scene.state.tasks();
    let mut tasks: Vec<_> = tasks.map(|t| (t.extensions.run, t.desired)).collect();
    tasks.sort_unstable();
    tasks
}

#[test]
fn deploying_neither_starts_nor_stops_a_run() {
    let mut scene = job(ONE, |_| {});
    let plan = scene.decide();
    assert_eq!((plan.actions, plan.wake_at), (vec![], Some(at(100))));
    settle(&mut scene, 100);
    scene.now = at(150);
    scene.edit(|spec| {
        spec.task.force_update += 1;
        spec.extensions.schedule = Some(Schedule::new(Times::Every(20)));
    });
    let plan = scene.decide();
    assert_eq!((plan.actions, plan.wake_at), (vec![], Some(at(160))));
    assert_eq!(tasks(&scene), [(1, Desired::Complete)]);
}

#[test]
fn an_update_replaces_a_task_that_no_node_accepts() {
    let mut scene = job(ONE, |_| {});
    scene.now = at(100);
    scene.step(1);
    scene.task_with(1, 0, 0, TaskState::Pending, |task| task.extensions.run = 1);
    assert_eq!(scene.decide().actions, []);
    scene.edit(|spec| spec.task.force_update += 1);
    let task = testing::task_id(1);
    let expected = [Action::Forget { task }, create(0, Desired::Complete)];
    assert_eq!(scene.decide().actions, expected);
}

#[test]
fn the_state_rejects_a_second_run_for_the_same_time() {
    let mut scene = job(ONE, |schedule| schedule.overlap = Overlap::Replace);
    settle(&mut scene, 100);
    let step = RunStep::Start {
        number: 2,
        due: Some(at(100)),
    };
    let id = service_id();
    let command = Command {
        at: at(0),
        changes: vec![Change::StepRuns { id, step }],
    };
    let result = scene.state.apply(Version(99), &command);
    assert!(matches!(result, Err(Rejection::RunOutdated { .. })));
}

#[test]
fn only_the_newest_missed_time_runs_and_only_within_the_limit() {
    let mut scene = job(ONE, |schedule| schedule.late = Duration::from_secs(30));
    settle(&mut scene, 531);
    assert_eq!(
        (runs(&scene).last, runs(&scene).skipped),
        (0, Some(at(500)))
    );
    settle(&mut scene, 930);
    assert_eq!(
        (runs(&scene).last, runs(&scene).history[0].due),
        (1, Some(at(900)))
    );
}

#[test]
fn a_time_during_an_active_run_is_skipped_and_not_made_up() {
    let mut scene = job(ONE, |_| {});
    settle(&mut scene, 100);
    settle(&mut scene, 200);
    scene.status(100, TaskState::Complete);
    settle(&mut scene, 210);
    assert_eq!(outcomes(&scene), [Some(RunOutcome::Succeeded)]);
    assert_eq!(runs(&scene).skipped, Some(at(200)));
}

#[test]
fn a_replacing_run_waits_until_the_previous_one_has_stopped() {
    let mut scene = job(ONE, |schedule| schedule.overlap = Overlap::Replace);
    settle(&mut scene, 100);
    settle(&mut scene, 200);
    assert_eq!(outcomes(&scene), [Some(RunOutcome::Replaced), None]);
    assert_eq!(tasks(&scene), [(1, Desired::Shutdown)]);
    scene.status(100, TaskState::Shutdown);
    settle(&mut scene, 201);
    assert_eq!(
        tasks(&scene),
        [(1, Desired::Shutdown), (2, Desired::Complete)]
    );
}

#[test]
fn a_run_is_stopped_at_its_timeout() {
    let mut scene = job(ONE, |schedule| {
        schedule.timeout = Some(Duration::from_secs(30));
    });
    settle(&mut scene, 100);
    assert_eq!(scene.decide().wake_at, Some(at(130)));
    settle(&mut scene, 130);
    assert_eq!(outcomes(&scene), [Some(RunOutcome::TimedOut)]);
    assert_eq!(tasks(&scene), [(1, Desired::Shutdown)]);
}

#[test]
fn the_last_three_successes_and_failures_keep_their_tasks() {
    let mut scene = job(ONE, |_| {});
    for run in 1..=9 {
        settle(&mut scene, run * 100);
        let end = if run <= 4 {
            TaskState::Complete
        } else {
            TaskState::Failed
        };
        scene.status(run * 100, end);
    }
    settle(&mut scene, 950);
    let kept: Vec<u64> = tasks(&scene).into_iter().map(|(run, _)| run).collect();
    assert_eq!(kept, [2, 3, 4, 7, 8, 9]);
}

#[test]
fn a_global_run_waits_for_nodes_that_have_not_reconnected() {
    let mut scene = job(ServiceMode::GlobalJob, |_| {});
    let set_nodes = |scene: &mut Scene, state: NodeState| {
        for number in 1..=3 {
            let mut status = testing::node(number).status;
            status.state = state;
            let id = testing::node_id(number);
            scene.apply(vec![Change::SetNodeStatus { id, status }]);
        }
    };
    set_nodes(&mut scene, NodeState::Unknown);
    settle(&mut scene, 100);
    assert_eq!((outcomes(&scene), tasks(&scene)), (vec![None], vec![]));
    set_nodes(&mut scene, NodeState::Ready);
    settle(&mut scene, 110);
    assert_eq!(tasks(&scene), [(1, Desired::Complete); 3]);
    set_nodes(&mut scene, NodeState::Down);
    settle(&mut scene, 120);
    assert_eq!(outcomes(&scene), [Some(RunOutcome::Failed)]);
}
