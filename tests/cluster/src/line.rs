//! Runs `docker` and `shoal` with their arguments given as one string.

use serde_json::Value;

use crate::{Host, Output, docker_archive, wait_for};

/// Splits `line` into arguments. A `{{template}}` stays in one argument.
fn words(line: &str) -> Vec<&str> {
    let mut depth = 0_i32;
    let split = line.split(|c: char| {
        depth += i32::from(c == '{') - i32::from(c == '}');
        c.is_ascii_whitespace() && depth == 0
    });
    split.filter(|word| !word.is_empty()).collect()
}

/// Runs docker with the words of `line`; fails the test when it fails.
#[track_caller]
pub fn docker(host: &Host, line: &str) -> String {
    host.docker(&words(line))
}

/// Like [`docker`], but the command may fail.
pub fn try_docker(host: &Host, line: &str) -> Output {
    host.try_docker(&words(line))
}

/// Runs `docker` and parses its output as JSON.
#[track_caller]
pub fn docker_json(host: &Host, line: &str) -> Value {
    serde_json::from_str(&docker(host, line)).expect("JSON")
}

/// Asserts that `docker` and `shoal` print the same output for `line`.
#[track_caller]
pub fn same(host: &Host, line: &str) {
    let words = words(line);
    wait_for(
        &format!("docker and shoal to agree on {line:?}"),
        // Relative times such as "2 seconds ago" may change between the commands.
        || (host.shoal(&words), host.docker(&words), host.shoal(&words)),
        |(before, docker, after)| !docker.is_empty() && (docker == before || docker == after),
    );
}

/// Asserts that `text` contains every string in `wanted`.
#[track_caller]
pub fn contains_all(text: &str, wanted: &[&str]) {
    for part in wanted {
        assert!(text.contains(part), "{part:?} is not in:\n{text}");
    }
}

/// Asserts that the command failed with `message`.
#[track_caller]
pub fn refused(output: &Output, message: &str) {
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(output.stderr.contains(message), "{}", output.stderr);
}

/// Runs a command that must be refused, and then again with the `--accept` flags that it suggests.
#[track_caller]
pub fn accepting(host: &Host, line: &str) -> String {
    shoal(
        host,
        &format!("{line} {}", suggested_flags(&try_shoal(host, line))),
    )
}

/// Returns the `--accept` flags that the refusal `first` suggests.
#[track_caller]
pub fn suggested_flags(first: &Output) -> String {
    refused(first, ", add: --accept ");
    let flags = first
        .stderr
        .lines()
        .find_map(|line| line.split_once(", add: --accept "));
    let flags = flags.unwrap_or_default().1.replace('\'', "");
    format!("--accept {flags}")
}

/// Loads the image `busybox:1`.
#[track_caller]
pub fn load_busybox(host: &Host) {
    let tar = docker_archive(host.dir(), "busybox:1").expect("create the archive");
    let loaded = docker(host, &format!("load --input {}", tar.display()));
    assert_eq!(loaded, "Loaded image: busybox:1\n");
}

/// Creates a busybox service that runs `script`, and waits for it to converge.
#[track_caller]
pub fn create(host: &Host, options: &str, script: &str) -> Output {
    let mut words = vec!["service", "create", "--update-monitor", "600ms"];
    words.extend(["--restart-delay", "0s", "--stop-grace-period", "1s"]);
    words.extend(self::words(options));
    let script = format!("trap 'exit 0' TERM; {script}");
    words.extend(["busybox:1", "sh", "-c", &script]);
    let output = host.try_docker(&words);
    assert!(output.status.success(), "{output:?}");
    output
}

/// Runs shoal with the words of `line`; fails the test when it fails.
#[track_caller]
pub fn shoal(host: &Host, line: &str) -> String {
    host.shoal(&words(line))
}

/// Like [`shoal`], but the command may fail.
pub fn try_shoal(host: &Host, line: &str) -> Output {
    host.try_shoal(&words(line))
}
