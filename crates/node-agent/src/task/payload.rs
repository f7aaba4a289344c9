//! Expands templated secrets and configs. In addition to the fields of `shoal_types::template`, they can use the functions `env`,
//! `secret` and `config`.

use shoal_types::{
    object::{NodeDescription, Task},
    template::{FillError, fill, value},
};

/// An error in a templated secret or config.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PayloadError {
    #[error(
        "{{{{{0}}}}} is not one of env \"KEY\", secret \"TARGET\", config \"TARGET\", .Service.ID, .Service.Name, \
         .Service.Labels.KEY, .Node.ID, .Node.Hostname, .Node.Platform.Architecture, .Node.Platform.OS, .Task.ID, \
         .Task.Name, .Task.Slot"
    )]
    Unknown(String),
    #[error(transparent)]
    Fill(FillError),
    #[error("{kind} target {target} not found among the service's {kind}s")]
    Target { kind: &'static str, target: String },
    #[error("the data is not valid UTF-8")]
    Encoding,
}

/// Expands a templated secret or config. `file` looks up the data of the task's other secrets and configs, by kind and target.
pub(crate) fn expand_payload<'a>(
    data: &[u8],
    task: &Task,
    node: &NodeDescription,
    file: impl Fn(&'static str, &str) -> Option<&'a [u8]>,
) -> Result<Vec<u8>, PayloadError> {
    let text = |data| std::str::from_utf8(data).map_err(|_| PayloadError::Encoding);
    let call = |expression: &str| -> Option<Result<String, PayloadError>> {
        let (function, argument) = expression.split_once(char::is_whitespace)?;
        let argument = literal(argument.trim())?;
        let kind = match function {
            "env" => return Some(Ok(variable(task, &argument))),
            "secret" => "secret",
            "config" => "config",
            _ => return None,
        };
        let found = file(kind, &argument).ok_or(PayloadError::Target {
            kind,
            target: argument,
        });
        Some(found.and_then(text).map(str::to_owned))
    };
    let filled = fill(text(data)?, PayloadError::Fill, |expression| {
        let unknown = || PayloadError::Unknown(expression.to_owned());
        call(expression).unwrap_or_else(|| value(expression, task, node).ok_or_else(unknown))
    });
    filled.map(String::into_bytes)
}

/// Returns an environment variable from the service spec, or an empty string if it is unset, as in SwarmKit.
fn variable(task: &Task, name: &str) -> String {
    let variables = task.spec.container.env.iter();
    let mut named = variables.filter_map(|variable| variable.split_once('='));
    let found = named.find(|(key, _)| *key == name);
    found.map_or_else(String::new, |(_, value)| value.to_owned())
}

/// Parses a Go string literal, either quoted with escapes or raw in backquotes.
fn literal(text: &str) -> Option<String> {
    let raw = text
        .strip_prefix('`')
        .and_then(|rest| rest.strip_suffix('`'));
    match raw {
        Some(raw) => Some(raw.to_owned()),
        // JSON covers the escapes that occur in practice.
        None => serde_json::from_str(text).ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::task::tests::{node, task};

    #[test]
    fn secrets_and_configs_have_functions() {
        let (mut task, node) = (task(), node());
        task.spec.container.env = vec!["MODE=fast".to_owned(), "GONE".to_owned()];
        let file = |kind: &str, target: &str| match (kind, target) {
            ("secret", "db") => Some(&b"s3cret"[..]),
            ("config", "/etc/x") => Some(&b"{{raw}}"[..]),
            ("config", "binary") => Some(&[0xff][..]),
            _ => None,
        };
        let expand = |text: &str| {
            let filled = expand_payload(text.as_bytes(), &task, &node, file);
            filled.map(|data| String::from_utf8(data).unwrap())
        };
        let cases = [
            ("{{ env \"MODE\" }}:{{env `NONE`}}", "fast:"),
            (
                "url=db:{{ secret \"db\" }}@{{ .Service.Name }}",
                "url=db:s3cret@web",
            ),
            ("{{config \"/etc/x\"}}", "{{raw}}"),
            (
                "a \n {{- /* nothing */ -}} \n b {{- .Task.Slot -}} c",
                "ab3c",
            ),
        ];
        for (text, filled) in cases {
            assert_eq!(expand(text).as_deref(), Ok(filled), "{text}");
        }
        let target = |kind, target: &str| {
            let target = target.to_owned();
            Err(PayloadError::Target { kind, target })
        };
        assert_eq!(expand("{{secret \"x\"}}"), target("secret", "x"));
        assert_eq!(expand("{{config \"db\"}}"), target("config", "db"));
        assert_eq!(expand("{{config \"binary\"}}"), Err(PayloadError::Encoding));
        assert_eq!(
            expand("{{ env \"MODE\""),
            Err(PayloadError::Fill(FillError::Unclosed))
        );
        let error = expand("s3cret {{ range .X }}").unwrap_err().to_string();
        assert!(
            error.starts_with("{{range .X}} is not one of env"),
            "{error}"
        );
    }
}
