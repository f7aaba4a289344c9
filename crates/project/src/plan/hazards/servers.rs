//! Finds a second server of a well-known database on the files of the first.

use std::path::{Path, PathBuf};

use shoal_api_types::{convert::options, wire::ServiceSpec};
use shoal_compose::variables::uses::environment;
use shoal_types::database::{BASE_LABEL, Database};

use super::{data::ignores_home, view::View};
use crate::model::{
    hazard::{Hazard, Kind},
    places::Place,
    program::{command, image_of},
    stack::NAMESPACE,
};

/// Unlike the rules in [`super::data`], this does not guess.
pub(crate) fn second(view: &View<'_>, new: &ServiceSpec) -> Option<Hazard> {
    let (place, path) = data_directory(view, new)?;
    let servers = |spec: &ServiceSpec| {
        // The same path of the host may be on another node for another project.
        let is_near =
            !place.is_host_path() || spec.labels.get(NAMESPACE) == new.labels.get(NAMESPACE);
        let competes = spec.image() == new.image() || !(is_presumed(spec) || is_presumed(new));
        let is_same =
            is_near && competes && data_directory(view, spec).is_some_and(|own| own.1 == path);
        if is_same { replicas(spec) } else { 0 }
    };

    let before = view
        .all_services
        .iter()
        .filter(|service| !service.is_held())
        .map(|service| servers(&service.spec));
    let after = view.after.iter().chain(view.foreign_running());
    let count = after.map(servers).fold(0, u64::saturating_add);
    if servers(new) == 0 || count <= before.fold(0, u64::saturating_add).max(1) {
        return None;
    }

    let text = match view.foreign_running().find(|other| servers(other) > 0) {
        Some(other) => format!(
            "{} would write to {place} beside {} of another stack, which corrupts a database. Give it its own volume",
            new.name, other.name
        ),
        None => format!(
            "several servers would write to the data of {} in {place} at once, which corrupts a database",
            new.name
        ),
    };
    let text = format!(
        "{text}. The cluster starts a second server only with the label {}=many",
        options::WRITERS
    );
    Some(Hazard::new(Kind::Writers, &place.source, &new.name, &text))
}

/// Finds a database that would start to run on every node, with another copy of the data on each.
pub(super) fn global(
    view: &View<'_>,
    old: Option<&ServiceSpec>,
    new: &ServiceSpec,
) -> Option<Hazard> {
    // Such a constraint is Swarm's usual way to keep a database on the node that has its data.
    let mut constraints = new
        .task_template
        .placement
        .iter()
        .flat_map(|own| &own.constraints);
    let is_pinned = constraints.any(|text| {
        let keys = ["node.hostname", "node.id", "node.labels."];
        text.contains("==") && keys.iter().any(|key| text.trim_start().starts_with(key))
    });
    if new.mode.global.is_none() || is_pinned || old.is_some_and(|old| old.mode.global.is_some()) {
        return None;
    }

    Database::served_by(image_of(new), &command(new))?;
    let place = view.storage.written(new).into_iter().next()?;
    let text = format!(
        "{} is global, so each node would run another database under that name, with its own \
         data in {place}. Use one replica",
        new.name
    );
    Some(Hazard::new(Kind::Writers, &place.source, &new.name, &text))
}

/// An image that is built on a database's may have another default command.
fn is_presumed(spec: &ServiceSpec) -> bool {
    spec.labels.contains_key(BASE_LABEL) && command(spec).is_empty()
}

fn replicas(spec: &ServiceSpec) -> u64 {
    let has_one_writer = spec
        .labels
        .get(options::WRITERS)
        .is_some_and(|own| own == "one");
    let has_one_per_node = spec
        .task_template
        .placement
        .iter()
        .any(|own| own.max_replicas == 1);
    let count = match spec.mode.replicas().unwrap_or(1) {
        1 if spec.labels.contains_key(options::AUTOSCALE) => 2,
        count => count,
    };
    if has_one_writer || has_one_per_node {
        count.min(1)
    } else {
        count
    }
}

/// Returns the mount and the path of the server's files, if all its tasks share them.
fn data_directory(view: &View<'_>, spec: &ServiceSpec) -> Option<(Place, PathBuf)> {
    let words = command(spec);
    let database = Database::served_by(image_of(spec), &words)
        .filter(|_| !spec.mode.is_job() && !ignores_home(spec))?;

    let locate = |directory: &str| {
        let places = view.storage.written(spec).into_iter();
        let above = places.filter(|place| Path::new(directory).starts_with(&place.target));
        let place = above.max_by_key(|place| place.target.len())?;
        let path = place
            .path()
            .join(Path::new(directory).strip_prefix(&place.target).ok()?);
        (!place.is_anonymous && !path.to_string_lossy().contains("{{")).then_some((place, path))
    };
    match Database::chosen_directory(&words, environment(spec)) {
        Some(directory) => locate(directory),
        None => database.directories().find_map(locate),
    }
}
