//! Repeatable flags: labels, environment variables, hosts, domains and capabilities.

use std::{collections::BTreeMap, path::Path};

use shoal_project::error::hints::EXTRA_HOST;

use super::BadValue;
use crate::input_files;

pub(crate) use shoal_compose::syntax::without_brackets;

/// Checks `KEY[=VALUE]` of a label.
pub(crate) fn label(text: &str) -> Result<String, BadValue> {
    let key = key(text).trim_start_matches([' ', '\t']);
    if key.is_empty() {
        return Err(BadValue::new(format!("invalid label '{text}': empty name")));
    }
    if key.contains([' ', '\t']) {
        return Err(BadValue::new(format!(
            "label '{text}' contains whitespaces"
        )));
    }
    Ok(text.to_owned())
}

/// Checks a label that requires a value.
pub fn whole_label(text: &str) -> Result<String, BadValue> {
    if text.contains('=') {
        label(text)
    } else {
        Err(BadValue::new(format!(
            "bad attribute format: {text}: write KEY=VALUE"
        )))
    }
}

/// Checks `KEY=VALUE` of a variable; a bare `KEY` takes its value from this process, if it has one.
pub(crate) fn env(text: &str) -> Result<String, BadValue> {
    env_from(text, |key| std::env::var(key).ok())
}

fn env_from(text: &str, lookup: impl Fn(&str) -> Option<String>) -> Result<String, BadValue> {
    let key = key(text);
    if key.is_empty() {
        return Err(BadValue::new(format!(
            "invalid environment variable: {text}"
        )));
    }
    if !text.contains('=')
        && let Some(value) = lookup(key)
    {
        return Ok(format!("{key}={value}"));
    }
    Ok(text.to_owned())
}

/// Checks `HOST:IP`.
pub(crate) fn extra_host(text: &str) -> Result<String, BadValue> {
    let (host, ip) = text.split_once(['=', ':']).unwrap_or_default();
    if host.is_empty() {
        return Err(BadValue::new(format!(
            "bad format for add-host: {text:?}{EXTRA_HOST}"
        )));
    }
    let bare = without_brackets(ip);
    if bare != "host-gateway" && bare.parse::<std::net::IpAddr>().is_err() {
        return Err(BadValue::new(format!(
            "invalid IP address in add-host: {ip:?}"
        )));
    }
    Ok(format!("{host}:{bare}"))
}

/// Checks a nameserver's address.
pub fn ip(text: &str) -> Result<String, BadValue> {
    text.trim()
        .parse::<std::net::IpAddr>()
        .map(|ip| ip.to_string())
        .map_err(|_| BadValue::new(format!("IP address is not correctly formatted: {text}")))
}

/// Checks a search domain; `.` stands for none.
pub fn domain(text: &str) -> Result<String, BadValue> {
    let text = text.trim_matches(' ');
    let valid = |text: &str| {
        text.len() < 255
            && text.split('.').all(|part| {
                !part.is_empty()
                    && part.len() <= 63
                    && !part.starts_with('-')
                    && !part.ends_with('-')
                    && part
                        .bytes()
                        .all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_')
            })
    };
    let bare = text.strip_suffix('.').unwrap_or(text);
    if text == "." {
        Ok(text.to_owned())
    } else if bare.contains(|c: char| c.is_ascii_alphabetic()) && valid(bare) {
        Ok(bare.to_owned())
    } else {
        Err(BadValue::new(format!("{text} is not a valid domain")))
    }
}

/// Checks `CONTAINER[:ALIAS]`.
pub(crate) fn link(text: &str) -> Result<String, BadValue> {
    match text.split(':').count() {
        _ if text.is_empty() => Err(BadValue::new("empty string specified for links")),
        1 | 2 => Ok(text.to_owned()),
        _ => Err(BadValue::new(format!("bad format for links: {text}"))),
    }
}

/// Checks the name of a standard stream.
pub(crate) fn stream(text: &str) -> Result<String, BadValue> {
    let lower = text.to_lowercase();
    match lower.as_str() {
        "stdin" | "stdout" | "stderr" => Ok(lower),
        _ => Err(BadValue::new("valid streams are STDIN, STDOUT and STDERR")),
    }
}

/// Checks a sysctl. Only namespaced ones are allowed.
pub(crate) fn sysctl(text: &str) -> Result<String, BadValue> {
    const KERNEL: [&str; 8] = [
        "msgmax",
        "msgmnb",
        "msgmni",
        "sem",
        "shmall",
        "shmmax",
        "shmmni",
        "shm_rmid_forced",
    ];
    let is_allowed = text.split_once('=').is_some_and(|(key, _)| {
        let kernel = key.strip_prefix("kernel.");
        kernel.is_some_and(|key| KERNEL.contains(&key))
            || key.starts_with("net.")
            || key.starts_with("fs.mqueue.")
    });
    if is_allowed {
        Ok(text.to_owned())
    } else {
        Err(BadValue::new(format!("sysctl '{text}' is not allowed")))
    }
}

/// Checks a hardware address: 6, 8 or 20 bytes, in any of the usual forms.
pub(crate) fn mac(text: &str) -> Result<String, BadValue> {
    let hex = |digits: usize| {
        move |part: &str| part.len() == digits && part.bytes().all(|b| b.is_ascii_hexdigit())
    };
    let parts = |separator: char| text.split(separator).collect::<Vec<_>>();
    let is_valid = [':', '-'].iter().any(|&separator| {
        let parts = parts(separator);
        matches!(parts.len(), 6 | 8 | 20) && parts.into_iter().all(hex(2))
    });
    let dotted = parts('.');
    if is_valid || (matches!(dotted.len(), 3 | 4 | 10) && dotted.into_iter().all(hex(4))) {
        Ok(text.to_owned())
    } else {
        let message = format!("{text} is not a valid mac address");
        Err(BadValue::new(message))
    }
}

/// Converts `KEY=VALUE` entries to a map. The last value of a key wins.
pub fn pairs(entries: &[String]) -> BTreeMap<String, String> {
    entries
        .iter()
        .map(|entry| {
            let (key, value) = entry.split_once('=').unwrap_or((entry, ""));
            (key.to_owned(), value.to_owned())
        })
        .collect()
}

/// Reads an environment file: one `KEY=VALUE` per line, and `#` comments. A bare key takes its value from this process.
pub(crate) fn env_file(path: &Path) -> Result<Vec<String>, BadValue> {
    pairs_file(path, |key| {
        let value = std::env::var(key).ok()?;
        Some(format!("{key}={value}"))
    })
}

/// Reads a label file, which has the format of an environment file. As in Docker, labels without a value are skipped.
pub(crate) fn label_file(path: &Path) -> Result<Vec<String>, BadValue> {
    pairs_file(path, |_| None)
}

/// `bare` returns the entry for a line without a value.
fn pairs_file(path: &Path, bare: impl Fn(&str) -> Option<String>) -> Result<Vec<String>, BadValue> {
    let shown = path.display();
    let text = input_files::read_file(path).map_err(|error| BadValue::new(error.to_string()))?;
    let mut variables = Vec::new();
    for (number, line) in text.lines().enumerate() {
        let line = line.trim_start();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let key = key(line);
        if key.is_empty() {
            return Err(BadValue::new(format!(
                "invalid env file ({shown}): no variable name on line '{line}'"
            )));
        }
        if key.contains(char::is_whitespace) && line.contains('=') {
            return Err(BadValue::new(format!(
                "invalid env file ({shown}): variable '{key}' contains whitespaces on line {}",
                number + 1
            )));
        }
        if line.contains('=') {
            variables.push(line.to_owned());
        } else {
            variables.extend(bare(line.trim()));
        }
    }
    Ok(variables)
}

/// Keeps the last value of each variable.
pub fn merge_env(variables: impl IntoIterator<Item = String>) -> Vec<String> {
    let mut merged: Vec<String> = Vec::new();
    for variable in variables {
        let prefix = format!("{}=", key(&variable));
        merged.retain(|other| *other == variable || !other.starts_with(&prefix));
        merged.push(variable);
    }
    merged
}

/// Returns `None` for an empty list, which Docker's client sends as `null`.
pub(crate) fn non_empty<T: Clone>(items: &[T]) -> Option<Vec<T>> {
    (!items.is_empty()).then(|| items.to_vec())
}

/// Returns the key of `KEY=VALUE` or `KEY`.
pub(crate) fn key(entry: &str) -> &str {
    entry.split_once('=').map_or(entry, |(key, _)| key)
}

/// Reads `--env-file` flags, in order.
pub(crate) fn env_files(paths: &[std::path::PathBuf]) -> Result<Vec<String>, BadValue> {
    let files: Result<Vec<_>, _> = paths.iter().map(|path| env_file(path)).collect();
    Ok(files?.concat())
}

#[cfg(test)]
mod tests {
    use shoal_project::model::spec::{capabilities, hosts_lines};

    use super::*;

    #[test]
    fn entries_are_checked_with_docker_messages() {
        let error = |result: Result<String, BadValue>| result.unwrap_err().to_string();
        assert_eq!(error(label("=x")), "invalid label '=x': empty name");
        assert_eq!(error(label("a b=x")), "label 'a b=x' contains whitespaces");
        assert_eq!(error(env("=x")), "invalid environment variable: =x");
        assert_eq!(error(ip("x")), "IP address is not correctly formatted: x");
        assert_eq!(error(domain("-x")), "-x is not a valid domain");
        assert_eq!(domain("example.com."), Ok("example.com".into()));
        assert_eq!(
            error(extra_host("x")),
            format!("bad format for add-host: \"x\"{EXTRA_HOST}")
        );
        assert_eq!(
            error(extra_host("a:b")),
            "invalid IP address in add-host: \"b\""
        );
        assert_eq!(extra_host("a:::1"), Ok("a:::1".into()));
        assert_eq!(hosts_lines(&["a:::1".into()]), ["::1 a"]);
    }

    #[test]
    fn bare_variables_come_from_the_process() {
        let lookup = |key: &str| (key == "HERE").then(|| "1".to_owned());
        assert_eq!(env_from("HERE", lookup), Ok("HERE=1".into()));
        assert_eq!(env_from("GONE", lookup), Ok("GONE".into()));
        assert_eq!(env_from("HERE=", lookup), Ok("HERE=".into()));
    }

    #[test]
    fn the_last_value_of_a_variable_counts() {
        let words = |words: &[&str]| words.iter().map(|&w| w.to_owned()).collect::<Vec<_>>();
        assert_eq!(merge_env(words(&["A=1", "B=2", "A=3"])), ["B=2", "A=3"]);
    }

    #[test]
    fn env_files_skip_comments_and_name_bad_lines() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("env");
        std::fs::write(&path, "\u{feff}# c\n\nA=1\n  B= 2 \nSHOAL_TEST_NOT_SET\n").unwrap();
        assert_eq!(env_file(&path).unwrap(), ["A=1", "B= 2 "]);
        std::fs::write(&path, "=x\n").unwrap();
        assert!(
            env_file(&path)
                .unwrap_err()
                .to_string()
                .contains("no variable name")
        );
        let missing = env_file(&dir.path().join("none")).unwrap_err().to_string();
        assert!(
            missing.ends_with("none: no such file or directory"),
            "{missing}"
        );
    }

    #[test]
    fn capabilities_are_normalised() {
        let words = |words: &[&str]| words.iter().map(|&w| w.to_owned()).collect::<Vec<_>>();
        let (add, drop) = capabilities(&words(&["net_admin", "CAP_CHOWN"]), &words(&["ALL", "x"]));
        assert_eq!(add, ["CAP_CHOWN", "CAP_NET_ADMIN"]);
        assert_eq!(drop, ["ALL"]);
        let (_, drop) = capabilities(&words(&["chown"]), &words(&["chown", "reset"]));
        assert!(drop.is_empty());
    }
}
