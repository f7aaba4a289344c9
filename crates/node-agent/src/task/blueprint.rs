//! Translates a task into a blueprint for the engine, expanding its templates.

use std::collections::BTreeMap;

use shoal_engine::{
    blueprint::{Blueprint, MountSource, NetworkMode, host_options},
    events::{Subject, VolumeMounted},
    image::Image,
    image_config, image_labels,
};
use shoal_types::{
    object::{NodeDescription, Task},
    spec::{ContainerSpec, STACK_LABEL, stack_of},
    template::{self, TemplateError},
    wire::Assignments,
};

use super::{mounts, resources::resource_variables};

const PROJECT_LABEL: &str = "com.docker.compose.project";
const SERVICE_LABEL: &str = "com.docker.compose.service";

pub(crate) fn blueprint(
    task: &Task,
    image: Option<&Image>,
    node: &NodeDescription,
) -> Result<Blueprint, TemplateError> {
    let expand = |text: &str| template::expand(text, task, node);
    let spec = &task.spec.container;
    let variable = |variable: &String| match variable.split_once('=') {
        Some((key, value)) => format!("{key}={}", template::expanded(value, task, node)),
        None => variable.clone(),
    };
    let mut env: Vec<String> = spec.env.iter().map(variable).collect();
    let resources = resource_variables(&task.generic).into_iter();
    env.extend(resources.map(|(name, value)| format!("{name}={value}")));
    let mut host = host_options(&task.spec);
    if shoal_types::fork::source_of(&task.service_labels).is_some() {
        host.limits.lower_priority();
    }

    Ok(Blueprint {
        id: task.id.container(),
        name: task.name(),
        spec: ContainerSpec {
            hostname: match spec.hostname.as_str() {
                "" => task.extensions.hostname.clone(),
                own => expand(own)?,
            },
            env,
            ..spec.clone()
        },
        mounts: mounts::mounts(task, &volumes_of(image), node)?,
        host,
        limits: task.spec.limits.clone(),
        reservations: task.spec.reservations.clone(),
        log: task.spec.log_driver.clone(),
        network: if task.spec.host_network {
            NetworkMode::Host
        } else if task.spec.extensions.options.network_mode.is_some() {
            // For a shared network, the worker replaces this once the owner runs.
            NetworkMode::None
        } else {
            NetworkMode::Own
        },
        keeps_layer: false,
    })
}

/// Returns the volume paths that an image declares.
pub(crate) fn volumes_of(image: Option<&Image>) -> Vec<String> {
    image_config(image).volumes().clone().unwrap_or_default()
}

/// Returns the description of a task's container in events.
pub(crate) fn subject(
    task: &Task,
    image: Option<&Image>,
    set: &Assignments,
    node: &NodeDescription,
) -> Subject {
    let name = |id| {
        let network = set.networks.iter().find(|network| network.id == id);
        network.map_or_else(|| id.to_string(), |network| network.name.clone())
    };
    let attachments = task.attachments.iter();
    // If the mounts are invalid, the container was never created.
    let mounts = mounts::mounts(task, &volumes_of(image), node).unwrap_or_default();
    let volume = |mount: shoal_engine::blueprint::MountPoint| match mount.source {
        MountSource::Volume(volume) => Some(VolumeMounted {
            name: volume.name,
            target: mount.target,
            read_only: mount.read_only,
        }),
        MountSource::Bind(_) | MountSource::Tmpfs(_) | MountSource::Image(_) => None,
    };
    Subject {
        id: task.id.container(),
        name: task.name(),
        image: task.spec.container.image.clone(),
        labels: labels(task, image),
        networks: attachments
            .map(|a| (a.network.to_string(), name(a.network)))
            .collect(),
        volumes: mounts.into_iter().filter_map(volume).collect(),
    }
}

/// Returns the labels of a task's container: the image's, Compose's, the service's and Swarm's.
pub(crate) fn labels(task: &Task, image: Option<&Image>) -> BTreeMap<String, String> {
    let mut labels = image_labels(image);
    labels.extend(compose_labels(task).into_iter().flatten());
    labels.extend(task.spec.container.labels.clone());
    if let Some(mark) = &task.extensions.confined {
        labels.insert(STACK_LABEL.to_owned(), mark.stack.clone());
        if task.extensions.compose {
            labels.insert(PROJECT_LABEL.to_owned(), mark.stack.clone());
        }
    }

    let node = task.node.map(|node| node.to_string()).unwrap_or_default();
    let own = [
        ("com.docker.swarm.node.id", node),
        ("com.docker.swarm.service.id", task.service.to_string()),
        ("com.docker.swarm.service.name", task.service_name.clone()),
        ("com.docker.swarm.task", String::new()),
        ("com.docker.swarm.task.id", task.id.to_string()),
        ("com.docker.swarm.task.name", task.name()),
    ];
    labels.extend(own.map(|(key, value)| (key.to_owned(), value)));
    labels
}

/// Returns the labels by which proxies and log collectors recognize a Compose service.
///
/// `docker compose` manages only containers that also have its label `config-hash`. That label is
/// omitted, so that `docker compose down` does not remove tasks.
fn compose_labels(task: &Task) -> Option<[(String, String); 2]> {
    let stack = stack_of(&task.service_labels).filter(|_| task.extensions.compose)?;
    let name = task.service_name.strip_prefix(stack)?.strip_prefix('_')?;

    // If the name in the Compose file has dots, it is an alias.
    let mut aliases = task.attachments.iter().flat_map(|a| &a.aliases);
    let dotted = aliases.find(|alias| alias.contains('.') && alias.replace('.', "-") == name);
    let name = dotted.map_or(name, String::as_str);
    Some([
        (PROJECT_LABEL.to_owned(), stack.to_owned()),
        (SERVICE_LABEL.to_owned(), name.to_owned()),
    ])
}

#[cfg(test)]
mod tests {
    use shoal_types::Confined;

    use super::*;

    fn task() -> Task {
        Task {
            service_name: "my_shop_web".to_owned(),
            service_labels: [(STACK_LABEL.to_owned(), "my_shop".to_owned())]
                .into_iter()
                .collect(),
            ..crate::task::tests::task()
        }
    }

    fn compose_values(task: &Task) -> Vec<String> {
        let mut labels = labels(task, None);
        labels.retain(|label, _| label.starts_with("com.docker.compose."));
        labels.into_values().collect()
    }

    #[test]
    fn only_compose_tasks_have_the_project_and_service_labels() {
        let mut task = task();
        assert!(compose_values(&task).is_empty());

        task.extensions.compose = true;
        assert_eq!(compose_values(&task), ["my_shop", "web"]);
    }

    #[test]
    fn a_confined_task_cannot_name_another_project() {
        let mut task = task();
        task.extensions.compose = true;
        task.spec.container.labels = [(PROJECT_LABEL.to_owned(), "blog".to_owned())].into();
        assert_eq!(compose_values(&task), ["blog", "web"]);

        task.extensions.confined = Some(Confined {
            stack: "my_shop".to_owned(),
            ..Confined::default()
        });
        assert_eq!(compose_values(&task), ["my_shop", "web"]);
    }
}
