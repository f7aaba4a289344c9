//! Runs the creation hooks, after the container's mounts exist and before the host's root is detached.

use std::fs;
use std::io::{self, Read};
use std::path::Path;
use std::process::ExitStatus;

use serde_json::json;

use super::failure::{ChildFailure, Context};
use crate::errors::describe;
use crate::oci::hooks::execute;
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
    let env = hook
        .env
        .iter()
        .map(|(key, value)| (key.as_str(), value.as_str()));
    let seconds = hook.timeout.map(u64::from);
    let (Some(status), errors) = execute(&hook.path, &hook.args, env, seconds, state)? else {
        let text = format!("timed out after {} seconds", seconds.unwrap_or_default());
        return Err(io::Error::new(io::ErrorKind::TimedOut, text));
    };
    let mut stderr = Vec::new();
    errors.take(4096).read_to_end(&mut stderr)?;
    Ok((status, String::from_utf8_lossy(&stderr).into_owned()))
}
