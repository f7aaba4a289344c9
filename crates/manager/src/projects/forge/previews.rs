//! Decides which pull requests have a preview.
//!
//! A preview is a project of its own that follows the pull request's branch. Its record has the
//! repository's address and credentials, which the deployment never sees, and nothing else of the
//! project that it belongs to.

use std::collections::BTreeMap;

use shoal_raft_store::{Change, State};
use shoal_types::{
    Allow,
    forge::PullRequest,
    git::GitSource,
    object::{AccessRole, FollowedGit, Following, Grant, Pipeline, PreviewOf},
    selection::Selection,
    spec::check_stack_name,
};

use crate::projects::{
    following::{self, edit},
    stack_record::{epoch, expires},
    stacks,
};

/// Each preview orders a certificate, and runs all of the project's services.
pub(crate) const MAX_PREVIEWS: usize = 5;

/// Whether a pull request may run in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Trust {
    No,
    Yes,
    /// Anyone can open a pull request between two existing branches.
    IfAuthorWrites,
}

pub(crate) fn trust(pull: &PullRequest, git: &FollowedGit) -> Trust {
    let followed = git.source.reference.strip_prefix("refs/heads/");
    if !pull.is_open || !pull.is_internal || followed.is_some_and(|branch| branch != pull.base) {
        Trust::No
    } else if pull
        .labels
        .iter()
        .any(|label| label == PreviewOf::ENVIRONMENT)
    {
        Trust::Yes
    } else if pull.author.is_bot {
        // A bot's branch has new dependencies, which nobody has read.
        Trust::No
    } else {
        Trust::IfAuthorWrites
    }
}

/// Returns the command that creates the preview of `pull`, or gives it the current settings of
/// `project`. It is empty if the name belongs to another project, or to an orphan.
pub(crate) fn ensure(state: &State, project: &str, pull: &PullRequest) -> Vec<Change> {
    let preview = PreviewOf {
        project: project.to_owned(),
        number: pull.number,
    };
    let stack = &preview.stack();
    let parent = following::of(state, project).and_then(|own| own.git.as_ref());
    let git = parent.and_then(|parent| settings(parent, stack, pull));

    let is_known = following::of(state, stack)
        .is_some_and(|own| own.preview.as_ref() == Some(&preview) && !is_orphan(state, own));
    let is_free = !following::is_followed(state, stack)
        && (expires(state, stack) || state.services_in_stack(stack).next().is_none())
        && check_stack_name(stack).is_ok()
        && stacks::check_free(state, stack).is_ok();
    if git.is_none() || !(is_known || is_free) {
        return Vec::new();
    }

    edit(state, stack, |own| {
        if !is_known || own.epoch != epoch(state) {
            *own = Following {
                epoch: epoch(state),
                logins: std::mem::take(&mut own.logins),
                preview: Some(preview.clone()),
                ..Following::default()
            };
        }
        own.git = git;
    })
}

/// Returns `None` if previews are off, or the branch has a name that cannot be followed.
fn settings(parent: &FollowedGit, stack: &str, pull: &PullRequest) -> Option<FollowedGit> {
    let source = GitSource {
        reference: format!("refs/heads/{}", pull.branch),
        ..parent.source.clone()
    };
    let is_valid = source.to_string().parse().as_ref() == Ok(&source) && !pull.branch.contains('*');
    let data = Some(parent.pipeline.preview_data.clone()).filter(|name| !name.is_empty());

    (parent.pipeline.has_previews && is_valid).then(|| FollowedGit {
        source,
        credentials: parent.credentials.clone(),
        grant: Grant {
            role: AccessRole::Deploy,
            stack: Some(stack.to_owned()),
            allow: data.map(Allow::Fork).into_iter().collect(),
        },
        interval: parent.interval,
        selection: Selection {
            environment: Some(PreviewOf::ENVIRONMENT.to_owned()),
            env_files: Vec::new(),
            ..parent.selection.clone()
        },
        stored: BTreeMap::new(),
        pipeline: Pipeline {
            ignores_checks: true,
            ..Pipeline::default()
        },
    })
}

/// Returns whether the project of a preview no longer wants previews, or follows another
/// repository. There, the same number is another pull request, whose author may not be trusted.
pub(crate) fn is_orphan(state: &State, following: &Following) -> bool {
    following.preview.as_ref().is_some_and(|preview| {
        let parent = following::of(state, &preview.project).and_then(|own| own.git.as_ref());
        parent.is_none_or(|git| {
            let repository = following::forge_of(state, &git.source);
            let has_moved =
                |own: &FollowedGit| following::forge_of(state, &own.source) != repository;
            !git.pipeline.has_previews || following.git.as_ref().is_some_and(has_moved)
        })
    })
}

/// Returns the command that ends the preview `stack`. Only a project that expires loses its data:
/// a person may have made this one permanent, or the name may have belonged to another.
pub(crate) fn remove(state: &State, stack: &str) -> Vec<Change> {
    if following::of(state, stack).is_none_or(|own| own.preview.is_none()) {
        return Vec::new();
    }
    if expires(state, stack) {
        return stacks::start_removal(state, stack, None);
    }
    Vec::from_iter(state.edit_project(stack, |own| own.source = None))
}
