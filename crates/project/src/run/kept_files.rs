//! Finds the tasks that have started without the files that a deployment has shipped for them.
//!
//! A conflict fails an update while the earlier task runs. Without such a task, the node starts the
//! new one with the service's own version, so that a conflict never keeps a service down.

use shoal_api_types::wire::{Task, TaskState};
use shoal_types::{TaskCause, project_files::PATH_LABEL};

use super::context::Context;
use crate::{
    error::{Error, Result},
    model::{
        spec::mounts,
        stack::Stack,
        step::{Plan, Step},
    },
};

/// Fails if a task that is not among `earlier` has started in that way.
pub(crate) async fn check(
    cx: &Context,
    stack: &Stack<'_>,
    plan: &Plan,
    earlier: &[Task],
) -> Result {
    let written = plan.steps.iter().filter_map(Step::write);
    let mut options = written
        .flat_map(|new| mounts(&new.spec))
        .filter_map(|mount| mount.volume_options.as_ref());
    if !options.any(|own| own.labels.contains_key(PATH_LABEL)) {
        return Ok(());
    }

    let tasks = cx.tasks(&stack.filters()).await?;
    let affected = tasks.iter().find(|task| {
        task.status.state == TaskState::Running
            && TaskCause::from_text(&task.status.message) == Some(TaskCause::KeptFiles)
            && earlier.iter().all(|old| old.id != task.id)
    });
    let Some(task) = affected else {
        return Ok(());
    };
    let name = cx.service(&task.service_id, false).await?.spec.name;
    Err(Error::message(format!(
        "{name} runs, but without some of the deployed files, because it had changed them too. To \
         choose a version, give the path the setting keep or replace under x-shoal-mounts, and deploy again"
    )))
}
