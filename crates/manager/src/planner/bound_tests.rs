//! Tests that no number of replicas makes a pass large, or harms another service.

use rand::{SeedableRng, rngs::StdRng};
use shoal_types::{
    Slot, TaskCause,
    capacity::Capacity,
    spec::{PortConfig, Protocol, PublishMode, ServiceMode, ServiceSpec},
};

use super::*;
use crate::{
    problems::Tracker,
    testing::{self, node_id, service_id},
};

const SITE: u32 = 1;
const HUGE: u32 = 2;

/// One node, whose tasks start and stop at once.
struct World {
    state: State,
    planner: Planner,
    rng: StdRng,
    /// The most changes of one pass.
    largest_pass: usize,
}

impl World {
    fn new(tasks: u64) -> Self {
        let mut world = Self {
            state: State::default(),
            planner: Planner::default(),
            rng: StdRng::seed_from_u64(1),
            largest_pass: 0,
        };
        let mut node = testing::node(1);
        node.description.extensions.capacity = Capacity { memory: 0, tasks };
        world.commit(testing::cluster_changes());
        world.commit(vec![Change::CreateNode(Box::new(node))]);
        world
    }

    fn commit(&mut self, changes: Vec<Change>) {
        let version = Version(self.state.version().0 + 1);
        let at = self.state.clock();
        let (_, changed) = self.state.apply(version, &Command { at, changes }).unwrap();
        for change in &changed {
            self.planner.observe(change);
        }
    }

    fn create(&mut self, number: u32, replicas: u64, edit: impl FnOnce(&mut ServiceSpec)) {
        let mode = ServiceMode::Replicated { replicas };
        let mut spec = Box::new(testing::service_spec(&format!("s{number}"), mode));
        spec.task.restart.delay = Duration::ZERO;
        edit(&mut spec);
        let id = service_id(number);
        self.commit(vec![Change::CreateService { id, spec }]);
    }

    /// Stores tasks of the huge service as an earlier release did, without any limit.
    fn overload(&mut self, count: u32, node: Option<NodeId>) {
        self.create(HUGE, count.into(), on_host);
        let service = self.state.service(&service_id(HUGE)).unwrap().clone();
        let create = |number: u32| {
            let mut task = testing::task(HUGE, number);
            (task.spec, task.spec_version) = (service.spec.task.clone(), service.spec_version);
            (task.slot, task.node) = (TaskSlot::Slot(Slot(number.into())), node);
            task.status.state = node.map_or(TaskState::Pending, |_| TaskState::Running);
            Change::CreateTask(Box::new(task))
        };
        self.commit((1..=count).map(create).collect());
    }

    fn scale(&mut self, number: u32, replicas: u64) {
        let service = self.state.service(&service_id(number)).unwrap();
        let (id, version, mut spec) = (service.id, service.meta.version, service.spec.clone());
        spec.mode = ServiceMode::Replicated { replicas };
        let spec = Box::new(spec);
        self.commit(vec![Change::UpdateServiceSpec { id, version, spec }]);
    }

    /// Runs one pass, and lets the node follow it. Returns whether anything is left to do.
    fn pass(&mut self) -> bool {
        let now = self.state.clock().after(Duration::from_millis(1));
        let plan = self
            .planner
            .decide(&self.state, Vec::new(), now, &mut self.rng);
        let count = plan.commands.iter().map(|own| own.changes.len()).sum();
        self.largest_pass = self.largest_pass.max(count);
        for command in plan.commands {
            let version = Version(self.state.version().0 + 1);
            let (_, changed) = self.state.apply(version, &command).unwrap();
            for change in &changed {
                self.planner.observe(change);
            }
        }

        let reports = self.state.tasks_on(node_id(1)).filter_map(|task| {
            let state = task.desired.as_state().min(TaskState::Shutdown);
            (task.status.state < state && !task.status.state.is_terminal())
                .then(|| report(task, state))
        });
        self.commit(reports.collect());
        count > 0 || plan.wake_at.is_some_and(|at| at <= now)
    }

    fn settle(&mut self) {
        assert!((0..100).any(|_| !self.pass()), "the planner never rests");
    }

    fn running(&self, number: u32) -> Vec<&Arc<Task>> {
        let tasks = self.state.tasks_of(service_id(number));
        tasks
            .filter(|task| task.status.state == TaskState::Running)
            .collect()
    }

    /// Ends all tasks of the site, and checks that they are replaced.
    fn assert_site_restarts(&mut self) {
        let running = self.running(SITE);
        let count = running.len();
        assert!(count > 0);
        let crashes = running
            .into_iter()
            .map(|task| report(task, TaskState::Failed));
        self.commit(crashes.collect());

        self.settle();
        assert_eq!(self.running(SITE).len(), count);
    }
}

fn report(task: &Task, state: TaskState) -> Change {
    let status = TaskStatus {
        state,
        ..TaskStatus::default()
    };
    let (id, reporter) = (task.id, task.node);
    Change::SetTaskStatus {
        id,
        reporter,
        status,
    }
}

fn on_host(spec: &mut ServiceSpec) {
    spec.task.host_network = true;
}

fn publishing(published: u16) -> impl FnOnce(&mut ServiceSpec) {
    move |spec| {
        spec.endpoint.ports.push(PortConfig {
            name: String::new(),
            protocol: Protocol::Tcp,
            target: 80,
            published,
            mode: PublishMode::Ingress,
        });
    }
}

#[test]
fn a_mistyped_count_takes_half_of_a_node_and_stores_few_tasks() {
    let mut world = World::new(100);
    world.create(SITE, 4, on_host);
    world.settle();
    world.create(HUGE, 1_000_000, on_host);
    world.settle();

    assert_eq!(world.running(HUGE).len(), 48);
    assert_eq!(world.state.task_count(), 4 + 48 + MAX_WAITING);
    for task in world.state.tasks().filter(|task| is_waiting(task)) {
        assert_eq!(task.status.cause(), Some(TaskCause::NoRoom));
    }
    world.assert_site_restarts();
}

#[test]
fn tasks_without_room_are_a_problem_at_once_and_its_command_repairs_it() {
    let mut world = World::new(100);
    world.create(HUGE, 3, on_host);
    world.scale(HUGE, 3000);
    world.settle();
    let problems = |state: &State| {
        let (problems, _) =
            Tracker::new(state).update(state, &ClusterUsage::default(), state.clock());
        let own = problems.list.into_iter().filter(|own| own.object == "s2");
        own.map(|own| (own.message, own.command))
            .collect::<Vec<_>>()
    };

    let message =
        "50 of 3000 replicas are running: no suitable node (no room for more tasks on 1 node)";
    let expected = (message.to_owned(), "shoal service scale s2=3".to_owned());
    assert_eq!(problems(&world.state), [expected]);

    world.scale(HUGE, 3);
    world.settle();
    assert_eq!(problems(&world.state), []);
    assert_eq!(world.state.task_count(), 3);
}

#[test]
fn a_mistyped_count_leaves_addresses_to_the_other_published_services() {
    let mut world = World::new(0);
    world.create(SITE, 2, publishing(80));
    world.create(HUGE, 1000, publishing(81));
    world.settle();
    assert!((200..230).contains(&world.running(HUGE).len()));
    world.assert_site_restarts();

    world.scale(SITE, 10);
    world.settle();
    assert_eq!(world.running(SITE).len(), 10);
}

#[test]
fn tasks_still_lack_room_when_the_last_addresses_are_taken() {
    let mut world = World::new(0);
    world.create(SITE, 1, publishing(80));
    world.create(HUGE, 1000, publishing(81));
    world.settle();
    world.scale(SITE, 16);
    world.settle();
    world.create(HUGE + 1, 32, publishing(82));
    world.settle();

    let waiting = world.state.tasks().filter(|task| is_waiting(task));
    let statuses: Vec<_> = waiting.map(|task| &task.status).collect();
    assert!(statuses.iter().any(|own| own.err.contains("is used up")));
    for status in statuses {
        assert_eq!(status.cause(), Some(TaskCause::NoRoom), "{}", status.err);
    }
}

#[test]
fn a_node_that_an_earlier_release_has_overloaded_still_restarts_other_services() {
    let mut world = World::new(100);
    world.create(SITE, 2, on_host);
    world.settle();
    world.overload(500, Some(node_id(1)));

    world.assert_site_restarts();
    assert_eq!(world.running(HUGE).len(), 500);
}

#[test]
fn a_huge_service_shrinks_in_bounded_passes_that_delay_no_other_service() {
    const COUNT: u32 = 26_000;
    const NEW: u32 = 3;

    for is_removed in [false, true] {
        let mut world = World::new(100);
        world.overload(COUNT, None);
        if is_removed {
            let id = service_id(HUGE);
            world.commit(vec![Change::RemoveService { id }]);
        } else {
            world.scale(HUGE, 1);
        }

        world.pass();
        world.create(NEW, 1, on_host);
        world.pass();
        assert_eq!(world.running(NEW).len(), 1);
        assert!(world.state.task_count() > 5000);

        world.settle();
        assert_eq!(world.state.task_count(), 1 + usize::from(!is_removed));
        assert!(
            world.largest_pass <= 2 * CHANGES_PER_PASS + 10,
            "{}",
            world.largest_pass
        );
    }
}
