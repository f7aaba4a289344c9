//! Finds the settings of a service or its image that would lead a program away from its data.

use std::{collections::BTreeSet, path::Path};

use shoal_api_types::{client::DataKind, wire::ServiceSpec};
use shoal_compose::variables::uses::{entry, environment, key_of};
use shoal_types::{
    behavior::is_disposable,
    variable::{PLACEHOLDER, TARGET, placeholder},
};

use super::view::View;
use crate::model::{
    places::{Place, target_of},
    program::command,
    spec::{self, mounts},
};

const OPTIONS: [&str; 5] = ["--dir", "--datadir", "--data-dir", "--dbpath", "-D"];

/// Describes why the program would look elsewhere, although the mount of `place` stays.
pub(super) fn moved(
    view: &View<'_>,
    old: &ServiceSpec,
    new: &ServiceSpec,
    place: &Place,
) -> Option<String> {
    let name = &new.name;
    if let Some(key) = keys(view, [old, new])
        .into_iter()
        .find(|key| selects_other(view, old, new, place, key))
    {
        return Some(format!(
            "{name} would look for its data in another directory of {place}, because {key} changes"
        ));
    }

    let (from, to, target) = (view.traits(old)?, view.traits(new)?, &place.target);
    let is_mounted = |path: &str| mounts(new).iter().any(|mount| target_of(mount) == path);
    if place.is_anonymous
        && from.volumes.contains(target)
        && !to.volumes.contains(target)
        && !is_mounted(target)
    {
        return Some(format!(
            "{name} would no longer see its data at {target}, because its new image does not declare that volume. To keep it, list {target} in its volumes"
        ));
    }

    let refers = |spec: &ServiceSpec| {
        let of_image = view
            .traits(spec)
            .into_iter()
            .flat_map(|own| own.volumes.iter().chain([&own.working_dir]));
        let values = keys(view, [spec, spec])
            .into_iter()
            .filter_map(|key| setting(view, spec, key));
        of_image
            .map(String::as_str)
            .chain(values)
            .any(|path| is_inside(place, path))
    };
    let added = to
        .volumes
        .difference(&from.volumes)
        .find(|path| !is_mounted(path) && !is_disposable(path))?;
    let is_left = !refers(new)
        && (refers(old) || (view.is_database(new) && view.storage.written(old).len() == 1));
    is_left.then(|| format!("the new image of {name} keeps its data at {added}, so it would start empty beside its data in {place} at {target}"))
}

/// Redis and its forks keep no snapshot open, so no check would notice these changes.
pub(super) fn other_snapshot(
    view: &View<'_>,
    old: &ServiceSpec,
    new: &ServiceSpec,
    place: &Place,
) -> Option<String> {
    const NAMES: [(&str, &str); 3] = [
        ("--dbfilename", "dump.rdb"),
        ("--appendfilename", "appendonly.aof"),
        ("--appenddirname", "appendonlydir"),
    ];

    let name = &new.name;
    let appends = |spec| option(spec, "--appendonly") == Some("yes");
    if appends(new) && !appends(old) {
        return Some(format!(
            "{name} would ignore and then overwrite its snapshot in {place}, because --appendonly is new. First run CONFIG SET appendonly yes in the running server"
        ));
    }

    let is_ignored = view
        .storage
        .detached()
        .any(|own| own.source == place.source && !own.is_accepted);
    if is_ignored && appends(old) && !appends(new) {
        return Some(format!(
            "{name} would overwrite the snapshot that it has ignored in {place} when it stops. To keep that, first run CONFIG SET save \"\" in the running server"
        ));
    }

    let saves = |spec| appends(spec) || !matches!(option(spec, "--save"), Some("" | "''" | "\"\""));
    if !saves(new) {
        return saves(old).then(|| {
            format!("{name} would stop saving its data in {place}, because --save is empty")
        });
    }

    let loaded = if appends(new) {
        &NAMES[1..]
    } else {
        &NAMES[..1]
    };
    let (key, _) = loaded.iter().find(|(key, default)| {
        option(old, key).unwrap_or(default) != option(new, key).unwrap_or(default)
    })?;
    Some(format!(
        "{name} would start empty beside its data in {place}, because {key} changes"
    ))
}

/// Returns whether `place` gets another target, and all settings that name it change with it.
pub(super) fn follows(
    view: &View<'_>,
    old: &ServiceSpec,
    new: &ServiceSpec,
    place: &Place,
) -> bool {
    let written = view.storage.written(new);
    let Some(moved) = written
        .iter()
        .find(|other| other.path() == place.path() && other.target != place.target)
    else {
        return false;
    };

    let changes = keys(view, [old, new]).into_iter().filter_map(|key| {
        let [from, to] = [(old, place), (new, moved)].map(|(spec, own)| {
            setting(view, spec, key).map(|value| Path::new(value).strip_prefix(&own.target).ok())
        });
        match from {
            Some(rest) => Some(to.flatten() == Some(rest?)),
            // The program's default was the old target.
            None => Some(to??.as_os_str().is_empty()),
        }
    });
    changes.min() == Some(true)
        && written
            .iter()
            .all(|other| other.path() != place.path() || other.target != place.target)
}

fn is_inside(place: &Place, path: &str) -> bool {
    !place.target.is_empty() && Path::new(path).starts_with(&place.target)
}

fn keys<'a>(view: &'a View<'_>, specs: [&'a ServiceSpec; 2]) -> BTreeSet<&'a str> {
    let own = specs
        .into_iter()
        .flat_map(environment)
        .map(|entry| key_of(entry));
    let of_images = specs
        .into_iter()
        .filter_map(|spec| view.traits(spec))
        .flat_map(|traits| traits.env.keys());
    own.chain(of_images.map(String::as_str))
        .chain(OPTIONS)
        .collect()
}

fn setting<'a>(view: &'a View<'_>, spec: &'a ServiceSpec, key: &str) -> Option<&'a str> {
    entry(spec, key)
        .or_else(|| option(spec, key))
        .or_else(|| Some(view.traits(spec)?.env.get(key)?))
}

/// Variables such as PGDATA, and options such as --datadir, select the directory that a program opens.
fn selects_other(
    view: &View<'_>,
    old: &ServiceSpec,
    new: &ServiceSpec,
    place: &Place,
    key: &str,
) -> bool {
    let is_explicit = |spec| entry(spec, key).or_else(|| option(spec, key)).is_some();
    let values = [old, new].map(|spec| setting(view, spec, key));
    // The default of an image that could not be looked up is probably still the same.
    if ![old, new].into_iter().any(is_explicit) && values.contains(&None) {
        return false;
    }

    let names_data = OPTIONS.contains(&key)
        || ["DATA", "DATADIR", "DATA_DIR", "DATA_PATH"]
            .iter()
            .any(|end| key.ends_with(end));
    if !names_data {
        let is_renamed = values[1].is_none()
            && keys(view, [new, new])
                .into_iter()
                .any(|other| setting(view, new, other) == values[0]);
        return !is_renamed && leaves_files(place, key, values);
    }

    if values
        .iter()
        .flatten()
        .any(|value| value.contains(PLACEHOLDER))
    {
        // A stored value is unknown here, so any change of it may select another directory.
        let is_elsewhere = values[0].is_some_and(|from| {
            from.starts_with('/') && !is_inside(place, from) && !from.contains(PLACEHOLDER)
        });
        return !is_elsewhere
            && identify(view, old, old, values[0]) != identify(view, old, new, values[1]);
    }

    let is_only_place = view.is_database(old) && view.storage.written(old).len() == 1;
    let [from, to] = values.map(|value| value.unwrap_or(&place.target));
    (is_only_place || values.iter().flatten().any(|value| is_inside(place, value)))
        && is_inside(place, from)
        && to.starts_with('/')
        && Path::new(from) != Path::new(to)
}

/// Returns whether any other variable stops naming the files of `place`. No check would notice that,
/// because uploads are never seen open.
fn leaves_files(place: &Place, key: &str, [from, to]: [Option<&str>; 2]) -> bool {
    // `UPLOAD_DIR` probably has the default `/uploads`.
    let stem = Path::new(&place.target)
        .file_name()
        .unwrap_or_default()
        .to_string_lossy()
        .to_uppercase();
    let mut starts = ["_DIR", "_PATH", "_ROOT"]
        .iter()
        .filter_map(|end| key.strip_suffix(end));
    let default = starts
        .any(|start| start.trim_end_matches('S') == stem.trim_end_matches('S'))
        .then_some(place.target.as_str());

    let Some(path) = from
        .or(default)
        .filter(|path| from != to && is_inside(place, path))
    else {
        return false;
    };
    let is_data = matches!(
        Path::new(path).extension().and_then(|end| end.to_str()),
        None | Some("db" | "sqlite" | "sqlite3")
    );
    is_data
        && !is_disposable(path)
        && !is_disposable(key)
        && to.is_none_or(|to| {
            Path::new(to) != Path::new(path)
                && !to.contains(PLACEHOLDER)
                && !to.starts_with("/run/")
        })
}

/// Replaces each placeholder in a setting of `spec` with the stored value if that is known, for
/// example from the environment of `running`. Otherwise the ID of the value stands for it.
fn identify(
    view: &View<'_>,
    running: &ServiceSpec,
    spec: &ServiceSpec,
    setting: Option<&str>,
) -> Option<String> {
    let mut text = setting?.to_owned();
    for file in spec::files(spec, DataKind::Secret) {
        let Some(name) = file.target().strip_prefix(TARGET) else {
            continue;
        };
        let stored = view
            .variables
            .iter()
            .find(|own| own.secret_name == file.source() && own.id == file.id());
        let known = stored.and_then(|variable| {
            let found = variable
                .occurrences
                .iter()
                .find(|own| own.service == running.name)?;
            entry(running, &found.key)?
                .get(usize::try_from(found.start).ok()?..usize::try_from(found.end).ok()?)
        });
        text = text.replace(&placeholder(name), known.unwrap_or_else(|| file.id()));
    }
    Some(text)
}

/// Returns the value of an option in the service's command, which may be a script.
fn option<'a>(spec: &'a ServiceSpec, name: &str) -> Option<&'a str> {
    let words = command(spec)
        .into_iter()
        .flat_map(|word| word.split([' ', '=']));
    words.skip_while(|word| *word != name).nth(1)
}
