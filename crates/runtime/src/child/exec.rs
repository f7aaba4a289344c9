//! Finds the container's command and executes it.

use std::convert::Infallible;
use std::ffi::CString;
use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;

use super::failure::{ChildFailure, fail};
use super::user::User;
use super::{init, loader};
use crate::errors::describe;
use crate::plan::ProcessPlan;
use crate::sys::process;

pub(super) fn become_program(
    plan: &ProcessPlan,
    user: &User,
    report: &mut fs::File,
) -> Result<Infallible, ChildFailure> {
    let mut env = plan.env.clone();
    // As in runc, an empty value counts as unset.
    env.retain(|entry| entry != "HOME=");
    if !env.iter().any(|entry| entry.starts_with("HOME=")) {
        env.push(format!("HOME={}", user.home));
    }
    let name = &plan.args[0];
    let path = find(name, &env)?;
    let c_string = |text: &String| {
        CString::new(text.as_str())
            .expect("the plan refuses NUL characters in arguments and environment")
    };
    let args: Vec<CString> = plan.args.iter().map(c_string).collect();
    let env: Vec<CString> = env.iter().map(c_string).collect();
    let c_path = c_string(&path);

    process::block_signals();
    if plan.init {
        init::start(&args, &env).map_err(|error| {
            let reason = describe(&error);
            ChildFailure::new(format!("failed to fork the command from init: {reason}"))
        })?;
    }
    process::restore_signals();
    let Err(errno) = nix::unistd::execve(&c_path, &args, &env);
    let failure = exec_failure(&path, &io::Error::from(errno));
    if plan.init {
        // This is not the container's first process, so report the failure here and let init
        // forward the exit code.
        fail(&failure, report);
    }
    Err(failure)
}

/// Finds the program as a shell would. Errors use the wording of Go's `exec.LookPath`, which Docker's users
/// know.
pub(super) fn find(name: &str, env: &[String]) -> Result<String, ChildFailure> {
    let missing = |message: String| ChildFailure {
        exit_code: 127,
        ..ChildFailure::new(message)
    };
    if name.contains('/') {
        return match check(name) {
            Ok(()) => Ok(name.to_owned()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Err(missing(format!(
                "exec: {name:?}: stat {name}: {}",
                describe(&error)
            ))),
            Err(error) => Err(not_executable(&format!("exec: {name:?}"), &error)),
        };
    }
    let path = env
        .iter()
        .rev()
        .find_map(|entry| entry.strip_prefix("PATH="))
        .unwrap_or_default();
    let mut denied = None;
    for directory in path.split(':') {
        let directory = if directory.is_empty() { "." } else { directory };
        let candidate = format!("{}/{name}", directory.trim_end_matches('/'));
        match check(&candidate) {
            Ok(()) => return Ok(candidate),
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => denied = Some(error),
            Err(_) => {}
        }
    }
    match denied {
        Some(error) => Err(not_executable(&format!("exec: {name:?}"), &error)),
        None => Err(missing(format!(
            "exec: {name:?}: executable file not found in $PATH"
        ))),
    }
}

fn check(path: &str) -> io::Result<()> {
    let metadata = fs::metadata(path)?;
    if metadata.is_dir() {
        return Err(io::Error::from_raw_os_error(libc::EISDIR));
    }
    if metadata.permissions().mode() & 0o111 == 0 {
        return Err(io::Error::from_raw_os_error(libc::EACCES));
    }
    Ok(())
}

fn not_executable(what: &str, error: &io::Error) -> ChildFailure {
    ChildFailure {
        exit_code: 126,
        ..ChildFailure::new(format!("{what}: {}", describe(error)))
    }
}

fn exec_failure(path: &str, error: &io::Error) -> ChildFailure {
    let mut failure = not_executable(&format!("exec {path}"), error);
    if let Some(why) = error
        .raw_os_error()
        .and_then(|errno| loader::explain_failure(path, errno))
    {
        failure.message = format!("{}: {why}", failure.message);
    }
    if error.kind() == io::ErrorKind::NotFound {
        failure.exit_code = 127;
    }
    failure
}
