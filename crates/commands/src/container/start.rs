//! `shoal start`.

use clap::Args;

use super::{attached, relay::Relay, signals::Forwarding};
use crate::{
    error::{CliError, Result},
    output,
    session::{Session, refusal},
    suggest,
};

#[derive(Debug, Args)]
pub(crate) struct StartArgs {
    /// Attach STDOUT/STDERR and forward signals
    #[arg(short, long)]
    attach: bool,
    /// Override the key sequence for detaching a container
    #[arg(long, value_name = "string")]
    detach_keys: Option<String>,
    /// Attach container's STDIN
    #[arg(short, long)]
    interactive: bool,
    #[arg(required = true, value_name = "CONTAINER")]
    containers: Vec<String>,
}

pub(super) async fn start(session: &Session, args: &StartArgs) -> Result {
    let api = &session.api;
    if !args.attach && !args.interactive {
        let mut failed = Vec::new();
        for name in &args.containers {
            match api.container_action(name, "start").await {
                Ok(()) => output::line(name)?,
                Err(error) => {
                    let error = suggest::with_names(api, refusal(error)?).await;
                    output::note(error.to_string());
                    failed.push(name.as_str());
                }
            }
        }
        return if failed.is_empty() {
            Ok(())
        } else {
            let failed = failed.join(", ");
            let message = format!("Error: failed to start containers: {failed}");
            Err(CliError::Message(message))
        };
    }
    let [name] = args.containers.as_slice() else {
        return Err(CliError::message(
            "you cannot start and attach multiple containers at once",
        ));
    };
    let container = api.container(name).await?;
    let (id, has_terminal) = (&container.id, container.config.tty);
    let forwarding = (!has_terminal).then(|| Forwarding::begin(api, id));
    let relay = Relay {
        input: args.interactive && container.config.open_stdin,
        stdout: true,
        stderr: true,
        terminal: has_terminal,
        keys: session.config.detach_keys(&args.detach_keys),
        forwards_signals: !has_terminal,
    };
    let is_removed = container.host_config.auto_remove;
    let attended =
        async { attached::finish(attached::start(api, id, relay, is_removed).await?).await };
    Forwarding::during(forwarding, attended).await
}
