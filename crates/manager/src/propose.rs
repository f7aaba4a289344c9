//! Proposes commands that may exceed the size limit of a log entry.

use shoal_raft_store::{Change, Command, ProposeError, Store};
use shoal_transport::clock;

/// Returns a command that applies `changes` at the current time.
pub(crate) fn command(changes: Vec<Change>) -> Command {
    let at = clock::now();
    Command { at, changes }
}

/// Proposes `command`, and splits it if it is too large. A single change that is too large is dropped, because it would
/// block all others forever.
pub(crate) async fn in_parts(store: &Store, command: Command) -> Result<(), ProposeError> {
    let mut parts = vec![command];
    while let Some(mut command) = parts.pop() {
        match store.propose(command.clone()).await {
            Ok(_applied) => {}
            Err(ProposeError::TooLarge { .. }) if command.changes.len() > 1 => {
                let changes = command.changes.split_off(command.changes.len() / 2);
                let at = command.at;
                parts.push(Command { at, changes });
                parts.push(command);
            }
            Err(error @ ProposeError::TooLarge { .. }) => {
                tracing::error!(%error, "failed to commit a change that is too large; dropping it");
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
