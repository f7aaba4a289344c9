//! `shoal oci`: a container runtime that can replace runc or crun, and needs no daemon.
//!
//! Arguments, output, logs and exit codes match runc's, because containerd and podman depend on them. The container operations
//! are in `shoal_runtime::oci`.

mod args;
mod common;
mod foreground;
mod log;
mod process;
mod show;
mod spec;
mod stats;

use std::{
    borrow::Cow,
    ffi::OsString,
    path::{Path, PathBuf},
    process::ExitCode,
};

use clap::{FromArgMatches, error::ErrorKind};
use serde_json::json;
use shoal_commands::{
    error::{CliError, Result, ended},
    output,
};
use shoal_runtime::oci::{BundleError, Console, Containers, CreateOptions};

pub(crate) use args::OciArgs;
use args::{ContainerId, CreateArgs, ExecArgs, Global, OciCommand, RunArgs, UpdateArgs};
use common::{cli_error, console, read_file};

/// The subcommand, and the program names that imply it.
pub(crate) const COMMAND: &str = "oci";
const NAMES: [&str; 2] = ["runc", "crun"];

/// The output of `--version`. Some callers parse the specification's version from it.
pub(crate) const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), "\nspec: 1.2.0");

/// The exit code of an `exec` that failed to start its program.
const NOT_EXECUTED: u8 = 255;

/// Inserts `oci` if the program was called as `runc` or `crun`.
pub(crate) fn expand_program_name(words: &mut Vec<OsString>) {
    let name = words.first().and_then(|word| Path::new(word).file_name());
    if name.is_some_and(|name| NAMES.iter().any(|known| name == *known)) {
        words.insert(1, COMMAND.into());
    }
}

/// Runs `shoal oci` with the arguments `words`. Returns `None` if they ask for help.
///
/// This avoids building the parser for all commands, which takes longer than starting a container.
pub(crate) fn run_directly(words: &[OsString]) -> Option<ExitCode> {
    // Call `protect_program` before parsing, because it may re-execute the program. `dispatch` calls it again and reports any
    // failure.
    if words
        .iter()
        .any(|word| ["create", "run", "exec"].iter().any(|known| word == known))
    {
        let _ = shoal_runtime::oci::protect_program();
    }
    let command = clap::Command::new("shoal oci")
        .bin_name("shoal oci")
        .version(VERSION)
        .disable_version_flag(true)
        .args_override_self(true)
        .disable_help_subcommand(true)
        .subcommand_required(true);
    let command = <OciArgs as clap::Args>::augment_args(command);
    let matches = match command.try_get_matches_from(words) {
        Ok(matches) => matches,
        Err(error) if error.kind() == ErrorKind::DisplayVersion => {
            return Some(output::finish(output::write(error.to_string())));
        }
        Err(error) if asks_for_help(error.kind()) => return None,
        Err(error) => {
            let text = error.to_string();
            let text = text.strip_prefix("error: ").unwrap_or(&text);
            output::write_error(text);
            if let Some((file, format)) = log_of(words) {
                let first = text.lines().next().unwrap_or_default();
                let _ = log::write(&file, format, "error", first);
            }
            return Some(ExitCode::FAILURE);
        }
    };
    let args = OciArgs::from_arg_matches(&matches).ok()?;
    Some(output::finish(run(args)))
}

fn asks_for_help(kind: ErrorKind) -> bool {
    let on_nothing = ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand;
    kind == ErrorKind::DisplayHelp || kind == on_nothing
}

/// Finds the log file and its format in arguments that failed to parse.
fn log_of(words: &[OsString]) -> Option<(PathBuf, args::LogFormat)> {
    let value = |flag: &str| {
        let mut words = words.iter().map(|word| word.to_string_lossy());
        while let Some(word) = words.next() {
            match word.strip_prefix(flag) {
                Some("") => return words.next().map(Cow::into_owned),
                Some(rest) if rest.starts_with('=') => return Some(rest[1..].to_owned()),
                _ => {}
            }
        }
        None
    };
    let format = match value("--log-format").as_deref() {
        Some("json") => args::LogFormat::Json,
        _ => args::LogFormat::Text,
    };
    Some((value("--log")?.into(), format))
}

/// Runs a command, and also writes its error to the `--log` file.
pub(crate) fn run(args: OciArgs) -> Result {
    let OciArgs { global, command } = args;
    let result = dispatch(&global, command);
    if let (Err(error), Some(file)) = (&result, &global.log)
        && !error.is_silent()
    {
        log::write(file, global.log_format, "error", &error.to_string())
            .map_err(CliError::path(file))?;
    }
    result
}

fn dispatch(global: &Global, command: OciCommand) -> Result {
    let containers = Containers::new(global.root.clone(), global.systemd_cgroup);
    if matches!(
        command,
        OciCommand::Create(_) | OciCommand::Run(_) | OciCommand::Exec(_)
    ) {
        shoal_runtime::oci::protect_program().map_err(CliError::file(
            "failed to protect the runtime binary from containers",
        ))?;
    }
    match command {
        OciCommand::Create(args) => {
            let console = args.console_socket.clone();
            let console = console.map_or(Console::None, Console::Socket);
            let created = containers.create(&args.id, &options(&args, console));
            warn(global, &created.map_err(failed("create failed"))?.warnings);
            Ok(())
        }
        OciCommand::Delete { force, id } => containers.delete(&id, force).map_err(cli_error),
        OciCommand::Events {
            interval,
            stats,
            id,
        } => stats::print(&containers, &id, (!stats).then_some(interval)),
        OciCommand::Exec(args) => exec(global, &containers, *args),
        OciCommand::Features => show::pretty(&show::features()),
        OciCommand::Kill { all, id, signal } => {
            let number = process::signal(&signal)?;
            containers.kill(&id, number, all).map_err(cli_error)
        }
        OciCommand::List { format, quiet } => {
            show::list(&containers.list().map_err(cli_error)?, format, quiet)
        }
        OciCommand::Pause(ContainerId { id }) => containers.pause(&id).map_err(cli_error),
        OciCommand::Ps { format, id, args } => show::processes(
            &containers.processes(&id).map_err(cli_error)?,
            format,
            &args,
        ),
        OciCommand::Resume(ContainerId { id }) => containers.resume(&id).map_err(cli_error),
        OciCommand::Run(args) => run_container(global, &containers, &args),
        OciCommand::Spec { bundle } => spec::write(&bundle.unwrap_or_default()),
        OciCommand::Start(ContainerId { id }) => containers.start(&id).map_err(cli_error),
        OciCommand::State(ContainerId { id }) => {
            show::pretty(&containers.state(&id).map_err(cli_error)?)
        }
        OciCommand::Update(args) => update(&containers, &args),
    }
}

/// Logs warnings. They go to standard error only if there is no log file, because the container shares that stream.
fn warn(global: &Global, warnings: &[String]) {
    for warning in warnings {
        match &global.log {
            Some(file) => drop(log::write(file, global.log_format, "warning", warning)),
            None => output::note(format!("warning: {warning}")),
        }
    }
}

/// Adds runc's prefix for the failed operation.
fn failed(prefix: &str) -> impl Fn(BundleError) -> CliError {
    move |error| CliError::message(format!("{prefix}: {error}"))
}

fn options(args: &CreateArgs, console: Console) -> CreateOptions {
    let here = || PathBuf::from(".");
    CreateOptions {
        bundle: args.bundle.clone().unwrap_or_else(here),
        console,
        pid_file: args.pid_file.clone(),
        no_pivot: args.no_pivot,
        no_new_keyring: args.no_new_keyring,
        preserve_fds: args.preserve_fds,
    }
}

fn run_container(global: &Global, containers: &Containers, args: &RunArgs) -> Result {
    let id = &args.create.id;
    let console = console(args.create.console_socket.clone(), args.detach);
    let created = containers.create(id, &options(&args.create, console));
    let created = created.map_err(failed("run failed"))?;
    warn(global, &created.warnings);
    let start = || containers.start(id).map_err(failed("run failed"));
    let result = if args.detach {
        match start() {
            Ok(()) => return Ok(()),
            error => error,
        }
    } else {
        foreground::block_signals().and_then(|signals| {
            start()?;
            foreground::wait(&created, &signals)
        })
    };
    if !args.keep {
        let removed = containers.delete(id, true);
        // If both the container and its removal fail, report the container's error.
        result?;
        return removed.map_err(cli_error);
    }
    result
}

fn exec(global: &Global, containers: &Containers, args: ExecArgs) -> Result {
    let detach = args.detach;
    let not_executed = |error: CliError| ended(NOT_EXECUTED, format!("exec failed: {error}"));
    let id = args.id.clone();
    let (options, warnings) = process::options(containers, args).map_err(not_executed)?;
    warn(global, &warnings);
    let created = containers.exec(&id, &options);
    let created = created.map_err(|error| not_executed(cli_error(error)))?;
    if detach {
        return Ok(());
    }
    foreground::wait(&created, &foreground::block_signals()?)
}

fn update(containers: &Containers, args: &UpdateArgs) -> Result {
    let resources = match &args.resources {
        Some(file) => read_file(file)?,
        None => json!({
            "memory": {
                "limit": args.memory.map(|bytes| bytes.0),
                "reservation": args.memory_reservation.map(|bytes| bytes.0),
                "swap": args.memory_swap.map(|bytes| bytes.0),
            },
            "cpu": {
                "shares": args.cpu_share,
                "quota": args.cpu_quota,
                "period": args.cpu_period,
                "cpus": args.cpuset_cpus,
                "mems": args.cpuset_mems,
            },
            "pids": args.pids_limit.map(|limit| json!({"limit": limit})),
            "blockIO": {"weight": args.blkio_weight},
        })
        .to_string()
        .into_bytes(),
    };
    let resources = shoal_runtime::oci::read_resources(&resources)
        .map_err(|error| CliError::message(format!("resources: {error}")))?;
    containers.update(&args.id, &resources).map_err(cli_error)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<OsString> {
        line.split_whitespace().map(OsString::from).collect()
    }

    #[test]
    fn other_runtimes_names_stand_for_the_command() {
        for (line, expected) in [
            (
                "/usr/sbin/runc --root /x state a",
                "/usr/sbin/runc oci --root /x state a",
            ),
            ("shoal state a", "shoal state a"),
        ] {
            let mut own = words(line);
            expand_program_name(&mut own);
            assert_eq!(own, words(expected));
        }
    }

    #[test]
    fn errors_about_words_go_to_the_log_that_they_name() {
        let log = |line: &str| log_of(&words(line));
        let file = PathBuf::from("/l");
        let json = log("oci --log-format json --log /l frob");
        assert_eq!(json, Some((file.clone(), args::LogFormat::Json)));
        let text = log("oci --log=/l create");
        assert_eq!(text, Some((file, args::LogFormat::Text)));
        assert_eq!(log("oci create"), None);
    }
}
