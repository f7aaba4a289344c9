//! When each kind of problem begins and ends, and what it says.

use std::time::Duration;

use shoal_raft_store::{Change, VolumeChange};
use shoal_types::{
    Id, Slot,
    TaskState::{Complete, Failed, Pending, Ready, Running, Starting},
    object::{
        Alert, AlertFailure, AlertFormat, AlertState, Certificate, CertificateState, CertifiedKey,
        File, IssuedCertificate, NodeState, RunOutcome, RunStep, Secret, Sensitive, UpdateState,
        UpdateStatus, VolumeCopy,
    },
    spec::{FailureAction, RestartCondition, Route, Schedule, ServiceMode, ServiceSpec, Times},
    wire::{RouterStatus, TaskUsage},
};

use super::world::{OOM, World};
use crate::testing::{self, node_id};

const DAY: u64 = 24 * 3600;
const EXIT: &str = "task: non-zero exit (1)";
const JOB: ServiceMode = ServiceMode::ReplicatedJob {
    max_concurrent: 1,
    total_completions: 1,
};

fn routed(route: &str) -> impl FnOnce(&mut ServiceSpec) {
    move |spec| spec.extensions.routes = vec![Route::parse("", route).unwrap()]
}

fn update_status(world: &World, state: UpdateState) -> UpdateStatus {
    UpdateStatus {
        state,
        started_at: world.now,
        completed_at: None,
        message: String::new(),
    }
}

fn set_update(world: &mut World, state: UpdateState) {
    let (id, spec_version) = (world.service().id, world.service().spec_version);
    let update = Some(update_status(world, state));
    world.apply(Change::SetServiceUpdate {
        id,
        spec_version,
        update,
    });
}

#[test]
fn a_lost_manager_is_listed_at_once_with_the_risk_for_the_quorum() {
    let mut world = World::new(0, |_| {});
    world.set_node(2, NodeState::Disconnected);
    world.assert_healthy();
    world.set_node(2, NodeState::Down);
    assert_eq!(world.keys(), ["node_down/node-2", "quorum_at_risk/swarm"]);
    assert_eq!(world.problems()[0].command, "shoal node ps node-2");
    world.set_node(2, NodeState::Ready);
    world.assert_healthy();
}

#[test]
fn a_hostname_that_is_ambiguous_or_unsafe_never_reaches_a_command() {
    for hostname in ["node-1", "a; reboot", "--help"] {
        let mut world = World::new(0, |_| {});
        let (id, mut description) = (node_id(2), Box::new(testing::node(2).description));
        hostname.clone_into(&mut description.hostname);
        world.apply(Change::SetNodeDescription { id, description });
        world.set_node(2, NodeState::Down);
        assert_eq!(world.problems()[0].command, format!("shoal node ps {id}"));
    }
}

#[test]
fn a_crash_loop_is_counted_without_task_history_and_ends_with_a_fix() {
    let mut world = World::new(1, |spec| spec.task.limits.memory_bytes = 16 << 20);
    for count in 1..=7 {
        let id = world.crash(1, OOM);
        world.apply(Change::RemoveTask { id });
        let kind = if count < 3 {
            "out_of_memory"
        } else {
            "crash_loop"
        };
        assert_eq!(world.keys(), [format!("{kind}/web")]);
    }
    assert_eq!(
        world.only(),
        "crash_loop/web: failed 7 times in the last 10 minutes: out of memory (limit 16 MiB) \
         $ shoal service update --limit-memory 32m web"
    );
    assert_eq!(world.problems()[0].stack, "shop");
    world.update(|spec| spec.task.limits.memory_bytes = 32 << 20);
    world.assert_healthy();
}

#[test]
fn a_crash_loop_ends_when_the_task_has_outlived_its_predecessors() {
    for (lifetime, recovery) in [(5, 60), (99, 200)] {
        let mut world = World::new(1, |_| {});
        for _ in 0..3 {
            world.wait(lifetime);
            world.crash(1, EXIT);
        }
        world.task(1, Running, "");
        world.wait(recovery - 1);
        assert_eq!(world.keys(), ["crash_loop/web"]);
        world.wait(1);
        world.assert_healthy();
    }
}

#[test]
fn single_failures_of_many_replicas_are_no_crash_loop() {
    let mut world = World::new(3, |_| {});
    for slot in 1..=3 {
        world.crash(slot, EXIT);
        world.task(slot, Running, "");
    }
    world.assert_healthy();
}

#[test]
fn a_new_node_that_cannot_run_the_image_of_a_global_service_is_listed() {
    let mut node = testing::node(4);
    let mut world = World::new(0, |spec| {
        spec.mode = ServiceMode::Global;
        spec.extensions.compose = true;
        spec.task.placement.platforms = vec![node.description.platform.clone()];
    });
    world.assert_healthy();

    node.spec.role = shoal_types::spec::Role::Worker;
    "aarch64".clone_into(&mut node.description.platform.architecture);
    world.apply(Change::CreateNode(Box::new(node)));
    assert!(
        world
            .only()
            .contains("node-4, because its image does not support arm64")
    );
}

#[test]
fn a_task_that_waits_for_the_node_of_a_host_path_names_both() {
    let mut world = World::new(1, |spec| {
        let label = shoal_types::project_files::HOST_PATHS_LABEL.to_owned();
        spec.labels
            .insert(label, r#"{"/m":["node.hostname==a"]}"#.to_owned());
        spec.task.placement.constraints = vec!["node.hostname==a".to_owned()];
    });
    world.task(1, Pending, "no suitable node");
    world.wait(120);
    assert!(
        world
            .only()
            .contains("it needs the files in /m (node.hostname==a)")
    );
}

#[test]
fn missing_replicas_are_listed_after_two_minutes_or_when_nothing_restarts_them() {
    let mut world = World::new(2, |_| {});
    world.task(1, Running, "");
    world.task(2, Pending, "no suitable node");
    world.wait(119);
    world.assert_healthy();
    world.wait(1);
    assert_eq!(
        world.only(),
        "replicas_missing/web: 1 of 2 replicas are running: no suitable node $ shoal service ps --no-trunc web"
    );

    let mut world = World::new(1, |_| {});
    world.crash(1, EXIT);
    world.wait(2);
    assert!(
        world
            .only()
            .contains("has given up: non-zero exit (1) $ shoal service logs")
    );
}

#[test]
fn logs_are_not_suggested_for_a_task_that_failed_to_start() {
    let mut world = World::new(1, |_| {});
    world.crash(1, "exec: \"web\": executable file not found in $PATH");
    world.wait(2);
    let problem = world.only();
    assert!(
        problem.ends_with("not found in $PATH $ shoal service ps --no-trunc web"),
        "{problem}"
    );
}

#[test]
fn successful_tasks_and_slow_updates_lack_no_replicas() {
    let mut finished = World::new(1, |spec| {
        spec.task.restart.condition = RestartCondition::None;
    });
    let mut timer = World::new(1, |spec| spec.task.restart.delay = Duration::from_hours(1));
    for world in [&mut finished, &mut timer] {
        let id = world.task(1, Running, "");
        world.end(id, Complete, "");
    }
    timer.task(1, Ready, "");
    for world in [&mut finished, &mut timer] {
        world.wait(600);
        world.assert_healthy();
    }

    let mut world = World::new(1, |_| {});
    set_update(&mut world, UpdateState::Updating);
    for _ in 0..5 {
        let id = world.task(1, Starting, "");
        world.wait(100);
        world.assert_healthy();
        world.apply(Change::RemoveTask { id });
    }
    world.task(1, Starting, "");
    world.wait(120);
    assert_eq!(world.keys(), ["replicas_missing/web"]);
}

#[test]
fn a_failed_update_is_listed_with_the_error_of_its_task() {
    let mut world = World::new(1, |spec| {
        spec.update.failure_action = FailureAction::Rollback;
    });
    world.task(1, Running, "");
    world.update(|spec| spec.task.force_update = 1);
    world.crash(1, EXIT);
    set_update(&mut world, UpdateState::Paused);
    assert_eq!(
        world.only(),
        "update_paused/web: its update is paused: non-zero exit (1) $ shoal service rollback web"
    );
    let (id, version) = (world.service().id, world.service().meta.version);
    let update = update_status(&world, UpdateState::RollbackCompleted);
    world.apply(Change::RollbackService {
        id,
        version,
        update,
    });
    assert!(
        world
            .only()
            .starts_with("rolled_back/web: its last update was rolled back: non-zero")
    );
    world.wait(3600);
    world.assert_healthy();
}

#[test]
fn a_failed_or_missed_run_is_listed_until_a_later_one_succeeds() {
    let mut world = World::new(0, |spec| {
        spec.mode = JOB;
        spec.extensions.schedule = Some(Schedule::new(Times::Every(60)));
    });
    let id = world.service().id;
    let step = |world: &mut World, step| world.apply(Change::StepRuns { id, step });
    step(
        &mut world,
        RunStep::Start {
            number: 1,
            due: None,
        },
    );
    world.crash(0, EXIT);
    step(
        &mut world,
        RunStep::End {
            number: 1,
            outcome: RunOutcome::Failed,
        },
    );
    assert!(
        world
            .only()
            .starts_with("run_failed/web: run 1 failed: non-zero exit (1)")
    );
    world.wait(60);
    let due = world.now;
    step(&mut world, RunStep::Skip { due });
    assert_eq!(world.keys(), ["run_failed/web", "run_missed/web"]);
    assert_eq!(
        world.problems()[1].command,
        "shoal service ps --no-trunc web"
    );
    world.wait(60);
    step(
        &mut world,
        RunStep::Start {
            number: 2,
            due: None,
        },
    );
    step(
        &mut world,
        RunStep::End {
            number: 2,
            outcome: RunOutcome::Succeeded,
        },
    );
    world.assert_healthy();
}

#[test]
fn a_scheduled_run_that_no_node_accepts_is_listed() {
    let mut world = World::new(0, |spec| {
        spec.mode = JOB;
        spec.extensions.schedule = Some(Schedule::new(Times::Every(86_400)));
    });
    let (id, due) = (world.service().id, None);
    let step = RunStep::Start { number: 1, due };
    world.apply(Change::StepRuns { id, step });
    world.task(0, Pending, "no suitable node");
    world.wait(120);
    assert!(
        world
            .only()
            .contains("the job cannot start: no suitable node")
    );
}

#[test]
fn a_job_has_failed_only_when_its_task_is_not_replaced() {
    let mut world = World::new(0, |spec| spec.mode = JOB);
    world.crash(0, EXIT);
    world.wait(1);
    let retry = world.task(0, Running, "");
    world.wait(5);
    world.assert_healthy();
    world.end(retry, Failed, EXIT);
    world.wait(2);
    assert_eq!(world.keys(), ["run_failed/web"]);
}

#[test]
fn measured_problems_do_not_flap_at_their_thresholds() {
    let mut world = World::new(1, |spec| spec.task.limits.nano_cpus = 500_000_000);
    let task = world.task(1, Running, "");
    let both = ["disk_full/node-1", "throttled/web"];
    for (disk, throttled, count) in [(84, 0.4, 0), (85, 0.99, 2), (83, 0.3, 2), (82, 0.2, 0)] {
        world.report(|usage| {
            (
                usage.machine.disk_used_bytes,
                usage.machine.disk_total_bytes,
            ) = (disk, 100);
            usage.tasks.entry(task).or_default().sustained_throttling = throttled;
        });
        assert_eq!(world.keys(), both[..count]);
        if disk == 85 {
            let problem = world.problems().remove(1);
            assert_eq!(
                problem.message,
                "is throttled by its limit of 0.5 CPU in 99% of periods"
            );
            assert_eq!(problem.command, "shoal service update --limit-cpu 1 web");
        }
    }
}

#[test]
fn a_higher_limit_is_not_suggested_when_the_node_ran_out_of_memory() {
    let mut world = World::new(1, |spec| spec.task.limits.memory_bytes = 600 << 20);
    let id = world.task(1, Running, "");
    let status = shoal_types::TaskStatus {
        state: shoal_types::TaskState::Failed,
        message: shoal_types::TaskStatus::NODE_OUT_OF_MEMORY.into(),
        err: OOM.to_owned(),
        ..Default::default()
    };
    world.apply(Change::SetTaskStatus {
        id,
        reporter: None,
        status,
    });
    world.task(1, Running, "");

    assert_eq!(
        world.only(),
        "out_of_memory/web: a task was killed: its node ran out of memory (the task was below \
         its limit of 600 MiB) $ shoal top"
    );
}

#[test]
fn a_long_lived_token_is_listed_around_its_expiry() {
    use shoal_types::object::{Grant, Token, TokenState};
    const DAY: u64 = 24 * 60 * 60;

    let mut world = World::new(0, |_| {});
    for (name, days) in [("ci", 90_u8), ("visit", 1)] {
        let body = TokenState {
            digest: [days; 32],
            grant: Grant::DISCOVER,
            expires_at: Some(world.now.after(Duration::from_secs(u64::from(days) * DAY))),
        };
        world.apply(Change::create_named(Token::new(
            Id::from_random([days; 17]),
            name,
            body,
        )));
    }

    for days in [1, 74] {
        world.wait(days * DAY);
        world.assert_healthy();
    }
    world.wait(2 * DAY);
    assert!(world.only().starts_with("token_expiring/ci: expires at"));
    world.wait(14 * DAY);
    assert!(world.only().starts_with("token_expiring/ci: expired at"));
    world.wait(14 * DAY);
    world.assert_healthy();
}

#[test]
fn a_child_process_that_a_full_node_has_cost_is_listed_with_or_without_a_limit() {
    for limit in [0, 600 << 20] {
        let mut world = World::new(1, |spec| spec.task.limits.memory_bytes = limit);
        let task = world.task(1, Running, "");
        let killed = TaskUsage {
            oom_kills: 1,
            ..TaskUsage::default()
        };
        world.report(|usage| usage.tasks = [(task, killed)].into());
        let (id, mut description) = (node_id(1), Box::new(testing::node(1).description));
        description.extensions.starved_tasks.insert(task);
        world.apply(Change::SetNodeDescription { id, description });

        assert!(
            world
                .only()
                .ends_with("node-1 ran out of memory $ shoal top")
        );
        world.wait(600);
        world.assert_healthy();
    }
}

#[test]
fn a_killed_child_process_and_a_wrong_clock_are_listed() {
    let mut world = World::new(1, |spec| spec.task.limits.memory_bytes = 16 << 20);
    let task = world.task(1, Running, "");
    world.report(|usage| {
        usage.at = usage.at.after(Duration::from_secs(90));
        let killed = TaskUsage {
            oom_kills: 1,
            ..TaskUsage::default()
        };
        usage.tasks.insert(task, killed);
    });
    assert_eq!(world.keys(), ["out_of_memory/web"]);
    world.wait(600);
    assert!(
        world
            .only()
            .starts_with("clock_skew/node-1: its clock is 90 seconds ahead")
    );
}

#[test]
fn a_volume_is_listed_while_a_task_waits_for_it_or_has_left_it_behind() {
    let mut world = World::new(1, |_| {});
    let claim = |previous, epoch, home| {
        Change::Volume(VolumeChange::Claim {
            id: Id::from_random([7; 17]),
            name: "data".to_owned(),
            previous,
            epoch,
            home: node_id(home),
            user: Some(("web".to_owned(), Slot(1))),
        })
    };
    let (id, mut description) = (node_id(2), Box::new(testing::node(2).description));
    let copy = VolumeCopy {
        epoch: 5,
        ..VolumeCopy::default()
    };
    description
        .extensions
        .volumes
        .insert("data".to_owned(), copy);
    world.apply(Change::SetNodeDescription { id, description });
    world.apply(claim(None, 5, 2));
    world.assert_healthy();

    world.set_node(2, NodeState::Down);
    let waiting = world.task(1, Pending, "its volume data is on node-2");
    world.wait(5);
    let problem = world.problems().remove(1);
    assert_eq!(problem.command, "shoal volume ls --cluster");
    let advice = "web waits for its data on node-2, which is down. Bring that node back.";
    assert!(problem.message.starts_with(advice), "{problem:?}");

    world.apply(Change::RemoveTask { id: waiting });
    world.apply(claim(Some(5), 9, 1));
    world.task(1, Running, "");
    world.set_node(2, NodeState::Ready);
    assert_eq!(world.keys(), ["volume_left_behind/data"]);
    assert_eq!(
        world.only(),
        "volume_left_behind/data: web uses the volume on node-1, and another copy is on node-2. If web lacks data, \
         \"shoal volume home data NODE\" switches to a copy, which may be outdated. \
         \"shoal volume merge data\" combines uploads, but not databases. To delete a copy for good, run on its \
         node: shoal ps -aq --filter volume=data | xargs -r shoal rm; shoal volume rm data $ shoal volume ls --cluster"
    );

    let description = Box::new(testing::node(2).description);
    world.apply(Change::SetNodeDescription { id, description });
    world.assert_healthy();
}

/// Returns the problem after the first node has become the home. `copies` has the number and the epoch of each holder.
fn problem_after_claim(copies: &[(u32, u64)]) -> String {
    let mut world = World::new(1, |_| {});
    for &(node, epoch) in copies {
        let (id, mut description) = (node_id(node), Box::new(testing::node(node).description));
        let copy = VolumeCopy {
            epoch,
            ..VolumeCopy::default()
        };
        let volumes = &mut description.extensions.volumes;
        volumes.insert("data".to_owned(), copy);
        world.apply(Change::SetNodeDescription { id, description });
    }
    world.apply(Change::Volume(VolumeChange::Claim {
        id: Id::from_random([7; 17]),
        name: "data".to_owned(),
        previous: None,
        epoch: 9,
        home: node_id(1),
        user: Some(("web".to_owned(), Slot(1))),
    }));
    world.task(1, Running, "");
    world.only()
}

#[test]
fn copies_that_were_left_behind_are_listed_newest_first() {
    for (copies, holders) in [
        ([(2, 3), (3, 5)], "node-3, node-2 (newest first)"),
        ([(2, 5), (3, 3)], "node-2, node-3 (newest first)"),
    ] {
        let problem = problem_after_claim(&copies);
        assert!(problem.starts_with("volume_left_behind/"), "{problem}");
        assert!(problem.contains(holders), "{problem}");
    }
}

#[test]
fn no_switch_is_advised_after_a_user_has_selected_a_copy() {
    let copies = [(1, 5), (2, 3)];
    let selected = problem_after_claim(&copies);
    assert!(selected.starts_with("volume_copy_unused/"), "{selected}");
    assert!(!selected.contains("volume home"), "{selected}");
}

#[test]
fn a_route_needs_a_ready_task_and_a_router() {
    let mut world = World::new(1, routed("http://shop.example:80"));
    world.task(1, Starting, "");
    world.wait(29);
    world.assert_healthy();
    world.wait(1);
    assert!(
        world
            .only()
            .starts_with("route_unavailable/http://shop.example: has no ready task")
    );
    world.task(1, Running, "");
    world.assert_healthy();

    let (id, mut description) = (node_id(2), Box::new(testing::node(2).description));
    let reason = "port 80 is in use".to_owned();
    description.extensions.router = Some(RouterStatus::Failed { reason });
    world.apply(Change::SetNodeDescription { id, description });
    world.wait(5);
    assert_eq!(world.keys(), ["router_failed/node-2"]);
}

#[test]
fn a_managed_certificate_is_listed_when_its_renewal_is_overdue() {
    let mut world = World::new(1, routed("*.shop.test:80"));
    world.task(1, Running, "");
    let day = |days: u64| world.now.after(Duration::from_secs(days * DAY));
    let issued = IssuedCertificate {
        certified: CertifiedKey {
            chain: String::new(),
            key: Sensitive::default(),
        },
        directory: None,
        not_after: day(90),
        renew_at: day(60),
    };
    let body = CertificateState {
        issued: Some(issued),
        ..CertificateState::default()
    };
    let certificate = Certificate::new(Id::from_random([7; 17]), "*.shop.test", body);
    world.apply(Change::create_named(certificate));
    world.wait(74 * DAY);
    world.wait(DAY);
    world.assert_healthy();
    world.wait(30);
    assert_eq!(
        world.only(),
        "certificate_expiring/*.shop.test: the certificate expires within 15 days, and was not renewed: \
         the renewal is overdue $ shoal route ls --filter host='*.shop.test'"
    );
    world.wait(15 * DAY);
    world.wait(30);
    assert_eq!(world.keys(), ["certificate_missing/*.shop.test"]);
}

#[test]
fn a_certificate_from_a_secret_is_listed_two_weeks_before_it_expires() {
    let mut world = World::new(1, |_| {});
    world.task(1, Running, "");
    let root = shoal_acme::local::create_root("cluster", world.now).unwrap();
    let chain = shoal_acme::local::issue(&root, "a.test", world.now)
        .unwrap()
        .0
        .chain;
    let expiry = crate::own_certificate_expiry(chain.as_bytes()).unwrap();
    let secret = Secret::new(Id::from_random([7; 17]), "pem", File::new(chain));
    world.apply(Change::create_named(secret));
    world.update(routed("a.test:80,cert=pem"));
    world.now = expiry.before(Duration::from_secs(14 * DAY + 1));
    world.assert_healthy();
    world.wait(1);
    assert_eq!(
        world.only(),
        "certificate_expiring/a.test: the certificate expires within 14 days $ shoal secret update pem FILE"
    );
}

#[test]
fn a_failing_alert_is_listed_on_one_bounded_line() {
    let mut world = World::new(0, |_| {});
    let body = AlertState {
        url: Sensitive::default(),
        format: AlertFormat::Json,
        stack: String::new(),
        interval: Duration::ZERO,
        notices: Vec::new(),
        failure: Some(AlertFailure {
            since: world.now,
            message: "x\n".repeat(1000),
        }),
    };
    world.apply(Change::create_named(Alert::new(
        Id::from_random([7; 17]),
        "ops",
        body,
    )));
    assert!(world.only().ends_with("… $ shoal alert test ops"));
    let message = world.problems().remove(0).message;
    assert!(message.chars().count() == 501 && !message.contains('\n'));
}

#[test]
fn a_node_without_wireguard_is_listed_while_all_traffic_is_encrypted() {
    let mut world = World::new(0, |_| {});
    let mut cluster = Box::new((**world.state.cluster().unwrap()).clone());
    cluster.extensions.encrypt_traffic = true;
    let version = cluster.meta.version;
    world.apply(Change::UpdateCluster { version, cluster });

    assert_eq!(world.keys()[0], "overlay_broken/node-1");
    assert_eq!(world.problems()[0].command, "modprobe wireguard");
}

#[test]
fn a_limit_that_the_kernel_ignores_is_listed() {
    let mut world = World::new(1, |spec| spec.task.limits.memory_bytes = 1 << 30);
    world.task(1, Running, "");
    for (ignored, expected) in [("CPU", vec![]), ("memory", vec!["limit_ignored/node-1"])] {
        let (id, mut description) = (node_id(1), Box::new(testing::node(1).description));
        description.extensions.ignored_limits = vec![ignored.to_owned()];
        world.apply(Change::SetNodeDescription { id, description });
        assert_eq!(world.keys(), expected);
    }
}

#[test]
fn a_fault_is_a_problem_before_it_is_stored() {
    use shoal_types::object::{FaultKind, NodeFault};

    let (mut world, node) = (World::new(0, |_| {}), testing::node_id(1));
    for (kind, key) in [
        (FaultKind::LowInodes, "disk_full/node-1"),
        (FaultKind::Stalled, "node_sick/node-1"),
    ] {
        let message = "the cause".to_owned();
        world
            .usage
            .note_faults(node, &[NodeFault { kind, message }]);
        assert!(world.only().starts_with(&format!("{key}: the cause")));
    }

    world.usage.note_faults(node, &[]);
    assert_eq!(world.problems(), []);
}
