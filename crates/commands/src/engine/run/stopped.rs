//! Waits until tasks can no longer write.

use shoal_api_types::client::Client;

use crate::{
    engine::{error::Result, model::stack::Stack},
    output::progress,
};

/// Waits until all tasks of the stack have ended, or only those of the service with the ID `service`.
pub(crate) async fn wait_until_ended(api: &Client, stack: &str, service: Option<&str>) -> Result {
    loop {
        let tasks = api.tasks(&Stack(stack).filters()).await?;
        if tasks
            .iter()
            .filter(|task| service.is_none_or(|id| task.service_id == id))
            .all(|task| task.status.state.is_terminal())
        {
            return Ok(());
        }
        tokio::time::sleep(progress::POLL).await;
    }
}
