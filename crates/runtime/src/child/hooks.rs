//! Runs the creation hooks, after the container's mounts exist and before the host's root is detached.

use std::fs;
use std::io::{self, Read, Seek, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::MemfdFlags;
use rustix::process::{Pid, PidfdFlags, pidfd_open};
use serde_json::json;

use super::failure::{ChildFailure, Context};
use crate::errors::describe;
use crate::plan::{HookPlan, Plan};

/// The OCI spec version of the documents that hooks receive.
const VERSION: &str = "1.2.0";

/// Runs the hooks. `root` is the container's root in its bundle.
pub(super) fn run(plan: &Plan, root: &Path) -> Result<(), ChildFailure> {
    if plan.hooks.is_empty() {
        return Ok(());
    }
    let bundle = root.parent().unwrap_or(root);
    // Hooks read the root and the program's settings from this file.
    let config = json!({
        "ociVersion": VERSION,
        "root": {"path": root, "readonly": plan.readonly_root},
        "hostname": plan.hostname,
        "process": {"args": plan.process.args, "env": plan.process.env, "cwd": plan.process.cwd},
    });
    let path = bundle.join("config.json");
    fs::write(&path, config.to_string()).context(format_args!("write {}", path.display()))?;
    // This is the host's pid, because the host's /proc is still mounted.
    let pid = fs::read_link("/proc/self").context("read /proc/self")?;
    let pid: Option<u32> = pid.to_str().and_then(|pid| pid.parse().ok());
    let state = json!({
        "ociVersion": VERSION,
        "id": plan.id,
        "status": "creating",
        "pid": pid,
        "bundle": bundle,
    });
    for hook in &plan.hooks {
        let name = hook.path.display();
        let ran = run_one(hook, &state.to_string());
        // A retry would fail too.
        let (status, stderr) = ran.map_err(|error| {
            ChildFailure::new(format!(
                "failed to run the hook {name}: {}",
                describe(&error)
            ))
        })?;
        if !status.success() {
            let text = format!("the hook {name} failed: {status}: {}", stderr.trim());
            return Err(ChildFailure::new(text));
        }
    }
    Ok(())
}

/// Runs a hook, and returns its exit status and standard error.
fn run_one(hook: &HookPlan, state: &str) -> io::Result<(ExitStatus, String)> {
    // The hook's background processes would keep a pipe open.
    let mut errors: fs::File =
        rustix::fs::memfd_create("hook", MemfdFlags::CLOEXEC).map(Into::into)?;
    let mut command = Command::new(&hook.path);
    if let Some((name, args)) = hook.args.split_first() {
        command.arg0(name).args(args);
    }
    command
        .env_clear()
        .envs(hook.env.iter().map(|(key, value)| (key, value)))
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(errors.try_clone()?);
    let mut child = command.spawn()?;
    if let Some(mut input) = child.stdin.take() {
        // A hook need not read its input.
        let _ = input.write_all(state.as_bytes());
    }
    let status = wait(&mut child, hook.timeout)?;
    let mut stderr = Vec::new();
    errors.rewind()?;
    errors.take(4096).read_to_end(&mut stderr)?;
    Ok((status, String::from_utf8_lossy(&stderr).into_owned()))
}

fn wait(child: &mut Child, timeout: Option<u32>) -> io::Result<ExitStatus> {
    if let Some(seconds) = timeout {
        let number = i32::try_from(child.id()).ok().and_then(Pid::from_raw);
        let number = number.ok_or(io::ErrorKind::NotFound)?;
        let pidfd = pidfd_open(number, PidfdFlags::empty())?;
        let timeout = Timespec {
            tv_sec: seconds.into(),
            tv_nsec: 0,
        };
        if poll(&mut [PollFd::new(&pidfd, PollFlags::IN)], Some(&timeout))? == 0 {
            child.kill()?;
            child.wait()?;
            let text = format!("timed out after {seconds} seconds");
            return Err(io::Error::new(io::ErrorKind::TimedOut, text));
        }
    }
    child.wait()
}
