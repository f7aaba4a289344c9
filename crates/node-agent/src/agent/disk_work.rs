//! Runs the effects of a pass that use the disk, so that a stalled disk does not stop the pass.
//!
//! One such effect runs at a time. If it is slow, passes continue to update networks and routes
//! and to stop tasks. They postpone the starts of tasks that have not been saved yet.

use std::{future::pending, sync::Arc, time::Duration};

use shoal_types::{object::Task, wire::Assignments};
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use crate::pass::Effect;

/// How long a pass waits for an effect. A working disk needs less, which saves a second pass.
const EFFECT_WAIT: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct DiskWork {
    running: Option<(Effect, AbortOnDropHandle<bool>)>,
    /// The last set whose save has ended. A failed save does not keep tasks from starting.
    saved: Arc<Assignments>,
    /// The running effect has made a task wait.
    has_waiting_task: bool,
    has_waiting_work: bool,
}

impl DiskWork {
    /// Returns whether `effect` must be left to a pass after [`Self::finished`].
    pub(super) fn postpones(&mut self, effect: &Effect) -> bool {
        let waits = match effect {
            _ if self.running.is_none() => return false,
            Effect::Save(_) | Effect::ScanMounts | Effect::Sweep(_) => {
                self.has_waiting_work = true;
                return true;
            }
            // The report needs the workers of all tasks.
            Effect::Report(_) => self.has_waiting_task,
            Effect::Start(task, _) => !self.is_saved(task),
            Effect::Update(task) => task.desired.wants_run() && !self.is_saved(task),
            _ => false,
        };
        self.has_waiting_task |= waits;
        waits
    }

    fn is_saved(&self, task: &Task) -> bool {
        self.saved
            .tasks
            .iter()
            .any(|saved| saved.id == task.id && saved.desired == task.desired)
    }

    /// Starts the `work` of `effect`, and returns whether it has succeeded within [`EFFECT_WAIT`].
    pub(super) async fn run(
        &mut self,
        effect: &Effect,
        work: impl Future<Output = bool> + Send + 'static,
    ) -> bool {
        self.running = Some((effect.clone(), AbortOnDropHandle::new(tokio::spawn(work))));
        matches!(timeout(EFFECT_WAIT, self.join()).await, Ok((_, true)))
    }

    /// Returns the result of a slow effect when another pass is due. This is cancel-safe.
    pub(super) async fn finished(&mut self) -> (Effect, bool) {
        let is_awaited = self.has_waiting_task || self.has_waiting_work;
        match self.join().await {
            // A pass would only repeat the effect, without a pause.
            (_, false) if !is_awaited => pending().await,
            result => result,
        }
    }

    async fn join(&mut self) -> (Effect, bool) {
        let Some((effect, work)) = &mut self.running else {
            return pending().await;
        };
        let succeeded = work.await.unwrap_or(false);

        let effect = effect.clone();
        if let Effect::Save(set) = &effect {
            self.saved = set.clone();
        }
        (self.running, self.has_waiting_task, self.has_waiting_work) = (None, false, false);
        (effect, succeeded)
    }
}

#[cfg(test)]
mod tests {
    use shoal_types::{Desired, Generation};
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stalled_save_delays_starts_but_neither_routes_nor_stops() {
        let task = |desired| {
            Arc::new(Task {
                desired,
                ..crate::task::tests::task()
            })
        };
        let tasks = vec![task(Desired::Running)];
        let save = Effect::Save(Arc::new(Assignments {
            tasks,
            ..Assignments::default()
        }));
        let start = Effect::Start(task(Desired::Running), Box::default());
        let (resume, stalled) = oneshot::channel();
        let mut disk = DiskWork::default();

        assert!(!disk.run(&save, async { stalled.await.unwrap() }).await);
        for effect in [
            &save,
            &start,
            &Effect::Update(task(Desired::Running)),
            &Effect::Report(Vec::new()),
        ] {
            assert!(disk.postpones(effect), "{effect:?}");
        }
        assert!(!disk.postpones(&Effect::Update(task(Desired::Shutdown))));
        assert!(!disk.postpones(&Effect::Acknowledge(Generation(1))));

        resume.send(true).unwrap();
        assert_eq!(disk.finished().await, (save.clone(), true));
        disk.run(&save, pending()).await;
        assert!(
            !disk.postpones(&start),
            "later saves do not delay a saved task"
        );
    }
}
