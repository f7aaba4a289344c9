//! How a container's process reports readiness and failures to its parent.

use std::fmt::Display;
use std::fs;
use std::io::{self, Write};

use serde::{Deserialize, Serialize};

use crate::errors::describe;
use crate::sys::process;

/// The byte that reports that a container is ready to be started.
pub(crate) const READY: u8 = b'R';

/// Why a container could not be created or started, as the child reports it to the supervisor.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ChildFailure {
    /// The failed action and its cause. Uses Docker's wording if Docker has the same error.
    pub(crate) message: String,
    /// Docker's exit code for this failure: 127 if the command is not found, 126 if it is not executable, and 128 otherwise.
    pub(crate) exit_code: i32,
    /// Whether the request itself caused the failure, in which case a retry will probably fail too.
    #[serde(default)]
    pub(crate) is_lasting: bool,
}

impl ChildFailure {
    pub(super) fn new(message: impl Into<String>) -> Self {
        Self {
            message: message.into(),
            exit_code: 128,
            is_lasting: true,
        }
    }

    pub(super) fn of_io(context: &str, error: &io::Error) -> Self {
        let hint = match error.raw_os_error() {
            // An idmapped mount reports this for an owner that it cannot map.
            Some(libc::EOVERFLOW) => {
                " (a file's owner may be outside the container's user namespace)"
            }
            _ => "",
        };
        Self {
            is_lasting: is_lasting(error),
            ..Self::new(format!("{context}: {}{hint}", describe(error)))
        }
    }
}

/// Adds the failed action to an I/O error.
pub(super) trait Context<T> {
    fn context(self, what: impl Display) -> Result<T, ChildFailure>;
}

impl<T, E: Into<io::Error>> Context<T> for Result<T, E> {
    fn context(self, what: impl Display) -> Result<T, ChildFailure> {
        self.map_err(|error| ChildFailure::of_io(&format!("failed to {what}"), &error.into()))
    }
}

/// Explains the error of a system call whose only arguments are user and group IDs.
pub(super) fn explain_unmapped(error: impl Into<io::Error>) -> io::Error {
    match error.into() {
        error if error.raw_os_error() == Some(libc::EINVAL) && crate::is_in_user_namespace() => {
            io::Error::new(
                io::ErrorKind::InvalidData,
                "the user or a group is outside the daemon's user namespace: use a lower ID, or enlarge the ranges in the host's /etc/subuid and /etc/subgid, then stop all containers and restart the daemon",
            )
        }
        error => error,
    }
}

/// Whether an OS error was caused by the request rather than by a shortage of resources.
fn is_lasting(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::InvalidData
        || matches!(
            error.raw_os_error(),
            Some(
                libc::EINVAL
                    | libc::ENOTDIR
                    | libc::EISDIR
                    | libc::EEXIST
                    | libc::ENAMETOOLONG
                    | libc::ELOOP
                    | libc::EROFS
                    | libc::EPERM
                    | libc::EACCES
                    | libc::ERANGE
                    | libc::EOVERFLOW
            )
        )
}

pub(super) fn fail(failure: &ChildFailure, report: &mut fs::File) -> ! {
    let text = serde_json::to_vec(failure).unwrap_or_default();
    // If the reader is gone, only the exit code reports the failure.
    let _ = report.write_all(&text);
    process::exit_now(failure.exit_code)
}
