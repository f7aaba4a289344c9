//! Prints the state of containers in runc's formats.

use std::process::Command;

use serde_json::{Value, json};
use shoal_commands::{
    error::{CliError, Result},
    output, tabs,
};
use shoal_runtime::oci::BundleState;

use super::args::ListFormat;

pub(super) fn pretty(value: &impl serde::Serialize) -> Result {
    let text = serde_json::to_string_pretty(value).expect("plain data");
    output::write(text + "\n")
}

pub(super) fn list(containers: &[BundleState], format: ListFormat, quiet: bool) -> Result {
    if quiet {
        let ids = containers
            .iter()
            .map(|container| format!("{}\n", container.id));
        return output::write(ids.collect::<String>());
    }
    if format == ListFormat::Json {
        return output::write(json!(containers).to_string() + "\n");
    }
    let mut table = "ID\tPID\tSTATUS\tBUNDLE\tCREATED\tOWNER\n".to_owned();
    for container in containers {
        let (pid, status) = (container.pid, container.status);
        let (bundle, created) = (container.bundle.display(), &container.created);
        let (id, owner) = (&container.id, &container.owner);
        let row = format!("{id}\t{pid}\t{status}\t{bundle}\t{created}\t{owner}\n");
        table.push_str(&row);
    }
    output::write(tabs::align(&table))
}

/// Prints a container's pids, or their lines in the output of ps(1).
pub(super) fn processes(pids: &[u32], format: ListFormat, args: &[String]) -> Result {
    if format == ListFormat::Json {
        return output::write(json!(pids).to_string() + "\n");
    }
    let usual = ["-ef".to_owned()];
    let args = if args.is_empty() { &usual } else { args };
    let ps = Command::new("ps").args(args).output();
    let ps = ps.map_err(CliError::file("ps"))?;
    if !ps.status.success() {
        let text = String::from_utf8_lossy(&ps.stderr);
        return Err(CliError::message(format!("ps: {}", text.trim_end())));
    }
    output::write(filter_ps(pids, &String::from_utf8_lossy(&ps.stdout))?)
}

/// Keeps the header and the lines of `pids` in the output of ps(1).
fn filter_ps(pids: &[u32], table: &str) -> Result<String> {
    let mut lines = table.lines();
    let head = lines.next().unwrap_or_default();
    let column = head.split_whitespace().position(|name| name == "PID");
    let column = column.ok_or_else(|| CliError::message("the output of ps has no PID column"))?;
    let is_of = |line: &&str| {
        let pid = line.split_whitespace().nth(column);
        pid.and_then(|pid| pid.parse().ok())
            .is_some_and(|pid| pids.contains(&pid))
    };
    let lines = [head].into_iter().chain(lines.filter(is_of));
    Ok(lines.flat_map(|line| [line, "\n"]).collect())
}

/// The features document of the OCI runtime specification.
pub(super) fn features() -> Value {
    json!({
        "ociVersionMin": "1.0.0",
        "ociVersionMax": "1.2.0",
        "hooks": [
            "prestart", "createRuntime", "createContainer", "startContainer", "poststart", "poststop"
        ],
        "mountOptions": &shoal_runtime::oci::MOUNT_OPTIONS[..],
        "linux": {
            "namespaces": ["cgroup", "ipc", "mount", "network", "pid", "user", "uts"],
            "capabilities": shoal_runtime::oci::capabilities(),
            "cgroup": {"v1": true, "v2": true, "systemd": true, "systemdUser": false, "rdma": false},
            "seccomp": {
                "enabled": true,
                "actions": [
                    "SCMP_ACT_ALLOW", "SCMP_ACT_ERRNO", "SCMP_ACT_KILL", "SCMP_ACT_KILL_PROCESS",
                    "SCMP_ACT_KILL_THREAD", "SCMP_ACT_LOG", "SCMP_ACT_TRACE", "SCMP_ACT_TRAP"
                ],
                "operators": [
                    "SCMP_CMP_EQ", "SCMP_CMP_GE", "SCMP_CMP_GT", "SCMP_CMP_LE", "SCMP_CMP_LT",
                    "SCMP_CMP_MASKED_EQ", "SCMP_CMP_NE"
                ],
                "knownFlags": [
                    "SECCOMP_FILTER_FLAG_LOG", "SECCOMP_FILTER_FLAG_SPEC_ALLOW",
                    "SECCOMP_FILTER_FLAG_TSYNC"
                ],
            },
            "apparmor": {"enabled": true},
            "selinux": {"enabled": false},
            "intelRdt": {"enabled": false},
            "mountExtensions": {"idmap": {"enabled": false}},
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_of_other_processes_are_left_out() {
        let table = "UID   PID  CMD\nroot    1  init\nroot   12  sh 1\nroot  112  ls\n";
        let expected = "UID   PID  CMD\nroot   12  sh 1\n";
        assert_eq!(filter_ps(&[12, 13], table).unwrap(), expected);
        assert!(filter_ps(&[12], "CMD\nsh\n").is_err());
    }
}
