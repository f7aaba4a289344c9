//! Delays the order to stop a task until no other node sends it new connections.
//!
//! Each node balances connections itself, and applies changes at its own pace. A task that stopped earlier would refuse
//! connections that are still sent to it.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use shoal_types::{Desired, Generation, TaskId, TaskState, object::Task, wire::Assignments};
use tokio::time::Instant;

/// The longest time that a slow node can delay a stop. Docker always waits this long.
const MAX_DELAY: Duration = Duration::from_secs(2);

/// The tasks of one node whose stop order is being delayed.
#[derive(Debug, Default)]
pub(super) struct Stops {
    /// The generation that first stopped each task, and when it was seen.
    waiting: BTreeMap<TaskId, (Generation, Instant)>,
}

impl Stops {
    /// Keeps tasks that `next` stops as they are in `sent`, until all other nodes have applied the generation that
    /// first stopped them. `known` returns the newest generation that all of them have applied.
    ///
    /// Without `sent`, the session is new and it is unknown whether the node has the order. The tasks are then sent as
    /// running, which does not cancel a stop in progress.
    pub(super) fn hold_back(
        &mut self,
        sent: Option<&Assignments>,
        next: &mut Assignments,
        now: Instant,
        known: impl FnOnce() -> Generation,
    ) {
        let generation = next.generation;
        let before = std::mem::take(&mut self.waiting);
        let mut leaving = next
            .tasks
            .iter_mut()
            .filter(|task| may_get_connections(task))
            .peekable();
        if leaving.peek().is_none() {
            return;
        }
        let known = known();
        let running = sent.into_iter().flat_map(|sent| &sent.tasks);
        let running = running.filter(|task| task.desired.wants_run());
        let running: BTreeMap<TaskId, &Arc<Task>> = running.map(|task| (task.id, task)).collect();
        for task in leaving {
            let last = match running.get(&task.id) {
                Some(last) => Arc::clone(last),
                None if sent.is_none() => Arc::new(Task {
                    desired: Desired::Running,
                    ..Task::clone(task)
                }),
                None => continue,
            };
            let first = *before.get(&task.id).unwrap_or(&(generation, now));
            if now < first.1 + MAX_DELAY && known < first.0 {
                self.waiting.insert(task.id, first);
                *task = last;
            }
        }
    }

    /// Returns the time at which the next delay expires, if there is one.
    pub(super) fn end(&self) -> Option<Instant> {
        let since = self.waiting.values().map(|(_, since)| *since);
        since.min().map(|since| since + MAX_DELAY)
    }
}

/// Returns whether other nodes may still connect to a task that should stop. Tasks of a removed service stop at once.
fn may_get_connections(task: &Task) -> bool {
    task.desired == Desired::Shutdown
        && task.status.state == TaskState::Running
        && !task.attachments.is_empty()
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use shoal_types::object::NetworkAttachment;

    use super::*;
    use crate::testing;

    fn set(generation: u64, edit: impl Fn(&mut Task)) -> Assignments {
        let mut task = testing::task(1, 1);
        task.status.state = TaskState::Running;
        task.attachments.push(NetworkAttachment {
            network: testing::network_id(1),
            addr: Ipv4Addr::new(10, 0, 0, 5),
            aliases: Vec::new(),
        });
        edit(&mut task);
        Assignments {
            generation: Generation(generation),
            tasks: vec![Arc::new(task)],
            ..Assignments::default()
        }
    }

    fn stopped(generation: u64) -> Assignments {
        set(generation, |task| task.desired = Desired::Shutdown)
    }

    #[test]
    fn a_task_is_told_to_stop_when_all_others_know() {
        let (mut stops, now) = (Stops::default(), Instant::now());
        let sent = set(1, |_| {});
        let mut next = stopped(2);
        stops.hold_back(Some(&sent), &mut next, now, || Generation(1));
        assert_eq!((next.generation, &next.tasks), (Generation(2), &sent.tasks));
        assert_eq!(stops.end(), Some(now + MAX_DELAY));
        // A later state does not begin the wait anew.
        let mut next = stopped(3);
        stops.hold_back(Some(&sent), &mut next, now, || Generation(2));
        assert_eq!(next, stopped(3));
        assert_eq!(stops.end(), None);
    }

    #[test]
    fn nobody_keeps_it_from_stopping_for_long() {
        let (mut stops, now) = (Stops::default(), Instant::now());
        let sent = set(1, |_| {});
        stops.hold_back(Some(&sent), &mut stopped(2), now, || Generation(1));
        let mut next = stopped(2);
        stops.hold_back(Some(&sent), &mut next, now + MAX_DELAY, || Generation(1));
        assert_eq!(next, stopped(2));
        assert_eq!(stops.end(), None);
    }

    #[test]
    fn what_nobody_connects_to_stops_at_once() {
        let at_once: [fn(&mut Task); 4] = [
            |task| task.desired = Desired::Remove,
            |task| (task.desired, task.status.state) = (Desired::Shutdown, TaskState::Failed),
            |task| (task.desired, task.attachments) = (Desired::Shutdown, Vec::new()),
            |_| {},
        ];
        for edit in at_once {
            let (mut stops, mut next) = (Stops::default(), set(2, edit));
            let sent = set(1, |_| {});
            for sent in [Some(&sent), None] {
                stops.hold_back(sent, &mut next, Instant::now(), || Generation(1));
                assert_eq!(next, set(2, edit));
                assert_eq!(stops.end(), None);
            }
        }
    }

    #[test]
    fn a_new_session_does_not_stop_what_others_may_still_connect_to() {
        let (mut stops, now) = (Stops::default(), Instant::now());
        let mut first = stopped(2);
        stops.hold_back(None, &mut first, now, || Generation(0));
        assert_eq!(first, set(2, |task| task.desired = Desired::Running));
        let mut next = stopped(2);
        stops.hold_back(Some(&first), &mut next, now, || Generation(2));
        assert_eq!(next, stopped(2));
        // It was told in this session.
        let (sent, mut next) = (stopped(2), stopped(3));
        stops.hold_back(Some(&sent), &mut next, now, || Generation(0));
        assert_eq!(next, stopped(3));
    }
}
