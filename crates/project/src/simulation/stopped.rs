//! A stopped project beside one-time commands, dependencies and failures.

use shoal_api_types::wire::{Service, ServiceStatus, TaskState};

use super::cluster::{Cluster, Planned};
use crate::{
    model::{
        options::Options,
        step::{Plan, Step},
    },
    plan::{
        adjust::Adjustment,
        hazards::{self, view::View},
        recipe,
        undo::undo,
    },
};

fn plan(cluster: &Cluster, services: &str) -> Planned {
    let root = tempfile::tempdir().unwrap();
    let file = root.path().join("compose.yaml");
    std::fs::write(&file, format!("services: {{{services}}}")).unwrap();
    cluster.plan(&file, "s", &Options::default()).unwrap()
}

fn deployed(services: &str) -> Cluster {
    let mut cluster = Cluster::default();
    let planned = plan(&cluster, services);
    cluster.deploy(&planned);
    cluster.history.recipe = Some(recipe::of(
        &planned.desired,
        None,
        Default::default(),
        None,
        false,
    ));
    cluster
}

fn execute(cluster: &mut Cluster, plan: &Plan) {
    for step in &plan.steps {
        cluster.perform(step);
    }
}

fn stopped(services: &str) -> Cluster {
    let mut cluster = deployed(services);
    let stop = Adjustment::Stop.plan(&cluster.survey("s")).unwrap();
    execute(&mut cluster, &stop);
    cluster
}

fn written(plan: &Plan) -> Vec<&str> {
    plan.steps
        .iter()
        .filter_map(Step::write)
        .map(|new| new.spec.name.as_str())
        .collect()
}

#[test]
fn a_completed_command_is_left_alone_but_a_crash_loop_is_awaited() {
    let mut cluster = deployed(
        "seed: {image: a, restart: 'no'}, worker: {image: a, command: work, restart: on-failure}",
    );
    let stack = &mut cluster.stack;
    for (service, task) in stack.services.iter_mut().zip(&mut stack.tasks) {
        service.service_status = Some(ServiceStatus::default());
        task.status.state = if service.spec.name == "s_seed" {
            TaskState::Complete
        } else {
            TaskState::Ready
        };
    }

    let survey = cluster.survey("s");
    assert_eq!(
        written(&Adjustment::Stop.plan(&survey).unwrap()),
        ["s_worker"]
    );
    let worker = survey.existing.service("s_worker").unwrap().id.as_str();
    let start = Adjustment::Start.plan(&survey).unwrap();
    assert!(matches!(&start.steps[..], [Step::AwaitRunning(ids)] if *ids == [worker]));
}

#[test]
fn a_deployment_starts_a_stopped_service_after_its_changed_dependency() {
    let services =
        |version| format!("app: {{image: a, depends_on: [db]}}, db: {{image: 'b:{version}'}}");
    let planned = plan(&stopped(&services(1)), &services(2));
    assert_eq!(written(&planned.plan), ["s_db", "s_app"]);
}

#[test]
fn a_deployment_awaits_each_service_that_it_starts_and_its_undo_stops_them() {
    let mut cluster = stopped("app: {image: a}, orphan: {image: b}");
    let (before, planned) = (cluster.stack.clone(), plan(&cluster, "app: {image: c}"));
    assert!(matches!(planned.plan.steps.last(), Some(Step::Await(name, _)) if name == "s_orphan"));

    execute(&mut cluster, &planned.plan);
    let back = undo(&before, &cluster.stack, &planned.names, &cluster.history).unwrap();
    execute(&mut cluster, &back);
    assert!(cluster.stack.services.iter().all(Service::is_held));
}

#[test]
fn a_client_of_a_database_can_be_scaled_on_its_volume() {
    for (rest, hazards) in [("depends_on: [db]", 0), ("", 1)] {
        let cluster = deployed(&format!(
            "db: {{image: a}}, worker: {{image: 'app:1', volumes: ['/srv/uploads:/uploads'], {rest}}}"
        ));
        let survey = cluster.survey("s");
        let scaling = Adjustment::Scale(vec![("s_worker".to_owned(), 2)]);

        let view = View::of(&survey, &scaling.plan(&survey).unwrap());
        assert_eq!(hazards::find(&view).len(), hazards, "{rest}");
    }
}
