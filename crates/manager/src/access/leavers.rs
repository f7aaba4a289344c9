//! Describes the removal of a colleague, and the credentials that they may still hold.

use std::collections::BTreeSet;

use shoal_raft_store::State;
use shoal_types::{
    object::{
        AccessRole, Token, kind,
        team::{Creator, GROUP, is_address},
    },
    spec::stack_of,
};

use super::team;
use crate::{ControlError, projects::deployments::recipe};

/// The longest list of names in one line.
const MAX_NAMES: usize = 20;

#[derive(Debug, Default)]
pub struct Departure {
    pub changes: Vec<String>,
    /// Each line includes the remedy.
    pub leftovers: Vec<String>,
}

pub fn describe(state: &State, name: &str) -> Result<Departure, ControlError> {
    team::remove(state, name)?;
    let mut rest = state.team().cloned().unwrap_or_default();
    let mut changes = Vec::from_iter(
        rest.members
            .remove(name)
            .map(|_| format!("remove the member {name}")),
    );
    if is_address(name) {
        changes.push(format!("refuse {name}, even as a member of a group"));
    }

    let mut tokens: Vec<&Token> = state
        .get_by_name::<kind::Token>(name)
        .map(AsRef::as_ref)
        .into_iter()
        .collect();
    if name.starts_with(GROUP) {
        tokens.extend(team::affected(state, &rest));
    }
    changes.extend(tokens.iter().map(|token| match token.extensions.person {
        Some(_) => format!(
            "end the logins and shells of {}, and interrupt their running changes",
            token.name
        ),
        None => format!("revoke the token {}, and close its connections", token.name),
    }));

    let is_theirs = |creator: &Creator| {
        creator
            .tokens
            .iter()
            .any(|own| own == name || tokens.iter().any(|token| token.name == *own))
    };
    let mut leftovers = Vec::new();
    for token in state.list::<kind::Token>() {
        if token.extensions.creator.as_deref().is_some_and(is_theirs) {
            leftovers.push(format!(
                "The {} token {1}, which they created. Revoke it: shoal token rm {1}",
                token.body.grant.role, token.name
            ));
        }
    }
    for (other, member) in rest
        .members
        .iter()
        .filter(|(_, member)| is_theirs(&member.creator))
    {
        leftovers.push(format!(
            "The {} member {other}, whom they added. Check that this is a colleague",
            member.grant.role
        ));
    }
    leftovers.extend(secrets(state, &tokens));
    Ok(Departure { changes, leftovers })
}

fn secrets(state: &State, tokens: &[&Token]) -> Vec<String> {
    let was_admin = |token: &&Token| {
        token.body.grant.role == AccessRole::Admin
            || token.extensions.person.iter().any(|own| own.was_admin)
    };
    let had_all = tokens.iter().any(was_admin);
    let could_deploy = |stack: &&str| {
        had_all
            || tokens.iter().any(|token| {
                token.body.grant.role == AccessRole::Deploy && token.body.grant.covers(stack)
            })
    };
    let stacks = || {
        state
            .services()
            .filter_map(|service| stack_of(&service.spec.labels))
            .filter(could_deploy)
    };
    let is_updated_as_them = |stack: &&str| {
        recipe::of(state, stack).is_some_and(|own| {
            own.policy.is_some() && tokens.iter().any(|token| own.token == Some(token.id))
        })
    };
    let shared = state.list::<kind::Token>().filter(|other| {
        other.extensions.person.is_none()
            && tokens.iter().all(|own| own.id != other.id)
            && (had_all || stacks().any(|stack| other.body.grant.covers(stack)))
    });

    let mut lines = Vec::new();
    lines.extend(list(stacks()).map(|names| format!("The variables and secrets of {names}, and access to their Git repositories. Change the values with shoal project env set")));
    lines.extend(list(shared.map(|token| token.name.as_str())).map(|names| {
        format!("The tokens {names}, if they could read them, for example in a CI system")
    }));
    lines.extend(list(stacks().filter(is_updated_as_them)).map(|names| {
        format!(
            "The image updates of {names} use their access, and stop until someone else deploys"
        )
    }));
    if had_all {
        let is_locked = state.cluster().is_some_and(|own| own.unlock_key.is_some());
        let general = [
            (
                true,
                "The join tokens. Replace both: shoal swarm join-token --rotate worker, and the same for manager",
            ),
            (
                is_locked,
                "The unlock key. Replace it: shoal swarm unlock-key --rotate",
            ),
            (
                state.backup_config().is_some(),
                "The recovery file, which opens all backups. Replace the credentials of the backup target",
            ),
            (
                state.team().is_some_and(|own| own.provider.is_some()),
                "The client secret of the sign-in. Replace it at the provider, and run shoal team provider",
            ),
            (
                true,
                "SSH keys, registry logins and the URLs of alerts. An administrator is root on every server, so check each authorized_keys",
            ),
        ];
        lines.extend(
            general
                .iter()
                .filter(|(applies, _)| *applies)
                .map(|(_, text)| (*text).to_owned()),
        );
    }
    lines
}

fn list<'a>(names: impl Iterator<Item = &'a str>) -> Option<String> {
    let names = Vec::from_iter(names.collect::<BTreeSet<_>>());
    match names.len() {
        0 => None,
        1..=MAX_NAMES => Some(names.join(", ")),
        count => Some(format!(
            "{} and {} more",
            names[..MAX_NAMES].join(", "),
            count - MAX_NAMES
        )),
    }
}
