//! Runs a container or an exec with this process attached to its streams.

use std::convert::Infallible;

use shoal_api_types::client::{Call, Client, PendingExit};

use super::{
    relay::{End, Relay},
    terminal,
};
use crate::{
    error::{CliError, Result, exit_with},
    output,
};

/// Attaches to a container, starts it, and relays its streams until they close. Returns its pending exit, or `None` if the user
/// detached. With `is_removed`, the exit also waits for the container's removal.
pub(super) async fn start(
    api: &Client,
    id: &str,
    relay: Relay,
    is_removed: bool,
) -> Result<Option<PendingExit>> {
    let condition = if is_removed { "removed" } else { "next-exit" };
    // Attach and register the wait before the start, so that neither output nor the exit is missed.
    let wait = api.wait_container(id).query("condition", condition);
    let (connection, ended) = tokio::join!(relay.attach(api, id), wait);
    let (connection, ended) = (connection?, ended?);

    let mut relayed = Box::pin(relay.run(connection));
    let mut started = api.container_action(id, "start").into_future();
    let early = tokio::select! {
        started = &mut started => {
            started?;
            None
        }
        // The program can exit before the response to the start arrives.
        end = &mut relayed => {
            started.await?;
            Some(end)
        }
    };

    let end = match early {
        Some(end) => end?,
        None if relay.terminal => {
            tokio::select! {
                end = &mut relayed => end?,
                never = Box::pin(follow_window(|| api.container_action(id, "resize"))) => match never {},
            }
        }
        None => relayed.await?,
    };
    // Without attached output, the command does not wait for the exit.
    Ok((end == End::Closed && relay.has_output()).then_some(ended))
}

/// Waits for the exit, if there is one to wait for, and passes its status on as the result of the command.
pub(super) async fn finish(exit: Option<PendingExit>) -> Result {
    match exit {
        Some(exit) => exit_with(exit_code(exit).await?),
        None => Ok(()),
    }
}

/// Waits for a container to exit, and returns its status.
pub(super) async fn exit_code(exit: PendingExit) -> Result<u8> {
    let result = exit.result().await?;
    let result = result
        .ok_or_else(|| CliError::message("the daemon stopped before the container exited"))?;
    if let Some(error) = result.error.filter(|error| !error.message.is_empty()) {
        output::note(format!("Error waiting for container: {}", error.message));
        return Ok(crate::error::USAGE);
    }
    Ok(status(result.status_code))
}

/// An exit status has eight bits.
pub(super) fn status(code: i64) -> u8 {
    u8::try_from(code & 0xff).unwrap_or(u8::MAX)
}

/// Sends a resize call with the size `[rows, columns]`.
pub(super) async fn resize(call: Call<()>, [rows, columns]: [u16; 2]) {
    // This fails if the program has just exited.
    let _ = call
        .query("h", rows.to_string())
        .query("w", columns.to_string())
        .await;
}

/// Keeps a container's terminal at the size of the local one. `call` returns the resize call.
pub(crate) async fn follow_window(call: impl Fn() -> Call<()>) -> Infallible {
    terminal::watch_window(async |size| resize(call(), size).await).await
}
