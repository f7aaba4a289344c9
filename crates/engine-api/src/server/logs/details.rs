//! The attributes that `logs --details` shows before each line.

use std::{collections::BTreeMap, sync::Arc};

use shoal_api_types::percent::encode_form;
use shoal_engine::{LogSource, Snapshot};
use shoal_types::{NodeId, object::Task};

/// The attributes that the container's log options select.
pub(super) fn of_container(container: &Snapshot) -> Arc<str> {
    let id = container.id();
    let source = LogSource {
        id: id.as_str(),
        name: container.name(),
        image: &container.spec().image,
        image_id: &container.desired.image_id,
        command: &container.command(),
        labels: &container.labels(),
        env: &container.env(),
    };
    encode(&source.attributes(&container.log).0)
}

/// Returns the three IDs that `docker service logs` requires, and the labels and variables that the task's log options select. A
/// manager knows neither the image's values nor the tag.
pub(super) fn of_task(task: &Task, node: NodeId) -> Arc<str> {
    let mut driver = task.spec.log_driver.clone().unwrap_or_default();
    driver.options.remove("tag");
    let source = LogSource {
        id: "",
        name: "",
        image: "",
        image_id: "",
        command: &[],
        labels: &task.spec.container.labels,
        env: &task.spec.container.env,
    };
    let (mut attributes, _invalid) = source.attributes(&driver);
    let ids = [
        ("node", node.to_string()),
        ("service", task.service.to_string()),
        ("task", task.id.to_string()),
    ];
    attributes.extend(ids.map(|(kind, id)| (format!("com.docker.swarm.{kind}.id"), id)));
    encode(&attributes)
}

/// `key=value,…`, escaped as in a URL's query.
fn encode(attributes: &BTreeMap<String, String>) -> Arc<str> {
    let pair =
        |(key, value): (&String, &String)| format!("{}={}", encode_form(key), encode_form(value));
    let pairs: Vec<String> = attributes.iter().map(pair).collect();
    pairs.join(",").into()
}
