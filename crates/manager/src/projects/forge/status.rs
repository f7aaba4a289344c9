//! Derives the commit statuses of a project from its stored results.
//!
//! A status has no output and no error, because the repository may be public. A commit that waits
//! at the gate has none: on GitLab, a pending status would join its pipeline and hold that up.

use std::collections::BTreeMap;

use shoal_raft_store::State;
use shoal_types::{
    forge::{CommitStatus, STATUS_PREFIX, StatusState},
    object::{Following, Revision},
    unattended::Outcome,
};

/// The statuses by the hashes of their commits.
pub(crate) type Statuses = BTreeMap<String, CommitStatus>;

/// Returns the state and description that each commit should have.
fn wanted(following: &Following) -> BTreeMap<&str, (StatusState, &'static str)> {
    // A status that stayed pending could block a pull request for ever.
    let open = (following.reported.iter()).filter(|(_, own)| own.state == StatusState::Pending);
    let replaced = (
        StatusState::Failure,
        "Not deployed: it was replaced or paused",
    );
    let mut wanted: BTreeMap<_, _> = open
        .map(|(commit, _)| (commit.as_str(), replaced))
        .collect();

    if let Some(last) = &following.last_commit
        && let Revision::Commit(hash) = &last.revision
    {
        let result = match last.report.outcome {
            Outcome::Deployed | Outcome::Unchanged => (StatusState::Success, "Deployed"),
            Outcome::Hazard => (
                StatusState::Pending,
                "It has hazards, and waits for a decision",
            ),
            Outcome::RehearsalFailed => {
                (StatusState::Failure, "It has failed on a copy of the data")
            }
            Outcome::Inconclusive => (StatusState::Failure, "It could not be rehearsed"),
            _ => (StatusState::Failure, "The deployment has failed"),
        };
        // A later commit with the same files has the same result.
        wanted.extend([(hash.as_str(), result), (last.same_until.as_str(), result)]);
    }
    if let Some(Revision::Commit(hash)) = following.attempt.as_ref().map(|own| &own.revision) {
        wanted.insert(hash, (StatusState::Pending, "Deploying"));
    }
    wanted
}

/// Returns the statuses that the forge lacks.
pub(crate) fn missing(state: &State, stack: &str, following: &Following) -> Statuses {
    let mut wanted = wanted(following);
    wanted.retain(|commit, (result, description)| {
        let old = following.reported.get(*commit);
        old.is_none_or(|old| (old.state, old.description.as_str()) != (*result, *description))
    });

    let status = |(result, description): (StatusState, &str)| CommitStatus {
        name: name(state, stack),
        state: result,
        description: description.to_owned(),
        link: link(state, stack, result),
    };
    (wanted.into_iter())
        .map(|(commit, own)| (commit.to_owned(), status(own)))
        .collect()
}

/// Notes the statuses that the forge has accepted, and forgets those that need no further change.
pub(crate) fn record(following: &mut Following, posted: &Statuses) {
    following.reported.extend(posted.clone());
    let kept: Vec<String> = wanted(following).into_keys().map(str::to_owned).collect();
    following.reported.retain(|commit, _| kept.contains(commit));
}

/// Several clusters may deploy one repository under the same name.
fn name(state: &State, stack: &str) -> String {
    let cluster = state
        .cluster()
        .map(|own| own.id.to_string())
        .unwrap_or_default();
    format!("{STATUS_PREFIX}{cluster:.6}/{stack}")
}

/// A success leads to the site. Any other state leads to the deployments in the web page.
fn link(state: &State, stack: &str, result: StatusState) -> String {
    let routes = (state.services_in_stack(stack)).flat_map(|own| &own.spec.extensions.routes);
    let routes = routes.filter(|route| route.port != 0 && !route.host.contains('*'));
    let site = routes.min_by_key(|route| (route.path.len(), route.host.len(), &route.host));
    let site = site.map(shoal_types::spec::Route::url);

    let page = state.team().and_then(|team| team.page.as_ref());
    let page = page.map(|route| format!("https://{}/deployments?name={stack}", route.host));
    let link = match result {
        StatusState::Success => site.or(page),
        StatusState::Pending | StatusState::Failure => page.or(site),
    };
    link.unwrap_or_default()
}
