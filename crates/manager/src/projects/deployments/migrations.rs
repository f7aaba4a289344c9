//! Finds the migrations that a restore or a failover has taken back.
//!
//! The services then run on data with an earlier schema, until a deployment repeats the migrations
//! or a rollback returns to the release of that data.

use shoal_raft_store::State;
use shoal_types::{Timestamp, object::Recipe};

use super::{history::Report, recipe};
use crate::volumes::sets;

/// Returns the volumes of `stack` whose data precedes the migrations of the live release.
pub fn unmigrated_volumes(state: &State, stack: &str) -> Vec<String> {
    let Some((recipe, time)) =
        recipe::of(state, stack).and_then(|own| Some((own, own.migrated_at?)))
    else {
        return Vec::new();
    };

    let names = sets::of_project(state, stack).into_iter();
    let has_lost = |name: &String| {
        state
            .volume(name)
            .is_some_and(|own| own.has_lost_writes_of(time))
    };
    let volumes: Vec<_> = names.filter(has_lost).collect();
    if volumes.is_empty() || recipe.migrating().next().is_none() {
        return Vec::new();
    }
    volumes
}

/// Sets [`Recipe::migrated_at`] after a successful deployment. Without a recipe from its client, the
/// deployment is a rollback or changes only variables, and `recipe` has the right time already.
pub(super) fn record(
    state: &State,
    stack: &str,
    recipe: &mut Recipe,
    report: &Report,
    now: Timestamp,
) {
    let Some(sent) = &report.recipe else {
        return;
    };

    // A deployment of some services does not repeat the migrations of the others.
    let has_all = recipe
        .migrating()
        .all(|name| sent.recipe.services.contains_key(name));
    let has_migrated =
        !report.migrations.is_empty() && (has_all || unmigrated_volumes(state, stack).is_empty());
    let earlier = recipe::of(state, stack).and_then(|own| own.migrated_at);
    recipe.migrated_at = has_migrated.then_some(now).or(earlier);
}
