//! Points from the commands of one node to `shoal project`, in the directory of a deployed project.

use shoal_api_types::{client::Client, wire::TaskState};
use shoal_project::model::stack::Stack;
use tokio::time::timeout;

use crate::{
    names::TIMEOUT,
    output,
    stack::compose::{Outline, Sources},
};

/// Returns the stack that `shoal deploy` would deploy from the working directory.
pub(crate) fn stack_here() -> Option<String> {
    let outline = Outline::read(&Sources::default()).ok()?;
    match outline.implied(None).ok()? {
        Some(environment) => outline.stack(environment, None).ok(),
        None => outline.name().ok().map(str::to_owned),
    }
}

/// Returns a line for the error about a missing container, if `name` is a service of the project.
pub(crate) async fn for_container(api: &Client, name: &str) -> Option<String> {
    let stack = stack_here()?;
    let service = api.service(&Stack(&stack).scope(name), false);
    timeout(TIMEOUT, service).await.ok()?.ok()?;
    Some(format!(
        "\n{name} is a service of the project {stack}: use shoal project, as in shoal project exec {name} sh"
    ))
}

/// Tells a terminal's user if `shoal ps` has omitted some of the project's containers.
pub(crate) async fn after_ps(api: &Client) {
    let Some(stack) = output::is_terminal().then(stack_here).flatten() else {
        return;
    };
    let filters = Stack(&stack).filters();
    let (Ok(Ok(tasks)), Ok(Ok(here))) = tokio::join!(
        timeout(TIMEOUT, api.tasks(&filters)),
        timeout(TIMEOUT, api.containers(false).filters(&filters)),
    ) else {
        return;
    };

    let running = tasks
        .iter()
        .filter(|task| task.status.state == TaskState::Running);
    if running.count() > here.len() {
        output::note(format!(
            "\nThe project {stack} has containers on other nodes. List all with: shoal project ps"
        ));
    }
}
