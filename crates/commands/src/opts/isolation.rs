//! Security options and shared namespaces of a container.

use serde_json::Value;
use shoal_project::error::hints::SECURITY_OPTION;

use super::BadValue;
use crate::error::lower_os;

/// The combined `--security-opt` flags of a command.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Security {
    /// The options to send to the daemon.
    pub(crate) options: Vec<String>,
    /// `systempaths=unconfined`: no kernel path is masked or read-only.
    pub(crate) has_system_paths: bool,
}

/// Checks the options. A seccomp profile is read from its file, and its content is sent to the daemon.
pub(crate) fn security(options: &[String]) -> Result<Security, BadValue> {
    let mut security = Security::default();
    for option in options {
        if option == "systempaths=unconfined" {
            security.has_system_paths = true;
            continue;
        }
        let pair = option.split_once('=').or_else(|| option.split_once(':'));
        let (key, value) = pair.unwrap_or((option, ""));
        if value.is_empty() && !matches!(key, "no-new-privileges" | "writable-cgroups") {
            let message = format!("Invalid --security-opt: {option:?}{SECURITY_OPTION}");
            return Err(BadValue::new(message));
        }
        let is_file = key == "seccomp" && !matches!(value, "builtin" | "unconfined");
        security.options.push(if is_file {
            format!("seccomp={}", seccomp_profile(value)?)
        } else {
            option.clone()
        });
    }
    Ok(security)
}

fn seccomp_profile(path: &str) -> Result<Value, BadValue> {
    let text = std::fs::read(path).map_err(|error| {
        let why = lower_os(&error);
        BadValue::new(format!(
            "opening seccomp profile ({path}) failed: open {path}: {why}"
        ))
    })?;
    serde_json::from_slice(&text).map_err(|error| {
        BadValue::new(format!(
            "compacting json for seccomp profile ({path}) failed: {error}"
        ))
    })
}

/// Checks a namespace option: empty, one of `known`, or `container:NAME`.
pub(crate) fn shared(
    text: &str,
    known: &[&str],
    flag: &str,
    what: &str,
) -> Result<String, BadValue> {
    let is_known = |known: &&str| match known.strip_suffix("NAME") {
        Some(prefix) => text
            .strip_prefix(prefix)
            .is_some_and(|name| !name.is_empty()),
        None => text == *known,
    };
    if text.is_empty() || known.iter().any(is_known) {
        Ok(text.to_owned())
    } else {
        Err(BadValue::new(format!("--{flag}: invalid {what} mode")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn profiles_are_read_here() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("profile");
        std::fs::write(&path, "{ \"a\" : 1 }\n").unwrap();
        let options = |words: &[&str]| -> Vec<String> {
            words.iter().map(|word| (*word).to_owned()).collect()
        };
        let given = [
            &format!("seccomp={}", path.display()),
            "systempaths=unconfined",
            "label:disable",
            "no-new-privileges",
        ];
        let security = security(&options(&given)).unwrap();
        assert!(security.has_system_paths);
        let expected = ["seccomp={\"a\":1}", "label:disable", "no-new-privileges"];
        assert_eq!(security.options, expected);
        assert!(crate::opts::isolation::security(&options(&["foo"])).is_err());
    }

    #[test]
    fn namespaces_are_shared_with_somebody() {
        let pid = |text| shared(text, &["host", "container:NAME"], "pid", "PID");
        assert!(pid("").is_ok() && pid("host").is_ok() && pid("container:a").is_ok());
        let refused = pid("container:").unwrap_err().to_string();
        assert_eq!(refused, "--pid: invalid PID mode");
    }
}
