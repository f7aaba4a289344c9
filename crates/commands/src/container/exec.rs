//! `shoal exec`.

use std::path::PathBuf;

use clap::Args;
use shoal_api_types::wire::{ExecCreate, ExecStart};

use super::{
    attached::{self, follow_window},
    find,
    relay::{End, Relay},
    terminal,
};
use crate::{
    error::{CliError, Result, exit_with, usage},
    opts::list,
    session::Session,
};

#[derive(Debug, Args)]
pub(crate) struct ExecArgs {
    /// Detached mode: run command in the background
    #[arg(short, long)]
    pub(crate) detach: bool,
    /// Override the key sequence for detaching a container
    #[arg(long, value_name = "string")]
    pub(crate) detach_keys: Option<String>,
    /// Set environment variables
    #[arg(short, long, value_name = "list", value_parser = list::env)]
    pub(crate) env: Vec<String>,
    /// Read in a file of environment variables
    #[arg(long, value_name = "list")]
    pub(crate) env_file: Vec<PathBuf>,
    /// Keep STDIN open even if not attached
    #[arg(short, long)]
    pub(crate) interactive: bool,
    /// Give extended privileges to the command
    #[arg(long)]
    pub(crate) privileged: bool,
    /// Allocate a pseudo-TTY
    #[arg(short, long)]
    pub(crate) tty: bool,
    /// Username or UID (format: "<name|uid>[:<group|gid>]")
    #[arg(short, long, value_name = "string")]
    pub(crate) user: Option<String>,
    /// Working directory inside the container
    #[arg(short, long, value_name = "string")]
    pub(crate) workdir: Option<String>,
    #[arg(value_name = "CONTAINER")]
    pub(crate) container: String,
    /// Flags after the container belong to the command.
    #[arg(required = true, value_name = "COMMAND", num_args = 1..)]
    pub(crate) command: Vec<String>,
}

pub(crate) async fn exec(session: &Session, args: &ExecArgs) -> Result {
    if let Some(flag) = args.command.first().filter(|word| word.starts_with('-')) {
        let container = &args.container;
        return Err(usage(match flag.as_str() {
            "-c" => format!(
                "-c is not a program: name a shell, as in shoal exec {container} sh -c COMMAND"
            ),
            "--" => format!("-- is not a program: remove it, as in shoal exec {container} COMMAND"),
            _ => format!(
                "{flag} is not a program: flags go before the container, as in shoal exec {flag} {container} COMMAND"
            ),
        }));
    }
    let api = &session.api;
    let keys = session.config.detach_keys(&args.detach_keys);
    let window = terminal::window().filter(|_| args.tty);
    let request = ExecCreate {
        attach_stdin: args.interactive && !args.detach,
        attach_stdout: !args.detach,
        attach_stderr: !args.detach,
        tty: args.tty,
        detach: args.detach,
        detach_keys: keys.clone(),
        env: [list::env_files(&args.env_file)?, args.env.clone()].concat(),
        cmd: args.command.clone(),
        privileged: args.privileged,
        user: args.user.clone().unwrap_or_default(),
        working_dir: args.workdir.clone().unwrap_or_default(),
        console_size: window,
    };
    // A missing container is reported before a missing terminal.
    let container = find::inspect(api, &args.container).await?;
    let is_task = container
        .config
        .labels
        .as_ref()
        .is_some_and(|labels| labels.contains_key("com.docker.swarm.task.id"));
    if crate::remote::uses_fallback() && !is_task {
        return Err(CliError::message(format!(
            "{} is not a task, so it may be another container than on the context's host: select its node with --host",
            args.container
        )));
    }
    terminal::check(request.attach_stdin, args.tty)?;

    let id = api.create_exec(&container.id, &request).await?.id;
    let start = ExecStart {
        detach: args.detach,
        tty: args.tty,
        console_size: window,
    };
    if args.detach {
        return Ok(api.start_exec(&id, &start).await?);
    }

    let connection = api.attach_exec(&id, &start).await?;
    let relay = Relay {
        input: args.interactive,
        stdout: true,
        stderr: true,
        terminal: args.tty,
        keys,
        forwards_signals: false,
    };

    let end = tokio::select! {
        end = relay.run(connection) => end?,
        never = follow_window(|| api.resize_exec(&id)), if args.tty => match never {},
    };
    if end == End::Detached {
        return Err(CliError::message("read escape sequence"));
    }
    let code = api.exec(&id).await?.exit_code.unwrap_or(0);
    exit_with(attached::status(code))
}
