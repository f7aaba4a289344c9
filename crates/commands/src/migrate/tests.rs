mod sameness;

use serde_json::{Value, json};
use shoal_project::{
    model::{desired::Desired, existing, spec, stack::Stack},
    translate::migrated,
};

use super::{
    compose,
    plan::{self, Project},
    protocol::Survey,
    settings,
    storage::Storage,
    swarm,
};
use crate::stack;

fn container(service: &str, is_running: bool, mounts: Value) -> Value {
    json!({
        "Id": service, "Name": format!("/shop-{service}-1"), "State": {"Running": is_running}, "Mounts": mounts,
        "Config": {"Image": "app", "Labels": {
            "com.docker.compose.project": "shop",
            "com.docker.compose.project.working_dir": "/srv/shop",
            "com.docker.compose.service": service,
            "com.docker.compose.oneoff": "False",
        }},
    })
}

fn bind(source: &str, target: &str) -> Value {
    json!({"Type": "bind", "Source": source, "Destination": target, "RW": true})
}

fn survey(containers: Vec<Value>) -> Survey {
    let paths = json!({"/srv/shop/data": {}, "/srv/shop/data/db": {}, "/opt/media": {}});
    serde_json::from_value(json!({"containers": containers, "paths": paths})).unwrap()
}

/// Returns the services of the project `shop`, the number of copies, and the problems.
fn convert(survey: &Survey, leave: &[String]) -> (Desired, usize, String) {
    let (names, mut project) = (["shop".to_owned()], Project::default());
    project.entry.project.clone_from(&names[0]);
    let mut storage = Storage::new(survey, &names, leave);
    let file = compose::describe(&mut project, &mut storage, &[]);
    storage.check(&names);

    let desired = Desired::of(
        &mut stack::compose::generated("shop", &file),
        &Stack("shop"),
    );
    (
        desired.unwrap(),
        storage.copies.len(),
        storage.problems.into_iter().collect(),
    )
}

#[test]
fn nested_paths_share_the_volume_that_deploy_expects() {
    let survey = survey(vec![
        container("db", true, json!([bind("/srv/shop/data/db", "/db")])),
        container("seed", false, json!([bind("/srv/shop/data", "/all")])),
    ]);
    let (desired, copies, problems) = convert(&survey, &[]);

    assert_eq!((copies, problems.as_str()), (1, ""));
    for (service, (subpath, replicas)) in desired.services.iter().zip([("db", 1), ("", 0)]) {
        let mount = &spec::mounts(&service.spec)[0];
        assert_eq!(mount.source, "shop_data-c2bbd0a0");
        assert_eq!(mount.volume_options.as_ref().unwrap().subpath, subpath);
        assert_eq!(service.spec.mode.replicas(), Some(replicas));
    }
}

#[test]
fn missing_or_shared_data_needs_an_explicit_decision() {
    let mounts = json!([bind("/opt/media", "/media"), bind("/opt/gone", "/gone")]);
    let other = json!({"Name": "/other", "State": {"Running": true}, "Mounts": mounts});
    let survey = survey(vec![container("web", true, mounts), other]);

    let (_, _, problems) = convert(&survey, &["typo".to_owned()]);
    for text in [
        "other also writes to /opt/media",
        "--leave /opt/gone",
        "typo matches no",
    ] {
        assert!(problems.contains(text), "{problems}");
    }
    let (_, copies, problems) = convert(&survey, &["/opt/media", "/opt/gone"].map(str::to_owned));
    assert_eq!((copies, problems.as_str()), (0, ""));
}

#[test]
fn unknown_settings_are_listed_and_inherited_ones_are_dropped() {
    let container = json!({
        "Config": {"Env": ["PATH=/bin", "A=$b"], "Cmd": ["run"], "Entrypoint": [], "User": "app"},
        "HostConfig": {"FutureLimit": 1, "BlkioWeight": 0, "PidMode": "container:a", "IpcMode": "host"},
    });
    let image = json!({"Config": {"Env": ["PATH=/bin"], "Entrypoint": ["init"], "User": "app"}});
    let (service, omitted) = settings::convert(&container, &image, &Value::Null);

    assert_eq!(
        service,
        json!({"environment": ["A=$b"], "entrypoint": ["run"], "ipc": "host"})
    );
    assert_eq!(omitted, ["FutureLimit", "PidMode"]);
}

#[test]
fn mounts_of_dockers_socket_and_data_are_hazards() {
    let mut survey = survey(Vec::new());
    survey.info = json!({"DockerRootDir": "/var/lib/docker"});
    for (path, count) in [
        ("/var/run/docker.sock", 1),
        ("/var/lib/docker/volumes", 1),
        ("/var/lib/docker/volumes/db/_data", 1),
        ("/var/lib/docker", 0),
        ("/etc/localtime", 0),
    ] {
        let mounts = json!([{"Type": "bind", "Source": path}]);
        let spec =
            crate::json::typed(json!({"TaskTemplate": {"ContainerSpec": {"Mounts": mounts}}}));
        assert_eq!(
            crate::migrate::checks::docker_mounts(&survey, &spec).len(),
            count,
            "{path}"
        );
    }
}

#[test]
fn data_on_another_swarm_node_prevents_the_migration() {
    let survey: Survey = serde_json::from_value(json!({
        "info": {"Swarm": {"NodeID": "here"}},
        "nodes": [{"ID": "there", "Description": {"Hostname": "worker"}}],
        "tasks": [{"ServiceID": "s", "NodeID": "there", "Status": {"State": "running"}}],
        "services": [{"ID": "s", "Spec": {
            "Name": "shop_db",
            "Labels": {"com.docker.stack.namespace": "shop"},
            "TaskTemplate": {"Future": 1, "ContainerSpec": {"Mounts": [{"Type": "volume", "Source": "data"}]}},
        }}],
    })).unwrap();
    assert!(plan::select(&survey, &["shoop".to_owned()]).is_err());
    let (names, mut project) = (plan::select(&survey, &[]).unwrap(), Project::default());
    project.entry.project.clone_from(&names[0]);

    let mut storage = Storage::new(&survey, &names, &[]);
    swarm::describe(&mut project, &mut storage).unwrap();
    assert!(
        storage
            .problems
            .first()
            .unwrap()
            .contains("other Swarm nodes (worker)")
    );
    assert!(storage.omitted.contains("shop_db: TaskTemplate.Future"));
}

#[test]
fn a_copied_bind_volume_stays_ordinary_in_later_deployments() {
    let mounts = json!([{"Type": "volume", "Name": "media", "Destination": "/m"}]);
    let mut survey = survey(vec![container("web", true, mounts)]);
    let labels = json!({"com.docker.compose.project": "shop"});
    let options = json!({"o": "bind", "device": "/opt/media"});
    survey
        .volumes
        .push(json!({"Name": "media", "Driver": "local", "Labels": labels, "Options": options}));
    let mut desired = convert(&survey, &[]).0;
    let existing = existing::Existing {
        services: crate::json::typed(json!([{"Spec": desired.services[0].spec}])),
        ..Default::default()
    };

    let mount = &mut desired.services[0].spec.container_mut().mounts[0];
    mount.volume_options.as_mut().unwrap().driver_config = Some(Default::default());
    migrated::keep_volumes(&mut desired, &existing);
    assert_eq!(
        spec::mounts(&desired.services[0].spec),
        spec::mounts(&existing.services[0].spec)
    );
}

#[test]
fn a_second_copy_in_docker_is_told_from_a_missing_stack() {
    let check = |in_docker, in_cluster| {
        crate::migrate::check_migrated("shop", "old", in_docker, in_cluster)
    };
    check(false, true).unwrap();
    for (runs, advice) in [(true, "compose -p shop stop"), (false, "is missing")] {
        assert!(check(runs, runs).unwrap_err().to_string().contains(advice));
    }
}
