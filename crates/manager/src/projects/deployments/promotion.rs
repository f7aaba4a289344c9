//! Describes the live images of a project, for another one that takes them.

use shoal_raft_store::State;
use shoal_types::{
    object::{HistoryResult, Lease, Revision},
    promotion::Promotion,
    selection::SourceRecord,
    unattended::Outcome,
};

use super::{history::recorded, lease::lease_of, recipe};

/// The error says why the project's images are not known to be those of one deployment.
pub fn promotion(state: &State, stack: &str) -> Result<Promotion, String> {
    if lease_of(state, stack).is_some_and(Lease::is_partial) {
        return Err(format!("a deployment of {stack} has not finished"));
    }
    let entries = recorded(state, stack);
    let live = entries
        .iter()
        .rfind(|own| own.result == HistoryResult::Deployed);
    let (Some(live), Some(recipe)) = (live, recipe::of(state, stack)) else {
        return Err(format!("this cluster has no deployment of {stack}"));
    };
    let builds = SourceRecord::parse(&recipe.sources).and_then(|own| own.builds);
    let builds = builds.ok_or_else(|| {
        format!("the last deployment of {stack} has not recorded its builds: deploy all of its services again")
    })?;

    let mut promotion = Promotion {
        project: stack.to_owned(),
        number: live.number,
        commits: live.commit.iter().map(|own| own.hash.clone()).collect(),
        is_dirty: live.commit.iter().any(|own| own.is_dirty),
        builds,
        ..Promotion::default()
    };
    for service in state
        .services_in_stack(stack)
        .filter(|own| !own.spec.is_one_off())
    {
        let name = &service.spec.name;
        let key = name.strip_prefix(&format!("{stack}_")).unwrap_or(name);
        let image = recipe::deployed_image(state, Some(recipe), service);
        match promotion.builds.images.get(key) {
            // A one-shot service keeps the image of a deployment that has failed.
            Some(built) if built == image || recipe::is_one_shot(state, service) => {}
            Some(_) => {
                return Err(format!(
                    "the image of {name} was changed after its deployment"
                ));
            }
            None => drop(promotion.pulled.insert(key.to_owned(), image.to_owned())),
        }
    }

    // A followed project does not deploy the commits that leave its files as they are.
    let source = state
        .project(stack)
        .and_then(|own| own.body.source.as_deref());
    if let Some(last) = source.and_then(|own| own.last_commit.as_ref())
        && matches!(last.report.outcome, Outcome::Deployed | Outcome::Unchanged)
        && matches!(&last.revision, Revision::Commit(hash) if promotion.commits.contains(hash))
    {
        promotion.commits.push(last.same_until.clone());
    }
    Ok(promotion)
}
