//! Finds the images that may not understand the data that they would open.

use std::cmp::Ordering;

use shoal_api_types::wire::ServiceSpec;
use shoal_types::behavior::ImageTraits;

use super::view::View;
use crate::model::{
    hazard::{Hazard, Kind},
    places::Place,
    program::{BASE_LABEL, Image, has_same_image, image_of},
};

const UNKNOWN: &str = "may be another major version than the";

/// Returns a spec for each image whose configuration is missing, and that takes or hands over data.
pub(super) fn unknown(view: &View<'_>) -> Vec<ServiceSpec> {
    let changed = view
        .lineage()
        .into_iter()
        .filter_map(|(old, new)| Some([old, new?]));
    let changed = changed
        .filter(|[old, new]| old.image() != new.image() && !view.storage.written(old).is_empty());
    let heirs = view.after.iter().filter(|new| {
        let mut writers = view.storage.writers.iter();
        writers.any(|writer| {
            writer.image != image_of(new)
                && view
                    .storage
                    .written(new)
                    .iter()
                    .any(|place| place.source == writer.source)
        })
    });
    changed
        .flatten()
        .chain(heirs)
        .filter(|spec| view.traits(spec).is_none())
        .cloned()
        .collect()
}

/// Returns the program and version that an image's configuration states.
fn stated<'a>(image: Image<'a>, traits: Option<&'a ImageTraits>) -> Option<Image<'a>> {
    let own = || {
        [&image.name.to_uppercase(), "APP"]
            .into_iter()
            .find_map(|prefix| traits?.version(prefix))
    };
    let (name, tag) = traits?.database().or_else(|| Some((image.name, own()?)))?;
    Some(Image { name, tag, ..image })
}

/// Returns the two distributions if PostgreSQL would get another C library, which may sort text in
/// another order.
fn other_library<'a>(images: [(Image<'_>, Option<&'a ImageTraits>); 2]) -> Option<[&'a str; 2]> {
    let [from, to] = images.map(|(image, traits)| {
        let is_postgres = stated(image, traits).unwrap_or(image).is_postgres();
        let base = traits
            .map(|own| own.base.as_str())
            .filter(|base| !base.is_empty());
        is_postgres.then(|| base.or_else(|| ImageTraits::base_in(image.tag)))
    });
    match (from?, to?) {
        (Some(from), Some(to)) => (from != to).then_some([from, to]),
        // A tag without a distribution is not based on Alpine.
        (from, to) => {
            (from.or(to) == Some("alpine")).then(|| [from, to].map(|base| base.unwrap_or("glibc")))
        }
    }
}

/// Returns whether an application returns to an image that it has run, beside files such as uploads.
fn is_plain_return(view: &View<'_>, new: &ServiceSpec, place: &Place) -> bool {
    !view.is_store(new)
        && first_use(view, Image::of(new)) != usize::MAX
        && view
            .usage_of(new, place)
            .is_some_and(|usage| usage.has_plain_files)
}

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
        let writer = last_writer(view, old, new, &place)?;
        let old_traits = old.filter(|old| image_of(old) == writer).and_then(|old| view.traits(old)).or_else(|| view.storage.images.get(writer));
        let images @ [(from, _), (to, _)] = [(Image::parse(writer), old_traits), (Image::of(new), view.traits(new))];
        let versions = stated(from, old_traits).zip(stated(to, view.traits(new)));

        let found = match versions {
            _ if has_unknown_base => Some((Kind::Upgrade, UNKNOWN)),
            Some((before, after)) if before.tag != after.tag || before.name != after.name => compare(view, new, before, after).or_else(|| compare_extensions(from, to)),
            Some(_) if to.version().is_none() || from.version().is_none() => None,
            _ => compare(view, new, from, to).or_else(|| compare_extensions(from, to)),
        };
        let found = found.filter(|(kind, _)| *kind != Kind::Downgrade || !is_plain_return(view, new, &place));

        let has_same_tag = (from.name, from.tag) == (to.name, to.tag);
        let [from, to] = [from, to].map(|Image { name, tag, digest }| match digest.strip_prefix("sha256:") {
            Some(hex) if has_same_tag => format!("{name}@{hex:.12}"),
            _ => format!("{name}:{tag}"),
        });
        let (kind, reason) = if let Some((kind, relation)) = found {
            let step = versions.filter(|_| has_same_tag).map(|(before, after)| format!(": {} instead of {}", after.tag, before.tag));
            (kind, format!("{relation} {from} that last wrote it{}", step.unwrap_or_default()))
        } else {
            let [before, after] = other_library(images).filter(|_| writer != image_of(new) || versions.is_some())?;
            (Kind::Upgrade, format!("is based on {after} instead of {before}. It may sort text differently, so run REINDEX DATABASE before any write"))
        };

        let text = format!("{} would open the data in {place} with {to}, which {reason}", new.name);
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
            .writers
            .iter()
            .chain(view.storage.detached())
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
    // PostgreSQL's minor versions share one format.
    if order.is_some()
        && to.name == "postgres"
        && from.tag != to.tag
        && !to.has_other_major(from)
        && to.major_length() == 1
    {
        return None;
    }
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
    // `7` may have been `7.4`, which `7.0` cannot follow.
    let [old_length, new_length] =
        [from, to].map(|image| image.version().map_or(0, |version| version.len()));
    if is_store && order == Some(Ordering::Equal) && old_length == 1 && new_length > 1 {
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

/// Compares the first version in tags such as `2.21.0-pg17`.
fn compare_extensions(from: Image<'_>, to: Image<'_>) -> Option<(Kind, &'static str)> {
    let [old, new] = [from, to].map(|image| {
        Some(Image {
            tag: image.tag.split_once("-pg")?.0,
            ..image
        })
    });
    (from.name == to.name && new?.compare(old?)?.is_lt())
        .then_some((Kind::Downgrade, "is older than the"))
}
