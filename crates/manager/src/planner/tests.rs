use rand::{SeedableRng, rngs::StdRng};
use shoal_types::{
    Slot, Version,
    object::{FaultKind, NodeFault, NodeState, NodeStatus, TaskSlot},
    spec::{EndpointSpec, ServiceMode},
};

use super::*;
use crate::testing;

fn apply(state: &mut State, changes: Vec<Change>) -> Result<(), Rejection> {
    let version = Version(state.version().0 + 1);
    let at = Timestamp::from_unix(i64::try_from(version.0).unwrap_or(0), 0);
    state.apply(version, &Command { at, changes }).map(drop)
}

fn state(replicas: u64) -> State {
    let mut state = State::default();
    let mut changes = testing::cluster_changes();
    changes.push(Change::CreateNode(Box::new(testing::node(1))));
    let mode = ServiceMode::Replicated { replicas };
    changes.push(Change::CreateService {
        id: testing::service_id(1),
        spec: Box::new(testing::service_spec("web", mode)),
    });
    apply(&mut state, changes).expect("fits");
    state
}

fn decide(planner: &mut Planner, state: &State) -> Plan {
    let now = Timestamp::from_unix(1000, 0);
    planner.decide(state, Vec::new(), now, &mut StdRng::seed_from_u64(1))
}

#[test]
fn one_command_takes_a_new_service_all_the_way_to_assigned_tasks() {
    let mut state = state(3);
    let plan = decide(&mut Planner::new(&state), &state);
    assert_eq!(plan.commands.len(), 1);
    for command in plan.commands {
        apply(&mut state, command.changes).expect("the plan fits the state it was made on");
    }
    let service = state.service(&testing::service_id(1)).unwrap();
    assert!(service.endpoint.is_some());
    let tasks: Vec<_> = state.tasks().collect();
    assert_eq!(tasks.len(), 3);
    for task in tasks {
        assert_eq!(task.status.state, TaskState::Assigned);
        assert_eq!(task.node, Some(testing::node_id(1)));
        assert_eq!(task.attachments.len(), 1, "in the bridge network");
    }
}

#[test]
fn a_hundred_replicas_on_one_node_take_at_most_three_commands() {
    let mut state = state(100);
    let mut planner = Planner::new(&state);
    let mut commands = 0;
    let reports = [TaskState::Accepted, TaskState::Ready, TaskState::Running];
    for reported in reports.into_iter().chain([TaskState::Running; 3]) {
        for command in decide(&mut planner, &state).commands {
            commands += 1;
            commit(&mut state, &mut planner, &command);
        }
        let report = |task: &Arc<Task>| Change::SetTaskStatus {
            id: task.id,
            reporter: task.node,
            status: TaskStatus {
                state: reported,
                ..task.status.clone()
            },
        };
        let (at, changes) = (state.clock(), state.tasks().map(report).collect());
        commit(&mut state, &mut planner, &Command { at, changes });
    }
    let is_running = |task: &&Arc<Task>| task.node.is_some() && task.desired.wants_run();
    assert_eq!(state.tasks().filter(is_running).count(), 100);
    assert!(commands <= 3, "{commands} commands");
}

/// Applies `command` and shows its effects to `planner`.
fn commit(state: &mut State, planner: &mut Planner, command: &Command) {
    let version = Version(state.version().0 + 1);
    let (_, changes) = state.apply(version, command).expect("fits");
    for change in &changes {
        planner.observe(change);
    }
}

#[test]
fn a_plan_on_a_stale_state_is_refused_without_effect_and_made_again() {
    let mut state = state(3);
    let mut planner = Planner::new(&state);
    let outdated = decide(&mut planner, &state);
    let service = state.service(&testing::service_id(1)).unwrap().clone();
    let mut spec = service.spec.clone();
    spec.task.force_update = 1;
    let update = Change::UpdateServiceSpec {
        id: service.id,
        version: service.meta.version,
        spec: Box::new(spec),
    };
    apply(&mut state, vec![update]).expect("fits");
    let before = state.clone();
    for command in outdated.commands {
        let refused = apply(&mut state, command.changes);
        assert!(
            matches!(refused, Err(Rejection::OutOfSequence { .. })),
            "{refused:?}"
        );
    }
    assert!(state.tasks().eq(before.tasks()));
    planner.revert(&state);
    for command in decide(&mut planner, &state).commands {
        apply(&mut state, command.changes).expect("the new plan fits");
    }
    assert_eq!(state.task_count(), 3);
    let current = state.service(&service.id).unwrap().spec_version;
    assert!(state.tasks().all(|task| task.spec_version == current));
}

#[test]
fn a_rollback_that_is_refused_pauses_the_update_with_the_reason() {
    let mut state = state(1);
    let id = testing::service_id(1);
    let service = state.service(&id).unwrap().clone();
    let mut draft = Draft::new(state.clone(), Timestamp::from_unix(9, 0));
    let update = UpdateStatus {
        state: UpdateState::RollbackStarted,
        started_at: draft.now,
        completed_at: None,
        message: String::new(),
    };
    // It has no previous spec.
    Planner::new(&state).roll_back(&mut draft, &service, update);
    apply(&mut state, draft.into_changes()).expect("fits");
    let update = state.service(&id).unwrap().update.clone().unwrap();
    assert_eq!(update.state, UpdateState::Paused);
    assert!(
        update.message.contains("does not have a previous spec"),
        "{}",
        update.message
    );
}

#[test]
fn a_clock_set_forward_does_not_orphan_the_tasks_of_a_node_that_is_down() {
    let mut state = state(1);
    let mut planner = Planner::new(&state);
    for command in decide(&mut planner, &state).commands {
        apply(&mut state, command.changes).expect("fits");
    }
    let down = Change::SetNodeStatus {
        id: testing::node_id(1),
        status: NodeStatus {
            state: NodeState::Down,
            message: String::new(),
            addr: String::new(),
            since: Timestamp::from_unix(1000, 0),
        },
    };
    apply(&mut state, vec![down]).expect("fits");
    let orphaned = |planner: &mut Planner, hours: u64| {
        let now = Timestamp::from_unix(1000, 0).after(Duration::from_hours(hours));
        let plan = planner.decide(&state, Vec::new(), now, &mut StdRng::seed_from_u64(1));
        let changes = plan.commands.iter().flat_map(|command| &command.changes);
        changes
            .filter(|change| {
                matches!(change, Change::SetTaskStatus { status, .. }
                    if status.state == TaskState::Orphaned)
            })
            .count()
    };
    let mut planner = Planner::new(&state);
    assert_eq!(orphaned(&mut planner, 0), 0);
    planner.forget_time();
    assert_eq!(orphaned(&mut planner, 30), 0);
    assert_eq!(orphaned(&mut planner, 53), 0);
    assert_eq!(orphaned(&mut planner, 54), 1);
}

#[test]
fn what_cannot_be_placed_says_why_and_is_placed_when_a_node_comes() {
    let mut state = state(0);
    let service = state.service(&testing::service_id(1)).unwrap().clone();
    let mut spec = service.spec.clone();
    spec.mode = ServiceMode::Replicated { replicas: 1 };
    spec.task.placement.constraints = vec!["node.hostname == node-2".to_owned()];
    spec.endpoint = EndpointSpec::default();
    let update = Change::UpdateServiceSpec {
        id: service.id,
        version: service.meta.version,
        spec: Box::new(spec),
    };
    apply(&mut state, vec![update]).expect("fits");
    let mut planner = Planner::new(&state);
    for command in decide(&mut planner, &state).commands {
        apply(&mut state, command.changes).expect("fits");
    }
    let task = state.tasks().next().expect("made").clone();
    assert_eq!(task.slot, TaskSlot::Slot(Slot(1)));
    assert_eq!(task.status.state, TaskState::Pending);
    let why =
        "no suitable node (scheduling constraints not satisfied on 1 node): no node has node.";
    assert!(task.status.err.starts_with(why), "{}", task.status.err);
    let node = Arc::new(testing::node(2));
    apply(
        &mut state,
        vec![Change::CreateNode(Box::new((*node).clone()))],
    )
    .expect("fits");
    planner.observe(&ObjectChange::Node {
        before: None,
        after: Some(node),
    });
    for command in decide(&mut planner, &state).commands {
        apply(&mut state, command.changes).expect("fits");
    }
    let task = state.task(&task.id).expect("there");
    assert_eq!(task.node, Some(testing::node_id(2)));
    assert_eq!(task.status.err, "");
}

/// Plans until nothing changes, with agents that do as they are told. Calls `check` after every step.
fn converge(state: &mut State, planner: &mut Planner, check: impl Fn(&State)) {
    for _ in 0..40 {
        for command in decide(planner, state).commands {
            commit(state, planner, &command);
        }
        check(state);
        let report = |task: &Arc<Task>| Change::SetTaskStatus {
            id: task.id,
            reporter: task.node,
            status: TaskStatus {
                state: match task.desired {
                    Desired::Ready => TaskState::Ready,
                    Desired::Running => TaskState::Running,
                    _stops => TaskState::Shutdown,
                },
                ..task.status.clone()
            },
        };
        let assigned = state.tasks().filter(|task| task.node.is_some());
        let (at, changes) = (state.clock(), assigned.map(report).collect());
        commit(state, planner, &Command { at, changes });
    }
}

#[test]
fn a_stop_first_update_keeps_the_spread_and_needs_no_spare_capacity() {
    for (nano_cpus, max_replicas) in [(0, 0), (2_000_000_000, 0), (0, 1)] {
        let mut state = state(3);
        let node = |n| Change::CreateNode(Box::new(testing::node(n)));
        apply(&mut state, vec![node(2), node(3)]).expect("fits");
        for force_update in [1, 2] {
            let service = state.service(&testing::service_id(1)).unwrap().clone();
            let mut spec = service.spec.clone();
            spec.task.reservations.nano_cpus = nano_cpus;
            spec.task.placement.max_replicas_per_node = max_replicas;
            spec.task.force_update = force_update;
            let update = Change::UpdateServiceSpec {
                id: service.id,
                version: service.meta.version,
                spec: Box::new(spec),
            };
            apply(&mut state, vec![update]).expect("fits");
            let mut planner = Planner::new(&state);
            converge(&mut state, &mut planner, |state| {
                for stopped in state.tasks().filter(|task| !task.desired.wants_run()) {
                    let mut slot = state.tasks().filter(|task| task.slot == stopped.slot);
                    assert!(
                        slot.any(|t| t.desired.wants_run() && t.status.state >= TaskState::Ready)
                    );
                }
            });
            let running = state.tasks().filter(|task| {
                task.status.state == TaskState::Running && task.spec.force_update == force_update
            });
            let nodes: BTreeSet<_> = running.map(|task| task.node).collect();
            assert_eq!(nodes.len(), 3, "{nano_cpus} {max_replicas}");
        }
    }
}

/// Gives the nodes 1 and 2 these faults, plans, and returns the number of tasks on each.
fn plan_with_faults(state: &mut State, kinds: [Option<FaultKind>; 2]) -> [usize; 2] {
    for (number, kind) in [1, 2].into_iter().zip(kinds) {
        let mut node = testing::node(number);
        node.description
            .extensions
            .faults
            .extend(kind.map(|kind| NodeFault {
                kind,
                message: String::new(),
            }));
        let change = match state.node(&node.id) {
            Some(_) => Change::SetNodeDescription {
                id: node.id,
                description: Box::new(node.description),
            },
            None => Change::CreateNode(Box::new(node)),
        };
        apply(state, vec![change]).unwrap();
    }

    let mut rng = StdRng::seed_from_u64(state.version().0);
    let plan = Planner::new(state).decide(state, Vec::new(), state.clock(), &mut rng);
    for command in plan.commands {
        apply(state, command.changes).unwrap();
    }
    [1, 2].map(|number| state.tasks_on(testing::node_id(number)).count())
}

#[test]
fn a_sick_node_gets_tasks_only_if_no_healthy_node_can() {
    let (full, stalled) = (Some(FaultKind::NoSpace), Some(FaultKind::Stalled));
    for (kinds, tasks) in [
        ([Some(FaultKind::LowSpace), None], [2, 2]),
        ([full, None], [0, 4]),
        ([full, full], [2, 2]),
        ([full, stalled], [4, 0]),
    ] {
        assert_eq!(plan_with_faults(&mut state(4), kinds), tasks, "{kinds:?}");
    }
}

#[test]
fn unstarted_tasks_leave_a_sick_node_only_for_a_healthy_one() {
    let (mut state, stalled) = (state(4), Some(FaultKind::Stalled));
    let ids = |state: &State| state.tasks().map(|task| task.id).collect::<BTreeSet<_>>();
    assert_eq!(plan_with_faults(&mut state, [None, None]), [2, 2]);

    let before = ids(&state);
    plan_with_faults(&mut state, [stalled, stalled]);
    assert_eq!(ids(&state), before);

    assert_eq!(plan_with_faults(&mut state, [stalled, None]), [0, 4]);
}

#[test]
fn a_job_stays_on_a_sick_node_that_may_be_starting_it() {
    let mut state = state(0);
    let mode = ServiceMode::ReplicatedJob {
        max_concurrent: 2,
        total_completions: 2,
    };
    let (id, spec) = (
        testing::service_id(2),
        Box::new(testing::service_spec("job", mode)),
    );
    apply(&mut state, vec![Change::CreateService { id, spec }]).unwrap();

    for kind in [None, Some(FaultKind::Stalled)] {
        assert_eq!(plan_with_faults(&mut state, [kind, None]), [1, 1]);
    }
}
