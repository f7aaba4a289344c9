//! `shoal exec`.

use std::path::PathBuf;

use clap::Args;
use serde_json::{Value, json};

use super::{
    attached::{self, follow_window},
    find,
    relay::{End, Relay},
    terminal,
};
use crate::{
    api::Request,
    error::{CliError, Result},
    json::text,
    opts::{BadValue, list},
    session::Session,
};

#[derive(Debug, Args)]
pub(crate) struct ExecArgs {
    /// Detached mode: run command in the background
    #[arg(short, long)]
    detach: bool,
    /// Override the key sequence for detaching a container
    #[arg(long, value_name = "string")]
    detach_keys: Option<String>,
    /// Set environment variables
    #[arg(short, long, value_name = "list", value_parser = list::env)]
    env: Vec<String>,
    /// Read in a file of environment variables
    #[arg(long, value_name = "list")]
    env_file: Vec<PathBuf>,
    /// Keep STDIN open even if not attached
    #[arg(short, long)]
    interactive: bool,
    /// Give extended privileges to the command
    #[arg(long)]
    privileged: bool,
    /// Allocate a pseudo-TTY
    #[arg(short, long)]
    tty: bool,
    /// Username or UID (format: "<name|uid>[:<group|gid>]")
    #[arg(short, long, value_name = "string")]
    user: Option<String>,
    /// Working directory inside the container
    #[arg(short, long, value_name = "string")]
    workdir: Option<String>,
    #[arg(hide = true, value_name = "CONTAINER")]
    container: String,
    /// Flags end at the container: these are the command's own.
    #[arg(hide = true, required = true, value_name = "COMMAND", num_args = 1..)]
    command: Vec<String>,
}

pub(super) async fn exec(session: &Session, args: &ExecArgs) -> Result {
    if let Some(flag) = args.command.first().filter(|word| word.starts_with('-')) {
        let container = &args.container;
        if flag == "-c" {
            let text = format!(
                "-c is no program: name a shell, as in shoal exec {container} sh -c COMMAND"
            );
            return Err(CliError::Usage(text));
        }
        if flag == "--" {
            let text =
                format!("-- is no program: leave it out, as in shoal exec {container} COMMAND");
            return Err(CliError::Usage(text));
        }
        return Err(CliError::Usage(format!(
            "{flag} is no program: flags go before the container, as in shoal exec {flag} {container} COMMAND"
        )));
    }
    let api = &session.api;
    let keys = session.config.detach_keys(&args.detach_keys);
    let window = terminal::window().filter(|_| args.tty);
    let body = request(args, &keys, window)?;
    // That there is no such container is said before anything about terminals.
    let container = find::inspect(api, &args.container).await?;
    terminal::check(args.interactive && !args.detach, args.tty)?;

    let create = Request::post(&["containers", text(&container, "/Id"), "exec"]).json(&body);
    let created = api.json(create).await?;
    let id = text(&created, "/Id");
    let mut start = json!({"Detach": args.detach, "Tty": args.tty});
    if let Some(window) = window {
        start["ConsoleSize"] = json!(window);
    }
    let start = Request::post(&["exec", id, "start"]).json(&start);
    if args.detach {
        return api.done(start).await;
    }

    let connection = api.hijack(start).await?;
    let relay = Relay {
        input: args.interactive,
        output: true,
        terminal: args.tty,
        keys,
        forwards_signals: false,
    };
    let window = ["exec", id, "resize"];
    let end = tokio::select! {
        end = relay.run(connection) => end?,
        never = follow_window(api, &window), if args.tty => match never {},
    };
    if end == End::Detached {
        return Err(CliError::message("read escape sequence"));
    }
    let ended = api.json(Request::get(&["exec", id, "json"])).await?;
    let code = ended["ExitCode"].as_i64().unwrap_or(0);
    attached::end_with(attached::status(code))
}

fn request(args: &ExecArgs, keys: &str, window: Option<[u16; 2]>) -> Result<Value, BadValue> {
    let mut variables = Vec::new();
    for path in &args.env_file {
        variables.extend(list::env_file(path)?);
    }
    variables.extend(args.env.iter().cloned());
    let mut body = json!({
        "User": args.user.as_deref().unwrap_or_default(),
        "Privileged": args.privileged,
        "Tty": args.tty,
        "AttachStdin": args.interactive && !args.detach,
        "AttachStdout": !args.detach,
        "AttachStderr": !args.detach,
        "Detach": args.detach,
        "DetachKeys": keys,
        "Env": Some(variables).filter(|variables| !variables.is_empty()),
        "WorkingDir": args.workdir.as_deref().unwrap_or_default(),
        "Cmd": args.command,
    });
    if let Some(window) = window {
        body["ConsoleSize"] = json!(window);
    }
    Ok(body)
}
