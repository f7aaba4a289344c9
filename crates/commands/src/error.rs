//! The errors of commands, and their exit statuses.

pub use shoal_project::error::{
    Error as CliError, Result, failed, hints, is_transient, lower_os, own_commands,
};

/// Wrong use of flags, as in Docker.
pub const USAGE: u8 = 125;

/// The exit status that an error is tagged with.
struct Status(u8);

/// Makes `error` end the process with `status`.
pub fn with_status(status: u8, error: CliError) -> CliError {
    CliError::Tagged {
        tag: Box::new(Status(status)),
        error: Box::new(error),
    }
}

/// Returns the error for a wrong use of the command line.
pub fn usage(text: String) -> CliError {
    with_status(USAGE, CliError::Message(text))
}

/// Ends the process with `status`. An empty message is not printed.
pub fn ended(status: u8, message: String) -> CliError {
    if message.is_empty() {
        return with_status(status, CliError::Reported);
    }
    with_status(status, CliError::Message(message))
}

/// Passes a container's exit status on as the result of the command.
pub fn exit_with(status: u8) -> Result {
    if status == 0 {
        return Ok(());
    }
    Err(with_status(status, CliError::Reported))
}

/// Returns the exit status for `error`. Those for signals are the ones that a shell shows.
pub fn status_of(error: &CliError) -> u8 {
    match error {
        CliError::Tagged { tag, .. } => tag.downcast_ref().map_or(1, |Status(status)| *status),
        CliError::Interrupted => 128 + 2,
        error if error.is_broken_pipe() => 128 + 13,
        _ => 1,
    }
}
