mod clusters;
mod data;
mod kinds;
mod successors;

use shoal_raft_store::{Change, Command, State};
use shoal_types::{
    ClusterId, Desired, Id, Slot, TaskState, Timestamp, Version,
    format::FeatureLevel,
    object::{
        Cluster, File, Following, NodeState, Recovery, RecoveryFile, Secret, Sensitive, Task,
        Trust, UnlockKey, Volume, VolumeState, kind,
    },
    spec::{NetworkAttachmentSpec, ServiceMode},
    wire::backup::{Backup, Target},
};

use super::{
    RecoveryRequest, content, fingerprint,
    import::{self, Import},
    nodes,
    sources::{self, Listings, RecoverySource},
    volumes,
};
use crate::{
    draft::Draft,
    one_off::{OneOffCommand, one_off_job},
    planner::Planner,
    testing::{cluster_changes, network_id, node, node_id, service_id, service_spec, task},
};

const NOW: Timestamp = Timestamp(1_000_000);

fn apply(state: &mut State, changes: Vec<Change>) {
    let version = Version(state.version().0 + 1);
    state.apply(version, &Command { at: NOW, changes }).unwrap();
}

fn add_node(state: &mut State, number: u32) {
    let mut node = Box::new(node(number));
    node.description.extensions.feature_level = FeatureLevel::CURRENT;
    node.spec
        .labels
        .insert(format!("label-{number}"), String::new());
    apply(state, vec![Change::CreateNode(node)]);
}

/// A cluster with two nodes, a replaced secret, a volume, an updated service and a finished job.
fn lost_cluster() -> State {
    let mut state = State::default();
    apply(&mut state, cluster_changes());
    add_node(&mut state, 1);
    add_node(&mut state, 2);

    let secret = |id, data: &str| Secret::new(Id::from_random([id; 17]), "key", File::new(data));
    apply(&mut state, vec![Change::create_named(secret(9, "old"))]);
    let changes = Change::replace_named(
        state.version(),
        secret(9, "old").into(),
        secret(1, "new").into(),
    );
    apply(&mut state, changes);

    let source = Box::new(Following {
        epoch: state.cluster().map(|cluster| cluster.epoch),
        ..Following::default()
    });
    let followed = state.edit_project("shop", |own| own.source = Some(source));
    apply(&mut state, Vec::from_iter(followed));

    let body = VolumeState {
        has_data: true,
        ..VolumeState::new(Some(node_id(2)), 7, [].into(), NOW)
    };
    let volume = Volume::new(Id::from_random([2; 17]), "data", body);
    apply(&mut state, vec![Change::create_named(volume)]);

    let (id, mut spec) = (
        service_id(1),
        Box::new(service_spec("web", ServiceMode::Replicated { replicas: 1 })),
    );
    apply(
        &mut state,
        vec![Change::CreateService {
            id,
            spec: spec.clone(),
        }],
    );
    spec.task.networks.push(NetworkAttachmentSpec {
        network: network_id(3),
        aliases: Vec::new(),
    });
    let version = state.version();
    apply(
        &mut state,
        vec![Change::UpdateServiceSpec { id, version, spec }],
    );

    let mode = ServiceMode::ReplicatedJob {
        max_concurrent: 1,
        total_completions: 1,
    };
    let (id, spec) = (service_id(2), Box::new(service_spec("migrate", mode)));
    apply(&mut state, vec![Change::CreateService { id, spec }]);
    let mut done = Task {
        spec_version: state.version(),
        node: Some(node_id(1)),
        desired: Desired::Complete,
        ..task(2, 1)
    };
    done.status.state = TaskState::Complete;
    apply(&mut state, vec![Change::CreateTask(Box::new(done))]);
    state
}

fn new_cluster() -> State {
    let mut state = State::default();
    let cluster = Cluster::new(ClusterId::from_random([5; 17]), Trust::default());
    apply(&mut state, vec![Change::CreateCluster(Box::new(cluster))]);
    add_node(&mut state, 5);
    state
}

fn request(is_drill: bool) -> RecoveryRequest {
    let file = RecoveryFile {
        version: 1,
        target: Target::default(),
        key: Sensitive::default(),
    };
    RecoveryRequest {
        file,
        at: None,
        cluster: String::new(),
        nodes: [].into(),
        is_drill,
        is_check: false,
        is_dry_run: false,
    }
}

/// Returns the changes that import what `state` lacks.
fn remaining(state: &State, is_drill: bool) -> Vec<Change> {
    remaining_of(&lost_cluster(), state, is_drill)
}

fn remaining_of(lost: &State, state: &State, is_drill: bool) -> Vec<Change> {
    let content = &content::decode(&content::encode(lost).unwrap()).unwrap();
    let lost = &content.state;
    let recovery = &Recovery {
        nodes: nodes::map(lost, state, &[].into()),
        is_drill,
        is_importing: true,
        backup: "10".to_owned(),
        ..Recovery::default()
    };
    let import = Import {
        lost,
        recovery,
        file: &request(is_drill).file,
        image_holder: node_id(5),
    };
    let listings = Listings::from([("data".to_owned(), Ok(vec![backup(1, 20, 1)]))]);

    let mut draft = Draft::new(state.clone(), NOW);
    import.add_to(&mut draft).unwrap();
    volumes::add_records(
        &mut draft,
        content,
        recovery,
        &listings,
        &[].into(),
        &mut rand::rng(),
    )
    .unwrap();
    draft.into_changes()
}

fn recovered(is_drill: bool) -> State {
    let mut state = new_cluster();
    let changes = remaining(&state, is_drill);
    apply(&mut state, changes);
    let finish = import::finish(&state).unwrap();
    apply(&mut state, vec![finish]);
    state
}

fn backup(cluster: u8, epoch: u64, time: i64) -> Backup {
    Backup {
        id: time.to_string(),
        time: Timestamp(time),
        cluster: ClusterId::from_random([cluster; 17]),
        epoch,
        run: String::new(),
        files: 0,
        bytes: 0,
    }
}

fn plan(state: &State) -> Vec<Command> {
    Planner::new(state)
        .decide(state, Vec::new(), NOW, &mut rand::rng())
        .commands
}

#[test]
fn a_recovered_cluster_keeps_its_own_identity() {
    let state = recovered(false);
    assert_eq!(
        state.cluster().unwrap().id,
        new_cluster().cluster().unwrap().id
    );
    let labels: Vec<&String> = state
        .nodes()
        .flat_map(|node| node.spec.labels.keys())
        .filter(|key| key.starts_with("label"))
        .collect();
    assert_eq!(labels, ["label-1", "label-2", "label-5"]);
    assert_eq!(
        state.get_by_name::<kind::Secret>("key").unwrap().body.data,
        b"new"
    );
    assert!(state.service_named("web").unwrap().previous.is_some());

    let volume = state.volume("data").unwrap();
    assert_eq!(
        (volume.body.home, volume.body.epoch),
        (Some(node_id(5)), 21)
    );
    assert!(volume.extensions.awaits_restore);
}

#[test]
fn an_interrupted_import_continues_and_starts_nothing() {
    let mut state = new_cluster();
    for left in (1..=remaining(&state, false).len()).rev() {
        let mut changes = remaining(&state, false);
        assert_eq!(changes.len(), left);
        changes.truncate(1);
        apply(&mut state, changes);
        assert_eq!(plan(&state), []);
    }
    assert_eq!(remaining(&state, false), []);
}

#[test]
fn a_finished_job_does_not_run_again() {
    let mut state = recovered(false);
    for command in plan(&state) {
        apply(&mut state, command.changes);
    }

    let states = |service| -> Vec<TaskState> {
        state
            .tasks_of(service_id(service))
            .map(|task| task.status.state)
            .collect()
    };
    assert_eq!(states(1), [TaskState::Assigned]);
    assert_eq!(states(2), [TaskState::Complete]);
}

#[test]
fn only_empty_or_equally_recovered_swarms_are_accepted() {
    for (state, expected) in [
        (new_cluster(), [true, true]),
        (lost_cluster(), [false, false]),
        (recovered(false), [true, false]),
        (recovered(true), [false, true]),
    ] {
        assert_eq!(
            [false, true].map(|is_drill| request(is_drill).check(&state, NOW).is_ok()),
            expected
        );
    }
}

#[test]
fn a_drill_holds_tasks_on_the_host_network() {
    let mut task = task(1, 2);
    assert_eq!(super::held_task(&recovered(true), &task), None);
    task.spec.host_network = true;
    assert!(super::held_task(&recovered(true), &task).is_some());
    assert_eq!(super::held_task(&recovered(false), &task), None);
}

#[test]
fn the_highest_epoch_outranks_a_newer_backup() {
    let backups = [
        backup(2, 1, 5),
        backup(1, 2, 10),
        backup(1, 3, 20),
        backup(1, 2, 30),
        backup(2, 9, 40),
    ];
    for (at, expected) in [
        (None, Some("20")),
        (Some(19), Some("10")),
        (Some(9), Some("5")),
        (Some(4), None),
    ] {
        let chosen = sources::newest(&backups, Some(backups[1].cluster), at.map(Timestamp));
        assert_eq!(chosen.map(|backup| backup.id.as_str()), expected);
    }
}

#[test]
fn a_backup_with_missing_objects_is_rejected() {
    let mut files = content::encode(&lost_cluster()).unwrap();
    assert_eq!(files["secrets/key"], b"new");
    files.remove("state/00000001").unwrap();
    assert!(
        content::decode(&files)
            .unwrap_err()
            .contains("8 of 13 objects")
    );
}

#[test]
fn a_backup_cannot_join_or_unlock_its_cluster() {
    let trust = Trust {
        root_key: vec![7; 32],
        worker_secret: [7; 16],
        manager_secret: [7; 16],
        ..Trust::default()
    };
    let mut cluster = Box::new(Cluster::new(ClusterId::from_random([5; 17]), trust));
    cluster.unlock_key = Some(UnlockKey([7; 32]));
    let mut state = State::default();
    apply(&mut state, vec![Change::CreateCluster(cluster)]);

    let content = content::decode(&content::encode(&state).unwrap()).unwrap();
    let saved = content.state.cluster().unwrap();
    assert_eq!(saved.trust, Trust::default());
    assert_eq!(saved.files_salt(), state.cluster().unwrap().files_salt());
    assert_eq!(saved.unlock_key, Some(UnlockKey([0; 32])));
}

#[test]
fn starting_tasks_does_not_change_the_fingerprint() {
    let mut state = lost_cluster();
    let before = fingerprint(&state);
    let started = Task {
        spec_version: state.service_named("web").unwrap().spec_version,
        ..task(1, 2)
    };
    apply(&mut state, vec![Change::CreateTask(Box::new(started))]);
    assert_eq!(fingerprint(&state), before);

    apply(
        &mut state,
        vec![Change::RemoveService { id: service_id(1) }],
    );
    assert_ne!(fingerprint(&state), before);
}

#[test]
fn equally_named_nodes_get_distinct_and_connected_successors() {
    let swarm = |nodes: &[(u32, NodeState)]| {
        let mut state = State::default();
        for &(number, status) in nodes {
            let mut node = Box::new(node(number));
            (node.description.hostname, node.status.state) = ("debian".to_owned(), status);
            let command = Command {
                at: Timestamp(number.into()),
                changes: vec![Change::CreateNode(node)],
            };
            state.apply(Version(number.into()), &command).unwrap();
        }
        state
    };
    let lost = swarm(&[(1, NodeState::Ready), (2, NodeState::Ready)]);
    let new = swarm(&[
        (3, NodeState::Down),
        (4, NodeState::Unknown),
        (5, NodeState::Ready),
        (6, NodeState::Ready),
    ]);

    let successors: Vec<_> = nodes::map(&lost, &new, &[].into()).into_values().collect();
    assert_eq!(successors, [node_id(5), node_id(6)]);
}

#[test]
fn a_finished_drill_cannot_succeed_again_a_day_later() {
    let tomorrow = NOW.after(std::time::Duration::from_hours(24));
    let mut state = recovered(true);
    assert!(request(true).check(&state, tomorrow).is_ok());

    let mut volume = Volume::clone(state.volume("data").unwrap());
    volume.extensions.awaits_restore = false;
    let restored = Change::update_named(volume.meta.version, volume.into());
    apply(&mut state, vec![restored]);
    assert!(request(true).check(&state, NOW).is_ok());
    assert!(request(true).check(&state, tomorrow).is_err());
}

#[test]
fn backups_that_do_not_fit_together_cause_a_warning() {
    let mut lost = new_cluster();
    for (id, name) in [(1, "data"), (2, "wal")] {
        let body = VolumeState::new(
            Some(node_id(5)),
            7,
            [("db".to_owned(), Slot(1))].into(),
            NOW,
        );
        let volume = Volume::new(Id::from_random([id; 17]), name, body);
        apply(&mut lost, vec![Change::create_named(volume)]);
    }
    let warning = |wal: Backup| {
        let planned = [("data", backup(5, 7, 10)), ("wal", wal)].map(|(name, backup)| {
            volumes::RecoveredVolume {
                name: name.to_owned(),
                source: Ok((RecoverySource::Backup(backup), node_id(5))),
            }
        });
        super::warnings::of_mismatches(&lost, &planned).pop_first()
    };

    assert_eq!(warning(backup(5, 8, 10)), None);
    assert!(
        warning(backup(5, 7, 9))
            .unwrap()
            .contains("different times")
    );
    assert!(
        warning(backup(5, 6, 10))
            .unwrap()
            .contains("wal was replaced")
    );
}

#[test]
fn an_unfinished_import_is_listed_as_a_problem() {
    let mut state = new_cluster();
    let first = remaining(&state, false).remove(0);
    apply(&mut state, vec![first]);

    let usage = crate::usage::ClusterUsage::default();
    let (problems, _) = crate::problems::Tracker::new(&state).update(&state, &usage, NOW);
    let text = format!("{:?}", problems.list);
    assert!(text.contains("shoal recover"), "{text}");
}

#[test]
fn a_backup_has_maintenance_but_no_one_off_jobs() {
    let mut state = lost_cluster();
    let before = fingerprint(&state);
    let start = state.edit_project("shop", |own| own.maintenance = Some(Box::default()));
    apply(&mut state, Vec::from_iter(start));
    assert_ne!(fingerprint(&state), before);

    let web = state.service(&service_id(1)).unwrap();
    let (job, _) = one_off_job(&state, web, OneOffCommand::default(), 7).unwrap();
    let (id, spec) = (service_id(3), Box::new(job));
    apply(&mut state, vec![Change::CreateService { id, spec }]);

    let saved = content::decode(&content::encode(&state).unwrap()).unwrap();
    assert!(saved.state.service(&id).is_none());
    assert!(
        saved
            .state
            .project("shop")
            .unwrap()
            .body
            .maintenance
            .is_some()
    );
}

#[test]
fn a_recovery_pauses_automatic_updates_and_a_drill_has_none() {
    let state = recovered(false);
    let following = crate::projects::follow::of(&state, "shop").unwrap();
    assert!(crate::projects::follow::pause_of(&state, following).is_some());
    assert_eq!(crate::projects::follow::of(&recovered(true), "shop"), None);
}
