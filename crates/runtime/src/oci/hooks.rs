//! Runs the caller's lifecycle hooks, with the container's state on their standard input.

use std::fs::File;
use std::io::{self, Seek, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use oci_spec::runtime::{Hook, Hooks};
use rustix::fs::MemfdFlags;

/// How often a hook with a timeout is polled.
const INTERVAL: Duration = Duration::from_millis(2);

/// A hook that failed.
#[derive(Debug, thiserror::Error)]
#[error("error running {name} hook {}: {reason}", path.display())]
pub struct HookError {
    /// The lifecycle stage.
    name: &'static str,
    path: PathBuf,
    reason: HookFailure,
}

#[derive(Debug, thiserror::Error)]
enum HookFailure {
    #[error("{}", crate::errors::describe(.0))]
    Run(io::Error),
    /// The hook's exit status and standard error.
    #[error("{0}, output: {1}")]
    Failed(ExitStatus, String),
    #[error("timed out after {0} s")]
    TimedOut(u64),
}

/// The container state that hooks receive, except for the PID.
#[derive(Clone, Copy)]
pub(crate) struct HookState<'a> {
    pub(crate) version: &'a str,
    pub(crate) id: &'a str,
    pub(crate) status: &'a str,
    pub(crate) bundle: &'a Path,
    pub(crate) annotations: &'a serde_json::Value,
}

impl HookState<'_> {
    /// As JSON (OCI runtime spec, "State"); `pid` is the container's process as the hook sees it, 0 when there is none.
    pub(crate) fn of(&self, pid: u32) -> String {
        let mut state = serde_json::json!({
            "ociVersion": self.version,
            "id": self.id,
            "status": self.status,
            "bundle": self.bundle,
        });
        if pid != 0 {
            state["pid"] = pid.into();
        }
        if self.annotations.is_object() {
            state["annotations"] = self.annotations.clone();
        }
        state.to_string()
    }
}

/// Whether the parent has hooks to run while the container's process waits.
pub(crate) fn has_any_before_pivot(hooks: &Hooks) -> bool {
    let lists = [hooks.prestart(), hooks.create_runtime()];
    lists.into_iter().flatten().any(|list| !list.is_empty())
}

/// Runs hooks one after the other until one fails.
pub(crate) fn run(name: &'static str, hooks: &[Hook], state: &str) -> Result<(), HookError> {
    hooks.iter().try_for_each(|hook| run_one(name, hook, state))
}

fn run_one(name: &'static str, hook: &Hook, state: &str) -> Result<(), HookError> {
    let args = hook.args().as_deref().unwrap_or_default();
    let env = hook.env().iter().flatten();
    let env = env.map(|entry| entry.split_once('=').unwrap_or((entry, "")));
    let seconds = hook.timeout().map(i64::unsigned_abs);
    let reason = match execute(hook.path(), args, env, seconds, state) {
        Ok((Some(status), _)) if status.success() => return Ok(()),
        Ok((Some(status), errors)) => {
            // Output that is not UTF-8 is left out of the message.
            let stderr = io::read_to_string(errors).unwrap_or_default();
            HookFailure::Failed(status, stderr.trim_end().to_owned())
        }
        Ok((None, _)) => HookFailure::TimedOut(seconds.unwrap_or_default()),
        Err(error) => HookFailure::Run(error),
    };
    let path = hook.path().clone();
    Err(HookError { name, path, reason })
}

/// Runs a hook until it exits, and returns its status and standard error. The status is `None` if it timed out and was killed.
pub(crate) fn execute<'a>(
    path: &Path,
    args: &[String],
    env: impl Iterator<Item = (&'a str, &'a str)>,
    seconds: Option<u64>,
    state: &str,
) -> io::Result<(Option<ExitStatus>, File)> {
    let file = |name| rustix::fs::memfd_create(name, MemfdFlags::CLOEXEC).map(File::from);
    // Files instead of pipes, so that a hook that reads nothing or writes a lot cannot cause
    // blocking.
    let (mut input, mut errors) = (file("state")?, file("errors")?);
    input.write_all(state.as_bytes())?;
    input.rewind()?;
    let mut command = Command::new(path);
    if let Some((first, rest)) = args.split_first() {
        command.arg0(first).args(rest);
    }
    // A hook has the environment that the spec gives it, and no other.
    let mut child = command
        .env_clear()
        .envs(env)
        .stdin(Stdio::from(input))
        .stdout(Stdio::null())
        .stderr(Stdio::from(errors.try_clone()?))
        .spawn()?;
    let deadline = seconds.map(|seconds| Instant::now() + Duration::from_secs(seconds));
    let status = match deadline {
        None => Some(child.wait()?),
        Some(deadline) => loop {
            if let Some(status) = child.try_wait()? {
                break Some(status);
            }
            if Instant::now() >= deadline {
                child.kill()?;
                child.wait()?;
                break None;
            }
            std::thread::sleep(INTERVAL);
        },
    };
    errors.rewind()?;
    Ok((status, errors))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn hook(value: serde_json::Value) -> Hook {
        serde_json::from_value(value).expect("a hook")
    }

    fn shell(script: &str) -> Hook {
        hook(
            json!({"path": "/bin/sh", "args": ["sh", "-c", script], "env": ["A=1"], "timeout": 20}),
        )
    }

    #[test]
    fn oci_hooks_run_in_order_until_one_fails() {
        let directory = tempfile::tempdir().expect("a directory");
        let file = directory.path().join("said");
        let write = shell(&format!("cat >{}; test \"$A$HOME\" = 1", file.display()));
        let fail = shell("echo broken >&2; exit 3");
        let never = shell(&format!("rm {}", file.display()));
        let state = HookState {
            version: "1.0.2",
            id: "box",
            status: "creating",
            bundle: Path::new("/bundle"),
            annotations: &json!({"a": "b"}),
        };
        let error = run("poststop", &[write, fail, never], &state.of(7)).expect_err("one fails");
        let text = error.to_string();
        assert!(
            text.contains("poststop hook /bin/sh: exit status: 3, output: broken"),
            "{text}"
        );
        let read = std::fs::read_to_string(file).expect("the first hook has written it");
        let read: serde_json::Value = serde_json::from_str(&read).expect("JSON");
        let expected = json!({
            "ociVersion": "1.0.2", "id": "box", "status": "creating", "bundle": "/bundle", "pid": 7,
            "annotations": {"a": "b"}
        });
        assert_eq!(read, expected);
    }

    #[test]
    fn hooks_are_killed_at_their_timeout() {
        let slow = hook(json!({"path": "/bin/sleep", "args": ["sleep", "100"], "timeout": 1}));
        let error = run("createRuntime", &[slow], "{}").expect_err("it takes too long");
        assert!(matches!(error.reason, HookFailure::TimedOut(1)), "{error}");
        let missing = hook(json!({"path": "/nowhere/hook"}));
        let error = run("createRuntime", &[missing], "{}").expect_err("there is none");
        let expected = "error running createRuntime hook /nowhere/hook: no such file or directory";
        assert_eq!(error.to_string(), expected);
    }
}
