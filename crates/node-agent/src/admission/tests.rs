use std::{collections::BTreeSet, sync::Arc, time::Duration};

use proptest::{prelude::*, test_runner::RngSeed};
use shoal_engine::runtime::Allowance;
use shoal_types::{
    Desired, ServiceId, Slot, TaskId, TaskState, TaskStatus, Timestamp,
    object::{Task, TaskSlot},
    wire::Assignments,
};

use super::{size::GROWTH, *};
use crate::outbox::Outbox;

const MIB: u64 = 1 << 20;

const fn footprint(mebibytes: u64, processes: u64) -> Footprint {
    Footprint {
        memory: mebibytes * MIB,
        processes,
    }
}

fn demands() -> impl Strategy<Value = Demand> {
    let tasks = (0..8_u64, 0..8_u64, 0..8_u64, 0..=WINDOW);
    let waiting = (0..3_u64, 0..7_u64, prop_oneof![0..6_u64, 0..100_000_u64]);
    let sizes = (1..100_u64, 1..40_u64, 1..4_u64);
    (tasks, waiting, sizes).prop_map(|(tasks, waiting, (memory, processes, factor))| Demand {
        active: tasks.0 + tasks.1 + tasks.2,
        preparing: tasks.3,
        growing: tasks.1,
        grown: Footprint::default(),
        parked: tasks.2,
        replacements: waiting.0,
        restarts: waiting.1,
        additions: waiting.2,
        size: footprint(memory, processes),
        expected: footprint(memory * factor, processes * factor),
    })
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(7), ..ProptestConfig::default() })]

    #[test]
    fn admission_is_bounded_fair_and_leaves_no_task_waiting_without_a_reason(
        before in prop::collection::vec(demands(), 1..6),
        tasks in 1..400_u64,
        spare in (0..8000_u64, 0..3000_u64).prop_map(|(memory, pids)| footprint(memory, pids)),
    ) {
        let capacity = Capacity { memory: 0, tasks };
        let decision = decide(capacity, spare, before.clone());

        let mut now = before;
        let mut last_size = 0;
        let all = |now: &[Demand]| now.iter().map(|own| own.active).sum::<u64>();
        for index in decision.admitted {
            let (own, all) = (now[index].clone(), all(&now));
            prop_assert!(own.waiting() > 0 && own.preparing < WINDOW);
            prop_assert!(own.active >= last_size, "a larger service went first");
            last_size = own.active;

            now[index].admit_next();
            if !own.is_successor() {
                prop_assert!(all + own.active < tasks);
                let need = |part: fn(Footprint) -> u64| -> u64 {
                    let need = |s: &Demand| s.growing * part(s.expected) + s.parked * part(s.size);
                    now.iter().map(need).sum()
                };
                let fits = need(|of| of.memory) <= spare.memory
                    && need(|of| of.processes) <= spare.processes;
                prop_assert!(fits || own.active < FEW);
            }
        }

        for (own, wait) in now.iter().zip(decision.waits) {
            prop_assert_eq!(wait.is_some(), own.waiting() > 0);
            let is_justified = match wait {
                None => true,
                Some(Wait::Turn) => own.preparing == WINDOW,
                Some(Wait::Capacity) => capacity.room(own.active, all(&now)) == 0,
                Some(_) => own.active >= FEW && !own.is_successor(),
            };
            prop_assert!(is_justified, "{wait:?} for {own:?}");
        }
    }
}

fn replica(service: u8, slot: u64, generation: u8) -> Task {
    let mut id = [generation; 17];
    id[8] = service;
    id[9..].copy_from_slice(&slot.to_be_bytes());
    let mut task = Task {
        id: TaskId::from_random(id),
        service: ServiceId::from_random([service; 17]),
        slot: TaskSlot::Slot(Slot(slot)),
        ..crate::task::tests::task()
    };
    task.status.state = TaskState::Assigned;
    task
}

fn replicas(service: u8, count: u64) -> impl Iterator<Item = Task> {
    (1..=count).map(move |slot| replica(service, slot, 0))
}

/// A node with 2 GiB, whose running tasks all have the same size.
struct Node {
    queue: Queue,
    outbox: Arc<Outbox>,
    set: Arc<Assignments>,
    workers: Vec<Occupant>,
    size: Footprint,
}

impl Node {
    const LIMIT: Footprint = footprint(2048, 4000);

    fn new(size: Footprint, leftovers: Leftovers) -> Self {
        let outbox = Arc::new(Outbox::default());
        let capacity = Capacity::of_machine(Self::LIMIT.memory, Self::LIMIT.processes);
        Self {
            queue: Queue::new(capacity, leftovers, outbox.clone()),
            outbox,
            set: Arc::default(),
            workers: Vec::new(),
            size,
        }
    }

    fn assign(&mut self, tasks: impl Iterator<Item = Task>) {
        Arc::make_mut(&mut self.set)
            .tasks
            .extend(tasks.map(Arc::new));
    }

    fn measure(&self) -> Measurement {
        let running = self.workers.iter();
        let running = running.filter(|own| own.status.state == TaskState::Running);
        let count = running.clone().count() as u64;
        let free = Footprint {
            memory: Self::LIMIT.memory.saturating_sub(count * self.size.memory),
            processes: (Self::LIMIT.processes).saturating_sub(count * self.size.processes),
        };
        Measurement {
            node: Allowance {
                limit: Self::LIMIT,
                free,
            },
            tasks: running.map(|own| (own.task.id, self.size)).collect(),
        }
    }

    /// Returns the tasks that got a worker.
    fn pass(&mut self) -> Vec<Arc<Task>> {
        let known: BTreeSet<TaskId> = self.workers.iter().map(|own| own.task.id).collect();
        self.queue.follow(&self.set, |id| known.contains(id));
        let measured = self.measure();
        self.queue.admit(&self.workers, &measured);
        self.queue.report(Timestamp(1));

        let mut new = self.queue.admitted().to_vec();
        new.retain(|task| !known.contains(&task.id));
        self.workers.extend(new.iter().map(|task| Occupant {
            task: task.clone(),
            status: task.status.clone(),
            age: Duration::ZERO,
            running_for: None,
        }));
        new
    }

    /// Runs passes, and lets the tasks grow up, until no further task gets a worker.
    fn settle(&mut self) {
        while !self.pass().is_empty() {
            self.run_for(GROWTH);
        }
    }

    fn run_for(&mut self, time: Duration) {
        for own in &mut self.workers {
            (own.status.state, own.running_for) = (TaskState::Running, Some(time));
        }
    }

    fn errors(&self) -> Vec<String> {
        let statuses = self.outbox.take_unsent().into_iter();
        statuses.map(|(_, status)| status.err).collect()
    }
}

#[tokio::test(start_paused = true)]
async fn a_small_service_starts_before_a_huge_one_which_stops_at_half_of_the_capacity() {
    let mut node = Node::new(footprint(1, 1), Leftovers::default());
    node.assign(replicas(1, 5000).chain(replicas(2, 1)));
    assert_eq!(node.pass()[0].id, replica(2, 1, 0).id);

    node.workers.clear();
    node.assign(std::iter::empty());
    node.settle();
    assert_eq!(node.workers.len(), 1 + 256);
    let errors = node.errors();
    assert!((1..=1000).contains(&errors.len()));
    assert!(errors.iter().all(|err| err.contains(TaskStatus::NO_ROOM)));

    node.assign(replicas(3, 2));
    assert_eq!(node.pass().len(), 2);
    assert_eq!(node.errors(), [""; 0], "a reason is reported once");
}

#[tokio::test(start_paused = true)]
async fn replicas_stop_before_the_reserve_of_memory_or_process_ids() {
    for (size, count, reason) in [
        (footprint(50, 1), 35, "free memory"),
        (footprint(5, 100), 35, "free process IDs"),
    ] {
        let mut node = Node::new(size, Leftovers::default());
        node.assign(replicas(1, 300));
        node.settle();

        assert_eq!(node.workers.len(), count);
        assert!(node.errors()[0].contains(reason));
        assert!(node.queue.retry_after().is_some());
    }
}

#[tokio::test(start_paused = true)]
async fn programs_that_have_just_started_count_as_larger_than_they_are() {
    let mut node = Node::new(footprint(1, 1), Leftovers::default());
    node.assign(replicas(1, 20));
    assert_eq!(node.pass().len(), 14);

    node.run_for(Duration::ZERO);
    assert_eq!(node.pass(), []);
    assert_eq!(node.errors(), [""; 0], "a guess is no lack of room");
    assert!(node.queue.retry_after().is_some());

    node.run_for(Duration::from_secs(1));
    assert_eq!(node.pass().len(), 6);
}

#[tokio::test(start_paused = true)]
async fn an_unlikely_count_waits_until_its_first_tasks_have_had_time_to_grow() {
    let mut node = Node::new(footprint(1, 1), Leftovers::default());
    node.assign(replicas(1, 100));
    assert_eq!(node.pass().len(), 5);

    node.run_for(GROWTH * 9 / 10);
    assert_eq!(node.pass(), []);

    node.run_for(GROWTH);
    assert_eq!(node.pass().len() as u64, WINDOW);
}

#[tokio::test(start_paused = true)]
async fn on_a_full_node_tasks_are_updated_and_restarted_unless_memory_ran_out() {
    let mut node = Node::new(footprint(50, 1), Leftovers::default());
    node.assign(replicas(1, 20));
    node.settle();
    node.size = footprint(110, 1);

    node.assign([replica(1, 20, 1)].into_iter().chain(replicas(2, FEW)));
    assert_eq!(node.pass().len() as u64, 1 + FEW);

    for (slot, message, starts) in [(9, "started", 1), (10, TaskStatus::NODE_OUT_OF_MEMORY, 0)] {
        let status = &mut node.workers[slot - 1].status;
        (status.state, status.message) = (TaskState::Failed, message.into());
        node.assign([replica(1, slot as u64, 1)].into_iter());
        assert_eq!(node.pass().len(), starts);
    }
}

#[tokio::test(start_paused = true)]
async fn an_update_does_not_start_the_replicas_that_wait_for_room() {
    let mut node = Node::new(footprint(120, 1), Leftovers::default());
    node.assign(replicas(1, 20));
    node.settle();
    assert!(node.workers.len() < 20);

    let tasks = &mut Arc::make_mut(&mut node.set).tasks;
    Arc::make_mut(&mut tasks[19]).desired = Desired::Shutdown;
    assert_eq!(node.pass().len(), 1, "a worker ends the stopped task");
    node.assign([replica(1, 20, 1)].into_iter());

    assert_eq!(node.pass(), []);
}

#[tokio::test(start_paused = true)]
async fn tasks_that_wait_for_something_else_delay_no_other_service() {
    let mut node = Node::new(footprint(1, 1), Leftovers::default());
    node.assign(replicas(1, 1000));
    node.pass();
    for own in &mut node.workers {
        (own.status.state, own.age) = (TaskState::Preparing, GROWTH);
    }

    node.assign(replicas(2, 10));
    assert_eq!(node.pass().len(), 10);
}

#[tokio::test(start_paused = true)]
async fn every_existing_container_gets_a_worker_whatever_the_limits() {
    let containers = replicas(1, 600).map(|task| task.id.container().to_string());
    let leftovers = Leftovers {
        containers: containers.collect(),
        ..Leftovers::default()
    };
    let mut node = Node::new(footprint(1, 1), leftovers);
    node.assign(replicas(1, 600));

    assert_eq!(node.pass().len(), 600);
}

#[tokio::test(start_paused = true)]
async fn waiting_tasks_end_at_once_and_without_a_worker() {
    let mut node = Node::new(footprint(1, 1), Leftovers::default());
    node.assign(replicas(1, 2000));
    let started = node.pass().len();

    for task in &mut Arc::make_mut(&mut node.set).tasks {
        Arc::make_mut(task).desired = Desired::Remove;
    }
    assert_eq!(node.pass(), []);
    let ended = node.outbox.take_unsent();
    assert_eq!(ended.len(), 2000 - started);
    assert!(
        ended
            .iter()
            .all(|(_, end)| end.state == TaskState::Shutdown)
    );

    node.assign(std::iter::empty());
    node.pass();
    assert_eq!(node.outbox.take_unsent(), []);

    node.queue.report_again();
    node.pass();
    assert_eq!(node.outbox.take_unsent().len(), ended.len());
}
