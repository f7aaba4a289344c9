//! The command line client.
//!
//! The client checks the syntax of arguments, turns them into Docker Engine
//! API requests, and prints the responses. Flag defaults, list order and exit codes follow Docker's client.

#![expect(
    clippy::format_push_string,
    reason = "output is built once per command, so an extra allocation per line does not matter"
)]
#![expect(
    clippy::zero_sized_map_values,
    reason = "Docker's JSON represents sets as maps of empty objects"
)]

mod alert;
mod audit;
mod backup;
mod build;
mod caller;
mod check;
mod ci;
mod cli;
mod complete;
mod config;
mod container;
mod context;
mod credentials;
mod deploy;

pub mod error;
mod error_hints;
mod forge;
mod image;
mod inspect;
mod json;
mod log_search;
mod login;
mod machine;
#[cfg(target_os = "linux")]
mod manifest;
mod manual;
pub mod migrate;
mod names;
mod network;
mod node;
mod object;
mod one_node;
pub mod opts;
pub mod output;
mod platform;
mod plugin;
pub mod probe;
mod project;
mod prune;
mod recover;
mod remote;
mod route;
mod router;
mod service;
mod session;
mod stack;
mod status;
mod suggest;
mod swarm;
mod system;
mod team;
mod template;
mod time;
mod token;
mod top;
mod volume;
mod web;

use std::{ffi::OsString, process::ExitCode};

use clap::{ArgMatches, FromArgMatches, Subcommand};
use futures_util::FutureExt as _;
use shoal_compose::{input_files, spelling};
#[cfg(unix)]
pub use shoal_project::platform::rootless_exec_root;
pub use shoal_project::{model::spec::capability, text::tabs};

pub use self::{
    cli::{command, shape},
    container::terminal::RawMode,
    deploy::unattended::run as deploy_unattended,
    system::version::COMMIT,
};
use crate::{
    cli::{Cli, Extension, Global, Refusal, TopCommand},
    error::{CliError, Result, usage},
    remote::Target,
    session::Session,
};

/// Runs the command line `words`, which starts with the program's name.
///
/// The commands of `S` appear beside the client's commands in help, completion and the manual; `run_local` executes them.
pub fn run_command_line<S: Subcommand>(words: &[OsString], run_local: fn(S) -> Result) -> ExitCode {
    let extension = S::augment_subcommands;
    if words.get(1).is_some_and(|word| word == complete::COMMAND) {
        return complete::answer(&words[2..], extension);
    }
    let mut result = match cli::parse(words, extension) {
        Ok(matches) if matches.subcommand_name().is_some_and(S::has_subcommand) => {
            typed(&matches).and_then(run_local)
        }
        Ok(matches) => dispatch(&matches, extension),
        Err(Refusal::Shown(text)) => match system::docker_version_line(words) {
            Some(line) => output::line(line),
            None => output::write(text),
        },
        Err(Refusal::Error(error)) => Err(error),
    };
    for body in result.as_mut().err().into_iter().flat_map(CliError::bodies) {
        error_hints::add(body, words);
    }
    output::finish(result)
}

fn typed<T: FromArgMatches>(matches: &ArgMatches) -> Result<T> {
    T::from_arg_matches(matches).map_err(|error| usage(error.to_string()))
}

fn dispatch(matches: &ArgMatches, extension: Extension) -> Result {
    let cli: Cli = typed(matches)?;
    let global = &cli.global;
    let target = Target {
        host: global.host.as_deref(),
        context: global.context.as_deref(),
        tls: &global.tls,
        reach: remote::Reach::of(matches),
        is_interactive: true,
        is_environment: false,
    };
    match cli.command {
        TopCommand::Completion { shell } => output::write(complete::script(shell, extension)),
        TopCommand::Manual { man } => manual::run(man.as_deref(), extension),
        TopCommand::Context(command) => {
            let config = config::Config::load(global.config.clone());
            context::run(&config, &target, command)
        }
        command => client(global, &target, command, matches),
    }
}

/// Runs a command that talks to a daemon.
fn client(
    global: &Global,
    target: &Target<'_>,
    mut command: TopCommand,
    matches: &ArgMatches,
) -> Result {
    let config = config::Config::load(global.config.clone());
    let cluster = project::selection::apply(&mut command, matches, target, &config)?;
    let session = Session::of(&target.redirect(cluster.as_ref()), config)?;
    if global.debug || global.log_level.as_deref() == Some("debug") {
        output::note(format!("connecting to {}", session.api.endpoint()));
    }
    let runtime = session::runtime()?;
    // Boxed, so that the future is not compiled once for each kind of runtime.
    let result = runtime.block_on(run(&session, command).boxed_local());
    let result = result
        .map_err(|error| runtime.block_on(suggest::with_names(&session.api, error).boxed_local()));
    // A blocked read of standard input must not keep the process alive.
    runtime.shutdown_background();
    result.map_err(|error| error_hints::add_for_token(error, session.api.endpoint()))
}

async fn run(session: &Session, command: TopCommand) -> Result {
    use container::ContainerCommand;
    use image::ImageCommand;
    match command {
        TopCommand::Backup(command) => Box::pin(backup::run(session, command)).await,
        TopCommand::Alert(command) => alert::run(session, command).await,
        TopCommand::Forge(command) => forge::run(session, command).await,
        TopCommand::Builder(command) => build::cache::run(session, command).await,
        TopCommand::Ci(command) => Box::pin(ci::run(session, command)).await,
        TopCommand::Config(command) => object::run_config(session, command).await,
        TopCommand::Container(command) => container::run(session, command).await,
        TopCommand::Image(command) => image::run(session, command).await,
        #[cfg(target_os = "linux")]
        TopCommand::Manifest(command) => manifest::run(session, command).await,
        TopCommand::Machine(command) => machine::run(session, command).boxed_local().await,
        TopCommand::Network(command) => network::run(session, command).await,
        TopCommand::Node(command) => node::run(session, command).await,
        TopCommand::Plugin(command) => plugin::run(session, command).await,
        TopCommand::Project(args) => Box::pin(project::run(session, args)).await,
        TopCommand::Route(command) => route::run(session, command).await,
        TopCommand::Router(command) => router::run(session, command).await,
        TopCommand::Secret(command) => object::run_secret(session, command).await,
        TopCommand::Service(command) => service::run(session, command).await,
        TopCommand::Stack(command) => Box::pin(stack::run(session, command)).await,
        TopCommand::Swarm(command) => swarm::run(session, command).await,
        TopCommand::System(command) => system::run(session, command).await,
        TopCommand::Team(command) => Box::pin(team::run(session, command)).await,
        TopCommand::Token(command) => token::run(session, command).await,
        TopCommand::Volume(command) => volume::run(session, command).await,
        TopCommand::Deploy(args) => Box::pin(deploy::run(session, &args)).await,
        TopCommand::Migrate(args) => migrate::run(session, &args).boxed_local().await,
        TopCommand::Recover(args) => Box::pin(recover::run(session, &args)).await,
        TopCommand::Audit(args) => audit::run(session, args).await,
        TopCommand::Doctor {
            containers: true,
            format,
        } => check::doctor(session, &format).await,
        TopCommand::Doctor { format, .. } => system::doctor(session, &format).await,
        TopCommand::Events(args) => system::events(session, &args).await,
        TopCommand::Info(format) => system::info(session, &format).await,
        TopCommand::Status(args) => Box::pin(status::run(session, &args)).await,
        TopCommand::Version(format) => system::version(session, &format).await,
        TopCommand::Web(args) => Box::pin(web::run(session, &args)).await,
        TopCommand::Inspect(args) => inspect::any(&session.api, &args).await,
        TopCommand::Images(args) => image::run(session, ImageCommand::Ls(args)).await,
        TopCommand::Search(args) => image::search(session, &args).await,
        TopCommand::Rmi(args) => image::run(session, ImageCommand::Rm(args)).await,
        TopCommand::Login(args) => login::login(session, args).await,
        TopCommand::Logout { server } => login::logout(session, server.as_deref()),
        TopCommand::ImageShortcut(command) => image::run_shared(session, command).await,
        TopCommand::ContainerShortcut(container::SharedCommand::Top(args))
            if args.container.is_none() =>
        {
            Box::pin(top::run(session)).await
        }
        TopCommand::ContainerShortcut(command) => container::run_shared(session, command).await,
        TopCommand::Rm(args) => container::run(session, ContainerCommand::Rm(args)).await,
        TopCommand::Ps(args) => {
            container::run(session, ContainerCommand::Ls(args)).await?;
            Box::pin(project::hints::after_ps(&session.api)).await;
            Ok(())
        }
        TopCommand::Completion { .. } | TopCommand::Context(_) | TopCommand::Manual { .. } => {
            unreachable!("dispatch handles the commands that need no daemon")
        }
    }
}
