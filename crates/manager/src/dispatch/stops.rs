//! Delays the order to stop a task until no other node sends it new connections, and no router has open requests to it.
//!
//! Each node balances connections itself, and applies changes at its own pace. A task that stopped earlier would refuse
//! connections that are still sent to it.
//!
//! The wait for other nodes ends after `MAX_DELAY`, and the wait for routers after the route's
//! `drain` time. The tasks of a removed service stop at once, unless they have routes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use shoal_types::{
    Desired, Generation, TaskId, TaskState, Timestamp, object::Task, wire::Assignments,
};

/// The longest time that a slow node can delay a stop. A node saves its assignments before it
/// applies them, which can take several seconds on a busy disk.
const MAX_DELAY: Duration = Duration::from_secs(10);

/// The progress that the nodes have reported.
#[derive(Debug, Default)]
pub struct Confirmed {
    /// The newest generation that all other nodes have applied.
    pub by_others: Generation,
    /// The newest generation that all routers have applied, including the one on the tasks' own node.
    pub by_routers: Generation,
    /// The former backends to which a router has open requests.
    pub busy: BTreeSet<TaskId>,
}

/// The tasks of one node whose stop order is being delayed.
#[derive(Debug, Default)]
pub struct Stops {
    /// The generation that first stopped each task, and when it was seen.
    waiting: BTreeMap<TaskId, (Generation, Timestamp)>,
    end: Option<Timestamp>,
}

impl Stops {
    /// Keeps tasks that `next` stops as they are in `sent`, until all other nodes have applied the generation that
    /// first stopped them, and all routers have finished their requests to them. `now` is monotonic.
    ///
    /// Without `sent`, the session is new and it is unknown whether the node has the order. The tasks are then sent as
    /// running, which does not cancel a stop in progress.
    pub fn hold_back(
        &mut self,
        sent: Option<&Assignments>,
        next: &mut Assignments,
        now: Timestamp,
        confirmed: impl FnOnce() -> Confirmed,
    ) {
        let generation = next.generation;
        let before = std::mem::take(&mut self.waiting);
        self.end = None;
        let mut leaving = next
            .tasks
            .iter_mut()
            .filter(|task| may_get_connections(task))
            .peekable();
        if leaving.peek().is_none() {
            return;
        }
        let confirmed = confirmed();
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
            let is_balanced = task.desired == Desired::Shutdown && confirmed.by_others < first.0;
            let is_routed = confirmed.by_routers < first.0 || confirmed.busy.contains(&task.id);
            let drains = task
                .extensions
                .routes
                .iter()
                .filter(|_| is_routed)
                .map(|route| route.drain);
            let delay = drains.chain(is_balanced.then_some(MAX_DELAY)).max();
            if let Some(end) = delay
                .map(|delay| first.1.after(delay))
                .filter(|end| now < *end)
            {
                self.end = Some(self.end.map_or(end, |earlier| earlier.min(end)));
                self.waiting.insert(task.id, first);
                *task = last;
            }
        }
    }

    /// Returns the time at which the next delay expires, if there is one.
    pub fn end(&self) -> Option<Timestamp> {
        self.end
    }
}

/// Returns whether other nodes may still connect to a task that should stop. A removed task stops at once, unless it has routes.
fn may_get_connections(task: &Task) -> bool {
    let is_routed = !task.extensions.routes.is_empty();
    (task.desired == Desired::Shutdown || task.desired == Desired::Remove && is_routed)
        && task.status.state == TaskState::Running
        && !task.attachments.is_empty()
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use shoal_types::{
        object::NetworkAttachment,
        spec::{Route, TaskRoute},
    };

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

    fn others(generation: u64) -> impl FnOnce() -> Confirmed {
        move || Confirmed {
            by_others: Generation(generation),
            ..Confirmed::default()
        }
    }

    #[test]
    fn a_routed_task_stops_when_no_router_uses_it_or_its_drain_time_is_over() {
        let routed = |generation, desired| {
            set(generation, |task| {
                task.desired = desired;
                task.extensions.routes =
                    TaskRoute::of(&[Route::parse("", "a.test:80,drain=9s").unwrap()]);
            })
        };
        let (sent, start) = (routed(1, Desired::Running), Timestamp::EPOCH);
        let end = start.after(Duration::from_secs(9));
        for desired in [Desired::Shutdown, Desired::Remove] {
            let is_held = |now, by_routers, is_busy: bool| {
                let (mut stops, mut next) = (Stops::default(), routed(3, desired));
                stops.hold_back(Some(&sent), &mut routed(2, desired), start, others(1));
                stops.hold_back(Some(&sent), &mut next, now, || Confirmed {
                    by_others: Generation(2),
                    by_routers: Generation(by_routers),
                    busy: is_busy.then(|| testing::task_id(1)).into_iter().collect(),
                });
                let is_held = next.tasks == sent.tasks;
                assert_eq!(stops.end(), is_held.then_some(end));
                is_held
            };
            let later = start.after(Duration::from_secs(4));
            assert!(is_held(later, 1, false));
            assert!(is_held(later, 2, true));
            assert!(!is_held(start, 2, false));
            assert!(!is_held(end, 1, true));
        }
    }

    fn stopped(generation: u64) -> Assignments {
        set(generation, |task| task.desired = Desired::Shutdown)
    }

    #[test]
    fn a_task_is_told_to_stop_when_all_others_know() {
        let (mut stops, now) = (Stops::default(), Timestamp::EPOCH);
        let sent = set(1, |_| {});
        let mut next = stopped(2);
        stops.hold_back(Some(&sent), &mut next, now, others(1));
        assert_eq!((next.generation, &next.tasks), (Generation(2), &sent.tasks));
        assert_eq!(stops.end(), Some(now.after(MAX_DELAY)));
        // A later state does not restart the wait.
        let mut next = stopped(3);
        stops.hold_back(Some(&sent), &mut next, now, others(2));
        assert_eq!(next, stopped(3));
        assert_eq!(stops.end(), None);
    }

    #[test]
    fn a_stop_waits_for_a_node_that_stalls_for_five_seconds() {
        let (mut stops, now) = (Stops::default(), Timestamp::EPOCH);
        let sent = set(1, |_| {});
        stops.hold_back(Some(&sent), &mut stopped(2), now, others(1));

        let mut next = stopped(2);
        let later = now.after(Duration::from_secs(5));
        stops.hold_back(Some(&sent), &mut next, later, others(1));

        assert_eq!(next.tasks, sent.tasks);
    }

    #[test]
    fn nobody_keeps_it_from_stopping_for_long() {
        let (mut stops, now) = (Stops::default(), Timestamp::EPOCH);
        let sent = set(1, |_| {});
        stops.hold_back(Some(&sent), &mut stopped(2), now, others(1));
        let mut next = stopped(2);
        stops.hold_back(Some(&sent), &mut next, now.after(MAX_DELAY), others(1));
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
                stops.hold_back(sent, &mut next, Timestamp::EPOCH, others(1));
                assert_eq!(next, set(2, edit));
                assert_eq!(stops.end(), None);
            }
        }
    }

    #[test]
    fn a_new_session_does_not_stop_what_others_may_still_connect_to() {
        let (mut stops, now) = (Stops::default(), Timestamp::EPOCH);
        let mut first = stopped(2);
        stops.hold_back(None, &mut first, now, others(0));
        assert_eq!(first, set(2, |task| task.desired = Desired::Running));
        let mut next = stopped(2);
        stops.hold_back(Some(&first), &mut next, now, others(2));
        assert_eq!(next, stopped(2));
        // It was told in this session.
        let (sent, mut next) = (stopped(2), stopped(3));
        stops.hold_back(Some(&sent), &mut next, now, others(0));
        assert_eq!(next, stopped(3));
    }
}
