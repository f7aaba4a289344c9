//! Recognises deployed data although its path is written differently now, because the Compose file
//! has moved or the client has another home directory.

use std::{collections::BTreeSet, path::Path};

use shoal_api_types::wire::{Map, Mount};
use shoal_compose::Loaded;
use shoal_types::project_files::{PATH_LABEL, PATHS_LABEL, SINGLE_FILE};

use super::{
    decide::data_volume,
    earlier::Earlier,
    source::{Source, below, suffix},
};
use crate::model::stack::Stack;

/// The key in [`PATHS_LABEL`] for the stack's home directory.
const HOME: &str = "~";
/// Where a moved Compose file may have been, relative to a path's parent directory.
const FORMER_PLACES: [&str; 4] = [".", "..", "../..", "../../.."];

fn recorded(earlier: &Earlier, path: &str) -> Option<String> {
    earlier.services.iter().find_map(|spec| {
        serde_json::from_str::<Map>(spec.labels.get(PATHS_LABEL)?)
            .ok()?
            .remove(path)
    })
}

fn record(labels: &mut Map, path: &str, meaning: &str) {
    let label = labels.entry(PATHS_LABEL.to_owned()).or_default();
    let mut all: Map = serde_json::from_str(label).unwrap_or_default();
    all.insert(path.to_owned(), meaning.to_owned());
    *label = serde_json::json!(all).to_string();
}

/// Returns the [`Source::id`] of a deployed mount.
fn id_of(mount: &Mount) -> Option<String> {
    let options = mount.volume_options.as_ref()?;
    let root = options.labels.get(PATH_LABEL)?;
    Some(match options.subpath.as_str() {
        "" | SINGLE_FILE => root.clone(),
        subpath => format!("{root}/{subpath}"),
    })
}

/// Sets [`Source::id`]. A directory must precede the sources inside it.
pub(crate) fn identify(
    sources: &mut [Source],
    loaded: &mut Loaded,
    stack: &Stack<'_>,
    earlier: &Earlier,
) {
    let services: BTreeSet<_> = loaded
        .project
        .services
        .0
        .keys()
        .map(|key| stack.scope(key))
        .collect();
    // What was mounted at the same place, by the same service or by one that it may succeed.
    let in_place = |source: &Source| -> Vec<String> {
        let same = earlier.mounts().filter(|(spec, mount)| {
            source.uses.iter().any(|used| {
                used.target == mount.target
                    && (used.service == spec.name || !services.contains(&spec.name))
            })
        });
        same.filter_map(|(_, mount)| id_of(mount)).collect()
    };
    let usual =
        |source: &Source| recorded(earlier, &source.path).unwrap_or_else(|| source.path.clone());
    let is_known = |id: &String| {
        earlier
            .mounts()
            .any(|(_, mount)| id_of(mount).as_ref() == Some(id))
            || [false, true]
                .into_iter()
                .any(|is_file| earlier.knows_volume(&data_volume(stack.0, id, is_file)))
    };
    let could_be = |source: &Source, id: &str| {
        let (old, new) = (suffix(id), source.suffix());
        // `./v2/data` may also be a new directory beside `./data`.
        let is_beside = old.len() < new.len() && loaded.directory.join(id).exists();
        source.absolute.replace('\\', "/").ends_with(&old) && !is_beside
    };

    // The candidates for each source, from the strongest evidence to the weakest.
    let candidates = |round, source: &Source| -> Vec<String> {
        match round {
            0 => in_place(source)
                .into_iter()
                .filter(|id| *id == usual(source))
                .collect(),
            1 => in_place(source)
                .into_iter()
                .filter(|id| could_be(source, id))
                .collect(),
            2 => [usual(source)].into_iter().filter(is_known).collect(),
            _ => former_spellings(source)
                .into_iter()
                .filter(is_known)
                .collect(),
        }
    };
    let mut ids: Vec<Option<String>> = vec![None; sources.len()];
    for round in 0..4 {
        for (index, source) in sources.iter().enumerate() {
            if ids[index].is_none() {
                let is_free = |id: &String| !ids.iter().flatten().any(|taken| taken == id);
                ids[index] = candidates(round, source).into_iter().find(is_free);
            }
        }
    }

    for index in 0..sources.len() {
        let (outer, source) = (&sources[..index], &sources[index]);
        let id = ids[index].clone().unwrap_or_else(|| {
            let mut moved = outer.iter().rev().filter(|outer| outer.id != outer.path);
            let inside = moved.find_map(|outer| {
                Some(format!(
                    "{}/{}",
                    outer.id,
                    below(&source.absolute, &outer.absolute)?
                ))
            });
            let mut id = inside.unwrap_or_else(|| source.path.clone());
            while ids.iter().flatten().any(|taken| *taken == id) {
                id.push('+');
            }
            id
        });

        for used in source.uses.iter().filter(|_| id != source.path) {
            if let Some(service) = loaded.project.services.0.get_mut(&used.key) {
                record(&mut service.deploy.labels, &source.path, &id);
            }
        }
        ids[index] = Some(id.clone());
        sources[index].id = id;
    }
}

/// Returns how a Compose file in a nearby directory would write the source's path.
fn former_spellings(source: &Source) -> Vec<String> {
    let (absolute, shortest) = (source.absolute.replace('\\', "/"), source.suffix().len());
    let starts = absolute.rmatch_indices('/').map(|(at, _)| at);
    let ends = starts
        .map(|at| &absolute[at..])
        .filter(|end| end.len() >= shortest);
    ends.flat_map(|end| FORMER_PLACES.map(|place| format!("{place}{end}")))
        .collect()
}

fn device(mount: &Mount) -> Option<&String> {
    mount
        .volume_options
        .as_ref()?
        .driver_config
        .as_ref()?
        .options
        .get("device")
}

/// Gives `~` and `$HOME` in host paths the meaning that they had in the stack's first deployment.
pub(crate) fn keep_home(loaded: &mut Loaded, earlier: &Earlier) {
    let (known, deployed) = (recorded(earlier, HOME), deployed_home(loaded, earlier));
    let (project, report) = (&mut loaded.project, &mut loaded.report);

    let mut notes = BTreeSet::new();
    for (key, service) in &mut project.services.0 {
        for mount in &mut service.volumes.0 {
            let Some(rest) = report.home_sources.get(&mount.source) else {
                continue;
            };
            let own = mount.source.strip_suffix(rest.as_str()).unwrap_or_default();
            let home = known.as_deref().or(deployed.as_deref()).unwrap_or(own);
            if home == HOME {
                let message =
                    "begins with '~', and HOME is not set; write the node's absolute path";
                report.mount_problem(key, &mount.target, message);
                continue;
            }

            // An unchanged stack of release 0.4.0 needs no update.
            if known.is_some() || deployed.is_none() {
                record(&mut service.deploy.labels, HOME, home);
            }
            if home != own {
                notes.insert(format!(
                    "~{rest} stays {home}{rest} on the node, as in this stack's earlier deployments"
                ));
            }
            mount.source = format!("{home}{rest}");
        }
    }
    report.plan_notes.extend(notes);
}

/// Infers the home directory of a stack that has not recorded it.
fn deployed_home(loaded: &Loaded, earlier: &Earlier) -> Option<String> {
    let mounts = || {
        loaded
            .project
            .services
            .0
            .values()
            .flat_map(|service| &service.volumes.0)
    };
    let mut found = Vec::new();
    for new in mounts() {
        let Some(rest) = loaded.report.home_sources.get(&new.source) else {
            continue;
        };
        let own = new.source.strip_suffix(rest.as_str()).unwrap_or_default();

        for (_, old) in earlier.mounts().filter(|(_, old)| old.kind == "bind") {
            let (path, end) = (old.source.trim_end_matches('/'), rest.trim_end_matches('/'));
            let Some(home) = path.strip_suffix(end) else {
                continue;
            };
            // From `~/old/db` to `~/db`, the path has really changed.
            let is_other = (own.len() > 1 && Path::new(home).starts_with(own))
                || mounts().any(|mount| mount.source == old.source);
            if home == own || (!is_other && (old.target == new.target || !end.is_empty())) {
                found.push((home != own, old.target != new.target, old.read_only, home));
            }
        }
    }
    found.into_iter().min().map(|(.., home)| home.to_owned())
}

/// Keeps a volume's deployed `device` if only the client's `$HOME` or `$PWD` differs.
pub(crate) fn keep_devices(loaded: &mut Loaded, stack: &Stack<'_>, earlier: &Earlier) {
    for (key, volume) in &mut loaded.project.volumes {
        let name = stack.name(&volume.name, key);
        let mut same = earlier.mounts().filter(|(_, mount)| mount.source == name);
        if let Some(old) = same.find_map(|(_, mount)| device(mount))
            && let Some(new) = volume.driver_opts.get_mut("device")
            && let Some(rest) = loaded.report.client_devices.get(new.as_str())
            && old.ends_with(rest.as_str())
            && new
                .strip_suffix(rest.as_str())
                .is_some_and(|own| own.is_empty() || !Path::new(old).starts_with(own))
        {
            new.clone_from(old);
        }
    }
}
