//! `shoal run`.

use clap::Args;

use super::{
    args::ContainerFlags,
    attached::{self, Streams},
    create,
    relay::Relay,
    signals::Forwarding,
    terminal,
};
use crate::{
    api::Request,
    error::{CliError, Result, USAGE},
    output,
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
    #[arg(long, value_name = "bool", num_args = 0..=1, require_equals = true, default_missing_value = "true", hide_possible_values = true)]
    sig_proxy: Option<bool>,
    #[command(flatten)]
    container: ContainerFlags,
}

pub(super) async fn run(session: &Session, args: &RunArgs) -> Result {
    let flags = &args.container;
    let mut body = create::body(session, flags, "run")?;
    if args.detach {
        if !flags.attach.is_empty() {
            return Err(CliError::message(
                "conflicting options: cannot specify both --attach and --detach",
            ));
        }
        for stream in ["AttachStdin", "AttachStdout", "AttachStderr", "StdinOnce"] {
            body[stream] = false.into();
        }
    }
    let (input, stdout, stderr) = (
        body["AttachStdin"] == true,
        body["AttachStdout"] == true,
        body["AttachStderr"] == true,
    );
    terminal::check(input, flags.tty)?;

    let id = create::make(session, flags, &body).await.map_err(failed)?;
    if !stdout && !stderr {
        output::line(&id)?;
    }
    if !input && !stdout && !stderr {
        let started = session
            .api
            .done(Request::post(&["containers", &id, "start"]))
            .await;
        return match started {
            Ok(()) => Ok(()),
            Err(error) => Err(given_up(session, &id, flags.rm, error).await),
        };
    }

    let is_proxy = args.sig_proxy.unwrap_or(true);
    let forwarding = is_proxy.then(|| Forwarding::begin(&session.api, &id));
    let streams = Streams {
        stdout,
        stderr,
        relay: Relay {
            input,
            output: stdout || stderr,
            terminal: flags.tty,
            keys: session.config.detach_keys(&args.detach_keys),
            forwards_signals: is_proxy,
        },
    };
    let attended = async {
        match attached::start(&session.api, &id, streams, flags.rm).await {
            Ok(code) => attached::end_with(code.unwrap_or(0)),
            Err(error) => Err(given_up(session, &id, flags.rm, error).await),
        }
    };
    Forwarding::during(forwarding, attended).await
}

/// What to say of a container that did not start. One that removes itself has gone by then: a script may want its name.
async fn given_up(session: &Session, id: &str, is_removed: bool, error: CliError) -> CliError {
    if matches!(error, CliError::Lost(_)) {
        let id = output::human::short_id(id);
        return CliError::Message(format!(
            "{error}\nThe container goes on: shoal logs --follow {id}"
        ));
    }
    if !matches!(error, CliError::Refused { .. }) {
        return error;
    }
    if is_removed {
        // The daemon removes `--rm` containers only after a start.
        let remove = Request::delete(&["containers", id]).flag("v", true);
        let _ = session.api.done(remove).await;
        let wait = Request::post(&["containers", id, "wait"]).query("condition", "removed");
        // If it has gone already, there is nothing to wait for.
        let _ = session.api.done(wait).await;
    }
    failed(error)
}

/// Tells scripts whether there is no such program (127), it cannot be run (126), or something else is wrong (125).
fn failed(error: CliError) -> CliError {
    let message = error.to_string();
    let says = |words: &[&str]| words.iter().any(|words| message.contains(words));
    let code = if says(&["executable file not found", "no such file or directory"]) {
        127
    } else if says(&["permission denied", "is a directory"]) {
        126
    } else {
        USAGE
    };
    create::refusal(&error, "run", code)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_can_tell_why_nothing_ran() {
        let code = |message: &str| match failed(CliError::Refused {
            status: 400,
            message: message.to_owned(),
        }) {
            CliError::Ended { code, .. } => code,
            other => panic!("{other:?}"),
        };
        assert_eq!(code("exec: \"x\": executable file not found in $PATH"), 127);
        assert_eq!(code("exec /x: permission denied"), 126);
        assert_eq!(code("No such image: x"), 125);
    }
}
