//! `shoal attach`.

use std::time::Duration;

use clap::Args;
use shoal_api_types::wire::ContainerState;

use super::{
    attached::{self, follow_window},
    find,
    relay::{End, Relay},
    signals::Forwarding,
    terminal,
};
use crate::{
    error::{CliError, Result},
    session::Session,
};

#[derive(Debug, Args)]
pub(crate) struct AttachArgs {
    /// Override the key sequence for detaching a container
    #[arg(long, value_name = "string")]
    detach_keys: Option<String>,
    /// Do not attach STDIN
    #[arg(long)]
    no_stdin: bool,
    /// Proxy all received signals to the process (default true)
    #[arg(long, value_name = "bool")]
    sig_proxy: Option<bool>,
    #[arg(value_name = "CONTAINER")]
    container: String,
}

/// The time that a program on a busy node needs to notice a resize. If the size were restored sooner, it would not redraw.
const RESIZE_DELAY: Duration = Duration::from_millis(100);

pub(super) async fn attach(session: &Session, args: &AttachArgs) -> Result {
    let api = &session.api;
    let container = find::inspect(api, &args.container).await?;
    check(&container.state)?;
    let (id, has_terminal) = (&container.id, container.config.tty);
    terminal::check(!args.no_stdin, has_terminal)?;

    let is_proxy = args.sig_proxy.unwrap_or(true) && !has_terminal;
    let forwarding = is_proxy.then(|| Forwarding::begin(api, id));
    let relay = Relay {
        input: !args.no_stdin && container.config.open_stdin,
        stdout: true,
        stderr: true,
        terminal: has_terminal,
        keys: session.config.detach_keys(&args.detach_keys),
        forwards_signals: is_proxy,
    };
    let (connection, ended) = tokio::join!(relay.attach(api, id), api.wait_container(id));
    let (connection, ended) = (connection?, ended?);
    let resize = || api.container_action(id, "resize");
    if has_terminal && let Some(size) = terminal::window() {
        // A program only redraws its prompt when the size changes.
        attached::resize(resize(), size.map(|cells| cells.saturating_add(1))).await;
    }
    let window = async {
        tokio::time::sleep(RESIZE_DELAY).await;
        follow_window(resize).await
    };
    let attended = async {
        let end = tokio::select! {
            end = relay.run(connection) => end?,
            never = window, if has_terminal => match never {},
        };
        match end {
            End::Detached => Err(CliError::message("read escape sequence")),
            End::Closed => attached::finish(Some(ended)).await,
        }
    };
    Forwarding::during(forwarding, attended).await
}

fn check(state: &ContainerState) -> Result {
    let refused = if !state.running {
        "You cannot attach to a stopped container, start it first"
    } else if state.paused {
        "You cannot attach to a paused container, unpause it first"
    } else if state.restarting {
        "You cannot attach to a restarting container, wait until it is running"
    } else {
        return Ok(());
    };
    Err(CliError::message(refused))
}
