//! Finds the data that a service would no longer see, or that would get a second server.

use std::path::Path;

use shoal_api_types::{
    convert::options,
    wire::{DataEntry, ServiceChecks, ServiceSpec},
};
use shoal_types::{
    anonymous::prefix_in,
    behavior::{LossKind, is_disposable},
    project_files::IMAGE_LABEL,
};

use super::{directory, view::View};
use crate::{
    model::{
        hazard::{Hazard, Kind},
        places::{Place, Storage, is_anonymous, target_of},
        program::{Image, command, has_same_image, image_of},
        scratch::is_regenerated,
        spec::{self, mounts},
        stack::NAMESPACE,
    },
    translate::carry::is_plain_volume,
};

/// `new` has the job of `old` afterwards.
pub(crate) fn detached(
    view: &View<'_>,
    old: &ServiceSpec,
    new: Option<&ServiceSpec>,
) -> Vec<Hazard> {
    let mut places = view.storage.places(old);
    places
        .retain(|place| view.has_data(old, place) && (place.is_writable || !place.is_host_path()));

    let hazards = places.iter().filter_map(|place| match new {
        Some(new) if directory::follows(view, old, new, place) => None,
        Some(new) if sees(view, old, new, place) => {
            let cause = hidden(view, old, new, place);
            // Nodes report the files that a project's service has left in a host path. Unlike an
            // entry, that report ends when the service returns.
            let is_reported =
                cause.is_none() && old.labels.contains_key(options::COMPOSE) && !ignores_home(old);
            let text = stranded(view, new, place)
                .or(cause)
                .filter(|_| place.is_writable)?;
            Some(Hazard {
                detached: (!is_reported).then(|| entry_of(view, old, place)),
                ..Hazard::new(Kind::Detach, &place.source, &new.name, &text)
            })
        }
        _ => lost(view, old, new, place),
    });
    hazards.collect()
}

/// Returns whether `new` has the data of `place` at the same path.
fn sees(view: &View<'_>, old: &ServiceSpec, new: &ServiceSpec, place: &Place) -> bool {
    let places = view.storage.places(new);
    if place.target.is_empty() {
        // Any new mount may cover a volume that the image declares.
        let mut named = mounts(new)
            .iter()
            .filter(|mount| !is_anonymous(mount) && !mount.read_only);
        return places.contains(place)
            && named.all(|mount| {
                mounts(old)
                    .iter()
                    .any(|other| target_of(other) == target_of(mount))
            });
    }

    let covering = places.iter().filter_map(|other| {
        Some((
            other,
            Path::new(&place.target).strip_prefix(&other.target).ok()?,
        ))
    });
    covering
        .max_by_key(|(other, _)| other.target.len())
        .is_some_and(|(other, rest)| other.path().join(rest) == place.path())
}

fn lost(
    view: &View<'_>,
    old: &ServiceSpec,
    new: Option<&ServiceSpec>,
    place: &Place,
) -> Option<Hazard> {
    let own = new.map(|new| view.storage.places(new)).unwrap_or_default();
    let replacement = own.iter().find(|other| other.target == place.target);
    let moved = own
        .iter()
        .find(|other| other.path() == place.path() && !place.target.is_empty());
    let all = view.after.iter().flat_map(|spec| {
        view.storage
            .places(spec)
            .into_iter()
            .map(move |other| (spec, other))
    });
    let users: Vec<_> = all
        .filter(|(_, other)| other.source == place.source)
        .collect();

    // A service may stop using data that it only reads, or that others go on writing.
    let is_needed = new.is_some_and(|new| new.name != old.name || view.is_store(old))
        || replacement.or(moved).is_some();
    let has_writer = users.iter().any(|(_, other)| {
        other.is_writable && !other.target.is_empty() && place.path().starts_with(other.path())
    });
    let has_foreign_writer = !place.is_host_path()
        && view.foreign().any(|other| {
            concurrent_tasks(other) > 0
                && view
                    .storage
                    .written(other)
                    .iter()
                    .any(|own| own.path() == place.path())
        });
    if (new.is_none() && has_foreign_writer)
        || (!place.is_writable && !users.is_empty())
        || (has_writer && !is_needed)
    {
        return None;
    }

    let (name, target) = (&new.unwrap_or(old).name, &place.target);
    let text = match (new, replacement, moved) {
        (None, ..) => {
            format!("{name} is removed, and no service would write to its data in {place}")
        }
        (_, _, None) if target.is_empty() => format!(
            "{name} may no longer see the data in the anonymous volumes of {}",
            old.name
        ),
        (_, Some(other), _) => {
            let empty = if view.empty_volumes.contains(&other.source)
                && !new.is_some_and(|new| is_seeded(new, other))
            {
                "the empty "
            } else {
                ""
            };
            format!("{name} would get {empty}{other} at {target}, instead of its data in {place}")
        }
        (_, _, Some(other)) => format!(
            "{name} would find its data in {place} at {}, and no longer at {target}",
            other.target
        ),
        _ => format!("{name} would no longer see its data in {place} at {target}"),
    };
    let entry = entry_of(view, old, place);

    let is_left = users
        .iter()
        .all(|(spec, other)| view.obsolete.contains(&spec.name) || other.path() != place.path());
    Some(Hazard {
        carry: replacement
            .filter(|other| is_left && can_carry(view, place, other))
            .map(|other| DataEntry {
                alias: other.source.clone(),
                subpath: if other.subpath.is_empty() {
                    place.subpath.clone()
                } else {
                    String::new()
                },
                ..entry.clone()
            }),
        detached: Some(entry),
        ..Hazard::new(Kind::Detach, &place.source, name, &text)
    })
}

/// Returns whether the volume of `place` is filled with files of the project.
fn is_seeded(spec: &ServiceSpec, place: &Place) -> bool {
    let own = mounts(spec)
        .iter()
        .filter(|mount| mount.source == place.source);
    own.flat_map(|mount| &mount.volume_options)
        .any(|options| options.labels.contains_key(IMAGE_LABEL))
}

fn entry_of(view: &View<'_>, old: &ServiceSpec, place: &Place) -> DataEntry {
    let remaining = view.after.iter().flat_map(|spec| {
        let same = view
            .storage
            .places(spec)
            .into_iter()
            .filter(|other| other.source == place.source);
        same.map(|other| format!("{}:{}:{}", spec.name, other.target, other.subpath))
    });
    DataEntry {
        source: place.source.clone(),
        subpath: place.subpath.clone(),
        service: old.name.clone(),
        target: place.target.clone(),
        image: image_of(old).to_owned(),
        remaining: remaining.collect(),
        ..DataEntry::default()
    }
}

/// Returns whether the name of the volume `to` can stand for the data of `from`.
fn can_carry(view: &View<'_>, from: &Place, to: &Place) -> bool {
    let mut wanted = view
        .after
        .iter()
        .flat_map(mounts)
        .filter(|mount| mount.source == to.source);
    let mut current = view.before.iter().flat_map(mounts);
    let has_driver = current.clone().any(|mount| {
        mount.source == from.source
            && mount
                .volume_options
                .iter()
                .any(|options| options.driver_config.is_some())
    });
    // Several replicas have several anonymous volumes, which cannot become one.
    let slots = prefix_in(&from.source).map_or(1, |prefix| view.storage.slots(prefix).count());

    view.empty_volumes.contains(&to.source)
        && wanted.all(is_plain_volume)
        && !current.any(|mount| mount.source == to.source)
        && !from.is_host_path()
        && !from.is_shipped
        && !from.source.contains("{{")
        && !has_driver
        && slots == 1
        && (to.subpath.is_empty() || to.subpath == from.subpath)
}

/// Describes the move of `new` away from the node that has the data of `place`.
fn stranded(view: &View<'_>, new: &ServiceSpec, place: &Place) -> Option<String> {
    let mut all = view.stranded.iter();
    let left = all.find(|left| left.source.trim_end_matches('/') == place.source)?;
    Some(format!(
        "{} would move to {}, but its data in {place} stays on {}",
        new.name, left.to, left.from
    ))
}

pub(super) fn ignores_home(spec: &ServiceSpec) -> bool {
    let policy = spec.labels.get(options::VOLUMES);
    policy.is_some_and(|policy| policy == "any") || spec.mode.global.is_some()
}

/// Describes why the program would miss the data of `place`, although its mount stays.
fn hidden(view: &View<'_>, old: &ServiceSpec, new: &ServiceSpec, place: &Place) -> Option<String> {
    let name = &new.name;
    if ignores_home(new) && !ignores_home(old) && place.device.is_none() {
        return Some(format!(
            "{name} may start on a node that lacks its data in {place}"
        ));
    }

    let is_inside =
        |path: &str| !place.target.is_empty() && Path::new(path).starts_with(&place.target);
    let is_added = |other: &Place| {
        mounts(old)
            .iter()
            .all(|mount| target_of(mount) != other.target)
    };
    let may_exist = |other: &Place| {
        let known = view
            .usage_of(old, place)
            .and_then(|usage| usage.subdirectories.as_ref());
        known.is_none_or(|all| {
            all.iter().any(|name| {
                Path::new(&other.target).starts_with(Path::new(&place.target).join(name))
            })
        })
    };
    let inner = view.storage.written(new).into_iter().find(|other| {
        is_inside(&other.target)
            && other.target != place.target
            && is_added(other)
            && view.empty_volumes.contains(&other.source)
            && may_exist(other)
    });
    if let Some(inner) = inner {
        return Some(format!(
            "{name} would get the empty {inner} at {}, which hides that part of its data in {place}",
            inner.target
        ));
    }

    directory::other_snapshot(view, old, new, place)
        .or_else(|| directory::moved(view, old, new, place))
}

/// Finds the data of the database `old` that a second copy of its program would open.
pub(crate) fn writers(view: &View<'_>, old: &ServiceSpec) -> Option<Hazard> {
    let count = |specs: &[ServiceSpec], place: &Place| -> u64 {
        let servers = specs.iter().filter(|spec| {
            let is_peer = |other: &Place| {
                spec.name == old.name
                    || other.target == place.target
                    || (has_same_image(old, spec) && command(old) == command(spec))
            };
            let is_lasting = spec.name == old.name || !spec::runs_once(spec);
            is_lasting
                && !spec.mode.is_job()
                && view
                    .storage
                    .written(spec)
                    .iter()
                    .any(|other| other.path() == place.path() && is_peer(other))
        });
        servers.map(concurrent_tasks).fold(0, u64::saturating_add)
    };

    let mut shared = view
        .storage
        .written(old)
        .into_iter()
        .filter(|place| !place.is_anonymous && !place.source.contains("{{"));
    let place = shared.find(|place| {
        concurrent_tasks(old) <= 1
            && count(&view.after, place) > count(&view.before, place).max(1)
            && view.has_data(old, place)
            && view.is_versioned_store(old)
    })?;
    let text = format!(
        "several servers would write to the data of {} in {place} at once, which corrupts a database",
        old.name
    );
    Some(Hazard::new(Kind::Writers, &place.source, &old.name, &text))
}

/// Finds the data of a single replica that further replicas would lack, because each one gets its
/// own anonymous volumes.
pub(super) fn split(
    view: &View<'_>,
    old: Option<&ServiceSpec>,
    new: &ServiceSpec,
) -> Option<Hazard> {
    // A service that was pruned or scaled to zero has the data of the replicas that it had before.
    let name = &old.unwrap_or(new).name;
    let recorded = view.records.iter().rev().flat_map(|own| &own.services);
    let earlier = old
        .into_iter()
        .chain(recorded.filter(|own| own.name == *name));
    let mut counts = earlier.map_while(|own| own.mode.replicas());
    if counts.find(|count| *count > 0) != Some(1) || new.mode.replicas() <= Some(1) {
        return None;
    }

    // The place for the unknown volumes of an image comes first, and has no target to name.
    let place = view.storage.written(new).into_iter().rfind(|place| {
        place.is_anonymous
            && !is_regenerated(&format!("{}/", place.target))
            && view.has_data(new, place)
    })?;
    let at = match place.target.as_str() {
        "" => String::new(),
        target => format!(" at {target}"),
    };
    let text = format!(
        "the new replicas of {} would not see its data in {place}{at}, because each replica has its own",
        new.name
    );
    Some(Hazard::new(Kind::Detach, &place.source, &new.name, &text))
}

/// Finds the database of another stack that `new` would open too, as after a change of the project's name.
pub(crate) fn intruder(view: &View<'_>, new: &ServiceSpec) -> Option<Hazard> {
    let writes = |spec: &ServiceSpec, place: &Place| {
        view.storage
            .written(spec)
            .iter()
            .any(|other| other.path() == place.path())
    };
    view.storage.written(new).iter().find_map(|place| {
        let owner = view.foreign_running().find(|other| has_same_image(other, new) && concurrent_tasks(other) > 0 && writes(other, place))?;
        if view.before.iter().any(|old| writes(old, place)) || !view.is_versioned_store(new) {
            return None;
        }

        let text = format!("{} would write to {place} beside {} of another stack, which corrupts a database. Give it its own volume", new.name, owner.name);
        Some(Hazard::new(Kind::Writers, &place.source, &new.name, &text))
    })
}

fn concurrent_tasks(spec: &ServiceSpec) -> u64 {
    let overlaps = spec
        .update_config
        .iter()
        .any(|update| update.order == "start-first");
    match spec.mode.replicas().unwrap_or(1) {
        0 => 0,
        _ if spec
            .labels
            .get(options::WRITERS)
            .is_some_and(|writers| writers == "one") =>
        {
            1
        }
        replicas => replicas.saturating_add(overlaps.into()),
    }
}

/// Finds the volumes that a removed service has left, and that `new` would not see in its place.
pub(crate) fn forgotten(view: &View<'_>, new: &ServiceSpec) -> Vec<Hazard> {
    let is_open = |writer: &&DataEntry| {
        let is_heir = writer.service == new.name
            || (view.after.iter().all(|other| other.name != writer.service)
                && Image::parse(&writer.image).name == Image::of(new).name);
        is_heir
            && view.before.iter().all(|old| old.name != new.name)
            && view
                .storage
                .detached()
                .all(|entry| entry.source != writer.source)
    };

    let hazards = view
        .storage
        .writers
        .iter()
        .filter(is_open)
        .filter_map(|writer| {
            // Only the image and the mount are remembered. The checks after the rollout cover the rest.
            let mut old = new.clone();
            old.labels.remove(crate::model::program::BASE_LABEL);
            old.container_mut().image.clone_from(&writer.image);
            let place = Place {
                target: writer.target.clone(),
                source: writer.source.clone(),
                subpath: writer.subpath.clone(),
                is_writable: true,
                ..Place::default()
            };

            if !view.has_data(&old, &place) {
                return None;
            }
            if !sees(view, &old, new, &place) {
                return lost(view, &old, Some(new), &place);
            }
            let text = directory::moved(view, &old, new, &place)?;
            Some(Hazard {
                detached: Some(entry_of(view, &old, &place)),
                ..Hazard::new(Kind::Detach, &place.source, &new.name, &text)
            })
        });
    hazards.collect()
}

/// Finds a volume that two projects each declare as their own, because a copied file has a fixed
/// `name`, or their default names are equal. A project that means to share one declares it as
/// external, or mounts a named one elsewhere.
pub(super) fn claimed_twice(view: &View<'_>, new: &ServiceSpec) -> Option<Hazard> {
    let declared = spec::mounts(new).iter().filter(|mount| {
        let is_own = mount.volume_options.iter().any(|options| {
            options.labels.contains_key(NAMESPACE) && options.driver_config.is_none()
        });
        is_own && !mount.read_only && !mount.source.is_empty() && !mount.source.contains("{{")
    });
    let mut added = declared.filter(|mount| {
        view.is_release
            && view
                .before
                .iter()
                .flat_map(spec::mounts)
                .all(|old| old.source != mount.source)
    });

    added.find_map(|mount| {
        if let Some(owner) = view.storage.foreign.get(&mount.source) {
            let text = format!(
                "{} would read and write the files that project {owner} has in volume {}. Rename \
                 the volume in the Compose file, or declare it as external to share it",
                new.name, mount.source
            );
            return Some(Hazard::new(Kind::Writers, &mount.source, &new.name, &text));
        }

        let owner = view.foreign().find(|other| {
            spec::mounts(other).iter().any(|own| {
                !own.read_only && own.source == mount.source && own.target == mount.target
            })
        })?;

        let text = format!(
            "{} would read and write the files that {} of another project has in volume {}. \
             Remove the volume's name from the Compose file, or declare it as external to share it",
            new.name, owner.name, mount.source
        );
        Some(Hazard::new(Kind::Writers, &mount.source, &new.name, &text))
    })
}

/// Returns the host paths that were moved or replaced while the task of `spec` had them mounted.
pub(crate) fn displaced_paths(spec: &ServiceSpec, usage: &[ServiceChecks]) -> Vec<String> {
    let seen = usage.iter().filter(|own| own.name == spec.name);
    let replaced = seen
        .flat_map(|own| &own.mounts)
        .filter(|own| own.is_replaced);
    let targets: Vec<_> = replaced.map(|own| &own.target).collect();

    let mut places = Storage::default().written(spec);
    places.retain(|place| targets.contains(&&place.target) && !is_disposable(&place.target));
    places.into_iter().map(|place| place.source).collect()
}

/// Returns the host paths that `old` writes to, if the plan changes it and keeps those paths.
pub(super) fn remounted(view: &View<'_>, old: &ServiceSpec, new: &ServiceSpec) -> Vec<Place> {
    if new == old {
        return Vec::new();
    }

    let mut places = view.storage.written(old);
    places.retain(|place| {
        place.is_host_path() && !is_disposable(&place.target) && sees(view, old, new, place)
    });
    places
}

/// A new task mounts the files that are at the path now, even if the running one writes to others.
pub(super) fn left_behind(view: &View<'_>, old: &ServiceSpec, new: &ServiceSpec) -> Vec<Hazard> {
    // If the node does not answer, the last check still applies.
    let was_replaced = |place: &Place| {
        let id = format!("lost:{}:{}", old.name, place.target);
        let (mut seen, mut losses) = (view.usage.iter(), view.losses.iter());
        seen.any(|own| own.name == old.name && own.is_unreachable)
            && losses.any(|own| own.kind == LossKind::Write && own.id == id)
    };

    let mut places = remounted(view, old, new);
    places.retain(|place| {
        view.usage_of(old, place).map_or_else(
            || was_replaced(place),
            |own| own.is_replaced && !own.is_deleted,
        )
    });

    let hazards = places.iter().map(|Place { source, .. }| {
        let text = format!(
            "{} writes to files that are no longer at {source}, and a new task would leave them \
             behind. To keep them, move them back first",
            old.name
        );
        Hazard::new(Kind::Detach, source, &new.name, &text)
    });
    hazards.collect()
}

/// A restore keeps the content of each path for its undo. For a [displaced](displaced_paths) one,
/// that is not the data of the service.
pub(crate) fn displaced(view: &View<'_>, usage: &[ServiceChecks]) -> Vec<Hazard> {
    let hazards = view.before.iter().flat_map(|old| {
        displaced_paths(old, usage).into_iter().map(|path| {
            let text = format!(
                "{} writes to a directory that is no longer at {path}, so an undo could not \
                 return to its files. If you have moved that directory, move it back first",
                old.name
            );
            Hazard::new(Kind::Detach, &path, &old.name, &text)
        })
    });
    hazards.collect()
}
