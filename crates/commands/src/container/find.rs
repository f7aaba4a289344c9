//! Containers by the names of their tasks: `web.1` stands for `web.1.ID`, and `web` for one of its tasks.

use std::io::{self, IsTerminal as _};

use serde_json::Value;

use crate::{
    api::{Api, Request},
    error::Result,
    json::text,
    opts::Filters,
    output::{self, human},
};

/// What the daemon says of a container or task.
pub(super) async fn inspect(api: &Api, name: &str) -> Result<Value> {
    or_task(api, name, async |container| {
        api.json(Request::get(&["containers", container, "json"]))
            .await
    })
    .await
}

/// The id of a container or task.
pub(super) async fn id(api: &Api, name: &str) -> Result<String> {
    Ok(text(&inspect(api, name).await?, "/Id").to_owned())
}

/// Has `call` done for the container `name`; if there is none, for that of the task `name`.
pub(super) async fn or_task<T>(
    api: &Api,
    name: &str,
    call: impl AsyncFn(&str) -> Result<T>,
) -> Result<T> {
    match call(name).await {
        Err(error) if error.is_not_found() => match task(api, name).await? {
            Some(container) => call(&container).await,
            None => Err(error),
        },
        other => other,
    }
}

/// The container of a task: the one that runs, or else the latest.
pub(super) async fn task(api: &Api, name: &str) -> Result<Option<String>> {
    let request = Request::get(&["containers", "json"]).flag("all", true);
    let containers = api.list(request).await?;
    let chosen = choose(&containers, name);
    if chosen.is_none() {
        return Ok(elsewhere(api, name).await);
    }
    if let Some(note) = chosen
        .as_ref()
        .and_then(|id| one_of_service(&containers, id, name))
    {
        tell(&note);
    }
    Ok(chosen)
}

/// The container of a task of the service `name` on another node, which managers reach.
async fn elsewhere(api: &Api, name: &str) -> Option<String> {
    let service = api.json(Request::get(&["services", name])).await.ok();
    let service = service.filter(|service| service["Spec"]["Name"] == name)?;
    let filters = Filters::default().with("service", text(&service, "/ID"));
    let tasks = api
        .list(Request::get(&["tasks"]).filters(&filters))
        .await
        .ok()?;
    let task = tasks
        .iter()
        .find(|task| task["Status"]["State"] == "running" && task["DesiredState"] == "running")?;
    tell(&format!(
        "{name} is a service: this is its task {} alone",
        human::short_id(text(task, "/ID"))
    ));
    Some(text(task, "/Status/ContainerStatus/ContainerID").to_owned())
}

/// To a person only: standard error may be the container's.
fn tell(note: &str) {
    if io::stderr().is_terminal() {
        output::note(note);
    }
}

/// Says which task stands for the service `name`.
fn one_of_service(containers: &[Value], id: &str, name: &str) -> Option<String> {
    let labels = &containers.iter().find(|container| container["Id"] == id)?["Labels"];
    let (task, _) = labels["com.docker.swarm.task.name"]
        .as_str()?
        .rsplit_once('.')?;
    (labels["com.docker.swarm.service.name"] == name)
        .then(|| format!("{name} is a service: this is its task {task} alone"))
}

fn choose(containers: &[Value], name: &str) -> Option<String> {
    let is_it = |container: &&Value| {
        let labels = &container["Labels"];
        let label = |key: &str| labels[key].as_str().unwrap_or_default();
        let id = label("com.docker.swarm.task.id");
        let full = label("com.docker.swarm.task.name");
        let named = full.strip_prefix(name);
        !id.is_empty()
            && !name.is_empty()
            && (id.starts_with(name) || named.is_some_and(|rest| rest.starts_with('.')))
    };
    // The newest come first.
    let mut found = containers.iter().filter(is_it).peekable();
    let latest = found.peek().copied();
    let running = found.find(|container| text(container, "/State") == "running");
    running
        .or(latest)
        .map(|container| text(container, "/Id").to_owned())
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
        ];
        let choose = |name| choose(&containers, name);
        assert_eq!(choose("web.1").as_deref(), Some("old"));
        assert_eq!(choose("web.10").as_deref(), Some("ten"));
        assert_eq!(choose("xyz").as_deref(), Some("new"));
        assert_eq!(choose("web"), Some("old".to_owned()));
        assert_eq!(choose("api.1"), None);
        let note = one_of_service(&containers, "old", "web").unwrap();
        assert!(note.ends_with("its task web.1 alone"), "{note}");
        assert_eq!(one_of_service(&containers, "old", "web.1"), None);
    }
}
