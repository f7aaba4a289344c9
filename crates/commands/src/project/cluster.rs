//! Reconciles the cluster that an environment names with the one that the user has selected.

use crate::{
    error::{CliError, Result},
    output,
    remote::Selection,
};

/// A way to select a cluster.
pub(super) struct Choice {
    pub(super) selection: Selection,
    /// Its managers. A context that does not exist has none.
    pub(super) addresses: Vec<String>,
}

pub(super) struct Facts<'a> {
    pub(super) environment: &'a str,
    /// The command line has `--env`.
    pub(super) is_requested: bool,
    pub(super) named: Choice,
    /// The cluster of any other command.
    pub(super) current: Choice,
    /// The flag or variable that has selected `current`.
    pub(super) source: Option<&'static str>,
    pub(super) has_token: bool,
}

/// Returns the cluster that replaces the current one.
///
/// The file may come from a stranger, and a deployment sends variables and local files. An address
/// in it therefore needs `--env`, and a transport that verifies the server.
pub(super) fn choose(facts: Facts<'_>) -> Result<Option<Selection>> {
    let Facts {
        environment,
        named,
        current,
        ..
    } = facts;
    if named
        .addresses
        .iter()
        .any(|address| current.addresses.contains(address))
    {
        // A context also has fallbacks and certificates.
        let is_better = facts.source.is_none() && matches!(named.selection, Selection::Context(_));
        return Ok(is_better.then_some(named.selection));
    }

    let place = format!("the environment {environment} is on {}", named.selection);
    let uses_tcp = |choice: &Choice| {
        choice
            .addresses
            .iter()
            .any(|address| address.starts_with("tcp://"))
    };
    let why = match (facts.source, &named.selection) {
        // CI has neither the team's contexts nor its SSH keys, and a token works in one cluster.
        (Some(source), _) if facts.has_token && uses_tcp(&current) && !uses_tcp(&named) => {
            output::note(format!(
                "Using {source} and SHOAL_TOKEN instead of {}",
                named.selection
            ));
            return Ok(None);
        }
        (_, Selection::Context(name)) if named.addresses.is_empty() => {
            format!(
                "which does not exist: create it with shoal context create {name} --docker host=ssh://USER@HOST"
            )
        }
        (Some(source), _) => format!(
            "but {source} selects {}: remove {source}, or change x-environments.{environment}",
            current.selection
        ),
        (None, Selection::Host(_)) if !facts.is_requested => {
            format!("which is not the current cluster: pass --env {environment} to connect to it")
        }
        (None, Selection::Host(_)) if facts.has_token && !uses_tcp(&named) => {
            "which SHOAL_TOKEN cannot verify: unset it, or set SHOAL_HOST=tcp://MANAGER:2376"
                .to_owned()
        }
        (None, Selection::Host(_)) if !facts.has_token && uses_tcp(&named) => {
            "which cannot be verified: set SHOAL_TOKEN, or confirm the address with --host"
                .to_owned()
        }
        (None, _) => return Ok(Some(named.selection)),
    };
    Err(CliError::message(format!("{place}, {why}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn choice(text: &str) -> Choice {
        let (selection, addresses) = match text {
            "missing" => (Selection::Context(text.to_owned()), vec![]),
            "a" => (
                Selection::Context(text.to_owned()),
                vec!["ssh://a".to_owned()],
            ),
            host => (Selection::Host(host.to_owned()), vec![host.to_owned()]),
        };
        Choice {
            selection,
            addresses,
        }
    }

    #[test]
    fn a_file_never_redirects_a_command_silently() {
        for (named, current, given, expected) in [
            ("a", "ssh://b", "", "named"),
            ("ssh://a", "ssh://b", "env", "named"),
            ("ssh://a", "ssh://b", "", "pass --env"),
            ("ssh://a", "a", "", "current"),
            ("a", "ssh://a", "env host", "current"),
            ("a", "ssh://b", "env host", "but --host selects"),
            ("missing", "ssh://b", "env", "does not exist"),
            ("missing", "tcp://b", "env host token", "current"),
            ("ssh://a", "tcp://b", "env host token", "current"),
            ("tcp://a", "tcp://b", "env host token", "but --host selects"),
            ("ssh://a", "tcp://b", "env token", "cannot verify"),
            ("tcp://a", "ssh://b", "env", "cannot be verified"),
            ("tcp://a", "ssh://b", "env token", "named"),
        ] {
            let outcome = match choose(Facts {
                environment: "staging",
                is_requested: given.contains("env"),
                named: choice(named),
                current: choice(current),
                source: given.contains("host").then_some("--host"),
                has_token: given.contains("token"),
            }) {
                Ok(Some(_)) => "named".to_owned(),
                Ok(None) => "current".to_owned(),
                Err(error) => error.to_string(),
            };
            assert!(
                outcome.contains(expected),
                "{named} {current} {given}: {outcome}"
            );
        }
    }
}
