//! Reads and changes the source of a followed project.

use shoal_raft_store::{Change, State};
use shoal_types::{
    forge::ForgeAccount,
    git::GitSource,
    object::{
        AccessRole, FollowedGit, Following, Grant, Lease, Pause, UpdatePolicy, kind,
        project::Action,
    },
    unattended::caller_name,
};

use super::{
    activity,
    deployments::{self, recipe},
    stack_record::epoch,
    stacks,
};
use crate::ControlError;

pub fn of<'a>(state: &'a State, stack: &str) -> Option<&'a Following> {
    state.project(stack)?.body.source.as_deref()
}

/// Returns the sources of all projects, by name.
pub fn all(state: &State) -> impl Iterator<Item = (&str, &Following)> {
    let projects = state.projects();
    projects.filter_map(|own| Some((own.name.as_str(), own.body.source.as_deref()?)))
}

pub fn is_followed(state: &State, stack: &str) -> bool {
    of(state, stack).is_some_and(|own| own.git.is_some()) || policy(state, stack).is_some()
}

pub fn pause_of(state: &State, following: &Following) -> Option<Pause> {
    if following.epoch == epoch(state) {
        following.pause
    } else {
        Some(Pause::Recovery)
    }
}

pub fn forges(state: &State) -> &[ForgeAccount] {
    state.cluster().map_or(&[], |own| &own.extensions.forges)
}

/// Returns the connected forge that has `source`, and the repository's path there.
pub fn forge_of<'a>(
    state: &'a State,
    source: &'a GitSource,
) -> Option<(&'a ForgeAccount, &'a str)> {
    (forges(state).iter()).find_map(|forge| Some((forge, forge.repository(source)?)))
}

/// Returns whether a commit must pass its CI before it is deployed.
pub(super) fn reads_checks(state: &State, git: &FollowedGit) -> bool {
    !git.pipeline.wait_for.is_empty()
        || (!git.pipeline.ignores_checks && forge_of(state, &git.source).is_some())
}

pub(super) fn is_gated(state: &State, git: &FollowedGit) -> bool {
    reads_checks(state, git) || !git.pipeline.images_from.is_empty()
}

/// Returns the names of the previews that the cluster keeps for the pull requests of `stack`.
pub fn previews<'a>(state: &'a State, stack: &'a str) -> impl Iterator<Item = (&'a str, u64)> {
    all(state).filter_map(move |(name, own)| {
        let preview = own
            .preview
            .as_ref()
            .filter(|preview| preview.project == stack)?;
        Some((name, preview.number))
    })
}

/// A fork follows nothing, unless it is the preview of a pull request.
pub(super) fn is_plain_fork(state: &State, stack: &str) -> bool {
    state.fork_of(stack).is_some() && of(state, stack).is_none_or(|own| own.preview.is_none())
}

pub(crate) fn check_may_follow(state: &State, stack: &str) -> Result<(), ControlError> {
    let problem = if state.is_drill() {
        "this cluster is a drill".to_owned()
    } else if is_plain_fork(state, stack) {
        format!("{stack} is a fork")
    } else {
        return stacks::check_free(state, stack);
    };
    Err(ControlError::precondition(format!(
        "{problem}, so it gets no automatic updates: use shoal deploy"
    )))
}

/// Fails while updates are held back, as in a stopped project. They continue by themselves.
pub(super) fn check_may_update(state: &State, stack: &str) -> Result<(), ControlError> {
    check_may_follow(state, stack)?;
    activity::check_apart_from_lease(state, stack, Action::Update)
}

/// Returns the lease of `stack`, if an automatic update has acquired it.
pub(crate) fn own_lease<'a>(state: &'a State, stack: &str) -> Option<&'a Lease> {
    let lease = state.get_by_name::<kind::Lease>(stack)?;
    (lease.body.holder.token == caller_name(stack)).then_some(lease.as_ref())
}

/// Returns the command that changes the source of `stack`. An empty one is not stored.
pub(crate) fn edit(state: &State, stack: &str, change: impl FnOnce(&mut Following)) -> Vec<Change> {
    let empty = |epoch| Following {
        epoch,
        ..Following::default()
    };
    let before = of(state, stack)
        .cloned()
        .unwrap_or_else(|| empty(epoch(state)));
    let mut following = before.clone();
    change(&mut following);
    if following == before {
        return Vec::new();
    }

    // A run that is cancelled or replaced must not write again, nor make its successor wait.
    let runs = |own: &Following| {
        own.attempt
            .as_ref()
            .map(|attempt| (attempt.revision.clone(), attempt.runs))
    };
    let is_over = runs(&following) != runs(&before);
    let lease = own_lease(state, stack).filter(|lease| lease.body.renewed_at.is_some() && is_over);

    let source = (following != empty(epoch(state))).then(|| Box::new(following));
    let mut changes = Vec::from_iter(state.edit_project(stack, |own| own.source = source));
    changes.extend(lease.map(|lease| deployments::set_renewal(lease, None)));
    if is_over && let Some(fork) = own_rehearsal(state, stack) {
        let cause = "its automatic update has ended".to_owned();
        changes.extend(stacks::abort_fork(state, fork, cause));
    }
    changes
}

/// Returns the fork on which an automatic update of `stack` rehearses, unless it is being removed.
fn own_rehearsal<'a>(state: &'a State, stack: &str) -> Option<&'a str> {
    let found = state.forks().find(|(name, fork)| {
        fork.source == stack
            && fork.creator.token == caller_name(stack)
            && state
                .project(name)
                .is_some_and(|own| own.body.removal.is_none())
    });
    found.map(|(name, _)| name)
}

/// Returns the `x-updates` of a stack. A preview has none, because each update would renew it.
pub(super) fn policy<'a>(state: &'a State, stack: &str) -> Option<&'a UpdatePolicy> {
    let policy = recipe::of(state, stack)?.policy.as_ref()?;
    let expires = state
        .project(stack)
        .is_some_and(|own| own.body.expiry.is_some());
    (!expires && check_may_follow(state, stack).is_ok()).then_some(policy)
}

/// Returns the grant with which the images of `stack` are updated, unless its token has lost it.
pub(super) fn grant(state: &State, stack: &str) -> Option<Grant> {
    let recipe = recipe::of(state, stack)?;
    let is_valid = recipe.token.is_none_or(|id| {
        crate::access::team::still_grants(state, id, stack, recipe.grant.as_ref())
    });
    is_valid.then(|| recipe.grant.clone().unwrap_or(Grant::ADMIN))
}

/// Returns the command that pauses the updates of `stack`, and cancels a running one.
pub(crate) fn pause(state: &State, stack: &str, reason: Pause) -> Vec<Change> {
    if !is_followed(state, stack) {
        return Vec::new();
    }
    edit(state, stack, |following| {
        (following.pause, following.attempt) = (Some(reason), None);
    })
}

/// Returns whether `caller` could deploy everything that the automatic updates of `stack` can.
/// Only such a caller may resume them, or accept their hazards.
pub fn may_decide(state: &State, stack: &str, caller: &Grant) -> bool {
    let of_git = of(state, stack).and_then(|own| Some(own.git.as_ref()?.grant.clone()));
    let is_used =
        of_git.is_none() || recipe::of(state, stack).is_some_and(|own| own.token.is_some());
    let mut grants = of_git
        .into_iter()
        .chain(grant(state, stack).filter(|_| is_used));

    let is_covered = |needed| caller.allow.iter().any(|own| own.covers(&needed));
    caller.role == AccessRole::Admin
        || grants.all(|own| own.role <= caller.role && own.allow.into_iter().all(is_covered))
}
