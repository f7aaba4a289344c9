//! A service keeps its image, devices and files, or the plan says otherwise.

use serde_json::{Value, json};
use shoal_api_types::wire::ServiceSpec;
use shoal_project::model::spec;

use super::{container, convert, survey};
use crate::{
    json::typed,
    migrate::{images::choice, losses, plan::Project, settings, storage::Storage, trial},
    stack::compose,
};

fn hazards(check: impl FnOnce(&mut Storage<'_>)) -> Vec<String> {
    let survey = survey(Vec::new());
    let mut storage = Storage::new(&survey, &[], &[]);
    check(&mut storage);
    storage
        .hazards
        .into_iter()
        .map(|hazard| hazard.id)
        .collect()
}

#[test]
fn replicas_must_have_images_with_equal_contents() {
    for (layer, is_refused) in [("a", false), ("b", true)] {
        let mut survey = survey(vec![container("web", true, json!([])); 2]);
        survey.containers[1]["Id"] = json!("second");
        for (id, layer) in [("web", "a"), ("second", layer)] {
            survey.images.insert(
                id.to_owned(),
                json!({"Id": id, "RootFS": {"Layers": [layer]}}),
            );
        }

        assert_eq!(
            convert(&survey, &[]).2.contains("different images"),
            is_refused
        );
    }
}

#[test]
fn a_swarm_task_must_be_known_to_run_its_services_image() {
    let template = |image: &str| json!({"ContainerSpec": {"Image": image}});
    let service = json!({"ID": "s", "Spec": {"Name": "web", "TaskTemplate": template("app:2")}});
    let task = json!({"Status": {"State": "running"}, "Spec": template("app:1")});

    let found = hazards(|storage| {
        let mut spec: ServiceSpec = typed(service["Spec"].clone());
        choice::of_service(
            &mut Project::default(),
            storage,
            &service,
            &[&task],
            &mut spec,
        )
        .unwrap();
        assert!(
            storage
                .problems
                .first()
                .unwrap()
                .contains("finish its update")
        );
    });
    assert_eq!(found, ["image:web"]);
}

#[test]
fn gpu_requests_become_reservations() {
    let requests = json!([
        {"Driver": "", "Count": -1, "DeviceIDs": null, "Capabilities": [["gpu"]]},
        {"Driver": "nvidia", "Count": 2, "Capabilities": [["gpu"]], "Options": {}},
        {"Driver": "cdi", "Count": 0, "DeviceIDs": ["a.com/b=c"], "Capabilities": null},
    ]);
    let container = json!({"HostConfig": {"DeviceRequests": requests}});
    let (mut service, omitted) = settings::convert(&container, &Value::Null, &Value::Null);
    service["image"] = json!("app");
    let loaded = compose::generated("shop", &json!({"services": {"web": service}}));

    let reserved = &loaded.project.services.0["web"]
        .deploy
        .resources
        .reservations;
    let devices = reserved.iter().flat_map(|reserved| &reserved.devices);
    let found: Vec<_> = devices
        .map(|own| (own.count.as_str(), own.device_ids.len()))
        .collect();
    assert_eq!(found, [("", 0), ("2", 0), ("", 1)]);
    assert!(omitted.is_empty());
}

#[test]
fn settings_that_a_service_depends_on_are_hazards() {
    let container = json!({
        "Config": {"Env": ["A={{.Node.ID}}", "B={{.Title}}", "C"]},
        "HostConfig": {"PidMode": "container:a", "IpcMode": "shareable", "BlkioWeight": 10},
    });
    let spec: ServiceSpec =
        typed(json!({"Name": "web", "Labels": {"shoal-stack.unapplied": "gpus"}}));

    let found = hazards(|storage| {
        losses::of_container(storage, "web", &container);
        losses::of_spec(storage, &spec);
    });
    assert_eq!(
        found,
        ["setting:web:pid", "setting:web:A", "setting:web:gpus"]
    );
}

#[test]
fn only_possible_data_outside_volumes_is_a_hazard() {
    for (path, has_content, count) in [
        ("/app/shop.db", true, 1),
        ("/app/uploads", false, 0),
        ("/run/state", true, 0),
        ("/etc/nginx/conf.d/default.conf", true, 0),
        ("/app/__pycache__/a.pyc", true, 0),
    ] {
        let container = json!({"Changes": [{"Path": path, "HasContent": has_content}]});
        assert_eq!(
            hazards(|storage| storage.changes("web", &container)).len(),
            count,
            "{path}"
        );
    }
}

#[test]
fn a_trial_touches_no_copied_data_or_block_device() {
    let volume = |kind: &str| json!({"Type": "volume", "Source": kind, "VolumeOptions": {"DriverConfig": {"Options": {"type": kind}}}});
    let mounts = json!([{"Type": "volume", "Source": "data"}, volume("ext4"), volume("nfs"), {"Type": "bind", "Source": "/dev/dri"}]);
    let spec: ServiceSpec = typed(json!({"TaskTemplate": {"ContainerSpec": {"Mounts": mounts}}}));

    let job = trial::job(&spec, "old").unwrap();
    let sources: Vec<_> = spec::mounts(&job)
        .iter()
        .map(|mount| &mount.source)
        .collect();
    assert_eq!(sources, ["nfs", "/dev/dri"]);
}

#[test]
fn lost_databases_and_large_directories_are_named_first() {
    let paths = [
        "/app/.a",
        "/app/up/1",
        "/app/up/2",
        "/var/z.sqlite",
        "/root/.viminfo",
    ];
    let changes = paths.map(|path| json!({"Path": path, "HasContent": true}));
    hazards(|storage| {
        storage.changes("web", &json!({"Changes": changes}));
        let text = &storage.hazards[0].text;
        assert!(
            text.contains(": /var/z.sqlite, 2 files in /app/up/, /app/.a. If"),
            "{text}"
        );
    });
}
