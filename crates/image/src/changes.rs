//! Dockerfile instructions that change an image's configuration (`docker import --change`).

use serde_json::{Map, Value, json};

use crate::{
    dockerfile::{json_list, port_range},
    pattern::clean,
    words::{Lookup, expand, raw_words},
};

const ESCAPE: char = '\\';

/// An instruction cannot be applied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    #[error(
        "{0} is not a valid change command: use one of CMD, ENTRYPOINT, ENV, EXPOSE, HEALTHCHECK, LABEL, ONBUILD, STOPSIGNAL, USER, VOLUME, WORKDIR"
    )]
    Unknown(String),
    #[error("change {instruction}: {problem} in {text:?}")]
    Malformed {
        instruction: &'static str,
        problem: &'static str,
        text: String,
    },
}

/// Applies instructions to the `config` object of an image configuration, in order. As in a
/// Dockerfile, each is one line, and a trailing backslash continues it on the next.
pub(crate) fn apply(
    config: &mut Map<String, Value>,
    changes: &[String],
) -> Result<(), ChangeError> {
    let changes: Vec<String> = changes
        .iter()
        .map(|text| text.replace("\\\r\n", " ").replace("\\\n", " "))
        .collect();
    for change in changes.iter().flat_map(|text| text.lines()) {
        let change = change.trim();
        if change.is_empty() {
            continue;
        }
        let (word, rest) = change
            .split_once(char::is_whitespace)
            .unwrap_or((change, ""));
        instruction(config, &word.to_ascii_uppercase(), rest.trim(), change)?;
    }
    Ok(())
}

fn instruction(
    config: &mut Map<String, Value>,
    word: &str,
    rest: &str,
    whole: &str,
) -> Result<(), ChangeError> {
    let bad = |instruction, problem| ChangeError::Malformed {
        instruction,
        problem,
        text: rest.to_owned(),
    };
    let env = config
        .get("Env")
        .and_then(Value::as_array)
        .cloned()
        .unwrap_or_default();
    let lookup = |name: &str| {
        let mut entries = env
            .iter()
            .filter_map(|entry| entry.as_str()?.split_once('='));
        entries
            .rfind(|(key, _)| *key == name)
            .map(|(_, value)| value.to_owned())
    };
    let expanded = match word {
        "EXPOSE" | "USER" | "STOPSIGNAL" | "WORKDIR" => expand(rest, ESCAPE, &lookup).ok(),
        _ => None,
    };
    let rest = expanded.as_deref().unwrap_or(rest);
    match word {
        "CMD" => {
            config.insert("Cmd".to_owned(), json!(command(rest)));
        }
        "ENTRYPOINT" => {
            config.insert("Entrypoint".to_owned(), json!(command(rest)));
        }
        "ENV" => {
            for (key, value) in
                key_values(rest, &lookup).ok_or_else(|| bad("ENV", "expected NAME=value"))?
            {
                set_env(config, &key, &value);
            }
        }
        "LABEL" => {
            let pairs =
                key_values(rest, &lookup).ok_or_else(|| bad("LABEL", "expected name=value"))?;
            let labels = object(config, "Labels");
            labels.extend(
                pairs
                    .into_iter()
                    .map(|(key, value)| (key, Value::String(value))),
            );
        }
        "EXPOSE" => {
            let ports =
                ports(rest).ok_or_else(|| bad("EXPOSE", "expected PORT[-PORT][/PROTOCOL]"))?;
            let exposed = object(config, "ExposedPorts");
            exposed.extend(ports.into_iter().map(|port| (port, json!({}))));
        }
        "VOLUME" => {
            let paths = match json_list(rest) {
                Some(paths) => paths,
                None => words(rest, &lookup).ok_or_else(|| bad("VOLUME", "unbalanced quotes"))?,
            };
            if paths.is_empty() || paths.iter().any(|path| path.trim().is_empty()) {
                return Err(bad("VOLUME", "expected a path"));
            }
            object(config, "Volumes").extend(paths.into_iter().map(|path| (path, json!({}))));
        }
        "USER" | "STOPSIGNAL" if rest.is_empty() || rest.contains(char::is_whitespace) => {
            let name = if word == "USER" { "USER" } else { "STOPSIGNAL" };
            return Err(bad(name, "expected exactly one word"));
        }
        "USER" => {
            config.insert("User".to_owned(), json!(rest));
        }
        "STOPSIGNAL" => {
            config.insert("StopSignal".to_owned(), json!(rest));
        }
        "WORKDIR" => {
            if rest.is_empty() {
                return Err(bad("WORKDIR", "expected a path"));
            }
            let before = config
                .get("WorkingDir")
                .and_then(Value::as_str)
                .unwrap_or("");
            let before = if rest.starts_with('/') { "" } else { before };
            let path = format!("/{}", clean(&format!("{before}/{rest}")));
            config.insert("WorkingDir".to_owned(), json!(path));
        }
        "HEALTHCHECK" => {
            let check = healthcheck(rest).map_err(|problem| bad("HEALTHCHECK", problem))?;
            config.insert("Healthcheck".to_owned(), check);
        }
        "ONBUILD" => {
            if rest.is_empty() {
                return Err(bad("ONBUILD", "expected an instruction"));
            }
            let list = config.entry("OnBuild").or_insert_with(|| json!([]));
            if let Value::Array(list) = list {
                list.push(json!(rest));
            }
        }
        _ => return Err(ChangeError::Unknown(whole.to_owned())),
    }
    Ok(())
}

/// The exec form is a JSON list of strings; anything else is given to the shell.
fn command(rest: &str) -> Vec<String> {
    json_list(rest).unwrap_or_else(|| vec!["/bin/sh".into(), "-c".into(), rest.to_owned()])
}

fn object<'a>(config: &'a mut Map<String, Value>, key: &str) -> &'a mut Map<String, Value> {
    let value = config.entry(key).or_insert_with(|| json!({}));
    if !value.is_object() {
        *value = json!({});
    }
    value.as_object_mut().expect("made an object above")
}

fn set_env(config: &mut Map<String, Value>, key: &str, value: &str) {
    let entry = json!(format!("{key}={value}"));
    let list = config.entry("Env").or_insert_with(|| json!([]));
    let Value::Array(list) = list else { return };
    let prefix = format!("{key}=");
    match list
        .iter_mut()
        .find(|old| old.as_str().is_some_and(|old| old.starts_with(&prefix)))
    {
        Some(old) => *old = entry,
        None => list.push(entry),
    }
}

/// `a=b c="d e"`, or the old form `a b c` that means a = "b c".
fn key_values(rest: &str, lookup: Lookup<'_>) -> Option<Vec<(String, String)>> {
    let first = rest.split_whitespace().next()?;
    if !first.contains('=') {
        let (key, value) = rest.split_once(char::is_whitespace)?;
        return Some(vec![(
            key.to_owned(),
            expand(value.trim(), ESCAPE, lookup).ok()?,
        )]);
    }
    words(rest, lookup)?
        .into_iter()
        .map(|word| {
            let (key, value) = word.split_once('=')?;
            (!key.is_empty()).then(|| (key.to_owned(), value.to_owned()))
        })
        .collect()
}

/// Splits at unquoted whitespace, then expands variables.
fn words(text: &str, lookup: Lookup<'_>) -> Option<Vec<String>> {
    let words = raw_words(text, ESCAPE).into_iter();
    words
        .map(|word| expand(&word, ESCAPE, lookup).ok())
        .collect()
}

fn ports(rest: &str) -> Option<Vec<String>> {
    let ranges: Option<Vec<_>> = rest.split_whitespace().map(port_range).collect();
    Some(ranges?.concat()).filter(|ports| !ports.is_empty())
}

fn healthcheck(rest: &str) -> Result<Value, &'static str> {
    let mut check = Map::new();
    let mut rest = rest;
    while let Some(option) = rest.strip_prefix("--") {
        let (option, after) = option
            .split_once(char::is_whitespace)
            .unwrap_or((option, ""));
        let (name, value) = option.split_once('=').ok_or("expected --option=value")?;
        let key = match name {
            "interval" => "Interval",
            "timeout" => "Timeout",
            "start-period" => "StartPeriod",
            "start-interval" => "StartInterval",
            "retries" => {
                let retries: u32 = value.parse().map_err(|_| "retries is not a number")?;
                check.insert("Retries".to_owned(), json!(retries));
                rest = after.trim_start();
                continue;
            }
            _ => return Err("unknown option"),
        };
        // This crate does not depend on `types`, which has the other duration parsers.
        let span: jiff::SignedDuration = value.parse().map_err(|_| "malformed duration")?;
        let nanos = i64::try_from(span.as_nanos()).map_err(|_| "duration out of range")?;
        // Docker rejects an interval below a millisecond.
        if nanos != 0 && nanos < 1_000_000 {
            return Err("duration must be 0 or at least 1ms");
        }
        check.insert(key.to_owned(), json!(nanos));
        rest = after.trim_start();
    }
    let (word, command_text) = rest.split_once(char::is_whitespace).unwrap_or((rest, ""));
    let test = match (word.to_ascii_uppercase().as_str(), command_text.trim()) {
        ("NONE", "") => vec!["NONE".to_owned()],
        ("NONE", _) => return Err("NONE takes no arguments"),
        ("CMD", "") => return Err("missing command after CMD"),
        ("CMD", text) => match json_list(text) {
            Some(list) => [vec!["CMD".to_owned()], list].concat(),
            None => vec!["CMD-SHELL".to_owned(), text.to_owned()],
        },
        _ => return Err("expected CMD or NONE"),
    };
    check.insert("Test".to_owned(), json!(test));
    Ok(Value::Object(check))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn applied(changes: &[&str]) -> Result<Value, ChangeError> {
        let mut config = Map::new();
        let changes: Vec<String> = changes.iter().map(|&text| text.to_owned()).collect();
        apply(&mut config, &changes).map(|()| Value::Object(config))
    }

    #[test]
    fn each_dockerfile_instruction_sets_its_field_in_the_image_config() {
        let config = applied(&[
            "CMD echo hi",
            "entrypoint [\"/a\", \"b\"]",
            "ENV A=1 B=\"x y\"",
            "ENV A 2 3",
            "EXPOSE 80 53/udp 90-91",
            "USER 1:2",
            "WORKDIR /a",
            "WORKDIR b/../c",
            "LABEL x=y",
            "STOPSIGNAL SIGINT",
            "VOLUME [\"/v\"]",
            "HEALTHCHECK --interval=1m30s --retries=2 CMD curl x",
            "ONBUILD RUN a",
        ])
        .unwrap();
        assert_eq!(
            config,
            json!({
                "Cmd": ["/bin/sh", "-c", "echo hi"],
                "Entrypoint": ["/a", "b"],
                "Env": ["A=2 3", "B=x y"],
                "ExposedPorts": {"80/tcp": {}, "53/udp": {}, "90/tcp": {}, "91/tcp": {}},
                "User": "1:2",
                "WorkingDir": "/a/c",
                "Labels": {"x": "y"},
                "StopSignal": "SIGINT",
                "Volumes": {"/v": {}},
                "Healthcheck": {"Interval": 90_000_000_000_i64, "Retries": 2, "Test": ["CMD-SHELL", "curl x"]},
                "OnBuild": ["RUN a"],
            })
        );
    }

    #[test]
    fn a_multi_line_string_can_hold_several_dockerfile_instructions() {
        let lines = "USER www\n\nENV A=1 \\\n  B=2\nCMD [\"x\"]";
        let apart = ["USER www", "ENV A=1 B=2", "CMD [\"x\"]"];
        assert_eq!(applied(&[lines]).unwrap(), applied(&apart).unwrap());
    }

    #[test]
    fn unsupported_and_malformed_dockerfile_instructions_are_refused() {
        assert!(
            applied(&["RUN x"])
                .unwrap_err()
                .to_string()
                .contains("RUN x is not a valid change")
        );
        for change in [
            "EXPOSE 0",
            "EXPOSE 80/icmp",
            "ENV",
            "ENV A=\"x",
            "USER",
            "VOLUME",
            "HEALTHCHECK",
            "HEALTHCHECK --interval=1 CMD x",
            "HEALTHCHECK --interval=1us CMD x",
            "LABEL =x",
        ] {
            assert!(
                matches!(applied(&[change]), Err(ChangeError::Malformed { .. })),
                "{change}"
            );
        }
    }

    #[test]
    fn variable_expansion_follows_dockerfile_rules() {
        let mut config = Map::new();
        let lines = "ENV A=\"x y\"\nENV B=/z:$A C='$A'\nWORKDIR /${A}\nCMD $A";
        apply(&mut config, &[lines.to_owned()]).unwrap();
        assert_eq!(config["Env"], json!(["A=x y", "B=/z:x y", "C=$A"]));
        assert_eq!(
            (&config["WorkingDir"], &config["Cmd"][2]),
            (&json!("/x y"), &json!("$A"))
        );
    }
}
