use super::{Effect::*, *};

#[derive(Default)]
struct Node {
    progress: Progress,
    /// The desired and the observed state of each worker.
    workers: Vec<(Arc<Task>, Option<Desired>, TaskState)>,
    ended: BTreeMap<TaskId, TaskStatus>,
}

impl Node {
    /// Runs passes until one is complete, and returns their effects.
    fn reconcile(&mut self, set: &Arc<Assignments>, fails: fn(&Effect) -> bool) -> Vec<Effect> {
        let workers = self.workers.iter().cloned().map(|(task, desired, state)| {
            let worker = WorkerView {
                task,
                desired,
                state,
                reachable: state,
            };
            (worker.task.id, worker)
        });
        let mut effects = pass(&View {
            set,
            admitted: &self.progress.current(set).tasks,
            progress: &self.progress,
            data_addr: None,
            can_encrypt: false,
            silent_nodes: &BTreeSet::new(),
            taken_ports: &BTreeMap::new(),
            workers: workers.collect(),
            ended: &self.ended,
            host_ports: &BTreeMap::new(),
        });
        for effect in &effects {
            self.progress.record(effect.clone(), !fails(effect));
        }
        if matches!(effects.last(), Some(ReservePorts(_))) {
            effects.extend(self.reconcile(set, fails));
        }
        effects
    }
}

fn status(state: TaskState) -> TaskStatus {
    TaskStatus {
        state,
        ..TaskStatus::default()
    }
}

fn assigned(state: TaskState) -> (Arc<Assignments>, Arc<Task>) {
    let task = Arc::new(Task {
        desired: Desired::Running,
        status: status(state),
        ..crate::task::tests::task()
    });
    let set = Assignments {
        generation: Generation(7),
        tasks: vec![task.clone()],
        ..Assignments::default()
    };
    (Arc::new(set), task)
}

fn apply() -> Effect {
    ApplyNetworks {
        networks: Vec::new(),
        problems: Vec::new(),
    }
}

#[test]
fn a_set_is_saved_then_networks_change_then_tasks_and_nothing_is_repeated() {
    let (set, task) = assigned(TaskState::Running);
    let mut node = Node::default();
    node.ended.insert(task.id, status(TaskState::Failed));
    assert_eq!(
        node.reconcile(&set, |_| false),
        [
            Save(set.clone()),
            ReservePorts(BTreeSet::new()),
            apply(),
            AttachContainers(set.clone()),
            Start(task.clone(), Box::new(status(TaskState::Failed))),
            ScanMounts,
            ReleaseVolumes,
            Report(vec![task.id]),
            Sweep(set.clone()),
            Acknowledge(Generation(7)),
        ]
    );
    node.workers = vec![(task, Some(Desired::Running), TaskState::Failed)];
    assert_eq!(
        node.reconcile(&set, |_| false),
        [
            AttachContainers(set.clone()),
            ReleaseVolumes,
            Acknowledge(Generation(7))
        ]
    );
    assert_eq!(node.progress.retry_after(), None);
}

#[test]
fn networks_are_computed_again_only_for_other_inputs() {
    let (set, mut node) = (Arc::default(), Node::default());
    node.reconcile(&set, |_| false);

    // Only a pass that computes the networks notices that this port is not wanted.
    let port = HostBinding {
        port: (shoal_engine::datapath::Protocol::Tcp, 80),
        addr: None,
    };
    node.progress.reserved = Some([port].into());
    let release = ReservePorts(BTreeSet::new());
    assert!(!node.reconcile(&set, |_| false).contains(&release));
    assert!(
        node.reconcile(&Arc::default(), |_| false)
            .contains(&release)
    );
}

#[test]
fn workers_hear_of_each_change_once() {
    let (set, task) = assigned(TaskState::Ready);
    let told = |set: &Arc<Assignments>, desired| {
        let mut node = Node {
            workers: vec![(task.clone(), desired, TaskState::Ready)],
            ..Node::default()
        };
        let mut effects = node.reconcile(set, |_| false);
        effects.retain(|effect| matches!(effect, Start(..) | Update(_) | Retire(_)));
        effects
    };
    assert_eq!(told(&set, Some(Desired::Ready)), [Update(task.clone())]);
    assert_eq!(told(&set, None), [Update(task.clone())]);
    assert_eq!(
        told(&Arc::default(), Some(Desired::Ready)),
        [Retire(task.id)]
    );
    assert_eq!(told(&Arc::default(), None), []);
}

#[test]
fn a_successor_waits_for_a_predecessor_that_only_the_node_knows_to_be_running() {
    let (set, task) = assigned(TaskState::Assigned);
    let predecessor = Arc::new(Task {
        id: TaskId::from_random([99; 17]),
        ..Task::clone(&task)
    });
    let effects = |state| {
        let mut node = Node {
            workers: vec![(predecessor.clone(), Some(Desired::Running), state)],
            ..Node::default()
        };
        let mut effects = node.reconcile(&set, |_| false);
        effects.retain(|effect| matches!(effect, Start(..) | Update(_) | Retire(_)));
        effects
    };
    assert_eq!(effects(TaskState::Running), [Retire(predecessor.id)]);
    let start = Start(task.clone(), Box::new(task.status.clone()));
    assert_eq!(
        effects(TaskState::Shutdown),
        [Retire(predecessor.id), start]
    );
}

#[test]
fn after_a_reboot_the_saved_set_waits_and_never_sweeps() {
    let (set, _) = assigned(TaskState::Running);
    let mut node = Node {
        progress: Progress::new(Some(set.clone()), true),
        ..Node::default()
    };
    assert_eq!(node.reconcile(&set, |_| false), []);
    node.progress.run_offline();
    let restarted = Arc::new(restart::alone(&set));
    assert_eq!(
        node.reconcile(&set, |_| false),
        [
            Save(restarted.clone()),
            ReservePorts(BTreeSet::new()),
            apply(),
            AttachContainers(restarted.clone()),
            Start(
                restarted.tasks[0].clone(),
                Box::new(restarted.tasks[0].status.clone())
            ),
            ScanMounts,
            ReleaseVolumes,
            Acknowledge(Generation(7)),
        ]
    );
}

#[test]
fn failed_networks_and_taken_ports_are_tried_again() {
    let (set, mut node) = (Arc::default(), Node::default());
    let expected = [ReservePorts(BTreeSet::new()), apply()];
    node.reconcile(&set, |effect| {
        matches!(effect, ReservePorts(_) | ApplyNetworks { .. })
    });
    assert_eq!(node.progress.retry_after(), Some(NETWORK_RETRY));
    assert_eq!(
        node.reconcile(&set, |effect| matches!(effect, ReservePorts(_)))[..2],
        expected
    );
    assert_eq!(node.progress.retry_after(), Some(PORT_RETRY));
    assert_eq!(node.reconcile(&set, |_| false)[0], expected[0]);
    assert_eq!(node.progress.retry_after(), None);
    node.progress.resync();
    assert_eq!(node.reconcile(&set, |_| false)[..2], expected);
}

#[test]
fn a_restored_manager_learns_that_its_task_has_ended() {
    let (set, task) = assigned(TaskState::Running);
    let mut node = Node::default();
    node.reconcile(&set, |_| false);

    let restored = Arc::new(Assignments {
        generation: Generation::of(1, shoal_types::Version(3)),
        ..Assignments::clone(&set)
    });
    let successor = Arc::new(Task {
        id: TaskId::from_random([99; 17]),
        ..Task::clone(&task)
    });
    node.workers = vec![
        (task.clone(), Some(Desired::Shutdown), TaskState::Shutdown),
        (successor, Some(Desired::Running), TaskState::Running),
    ];
    let reports = |node: &mut Node| {
        node.reconcile(&restored, |_| false)
            .contains(&Report(vec![task.id]))
    };
    assert!(!reports(&mut node), "the slot is still occupied");

    node.workers.pop();
    assert!(reports(&mut node));
    assert!(!reports(&mut node));
}
