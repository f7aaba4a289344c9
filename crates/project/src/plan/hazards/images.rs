//! Finds the images that may not understand the data that they would open.

use std::cmp::Ordering;

use shoal_api_types::wire::ServiceSpec;

use super::view::View;
use crate::model::{
    hazard::{Hazard, Kind},
    places::Place,
    program::{BASE_LABEL, Image, has_same_image, image_of},
};

const UNKNOWN: &str = "may be another major version than the";

/// `old` is the predecessor of `new`.
pub(crate) fn mismatch(
    view: &View<'_>,
    old: Option<&ServiceSpec>,
    new: &ServiceSpec,
) -> Option<Hazard> {
    // Release 0.4.0 did not record the base of a built image.
    let gains_label = |old: &ServiceSpec| {
        old.labels.contains_key(BASE_LABEL) != new.labels.contains_key(BASE_LABEL)
            && Image::parse(old.image()).name == Image::parse(new.image()).name
    };
    let has_unknown_base = old.is_some_and(gains_label);
    if has_unknown_base && old.is_some_and(|old| old.image() == new.image()) {
        return None;
    }

    let mut places = view
        .storage
        .written(new)
        .into_iter()
        .filter(|place| view.has_data(new, place));
    places.find_map(|place| {
        let (from, to) = (Image::parse(last_writer(view, old, new, &place)?), Image::of(new));
        let (kind, relation) = if has_unknown_base { (Kind::Upgrade, UNKNOWN) } else { compare(view, new, from, to)? };

        let has_same_tag = (from.name, from.tag) == (to.name, to.tag);
        let [from, to] = [from, to].map(|Image { name, tag, digest }| match digest.strip_prefix("sha256:") {
            Some(hex) if has_same_tag => format!("{name}@{hex:.12}"),
            _ => format!("{name}:{tag}"),
        });
        let text = format!("{} would open the data in {place} with {to}, which {relation} {from} that last wrote it", new.name);
        Some(Hazard::new(kind, &format!("{}={to}", new.name), &new.name, &text))
    })
}

/// Returns the image that has written to `place` in the role that `new` would have.
fn last_writer<'a>(
    view: &'a View<'_>,
    old: Option<&'a ServiceSpec>,
    new: &ServiceSpec,
    place: &Place,
) -> Option<&'a str> {
    let peers = view
        .before
        .iter()
        .filter(|other| has_same_image(other, new));
    let running = old.into_iter().chain(peers).find(|spec| {
        view.storage
            .written(spec)
            .iter()
            .any(|other| other.path() == place.path())
    });

    running.map(image_of).or_else(|| {
        let mut entries = view
            .storage
            .detached()
            .filter(|entry| entry.source == place.source && !entry.image.is_empty());
        let entry = entries.find(|entry| {
            entry.target == place.target || Image::parse(&entry.image).name == Image::of(new).name
        })?;
        Some(entry.image.as_str())
    })
}

fn compare(
    view: &View<'_>,
    new: &ServiceSpec,
    from: Image<'_>,
    to: Image<'_>,
) -> Option<(Kind, &'static str)> {
    let has_digests = !from.digest.is_empty() && !to.digest.is_empty();
    let is_same = if has_digests {
        from.digest == to.digest
    } else {
        (from.name, from.tag) == (to.name, to.tag)
    };
    if is_same {
        return None;
    }

    let order = to.compare(from).filter(|_| from.name == to.name);
    // Without versions, the order of the deployments decides.
    let is_rebuilt = from.name == to.name
        && (from.tag == to.tag || from.version().or_else(|| to.version()).is_none());
    if order == Some(Ordering::Less) {
        return Some((Kind::Downgrade, "is older than the"));
    }
    // A commit that reverts another one builds an earlier image, but is a new release.
    let is_intended = view.has_commits && view.applications.contains(&new.name);
    if is_rebuilt
        && !is_intended
        && (!view.is_release || first_use(view, to) < first_use(view, from))
    {
        return Some((Kind::Downgrade, "may be older than the"));
    }

    let is_store = from.is_database() || view.is_store(new);
    // `7` may have been `7.4`, which `7.0` cannot follow. PostgreSQL's minor versions share one format.
    let [old_length, new_length] =
        [from, to].map(|image| image.version().map_or(0, |version| version.len()));
    if is_store
        && order == Some(Ordering::Equal)
        && old_length == 1
        && new_length > 1
        && to.name != "postgres"
    {
        return Some((Kind::Downgrade, "may be older than the"));
    }

    let relation = if from.name != to.name {
        "is another program than the"
    } else if to.has_other_major(from) {
        "is another major version than the"
    } else if new_length < old_length.min(to.major_length())
        || (order.is_none() && (to.is_database() || (old_length == 0) != (new_length == 0)))
    {
        UNKNOWN
    } else {
        return None;
    };
    is_store.then_some((Kind::Upgrade, relation))
}

/// Returns the position of the first recorded deployment with `image`. Others come after all records.
fn first_use(view: &View<'_>, image: Image<'_>) -> usize {
    let mut records = view.records.iter();
    records
        .position(|record| record.services.iter().any(|spec| Image::of(spec) == image))
        .unwrap_or(usize::MAX)
}
