//! How an agent resumes from the set that an earlier agent saved.
//!
//! After a daemon restart the saved set applies at once. After a reboot it may be stale, and its tasks may already run
//! elsewhere, so it is held back until a manager sends a set or [`ALONE_AFTER`] expires.
//!
//! Single writers and scheduled runs never start without a manager.

use std::{sync::Arc, time::Duration};

use shoal_types::{
    TaskId, TaskState, TaskStatus, object::Task, spec::RestartCondition, wire::Assignments,
};
use tokio::{sync::watch, time};

/// How long a rebooted node waits for a manager. A switch port may block for 30 s during spanning tree setup, and the
/// managers may be booting too.
pub(crate) const ALONE_AFTER: Duration = Duration::from_mins(1);

/// Waits for a set other than `saved`, and returns whether one arrived. The timeout is extended while `is_suspended`.
pub(crate) async fn is_answered(
    assignments: &mut watch::Receiver<Option<Arc<Assignments>>>,
    saved: &Arc<Assignments>,
    is_suspended: impl Fn() -> bool,
) -> bool {
    let is_saved = |set: &Arc<Assignments>| Arc::ptr_eq(set, saved);
    loop {
        let other = assignments.wait_for(|set| !set.as_ref().is_some_and(is_saved));
        if time::timeout(ALONE_AFTER, other).await.is_ok() {
            return true;
        }
        if !is_suspended() {
            return false;
        }
    }
}

/// Returns the set that a rebooted node runs while no manager answers. Running tasks start again, except those whose restart
/// condition is `none`.
pub(crate) fn alone(saved: &Assignments) -> Assignments {
    let mut set = saved.clone();
    for task in &mut set.tasks {
        let began = task.status.state > TaskState::Assigned && !task.status.state.is_terminal();
        let again = task.spec.restart.condition != RestartCondition::None;
        if began && again && task.desired.wants_run() {
            Arc::make_mut(task).status = TaskStatus {
                state: TaskState::Assigned,
                at: task.status.at,
                message: "restarted after a reboot because no manager is reachable".into(),
                ..TaskStatus::default()
            };
        }
    }
    set
}

/// Returns whether only a manager may start the task, because saved assignments cannot show that it has ended or was replaced.
pub fn needs_manager(task: &Task) -> bool {
    task.is_single_writer() || task.extensions.run != 0
}

/// Returns the set with the local status of each task, where that is newer than the manager's.
pub fn with_own_statuses(
    set: &Assignments,
    own: impl Fn(&TaskId) -> Option<TaskStatus>,
) -> Assignments {
    let mut set = set.clone();
    for task in &mut set.tasks {
        if let Some(status) = own(&task.id).filter(|own| own.state > task.status.state) {
            Arc::make_mut(task).status = status;
        }
    }
    set
}

#[cfg(test)]
mod tests {
    use shoal_types::{Desired, Generation};

    use super::*;
    use crate::task::tests;

    fn saved(state: TaskState, desired: Desired, condition: RestartCondition) -> Assignments {
        let mut task = Task {
            desired,
            ..tests::task()
        };
        task.status.state = state;
        task.spec.restart.condition = condition;
        Assignments {
            generation: Generation(7),
            tasks: vec![Arc::new(task)],
            ..Assignments::default()
        }
    }

    #[test]
    fn single_writers_and_scheduled_runs_need_a_manager() {
        let (mut writer, mut scheduled) = (tests::task(), tests::task());
        let labels = &mut writer.service_labels;
        labels.insert("shoal.writers".to_owned(), "one".to_owned());
        scheduled.extensions.run = 1;
        let needs = [&tests::task(), &writer, &scheduled].map(needs_manager);
        assert_eq!(needs, [false, true, true]);
    }

    #[tokio::test(start_paused = true)]
    async fn what_was_saved_waits_for_a_manager_or_a_minute() {
        let old = Arc::new(Assignments::default());
        let (sender, mut assignments) = watch::channel(Some(old.clone()));
        let begun = time::Instant::now();
        assert!(!is_answered(&mut assignments, &old, || false).await);
        assert_eq!(begun.elapsed(), ALONE_AFTER);

        let aside = || begun.elapsed() < ALONE_AFTER * 4;
        assert!(!is_answered(&mut assignments, &old, aside).await);
        assert_eq!(begun.elapsed(), ALONE_AFTER * 4);

        let answer = async {
            time::sleep(Duration::from_secs(1)).await;
            sender.send_replace(Some(Arc::default()));
        };
        let (answered, ()) = tokio::join!(is_answered(&mut assignments, &old, || false), answer);
        assert!(answered);
        assert_eq!(begun.elapsed(), ALONE_AFTER * 4 + Duration::from_secs(1));
    }

    #[test]
    fn a_node_alone_starts_again_what_it_ran_and_what_may_be_restarted() {
        use {
            Desired::{Running, Shutdown},
            RestartCondition::{Any, None},
        };
        let begins = |state, desired, condition| {
            let set = alone(&saved(state, desired, condition));
            set.tasks[0].status.state
        };
        for state in [
            TaskState::Preparing,
            TaskState::Starting,
            TaskState::Running,
        ] {
            assert_eq!(begins(state, Running, Any), TaskState::Assigned);
            assert_eq!(begins(state, Running, None), state);
            assert_eq!(begins(state, Shutdown, Any), state);
        }
        assert_eq!(begins(TaskState::Failed, Running, Any), TaskState::Failed);
    }

    #[test]
    fn what_this_node_knows_is_saved_unless_a_manager_knows_more() {
        let set = saved(TaskState::Starting, Desired::Running, RestartCondition::Any);
        let own = |state| {
            let status = TaskStatus {
                state,
                ..TaskStatus::default()
            };
            with_own_statuses(&set, |_| Some(status.clone())).tasks[0]
                .status
                .state
        };
        assert_eq!(own(TaskState::Failed), TaskState::Failed);
        assert_eq!(own(TaskState::Ready), TaskState::Starting);
    }
}
