//! Decides which forks a token may create and use. A fork has the data and secrets of its source,
//! so a matching name is never enough.

use shoal_raft_store::State;
use shoal_types::{
    Allow,
    object::{AccessRole, Fork, ForkPurpose, Grant},
};

use super::{Denial, narrow};

/// Returns the grant of `token` for a request that selects `stack`. Repeating it has no effect.
///
/// A token becomes a token for the rehearsal that it has created. Until then, the rehearsal's name
/// selects its source.
pub fn select(state: &State, grant: &Grant, token: &str, stack: &str) -> Result<Grant, Denial> {
    // The origin outlasts the fork, so that its creator can read why it has ended.
    let origin = state
        .project(stack)
        .and_then(|own| own.body.origin.as_deref());
    let is_own = origin.is_some_and(|fork| is_rehearsal_of(fork, token));

    match Fork::rehearsed(stack).filter(|source| grant.covers(source)) {
        Some(_) if is_own => Ok(Grant {
            stack: Some(stack.to_owned()),
            ..grant.clone()
        }),
        Some(source) => narrow(grant, source),
        None if grant.pattern().is_some() => narrow(grant, stack),
        None => Ok(grant.clone()),
    }
}

fn is_rehearsal_of(fork: &Fork, token: &str) -> bool {
    fork.purpose == ForkPurpose::Rehearsal && !token.is_empty() && fork.creator.token == token
}

/// Decides whether `token`, whose `grant` covers the name of `fork`, may use it.
pub fn check_use(grant: &Grant, token: &str, fork: &Fork) -> Result<(), Denial> {
    match fork.purpose {
        ForkPurpose::Debugging | ForkPurpose::Preview => check_source(grant, &fork.source),
        ForkPurpose::Rehearsal if is_rehearsal_of(fork, token) => Ok(()),
        ForkPurpose::Rehearsal => Err(Denial::OtherRehearsal),
    }
}

/// Decides whether a caller may copy `source` to `name`. `grant` is the result of [`select`].
pub fn check_creation(
    grant: &Grant,
    source: &str,
    name: &str,
    purpose: ForkPurpose,
) -> Result<(), Denial> {
    let own = grant.stack.as_deref().unwrap_or_default();
    match purpose {
        _ if grant.role == AccessRole::Admin => Ok(()),
        ForkPurpose::Debugging | ForkPurpose::Preview
            if own == name && Fork::rehearsed(name).is_none() =>
        {
            check_source(grant, source)
        }
        ForkPurpose::Debugging => Err(Denial::ForkName {
            stack: source.to_owned(),
            name: name.to_owned(),
        }),
        ForkPurpose::Preview => Err(Denial::OtherStack {
            stack: own.to_owned(),
        }),
        ForkPurpose::Rehearsal
            if Fork::rehearsed(name) == Some(source) && [source, name].contains(&own) =>
        {
            Ok(())
        }
        ForkPurpose::Rehearsal => Err(Denial::OtherRehearsal),
    }
}

/// Decides whether `token` may put the data of `fork` into its source. Without one, it asks to
/// undo the last restore of `stack`.
pub fn check_copy(
    state: &State,
    token: &str,
    stack: &str,
    fork: Option<&str>,
) -> Result<(), Denial> {
    let Some(name) = fork else {
        let last = state.restore_of(stack).map(|own| &own.progress);
        let is_own = last
            .is_some_and(|own| own.is_copy && own.undo.is_some() && own.requester.token == token);
        return is_own.then_some(()).ok_or(Denial::OtherRestore);
    };
    let is_own = state
        .fork_of(name)
        .is_some_and(|own| is_rehearsal_of(own, token));
    is_own.then_some(()).ok_or(Denial::OtherRehearsal)
}

/// Decides whether a token's forks may have the data of `source`.
pub fn check_source(grant: &Grant, source: &str) -> Result<(), Denial> {
    let stack = source.to_owned();
    if grant.allow.contains(&Allow::Fork(stack.clone())) {
        return Ok(());
    }
    Err(Denial::NoFork { stack })
}

#[cfg(test)]
mod tests {
    use shoal_raft_store::Command;
    use shoal_types::{
        Timestamp, Version,
        object::ForkPurpose::{Debugging, Preview, Rehearsal},
    };

    use super::*;

    const REHEARSAL: &str = "pr-1-TRY-00ff";

    fn grant(stack: &str) -> Grant {
        Grant {
            role: AccessRole::Deploy,
            stack: Some(stack.to_owned()),
            allow: vec![Allow::Fork("staging".to_owned())],
        }
    }

    fn fork(source: &str, purpose: ForkPurpose) -> Fork {
        let mut fork = Fork {
            source: source.to_owned(),
            purpose,
            ..Fork::default()
        };
        "ci".clone_into(&mut fork.creator.token);
        fork
    }

    #[test]
    fn only_its_creator_selects_a_rehearsal() {
        assert_eq!(Fork::rehearsal_name("pr-1", 255), REHEARSAL);
        let origin = Some(Box::new(fork("pr-1", Rehearsal)));
        let (mut state, at) = (State::default(), Timestamp::EPOCH);
        let changes = Vec::from_iter(state.edit_project(REHEARSAL, |own| own.origin = origin));
        state.apply(Version(1), &Command { at, changes }).unwrap();

        for (own, token, stack, expected) in [
            ("pr-1", "ci", REHEARSAL, Some(REHEARSAL)),
            ("pr-*", "ci", REHEARSAL, Some(REHEARSAL)),
            (REHEARSAL, "ci", REHEARSAL, Some(REHEARSAL)),
            ("pr-*", "other", REHEARSAL, Some("pr-1")),
            ("pr-1", "ci", "pr-1-TRY-0001", Some("pr-1")),
            ("pr-2", "ci", REHEARSAL, Some("pr-2")),
            ("pr-1-*", "ci", REHEARSAL, None),
        ] {
            let selected = select(&state, &grant(own), token, stack);
            assert_eq!(selected.ok(), expected.map(grant), "{own} {token} {stack}");
        }
    }

    #[test]
    fn a_matching_name_gives_no_access_to_a_fork() {
        for (source, purpose, token, expected) in [
            ("staging", Preview, "other", true),
            ("shop", Preview, "ci", false),
            ("staging", Debugging, "ci", true),
            ("shop", Debugging, "ci", false),
            ("staging", Rehearsal, "other", false),
        ] {
            let checked = check_use(&grant("pr-*"), token, &fork(source, purpose));
            assert_eq!(checked.is_ok(), expected, "{source} {purpose:?}");
        }
    }

    #[test]
    fn a_token_creates_only_its_rehearsals_and_allowed_forks() {
        for (source, name, purpose, expected) in [
            ("pr-1", REHEARSAL, Rehearsal, true),
            ("pr-1", "blog", Rehearsal, false),
            ("shop", REHEARSAL, Rehearsal, false),
            ("staging", "staging-TRY-00ff", Rehearsal, false),
            ("staging", "pr-1", Preview, true),
            ("staging", "pr-2", Preview, false),
            ("shop", "pr-1", Preview, false),
            ("staging", "pr-1", Debugging, true),
            ("shop", "pr-1", Debugging, false),
        ] {
            let checked = check_creation(&grant("pr-1"), source, name, purpose);
            assert_eq!(checked.is_ok(), expected, "{source} {name} {purpose:?}");
            assert_eq!(check_creation(&Grant::ADMIN, source, name, purpose), Ok(()));
        }
    }
}
