//! Copies of volumes, their merge, and nodes that only look healthy.

use shoal_raft_store::{Change, VolumeChange};
use shoal_types::{
    Id, Slot, TaskId, TaskState,
    format::FeatureLevel,
    object::{Cluster, NodeDescription, NodeState, Task, TaskSlot, VolumeCopy},
    spec::{Mount, MountKind, STACK_LABEL, VolumePolicy},
};

use super::world::World;
use crate::{
    AmbiguousCopy, MergeError, export_source, plan_merge,
    testing::{self, node_id},
    volume_owner,
    volumes::split::{is_gathered_away, is_split},
};

const FILLED: VolumeCopy = VolumeCopy {
    epoch: 0,
    has_options: false,
    is_empty: false,
    has_task_data: true,
    was_sent: false,
    is_image: false,
    allows_overlap: false,
    has_only_caches: false,
    options_digest: None,
};
const EMPTY: VolumeCopy = VolumeCopy {
    is_empty: true,
    ..FILLED
};

fn describe(world: &mut World, node: u32, edit: impl FnOnce(&mut NodeDescription)) {
    let id = node_id(node);
    let mut description = Box::new(world.state.node(&id).unwrap().description.clone());
    edit(&mut description);
    world.apply(Change::SetNodeDescription { id, description });
}

fn put(world: &mut World, node: u32, name: &str, copy: VolumeCopy) {
    describe(world, node, |node| {
        node.extensions.volumes.insert(name.to_owned(), copy);
    });
}

/// Runs a replica that mounts `volumes` on each of `nodes`. Each of those nodes has data.
fn replicas(nodes: &[u32], volumes: &[&str]) -> (World, Vec<TaskId>) {
    let mount = |name: &&str| Mount {
        kind: MountKind::Volume {
            name: (*name).to_owned(),
            no_copy: false,
            labels: [(STACK_LABEL.to_owned(), "shop".to_owned())].into(),
            driver_options: [].into(),
            subpath: String::new(),
        },
        target: format!("/{name}").into(),
        read_only: false,
    };
    let mut world = World::new(nodes.len() as u64, |spec| {
        spec.task.container.mounts = volumes.iter().map(mount).collect();
    });
    for node in 1..=3 {
        describe(&mut world, node, |node| {
            node.extensions.feature_level = FeatureLevel::FLOOR;
        });
    }

    let mut tasks = Vec::new();
    for (slot, node) in (1_u32..).zip(nodes) {
        let mut task = Task {
            service_name: "web".to_owned(),
            slot: TaskSlot::Slot(Slot(slot.into())),
            spec: world.service().spec.task.clone(),
            spec_version: world.service().spec_version,
            node: Some(node_id(*node)),
            ..testing::task(1, 100 + slot)
        };
        task.status.state = TaskState::Running;
        tasks.push(task.id);
        world.apply(Change::CreateTask(Box::new(task)));
        for name in volumes {
            put(&mut world, *node, name, FILLED);
        }
    }
    (world, tasks)
}

fn claim(world: &mut World, name: &str, home: u32) {
    put(world, home, name, VolumeCopy { epoch: 5, ..FILLED });
    world.apply(Change::Volume(VolumeChange::Claim {
        id: Id::from_random([name.as_bytes()[0]; 17]),
        name: name.to_owned(),
        previous: None,
        epoch: 5,
        home: node_id(home),
        user: Some(("web".to_owned(), Slot(1))),
    }));
}

#[test]
fn a_split_volume_is_reported_until_its_merge_is_complete() {
    let (mut world, tasks) = replicas(&[1, 2, 2], &["data"]);
    assert!(is_split(&world.state, "data"));
    assert_eq!(world.keys(), ["volume_split/data"]);
    assert!(matches!(
        export_source(&world.state, "data"),
        Err(AmbiguousCopy::Split { .. })
    ));

    let merge = plan_merge(&world.state, "data").unwrap().remove(0);
    assert_eq!(
        (merge.home, &merge.sources),
        (node_id(2), &[node_id(1)].into())
    );
    for change in merge.changes(&world.state, Id::from_random([7; 17]), world.now) {
        world.apply(change);
    }

    let state = &world.state;
    let replaced = tasks
        .iter()
        .map(|id| is_gathered_away(state, state.task(id).unwrap()));
    assert!(replaced.eq([true, false, false]));
    assert!(!is_split(state, "data"));
    assert_eq!(plan_merge(state, "data").unwrap()[0].sources, merge.sources);
    assert_eq!(world.keys(), ["volume_left_behind/data"]);

    describe(&mut world, 1, |node| node.extensions.volumes.clear());
    world.assert_healthy();
    assert_eq!(export_source(&world.state, "data"), Ok(Some(node_id(2))));
}

#[test]
fn a_task_on_an_empty_copy_is_reported() {
    let (mut world, _) = replicas(&[1, 2], &["data"]);
    put(&mut world, 2, "data", EMPTY);

    assert!(is_split(&world.state, "data"), "it may write at any time");
    assert_eq!(world.keys(), ["volume_split/data"]);
}

#[test]
fn the_policy_any_keeps_a_copy_on_each_node() {
    let (mut world, _) = replicas(&[1, 2], &["data"]);
    world.update(|spec| spec.extensions.volume_policy = Some(VolumePolicy::Any));

    world.assert_healthy();
    assert_eq!(export_source(&world.state, "data"), Ok(None));
    assert!(matches!(
        plan_merge(&world.state, "data"),
        Err(MergeError::PerNode { .. })
    ));
}

#[test]
fn a_merge_includes_the_other_volumes_of_its_tasks() {
    let (mut world, _) = replicas(&[1, 1, 2], &["data", "media"]);
    claim(&mut world, "media", 2);
    let merges = plan_merge(&world.state, "data").unwrap();
    let homes = merges.iter().map(|merge| (merge.name.as_str(), merge.home));
    assert!(homes.eq([("data", node_id(2)), ("media", node_id(2))]));

    claim(&mut world, "data", 1);
    assert!(matches!(
        plan_merge(&world.state, "data"),
        Err(MergeError::Elsewhere { .. })
    ));
}

#[test]
fn a_merge_needs_every_node_with_data() {
    let (mut world, _) = replicas(&[1, 2], &["data"]);
    world.set_node(2, NodeState::Down);

    assert!(matches!(
        plan_merge(&world.state, "data"),
        Err(MergeError::NotReady { .. })
    ));
}

#[test]
fn unclaimed_data_is_left_behind_if_a_task_has_mounted_it() {
    let standalone = VolumeCopy {
        has_task_data: false,
        ..FILLED
    };
    for is_claimed in [false, true] {
        for (copy, keys) in [
            (FILLED, &["volume_left_behind/data"][..]),
            (EMPTY, &[]),
            (standalone, &[]),
        ] {
            let (mut world, _) = replicas(&[1], &["data"]);
            if is_claimed {
                claim(&mut world, "data", 1);
            }
            put(&mut world, 2, "data", copy);

            assert_eq!(world.keys(), keys, "{copy:?}");
            assert!(!is_split(&world.state, "data"));
        }
    }
}

#[test]
fn a_copy_that_is_newer_than_the_record_is_reported() {
    let (mut world, _) = replicas(&[1], &["data"]);
    claim(&mut world, "data", 1);
    put(&mut world, 2, "data", VolumeCopy { epoch: 6, ..FILLED });

    assert!(
        world
            .only()
            .starts_with("volume_outdated/data: node-2 has newer data")
    );
    assert!(matches!(
        export_source(&world.state, "data"),
        Err(AmbiguousCopy::Newer { .. })
    ));
}

#[test]
fn the_advice_for_a_lost_home_is_a_backup_unless_the_node_has_joined_again() {
    let (mut world, tasks) = replicas(&[1], &["data"]);
    claim(&mut world, "data", 1);
    world.set_node(1, NodeState::Down);
    world.end(tasks[0], TaskState::Shutdown, "");
    world.task(1, TaskState::Pending, "");
    world.wait(5);
    assert!(
        world.problems()[1]
            .message
            .contains("shoal volume import --node NODE")
    );

    put(&mut world, 2, "data", VolumeCopy { epoch: 5, ..FILLED });
    assert!(
        world.problems()[1]
            .message
            .ends_with(&format!("shoal node rm {}", node_id(1)))
    );
}

#[test]
fn mounting_a_foreign_name_does_not_make_a_stack_its_owner() {
    let (world, _) = replicas(&[], &["shop_data", "blog_data"]);
    let owners =
        ["shop_data", "blog_data", "shop_unused"].map(|name| volume_owner(&world.state, name));

    assert_eq!(owners, [Some("shop".to_owned()), None, None]);
}

#[test]
fn host_faults_and_overlapping_subnets_are_reported() {
    let mut world = World::new(0, |_| {});
    let ingress = world.state.networks().find(|network| network.spec.ingress);
    let subnet = ingress.unwrap().subnet;
    describe(&mut world, 2, |node| {
        node.extensions.host_faults = vec!["firewalld rejects traffic".to_owned()];
        node.extensions.host_subnets = vec!["10.0.0.0/8".parse().unwrap(), subnet];
    });

    world.wait(5);
    assert_eq!(
        world.keys(),
        ["host_blocked/node-2", "subnet_overlap/ingress"]
    );
}

#[test]
fn only_the_isolated_node_of_a_broken_overlay_is_reported() {
    let mut world = World::new(0, |_| {});
    for (number, silent) in [(1_u8, &[3][..]), (2, &[3]), (3, &[1, 2])] {
        describe(&mut world, number.into(), |node| {
            node.data_addr = Some([10, 0, 0, number].into());
            node.extensions.silent_peers = silent.iter().map(|n| [10, 0, 0, *n].into()).collect();
        });
    }
    world.wait(5);
    assert_eq!(world.keys(), ["overlay_broken/node-3"]);

    world.set_node(3, NodeState::Down);
    assert_eq!(world.keys(), ["node_down/node-3", "quorum_at_risk/swarm"]);
}

#[test]
fn a_node_that_ignores_its_assignments_is_reported() {
    let mut world = World::new(0, |_| {});
    describe(&mut world, 2, |node| node.extensions.is_ahead = true);

    assert_eq!(world.keys(), ["node_ahead/node-2"]);
}

#[test]
fn a_drained_home_is_reported_after_two_minutes() {
    let (mut world, _) = replicas(&[1], &["data"]);
    claim(&mut world, "data", 1);
    let node = world.state.node(&node_id(1)).unwrap();
    let (id, version, mut spec) = (node.id, node.meta.version, node.spec.clone());
    spec.availability = shoal_types::spec::Availability::Drain;
    world.apply(Change::UpdateNodeSpec { id, version, spec });
    world.assert_healthy();

    world.wait(120);
    assert_eq!(world.keys(), ["drain_unfinished/node-1"]);
}

#[test]
fn a_new_home_and_a_release_replace_tasks_without_a_claim() {
    use crate::volumes::{merge::select_after, release_volume, set_volume_home};

    for is_release in [false, true] {
        let (mut world, tasks) = replicas(&[1], &["data"]);
        claim(&mut world, "data", 1);
        put(&mut world, 2, "data", FILLED);
        world.set_node(1, NodeState::Down);

        let mut changes = if is_release {
            release_volume(&world.state, "data").unwrap()
        } else {
            set_volume_home(
                &world.state,
                "data",
                node_id(2),
                Id::from_random([7; 17]),
                world.now,
            )
            .unwrap()
        };
        changes.extend(select_after(&world.state, "data", &changes));
        for change in changes {
            world.apply(change);
        }
        assert!(is_gathered_away(
            &world.state,
            world.state.task(&tasks[0]).unwrap()
        ));
    }
}

#[test]
fn a_split_volume_is_reported_before_its_first_task_starts() {
    let (mut world, _) = replicas(&[], &["data"]);
    put(&mut world, 1, "data", FILLED);
    put(&mut world, 2, "data", FILLED);
    world.task(1, TaskState::Pending, "");

    assert_eq!(world.keys(), ["volume_split/data"]);
}

#[test]
fn a_home_that_has_sent_its_copy_in_an_unknown_move_is_not_exported() {
    let (mut world, _) = replicas(&[1], &["data"]);
    claim(&mut world, "data", 1);
    put(
        &mut world,
        1,
        "data",
        VolumeCopy {
            epoch: 5,
            was_sent: true,
            ..FILLED
        },
    );

    assert_eq!(world.keys(), ["volume_outdated/data"]);
    assert!(export_source(&world.state, "data").is_err());
}

#[test]
fn a_volume_is_unconfirmed_after_a_restore_until_every_node_has_reported() {
    for (policy, keys) in [
        (VolumePolicy::Follow, &["volume_unconfirmed/data"][..]),
        (VolumePolicy::Any, &[]),
    ] {
        let (mut world, _) = replicas(&[1], &["data"]);
        world.update(|spec| spec.extensions.volume_policy = Some(policy));
        world.wait(3600);
        let mut cluster = Box::new(Cluster::clone(world.state.cluster().unwrap()));
        cluster.epoch += 1;
        let version = cluster.meta.version;
        world.apply(Change::UpdateCluster { version, cluster });

        for node in 1..=3 {
            assert_eq!(world.keys(), keys);
            describe(&mut world, node, |node| node.extensions.cluster_epoch = 1);
        }
        world.assert_healthy();
    }
}

#[test]
fn a_state_from_before_a_move_does_not_know_the_sent_copy() {
    let (mut world, _) = replicas(&[1], &["data"]);
    let copy = |epoch, was_sent| VolumeCopy {
        epoch,
        was_sent,
        ..FILLED
    };
    for (stored, reported, is_known) in [
        (copy(5, false), copy(5, true), false),
        (copy(3, true), copy(5, true), false),
        (copy(5, true), copy(5, true), true),
        (copy(3, true), copy(5, false), true),
    ] {
        put(&mut world, 1, "data", stored);
        let mut node = NodeDescription::default();
        node.extensions.volumes.insert("data".to_owned(), reported);

        assert_eq!(
            crate::volumes::knows_sent_copies(&world.state, node_id(1), &node),
            is_known
        );
    }
}
