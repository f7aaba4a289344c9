use std::time::Duration;

use shoal_raft_store::Change;
use shoal_types::{
    Timestamp,
    object::{NodeDescription, Task},
    spec::{Mount, MountKind, ServiceMode, ServiceSpec, VolumePolicy},
    template,
};

use super::*;
use crate::{
    ControlError,
    draft::Draft,
    testing::{cluster_changes, service_id, service_spec, task, task_id},
};

fn add(draft: &mut Draft, number: u32, spec: ServiceSpec) {
    let (id, spec) = (service_id(number), Box::new(spec));
    draft.push(Change::CreateService { id, spec }).unwrap();
}

/// Returns a cluster with a single writer that has no task.
fn database() -> Draft {
    let mut spec = service_spec("db", ServiceMode::Replicated { replicas: 1 });
    spec.extensions.single_writer = true;
    spec.task.container.mounts.push(Mount {
        kind: MountKind::Volume {
            name: "data".to_owned(),
            no_copy: false,
            labels: Default::default(),
            driver_options: Default::default(),
            subpath: String::new(),
        },
        target: "/data".into(),
        read_only: false,
    });

    let mut draft = Draft::new(State::default(), Timestamp::EPOCH);
    for change in cluster_changes() {
        draft.push(change).unwrap();
    }
    add(&mut draft, 1, spec);
    draft
}

fn job(draft: &Draft, words: &[&str]) -> Result<ServiceSpec, ControlError> {
    let command = OneOffCommand {
        command: words.iter().map(|&word| word.to_owned()).collect(),
        ..OneOffCommand::default()
    };
    let service = draft.state.service(&service_id(1)).unwrap();
    Ok(one_off_job(&draft.state, service, command, 7)?.0)
}

#[test]
fn a_command_never_becomes_a_second_writer() {
    let mut draft = database();
    let alone = job(&draft, &[]).unwrap();
    assert!(alone.extensions.single_writer && !alone.task.container.mounts[0].read_only);
    assert_eq!(alone.extensions.volume_policy, Some(VolumePolicy::Follow));

    draft
        .push(Change::CreateTask(Box::new(task(1, 1))))
        .unwrap();
    assert!(job(&draft, &["ls"]).unwrap().task.container.mounts[0].read_only);
    assert!(job(&draft, &[]).is_err());
}

#[test]
fn templates_expand_as_in_the_first_replica() {
    let task = Task::new(
        task_id(1),
        service_id(2),
        job(&database(), &[]).unwrap().task,
    );
    let name = template::expand(
        "{{.Service.Name}}-{{.Task.Slot}}",
        &task,
        &NodeDescription::default(),
    );
    assert_eq!(name.unwrap(), "db-1");
}

#[test]
fn a_job_without_a_node_or_service_is_removed() {
    let mut draft = database();
    let spec = job(&draft, &[]).unwrap();
    add(&mut draft, 2, spec);
    let is_over = |draft: &Draft, number, seconds| {
        let service = draft.state.service(&service_id(number)).unwrap();
        cleanup::is_over(
            &draft.state,
            service,
            service.meta.created_at.after(Duration::from_secs(seconds)),
        )
    };
    assert!(!is_over(&draft, 2, 59) && is_over(&draft, 2, 60) && !is_over(&draft, 1, 60));

    draft
        .push(Change::RemoveService { id: service_id(1) })
        .unwrap();
    assert!(is_over(&draft, 2, 0));
}

#[test]
fn a_database_server_never_starts_on_live_data() {
    let mut draft = database();
    assert!(job(&draft, &["postgres"]).is_ok());

    draft
        .push(Change::CreateTask(Box::new(task(1, 1))))
        .unwrap();
    for (line, is_allowed) in [
        ("postgres", false),
        (
            "docker-entrypoint.sh /usr/sbin/mysqld --skip-grant-tables",
            false,
        ),
        ("postgres --version", true),
        ("psql -U postgres", true),
    ] {
        let words: Vec<&str> = line.split(' ').collect();
        assert_eq!(job(&draft, &words).is_ok(), is_allowed, "{line}");
    }
}

#[test]
fn an_undeployed_service_respects_the_writers_of_its_volumes() {
    let mut draft = database();
    draft
        .push(Change::CreateTask(Box::new(task(1, 1))))
        .unwrap();
    let owner = draft.state.service(&service_id(1)).unwrap();
    let run = |spec| undeployed_job(&draft.state, owner, spec, OneOffCommand::default(), 7);

    let mut tool = owner.spec.clone();
    tool.extensions.single_writer = false;
    assert!(run(tool.clone()).is_err());

    tool.task.container.image = "tool".to_owned();
    let (job, warning) = run(tool).unwrap();
    assert!(job.task.container.mounts[0].read_only && warning.is_some());
}

#[test]
fn a_command_does_not_update_the_shipped_files_of_a_running_service() {
    let draft = database();
    let mut tool = (**draft.state.service(&service_id(1)).unwrap()).clone();
    let plain = tool.spec.task.container.mounts[0].kind.clone();
    if let MountKind::Volume { labels, .. } = &mut tool.spec.task.container.mounts[0].kind {
        labels.insert(
            shoal_types::project_files::UPDATE_LABEL.to_owned(),
            "replace".to_owned(),
        );
    }

    let (job, _) = one_off_job(&draft.state, &tool, OneOffCommand::default(), 7).unwrap();
    assert_eq!(job.task.container.mounts[0].kind, plain);
}
