//! The entry point on Linux, which has the daemon and the OCI runtime beside the client.

use std::{ffi::OsString, io, process::ExitCode};

use shoal_commands::error::{CliError, Result};

use crate::{daemon, node_probe, oci, router};

/// The first argument of the supervisor process. The runtime starts it; users never do.
const SUPERVISOR: &str = "supervisor";

// The commands that do not call the API. A doc comment here would replace the program's description in the help.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum LocalCommand {
    /// Run the Shoal daemon
    Daemon(daemon::DaemonFlags),
    /// Run containers as an OCI runtime, without a daemon
    #[command(version = oci::VERSION)]
    Oci(Box<oci::OciArgs>),
    /// Remove everything that a daemon created, without confirmation: containers, images, volumes, networks and state
    Purge(daemon::PurgeArgs),
}

pub(crate) fn main() -> ExitCode {
    let mut words: Vec<OsString> = std::env::args_os().collect();
    // Checked first, because the supervisor must stay small and single-threaded.
    if words.get(1).is_some_and(|word| word == SUPERVISOR) {
        return shoal_runtime::supervisor_main(words.into_iter().skip(2));
    }
    if let Some(code) = router::run(&words) {
        return code;
    }
    if words.len() == 2 && words[1] == shoal_commands::probe::COMMAND {
        return shoal_commands::output::finish(node_probe::run().map_err(with_root_hint));
    }
    if words
        .get(1)
        .is_some_and(|word| word == shoal_commands::migrate::HELPER)
    {
        let result = shoal_commands::migrate::source::run(
            &words[2..],
            shoal_engine::volumes::send_migration,
        );
        return shoal_commands::output::finish(result);
    }
    oci::expand_program_name(&mut words);
    if words.get(1).is_some_and(|word| word == oci::COMMAND)
        && let Some(code) = oci::run_directly(&words[1..])
    {
        return code;
    }
    shoal_commands::run_command_line(&words, run)
}

fn run(command: LocalCommand) -> Result {
    match command {
        LocalCommand::Daemon(flags) => daemon::run(flags).map_err(with_rootless_hint),
        LocalCommand::Oci(args) => oci::run(*args),
        LocalCommand::Purge(args) => daemon::purge(&args).map_err(with_rootless_hint),
    }
}

fn with_root_hint(error: anyhow::Error) -> CliError {
    with_hint(error, "\nThis command needs root")
}

fn with_rootless_hint(error: anyhow::Error) -> CliError {
    if std::env::args_os().any(|word| word == "--rootless") {
        return with_hint(error, "");
    }
    with_hint(error, "\nThis command needs root, or the flag --rootless")
}

/// Appends `hint` if an ordinary user lacks a permission.
fn with_hint(error: anyhow::Error, hint: &str) -> CliError {
    let is_denied = error
        .chain()
        .filter_map(|cause| cause.downcast_ref::<io::Error>())
        .any(|cause| cause.kind() == io::ErrorKind::PermissionDenied);
    let hint = if is_denied && !rustix::process::geteuid().is_root() {
        hint
    } else {
        ""
    };
    CliError::message(format!("{error:#}{hint}"))
}
