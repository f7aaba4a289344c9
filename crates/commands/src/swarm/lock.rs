//! `shoal swarm unlock` and `unlock-key`.

use clap::Args;
use shoal_api_types::wire::{LocalNodeState, UnlockKey};

use crate::{
    error::{CliError, Result},
    output,
    session::Session,
};

#[derive(Debug, Args)]
pub(crate) struct UnlockKeyArgs {
    /// Only display the unlock key
    #[arg(short, long)]
    quiet: bool,
    /// Rotate unlock key
    #[arg(long)]
    rotate: bool,
}

pub(super) async fn unlock(session: &Session) -> Result {
    match session.api.info().await?.swarm.local_node_state {
        LocalNodeState::Inactive => {
            return Err(CliError::message("Error: This node is not part of a swarm"));
        }
        LocalNodeState::Pending | LocalNodeState::Active | LocalNodeState::Error => {
            return Err(CliError::message("Error: swarm is not locked"));
        }
        _ => {}
    }
    let unlock_key = output::secret::ask("Enter unlock key: ")?.trim().to_owned();
    Ok(session.api.unlock_swarm(&UnlockKey { unlock_key }).await?)
}

pub(super) async fn unlock_key(session: &Session, args: &UnlockKeyArgs) -> Result {
    if args.rotate {
        let swarm = session.api.edit_swarm().await?;
        if !swarm.spec.encryption_config.auto_lock_managers {
            return Err(CliError::message(
                "cannot rotate because autolock is not turned on",
            ));
        }
        let update = session.api.update_swarm(&swarm);
        update.query("rotateManagerUnlockKey", "true").await?;
        if !args.quiet {
            output::line("Successfully rotated manager unlock key.")?;
        }
    }
    if args.quiet {
        return output::line(current_unlock_key(session).await?);
    }
    print_unlock_command(session).await
}

async fn current_unlock_key(session: &Session) -> Result<String> {
    let key = session.api.unlock_key().await.map_err(CliError::from);
    let key =
        key.map_err(|error| CliError::message(format!("could not fetch unlock key: {error}")))?;
    match key.unlock_key.as_str() {
        "" => Err(CliError::message("no unlock key is set")),
        key => Ok(key.to_owned()),
    }
}

pub(super) async fn print_unlock_command(session: &Session) -> Result {
    let key = current_unlock_key(session).await?;
    output::line(format!(
        "To unlock a swarm manager after it restarts, run the `shoal swarm unlock`\ncommand and provide the following key:\n\n    {key}\n\nRemember to store this key in a password manager, since without it you\nwill not be able to restart the manager."
    ))
}
