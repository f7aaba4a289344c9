//! Waits until tasks can no longer write.

use shoal_api_types::{
    client::{Client, Filters},
    wire::{NodeState, Task},
};

use super::wait::Wait;
use crate::{
    error::{Error, Result},
    model::stack::Stack,
};

/// How a wait treats the tasks of a node that is down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DownNodes {
    /// They may still write to data that the next step opens or copies.
    Awaited,
    Ignored,
}

/// Waits until the `selected` tasks of `stack` have ended. Returns the names of the nodes whose
/// tasks it has ignored.
pub async fn until_ended(
    api: &Client,
    wait: Wait<'_>,
    stack: &str,
    down_nodes: DownNodes,
    selected: &dyn Fn(&Task) -> bool,
) -> Result<Vec<String>> {
    wait.until(async |is_late| {
        let mut tasks = api.tasks(&Stack(stack).filters()).await?;
        tasks.retain(|task| selected(task) && !task.status.state.is_terminal());

        let mut down = Vec::new();
        if down_nodes == DownNodes::Ignored && !tasks.is_empty() {
            down = api.nodes(&Filters::default()).await?;
            down.retain(|node| node.status.state == NodeState::Down && tasks.iter().any(|task| task.node_id == node.id));
            tasks.retain(|task| down.iter().all(|node| node.id != task.node_id));
        }

        if is_late && !tasks.is_empty() {
            return Err(Error::message(format!(
                "tasks of {stack} have not ended, and may still write to their volumes. Check their nodes with: shoal node ls"
            )));
        }
        Ok(tasks.is_empty().then(|| down.iter().map(|node| node.name().to_owned()).collect()))
    }).await
}
