//! Finds containers by task or service name: `web.1` matches `web.1.ID`, and `web` matches one of its tasks.

use std::io::{self, IsTerminal as _};

use shoal_api_types::{
    client::{Call, Client, Filters},
    wire::{ContainerInspect, ContainerPhase, ContainerSummary, TaskState},
};
use shoal_project::text::human;

use crate::{error::Result, output};

/// Inspects a container, or the container of a task.
pub(super) async fn inspect(api: &Client, name: &str) -> Result<ContainerInspect> {
    or_task(api, name, |container| api.container(container)).await
}

/// Sends `call` for the container `name`. If there is none, sends it for the container of the task `name`.
pub(super) async fn or_task<T: Send + 'static>(
    api: &Client,
    name: &str,
    call: impl Fn(&str) -> Call<T>,
) -> Result<T> {
    let error = match call(name).await {
        Err(error) if error.is_not_found() => error,
        other => return Ok(other?),
    };
    let container = task(api, name).await?.ok_or(error)?;
    Ok(call(&container).await?)
}

/// Says that the output for the service `name` is that of one task, if it has several. Unlike the note
/// on a terminal, this one reaches scripts and files, whose readers would take the part for the whole.
pub(super) async fn note_other_tasks(api: &Client, name: &str, command: &str) {
    let filters = Filters::default()
        .with("service", name)
        .with("desired-state", "running");
    if let Ok(tasks) = api.tasks(&filters).await
        && tasks.len() > 1
    {
        output::note(format!(
            "Only one of the {} tasks of {name}. For all, see: shoal {command} {name}",
            tasks.len()
        ));
    }
}

/// Returns the ID of a task's running container, or else of its newest one.
async fn task(api: &Client, name: &str) -> Result<Option<String>> {
    let containers = api.containers(true).await?;
    let Some(container) = choose(&containers, name) else {
        return Ok(on_other_node(api, name).await);
    };
    if let Some(task) = task_of_service(container, name) {
        // After a move or a failover, this node still has the container of the former task.
        if container.state != ContainerPhase::Running
            && let Some(running) = on_other_node(api, name).await
        {
            return Ok(Some(running));
        }
        note_chosen_task(name, task);
    }
    Ok(Some(container.id.clone()))
}

/// Returns the container of a running task of the service `name`. Managers forward requests for it to its node.
async fn on_other_node(api: &Client, name: &str) -> Option<String> {
    let service = api.service(name, false).await.ok();
    let service = service.filter(|service| service.spec.name == name)?;
    let tasks = api
        .tasks(&Filters::default().with("service", service.id))
        .await
        .ok()?;
    let task = tasks.into_iter().find(|task| {
        task.status.state == TaskState::Running && task.desired_state == TaskState::Running
    })?;
    note_chosen_task(name, &human::short_id(&task.id));
    Some(
        task.status
            .container_status
            .unwrap_or_default()
            .container_id,
    )
}

/// Only writes to a terminal, because a redirected standard error belongs to the container.
fn note_chosen_task(service: &str, task: &str) {
    if io::stderr().is_terminal() {
        output::note(format!(
            "{service} is a service; using only its task {task}"
        ));
    }
}

fn label<'a>(container: &'a ContainerSummary, key: &str) -> &'a str {
    container.labels.get(key).map_or("", String::as_str)
}

/// Returns the short name of the container's task, such as `web.1`, if it belongs to `service`.
fn task_of_service<'a>(container: &'a ContainerSummary, service: &str) -> Option<&'a str> {
    let (task, _) = label(container, "com.docker.swarm.task.name").rsplit_once('.')?;
    (label(container, "com.docker.swarm.service.name") == service).then_some(task)
}

fn choose<'a>(containers: &'a [ContainerSummary], name: &str) -> Option<&'a ContainerSummary> {
    let matches = |container: &&ContainerSummary| {
        let id = label(container, "com.docker.swarm.task.id");
        let rest = label(container, "com.docker.swarm.task.name").strip_prefix(name);
        !id.is_empty()
            && !name.is_empty()
            && (id.starts_with(name) || rest.is_some_and(|rest| rest.starts_with('.')))
    };
    // The daemon lists the newest container first.
    let mut found = containers.iter().filter(matches).peekable();
    let newest = found.peek().copied();
    found
        .find(|container| container.state == ContainerPhase::Running)
        .or(newest)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_task_is_found_by_its_slot_or_its_id() {
        let container = |id: &str, state: &str, name: &str, task: &str| {
            json!({"Id": id, "State": state, "Labels": {
                "com.docker.swarm.service.name": "web",
                "com.docker.swarm.task.id": task,
                "com.docker.swarm.task.name": format!("{name}.{task}"),
            }})
        };
        let containers = [
            json!({"Id": "own", "State": "running", "Labels": {}}),
            container("new", "exited", "web.1", "xyz"),
            container("old", "running", "web.1", "abc"),
            container("ten", "running", "web.10", "def"),
        ]
        .map(crate::json::typed);
        let choose = |name| choose(&containers, name).map(|container| container.id.clone());
        assert_eq!(choose("web.1").as_deref(), Some("old"));
        assert_eq!(choose("web.10").as_deref(), Some("ten"));
        assert_eq!(choose("xyz").as_deref(), Some("new"));
        assert_eq!(choose("web"), Some("old".to_owned()));
        assert_eq!(choose("api.1"), None);
        assert_eq!(task_of_service(&containers[2], "web"), Some("web.1"));
        assert_eq!(task_of_service(&containers[2], "web.1"), None);
    }
}
