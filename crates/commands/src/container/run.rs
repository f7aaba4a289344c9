//! `shoal run`.

use clap::Args;
use shoal_api_types::{client::ClientError, wire::docker_phrases};
use shoal_project::text::human;

use super::{args::ContainerFlags, attached, create, relay::Relay, signals::Forwarding, terminal};
use crate::{
    error::{CliError, Result},
    error_hints, output,
    session::Session,
};

#[derive(Debug, Args)]
pub(crate) struct RunArgs {
    /// Run container in background and print container ID
    #[arg(short, long)]
    detach: bool,
    /// Override the key sequence for detaching a container
    #[arg(long, value_name = "string")]
    detach_keys: Option<String>,
    /// Proxy received signals to the process (default true)
    #[arg(long, value_name = "bool")]
    sig_proxy: Option<bool>,
    #[command(flatten)]
    container: ContainerFlags,
}

pub(super) async fn run(session: &Session, args: &RunArgs) -> Result {
    let flags = &args.container;
    let mut body = create::body(session, flags, "run")?;
    let config = &mut body.config;
    if args.detach {
        if !flags.attach.is_empty() {
            return Err(CliError::message(
                "conflicting options: cannot specify both --attach and --detach",
            ));
        }
        config.attach_stdin = false;
        config.attach_stdout = false;
        config.attach_stderr = false;
        config.stdin_once = false;
    }
    let input = config.attach_stdin;
    let (stdout, stderr) = (config.attach_stdout, config.attach_stderr);
    terminal::check(input, flags.tty)?;

    let id = create::create_container(session, flags, &body)
        .await
        .map_err(|error| failed(error, &[]))?;
    if !stdout && !stderr {
        output::line(&id)?;
    }
    if !input && !stdout && !stderr {
        return match session.api.container_action(&id, "start").await {
            Ok(()) => Ok(()),
            Err(error) => Err(start_failed(session, &id, flags, error.into()).await),
        };
    }

    let is_proxy = args.sig_proxy.unwrap_or(true);
    let forwarding = is_proxy.then(|| Forwarding::begin(&session.api, &id));
    let relay = Relay {
        input,
        stdout,
        stderr,
        terminal: flags.tty,
        keys: session.config.detach_keys(&args.detach_keys),
        forwards_signals: is_proxy,
    };
    let attended = async {
        match attached::start(&session.api, &id, relay, flags.rm).await {
            Ok(exit) => attached::finish(exit)
                .await
                .map_err(|error| wait_failed(&id, error)),
            Err(error) => Err(start_failed(session, &id, flags, error).await),
        }
    };
    Forwarding::during(forwarding, attended).await
}

/// Handles a failed wait for a container that has started. A lost connection does not stop the container.
fn wait_failed(id: &str, error: CliError) -> CliError {
    if !matches!(error, CliError::Client(ClientError::Lost(_))) {
        return error;
    }
    let id = human::short_id(id);
    let hint = format!(
        "\nThe container is still running. Follow its output with: shoal logs --follow {id}"
    );
    error.wrap("", hint)
}

/// Handles a failed start. A `--rm` container is removed before this returns, so that a script can reuse its name.
async fn start_failed(
    session: &Session,
    id: &str,
    flags: &ContainerFlags,
    error: CliError,
) -> CliError {
    if !matches!(error, CliError::Refused { .. }) {
        return error;
    }
    if flags.rm {
        // The daemon removes `--rm` containers only after a start.
        let _ = session.api.remove_container(id).flag("v", true).await;
        // This fails if the container is already gone.
        let wait = session.api.wait_container(id);
        let _ = wait.query("condition", "removed").raw().await;
    }
    failed(error, &flags.words)
}

/// Gives `error` the exit status of `docker run`. `words` are the image and the command.
fn failed(mut error: CliError, words: &[String]) -> CliError {
    let status = docker_phrases::run_exit_status(&error.to_string());
    if status == 127 && words.get(1).is_some_and(|word| word.starts_with('-')) {
        error = error.wrap("", error_hints::FLAG_AFTER_IMAGE);
    }
    create::refusal(error, "run", status)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::status_of;

    #[test]
    fn a_flag_after_the_image_has_a_hint() {
        let error = CliError::message("exec: \"-d\": executable file not found");
        let text = failed(error, &["app".to_owned(), "-d".to_owned()]).to_string();
        let lines: Vec<_> = text.lines().collect();
        assert!(lines[1].starts_with("Flags go before the image"), "{text}");
        assert_eq!(
            lines[2..],
            ["", "Run 'shoal run --help' for more information"]
        );
    }

    #[test]
    fn a_script_can_tell_why_nothing_ran() {
        let code = |message: &str| status_of(&failed(CliError::message(message), &[]));
        assert_eq!(code("exec: \"x\": executable file not found in $PATH"), 127);
        assert_eq!(code("exec /x: permission denied"), 126);
        assert_eq!(code("No such image: x"), 125);
    }
}
