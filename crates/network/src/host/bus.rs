//! Calls the host's services on the system bus, through systemd's `busctl`.

use std::{io, process::Command};

/// Calls `method` with string arguments. It never starts a service that is not running.
pub(super) fn call(service: &str, interface: &str, method: &str, args: &[&str]) -> io::Result<()> {
    let mut command = Command::new("busctl");
    command
        .args([
            "--system",
            "--auto-start=no",
            "--timeout=10",
            "--",
            "call",
            service,
        ])
        .arg(format!("/{}", service.replace('.', "/")))
        .arg(format!("{service}.{interface}"))
        .arg(method);
    if !args.is_empty() {
        command.arg("s".repeat(args.len())).args(args);
    }

    let output = command
        .output()
        .map_err(|error| io::Error::other(format!("failed to run busctl: {error}")))?;
    if output.status.success() {
        return Ok(());
    }
    let message = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(message.trim().to_owned()))
}

/// Returns whether the host's services read this interface name literally. Users choose the names
/// of bridges, and a pattern such as `e+` or `e*` would also match the host's own interfaces.
pub(super) fn is_literal(name: &str) -> bool {
    name.bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}
