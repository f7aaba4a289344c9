//! `shoal project run`.

use std::{
    io::{self, IsTerminal},
    time::Duration,
};

use clap::Args;
use futures_util::FutureExt as _;
use shoal_api_types::{
    channel::{Channel, Event, Message, Stream},
    client::{Client, Filters, Hijacked},
    wire::{OneOffCreated, OneOffRequest, ServiceSpec, TaskState},
};
use shoal_project::{model::history::History, ops::undeployed, run::wait::Wait, text::printable};
use tokio::time::timeout;

use super::Project;
use crate::{
    container::{
        Output, Signals, ended_by,
        terminal::{self, RawMode},
    },
    error::{CliError, Result, USAGE, ended, usage},
    opts::{list, shell_words::ShellWords},
    output::{self, Terminal},
    platform,
    service::registry_auth,
};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long a manager may lag behind the leader.
const REPLICATION_TIME: Duration = Duration::from_secs(3);
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(3);
/// After this many interrupts, the client exits without waiting for the command.
const MAX_INTERRUPTS: u32 = 3;

#[derive(Debug, Args)]
#[command(override_usage = "shoal project run [OPTIONS] SERVICE [COMMAND] [ARG...]")]
pub(super) struct RunArgs {
    /// Use the image, variables and files that the service had in this deployment
    #[arg(long, value_name = "int", value_parser = deployment_number)]
    deployment: Option<u64>,
    /// Override the entrypoint
    #[arg(long, value_name = "command")]
    entrypoint: Option<ShellWords>,
    /// Set environment variables
    #[arg(short, long, value_name = "list", value_parser = variable)]
    env: Vec<String>,
    /// Run an init process that forwards signals (default true)
    #[arg(long, value_name = "bool")]
    init: Option<bool>,
    /// Pass standard input to the command (default true)
    #[arg(short, long, value_name = "bool")]
    interactive: Option<bool>,
    /// Do not allocate a terminal
    #[arg(short = 'T', long, alias = "no-TTY")]
    no_tty: bool,
    /// Allocate a terminal even if the output is redirected
    #[arg(short, long, conflicts_with = "no_tty")]
    tty: bool,
    /// Has no effect: other services are never started
    #[arg(long)]
    no_deps: bool,
    /// Has no effect: the container is always removed
    #[arg(long)]
    rm: bool,
    /// Username or UID (format: "<name|uid>[:<group|gid>]")
    #[arg(short, long, value_name = "string")]
    user: Option<String>,
    /// Send your registry credentials to the node, for a service that is not deployed
    #[arg(long)]
    with_registry_auth: bool,
    /// Working directory inside the container
    #[arg(short, long, value_name = "string")]
    workdir: Option<String>,
    #[arg(value_name = "SERVICE")]
    service: String,
    #[arg(value_name = "COMMAND")]
    command: Vec<String>,
}

/// Refuses a name without a value, so that `run --env staging` does not run in production.
fn variable(text: &str) -> Result<String, String> {
    let entry = list::env(text).map_err(|error| error.to_string())?;
    if entry.contains('=') {
        return Ok(entry);
    }
    Err(format!(
        "expected NAME=VALUE, or a variable that is set here. To select an environment: shoal project --env {text} run"
    ))
}

pub(super) async fn run(project: &Project<'_>, args: &RunArgs) -> Result {
    let api = &project.session.api;
    let mut request = request(args)?;
    let services = project.services().await?;

    // The command ends if its owner is removed, as the jobs of a deployment are.
    let lasting = services.iter().find(|service| !service.spec.mode.is_job());
    let owner = lasting.unwrap_or(&services[0]);

    let job = match project.find(&services, &args.service) {
        found if let Some(number) = args.deployment => {
            request.spec = Some(
                recorded(project, number, &args.service)
                    .boxed_local()
                    .await?,
            );
            api.create_one_off(&found.unwrap_or(owner).id, &request)
                .await
        }
        Ok(service) => api.create_one_off(&service.id, &request).await,
        Err(unknown) => {
            let cx = &project.session.engine();
            let spec = undeployed::prepare(
                cx,
                project.stack(),
                project.sources,
                &args.service,
                args.with_registry_auth,
            );
            let spec = output::diverted(spec.boxed_local()).await?.ok_or(unknown)?;
            let auth = registry_auth(project.session, &spec, args.with_registry_auth)?;
            request.spec = Some(spec);
            api.create_one_off(&owner.id, &request)
                .registry_auth(auth.as_deref())
                .await
        }
    };
    let job = job?;
    for warning in &job.warnings {
        output::note(format!("WARNING: {warning}"));
    }

    let mut fatal = Signals::catch(platform::FATAL_SIGNALS);
    let connection = tokio::select! {
        connection = connect(api, &job) => connection,
        signal = fatal.next() => Err(ended_by(signal)),
    };
    let result = match connection {
        Ok(connection) => {
            Box::pin(attend(
                connection,
                request.tty,
                args.interactive != Some(false),
            ))
            .await
        }
        Err(error) => Err(error),
    };

    // If this fails, the leader removes the job.
    let _ = timeout(REMOVAL_TIMEOUT, api.remove_service(&job.id)).await;
    result
}

/// The history numbers failed deployments too, as in `3.1`, but they have no record.
fn deployment_number(text: &str) -> std::result::Result<u64, &'static str> {
    text.parse()
        .map_err(|_| "use the whole number of a successful deployment from shoal project history")
}

/// Returns the spec that the service `key` had in the deployment `number`.
async fn recorded(project: &Project<'_>, number: u64, key: &str) -> Result<ServiceSpec> {
    let (stack, api) = (project.stack(), &project.session.api);
    let history = History::read(api, &stack).await?;
    let specs = &history.target(Some(number), &[])?.services;

    let name = stack.scope(&key.replace('.', "-"));
    let found = specs
        .iter()
        .find(|spec| spec.name == name || spec.name == key);
    found.cloned().ok_or_else(|| {
        let names: Vec<_> = specs.iter().map(|spec| stack.short_name(&spec.name)).collect();
        CliError::message(format!(
            "deployment {number} has recorded no service {key:?}. Services that run once are not recorded, so choose one with the same image: {}",
            names.join(", ")
        ))
    })
}

fn request(args: &RunArgs) -> Result<OneOffRequest> {
    let command = match args.command.split_first() {
        Some((first, rest)) if first == "--" => rest,
        // Other flags may be meant for the entrypoint.
        Some((first, _))
            if matches!(
                list::key(first),
                "--env" | "--project-name" | "--rm" | "--entrypoint" | "-T"
            ) =>
        {
            return Err(usage(format!(
                "{} goes before the service. To pass it to the entrypoint, write -- before it",
                list::key(first)
            )));
        }
        _ => &args.command[..],
    };
    let is_typed = io::stdin().is_terminal();
    if args.tty && !is_typed && args.interactive != Some(false) {
        return Err(CliError::message("the input device is not a TTY"));
    }

    let tty = args.tty || (!args.no_tty && is_typed && io::stdout().is_terminal());
    let [rows, columns] = terminal::window().filter(|_| tty).unwrap_or_default();
    Ok(OneOffRequest {
        cmd: command.to_vec(),
        entrypoint: args.entrypoint.clone().map(|words| words.0),
        env: list::merge_env(args.env.clone()),
        user: args.user.clone().unwrap_or_default(),
        working_dir: args.workdir.clone().unwrap_or_default(),
        init: args.init,
        tty,
        rows,
        columns,
        spec: None,
        deployment: args.deployment,
    })
}

/// Waits for the job's container, and starts it.
async fn connect(api: &Client, job: &OneOffCreated) -> Result<Hijacked> {
    let container = if job.container_id.is_empty() {
        prepared(api, &job.id).await?
    } else {
        job.container_id.clone()
    };

    Wait::within(&Terminal, REPLICATION_TIME)
        .every(POLL_INTERVAL)
        .until(async |is_late| match api.start_one_off(&container).await {
            Err(error) if matches!(error.status(), Some(403 | 404)) && !is_late => Ok(None),
            result => result
                .map(Some)
                .map_err(|error| failure(&error.to_string())),
        })
        .await
}

/// Returns the ID of the job's container, and reports what delays it.
async fn prepared(api: &Client, job: &str) -> Result<String> {
    let filters = Filters::default().with("service", job);
    let not_started = |reason: &str| failure(&format!("the command did not start: {reason}"));
    let mut reported = "its job was removed".to_owned();
    Wait::unlimited(&Terminal)
        .every(POLL_INTERVAL)
        .until(async |_| {
            let mut tasks = match api.tasks(&filters).await {
                Err(error) if error.is_not_found() => return Err(not_started(&reported)),
                tasks => tasks?,
            };

            if let Some(status) = tasks.pop().map(|task| task.status) {
                let reason = if status.err.is_empty() {
                    status.message
                } else {
                    status.err
                };
                if status.state.is_terminal() {
                    return Err(not_started(&reason));
                }
                if let (TaskState::Starting, Some(container)) =
                    (status.state, status.container_status)
                {
                    return Ok(Some(container.container_id));
                }
                if reason != reported {
                    output::note(format!(
                        "Waiting for the container: {}",
                        printable::one_line(&reason)
                    ));
                    reported = reason;
                }
            }
            Ok(None)
        })
        .await
}

/// Relays the streams, signals and terminal size, and returns the command's result.
async fn attend(connection: Hijacked, tty: bool, has_input: bool) -> Result {
    let signals = Signals::catch(platform::FORWARDED_SIGNALS);
    let (channel, mut events) = Channel::start(Box::new(connection.into_inner()));
    let _raw = (tty && has_input).then(RawMode::begin).transpose()?;

    let relay = async {
        let lost = || interrupted(&"lost the connection to the container");
        let Some(Event::Opened(stream, _)) = events.recv().await else {
            return Err(lost());
        };
        let finish = async {
            write_output(&stream, tty).await?;
            match events.recv().await {
                Some(Event::Message(Message::Exit { code: 0, .. })) => Ok(()),
                Some(Event::Message(Message::Exit { code, error })) => Err(ended(
                    u8::try_from(code).unwrap_or(u8::MAX),
                    printable::one_line(&error).into_owned(),
                )),
                _ => Err(lost()),
            }
        };
        tokio::select! {
            result = finish => result,
            Err(error) = send_input(&stream, has_input) => Err(error),
        }
    };
    let resize = async |size| {
        let _ = channel.send_message(&Message::Resize(size)).await;
    };
    tokio::select! {
        result = relay => result,
        error = forward_signals(&channel, signals) => Err(error),
        never = terminal::watch_window(resize), if tty => match never {},
    }
}

async fn send_input(stream: &Stream, has_input: bool) -> Result {
    let sent = match platform::duplicate(io::stdin()) {
        Ok(mut stdin) if has_input => stream.send_all(&mut stdin).await,
        _ => stream.send_all(&mut tokio::io::empty()).await,
    };
    match sent {
        // A lost connection is reported after the output that has arrived.
        Err(error) if error.kind() != io::ErrorKind::ConnectionAborted => Err(interrupted(
            &format!("failed to read standard input: {error}"),
        )),
        _ => Ok(()),
    }
}

async fn write_output(stream: &Stream, tty: bool) -> Result {
    let mut output = Output::new(!tty)?;
    while let Some(data) = stream
        .receive()
        .await
        .map_err(|error| interrupted(&error))?
    {
        output.pass(&data).await?;
        output.flush().await?;
    }
    Ok(())
}

/// Returns when the user insists on exiting.
async fn forward_signals(channel: &Channel, mut signals: Signals) -> CliError {
    let mut interrupts = 0;
    loop {
        let signal = signals.next().await;
        interrupts += u32::from(platform::INTERRUPT_SIGNALS.contains(&signal));
        if interrupts == MAX_INTERRUPTS {
            return ended_by(signal);
        }
        // Nothing would resume a command that Ctrl-Z has stopped.
        if signal.as_str() != "SIGTSTP" {
            let _ = channel
                .send_message(&Message::Signal(signal.as_str().to_owned()))
                .await;
        }
    }
}

fn interrupted(reason: &dyn std::fmt::Display) -> CliError {
    failure(&format!(
        "{reason}. The command may not have finished. The cluster stops it, and does not run it again"
    ))
}

/// Returns an error whose exit status differs from those of most programs, as in `docker run`.
fn failure(message: &str) -> CliError {
    ended(USAGE, printable::lines(message).into_owned())
}
