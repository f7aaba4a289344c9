//! Runs commands in a task's container.

use std::{
    collections::BTreeSet,
    fs,
    process::{Command, Stdio},
};

use crate::{Output, TaskLine, command::run};

/// Runs a BusyBox command with the network, files and resolver of a task's container, and returns
/// its output. Fails the test if the command fails.
#[track_caller]
pub fn inside(task: &TaskLine, words: &[&str]) -> String {
    try_inside(task.pid, words).success(&words.join(" "))
}

/// Like [`inside`], for the container of the process `pid`. The command may fail.
pub fn try_inside(pid: u32, words: &[&str]) -> Output {
    // The caller's `PATH` finds nsenter, but need not name the container's directories.
    run(Command::new("nsenter")
        .args(["--target", &pid.to_string()])
        .args(["--mount", "--net", "--root", "--wd=/", "--"])
        .args(["/bin/busybox", "env", "PATH=/bin"])
        .args(words))
}

/// GETs a URL with the network and the resolver of a task's container; `arguments` go to curl.
pub fn fetch(task: &TaskLine, url: &str, arguments: &str) -> String {
    let resolver = tempfile::NamedTempFile::new().expect("create a temporary file");
    let theirs = format!("/proc/{}/root/etc/resolv.conf", task.pid);
    fs::copy(theirs, resolver.path()).expect("the container's resolver");
    let script = format!(
        "mount --bind {} /etc/resolv.conf && exec curl -sS --max-time 5 {arguments} '{url}' 2>&1",
        resolver.path().display()
    );
    let output = Command::new("nsenter")
        .args(["--target", &task.pid.to_string(), "--net", "--"])
        .args(["unshare", "--mount", "--", "sh", "-c", &script])
        .stdin(Stdio::null())
        .output()
        .expect("run nsenter");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Resolves a name in a task's container, which must contain busybox.
pub fn addresses(task: &TaskLine, name: &str) -> BTreeSet<String> {
    let text = try_inside(task.pid, &["nslookup", "-type=a", name]).stdout;
    // The address before the `Name:` line is that of the DNS server.
    text.lines()
        .skip_while(|line| !line.starts_with("Name:"))
        .filter_map(|line| line.strip_prefix("Address"))
        .filter_map(|line| line.split_whitespace().last())
        .map(str::to_owned)
        .collect()
}

/// Returns the value of `key` in a response from `shoal/hello`.
pub fn field<'a>(answer: &'a str, key: &str) -> Option<&'a str> {
    let lines = answer.lines();
    lines
        .filter_map(|line| line.split_once(": "))
        .find_map(|(k, v)| (k == key).then_some(v.trim()))
}
