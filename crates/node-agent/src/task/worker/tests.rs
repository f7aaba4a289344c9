use shoal_engine::{driver, events::EventKind, for_tests::fake_engine};

use super::*;
use crate::task::tests;

/// Returns the first status in `state` that the worker reports.
async fn until(outbox: &Outbox, state: TaskState) -> TaskStatus {
    loop {
        let reported = outbox.take_unsent();
        if let Some((_, status)) = reported.into_iter().find(|(_, s)| s.state == state) {
            return status;
        }
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_task_runs_until_it_is_shut_down_and_leaves_nothing_once_unassigned() {
    let dir = tempfile::tempdir().expect("a directory");
    let engine = fake_engine(dir.path()).await;
    let mut task = tests::task();
    task.status.state = TaskState::Assigned;
    let id = task.id.container();
    let outbox = Arc::new(Outbox::default());
    let context = WorkerContext {
        leases: Arc::default(),
        measurements: Arc::default(),
        engine: engine.clone(),
        images: crate::images::ClusterImages::new(engine.images().clone()),
        outbox: outbox.clone(),
        description: watch::channel(tests::node()).1,
        saved: Saved::new(dir.path(), dir.path()),
        assignments: watch::channel(None).1,
        taken: watch::channel(BTreeMap::new()).1,
        loaded: None,
        trouble: Arc::default(),
        turns: Default::default(),
    };
    let local = LocalStatus {
        task: Arc::new(task.clone()),
        status: task.status.clone(),
        image: None,
        health: None,
        was_healthy: false,
        is_removed: false,
        updated: serde_json::Map::new(),
        running_since: None,
        is_surplus: false,
    };
    let (assignment, updates) = watch::channel(Assignment::Task(local.task.clone()));
    let (local, changed) = (Arc::new(Mutex::new(local)), watch::Sender::new(0));
    let mut worker = Worker::new(Arc::new(context), updates, local, changed, Arc::default());
    let running = tokio::spawn(async move { driver::drive(&mut worker).await });

    let status = until(&outbox, TaskState::Running).await;
    let container = status.container.map(|container| container.id);
    assert_eq!((status.err.as_str(), container), ("", Some(id)));
    task.desired = Desired::Shutdown;
    assignment.send_replace(Assignment::Task(Arc::new(task)));
    until(&outbox, TaskState::Shutdown).await;
    assignment.send_replace(Assignment::Nothing);
    running.await.expect("the worker ends");

    assert_eq!(engine.runtime().list().await.expect("a list"), []);
    let mut events = engine.events().listen().expect("the first listener");
    let events = std::iter::from_fn(|| events.try_recv().ok());
    let kinds: Vec<_> = events.map(|event| event.kind).collect();
    assert!(
        matches!(
            kinds[..],
            [
                EventKind::Started,
                EventKind::Signalled { signal: 15 },
                EventKind::Died { code: 0, .. },
                EventKind::Stopped
            ]
        ),
        "{kinds:?}"
    );
}
