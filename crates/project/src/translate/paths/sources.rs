//! Collects the project's mounted paths and their settings from the Compose files.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use shoal_compose::Loaded;

use super::{
    content,
    decide::{KEY, data_volume},
    earlier::Earlier,
    guess::{Guess, Local, is_database},
    identity,
    source::{Setting, Source, Use},
};
use crate::{model::stack::Stack, translate::migrated::labels::CONTENT_LABEL};

/// Returns the project's own paths, outer ones first, and the sources of the other bind mounts.
pub(crate) fn collect(
    loaded: &mut Loaded,
    stack: &Stack<'_>,
    earlier: &Earlier,
) -> (Vec<Source>, BTreeSet<String>) {
    let mut sources: BTreeMap<PathBuf, Source> = BTreeMap::new();
    let mut host_paths = BTreeSet::new();
    let report = &loaded.report;
    for (key, service) in &loaded.project.services.0 {
        let deploy = &service.deploy;
        let is_placed = deploy
            .replicas
            .or(service.scale)
            .is_some_and(|count| count.0 > 1)
            || deploy.mode.starts_with("global")
            || !deploy.placement.constraints.is_empty();
        let mounts = service.volumes.0.iter().enumerate();
        for (index, mount) in mounts.filter(|(_, mount)| mount.kind == "bind") {
            let own = report.relative_sources.get(&mount.source);
            let Some(own) = own.or_else(|| report.pwd_sources.get(&mount.source)) else {
                host_paths.insert(mount.source.clone());
                continue;
            };
            let source = sources.entry(own.into()).or_insert_with_key(|path| Source {
                path: relative(path, &loaded.directory),
                id: String::new(),
                absolute: own.clone(),
                is_local_state: false,
                git_error: None,
                is_edited: None,
                local: content::survey(path),
                setting: None,
                uses: Vec::new(),
            });
            source.uses.push(Use {
                service: stack.scope(key),
                key: key.clone(),
                index,
                target: mount.target.clone(),
                read_only: mount.read_only,
                is_placed,
            });
        }
    }

    let mut sources: Vec<_> = sources.into_values().collect();
    identity::identify(&mut sources, loaded, stack, earlier);

    let report = &mut loaded.report;
    for (path, value) in &loaded.project.mounts {
        let setting = match value.as_str() {
            "files" => Setting::Files,
            "scratch" => Setting::Scratch,
            "data" => Setting::Data,
            "empty" => Setting::Empty,
            "node" => Setting::Node,
            "shared" => Setting::Shared,
            "keep" => Setting::Keep,
            "replace" => Setting::Replace,
            _ => {
                report.problem(
                    &[KEY, path],
                    "must be keep, replace, shared, files, scratch, data, empty or node",
                );
                continue;
            }
        };

        let absolute = path_clean::clean(loaded.directory.join(path));
        let found = sources
            .iter()
            .position(|source| Path::new(&source.absolute) == absolute);
        let found = found.or_else(|| sources.iter().position(|source| source.id == *path));
        match found.map(|index| &mut sources[index]) {
            Some(source) if source.setting.is_some_and(|other| other != setting) => {
                report.problem(
                    &[KEY, path],
                    "conflicts with another entry for the same path; remove one of them",
                );
            }
            Some(source) => source.setting = Some(setting),
            None => report.warning_at(
                &[KEY, path],
                "has no effect: no service mounts this relative path",
            ),
        }
    }

    for index in 0..sources.len() {
        match is_local_state(&sources[index], &sources) {
            Ok(is_local) => sources[index].is_local_state = is_local,
            Err(error) => sources[index].git_error = Some(error),
        }
        sources[index].is_edited = is_edited(&sources[index], stack, earlier);
    }

    // The data of `./data/db` must stay visible if the files now mount only `./data`.
    for id in earlier.data_paths() {
        let place = |outer: &Source| {
            let [path, directory] =
                [id, &outer.id].map(|id| path_clean::clean(loaded.directory.join(id)));
            Some(Path::new(&outer.absolute).join(path.strip_prefix(directory).ok()?))
        };
        if let Some(absolute) = sources.iter().find_map(place)
            && !sources
                .iter()
                .any(|other| other.id == *id || Path::new(&other.absolute) == absolute)
        {
            sources.push(Source {
                path: relative(&absolute, &loaded.directory),
                id: id.clone(),
                absolute: absolute.to_string_lossy().into_owned(),
                local: Local::Missing,
                is_local_state: false,
                git_error: None,
                is_edited: None,
                setting: Some(Setting::Data),
                uses: Vec::new(),
            });
        }
    }
    sources.sort_by(|a, b| Path::new(&a.absolute).cmp(Path::new(&b.absolute)));
    (sources, host_paths)
}

fn is_edited(source: &Source, stack: &Stack<'_>, earlier: &Earlier) -> Option<bool> {
    let copied = earlier.label_of(&data_volume(stack.0, &source.id, false), CONTENT_LABEL)?;
    Some(content::fingerprint(Path::new(&source.absolute))?.text != *copied)
}

fn is_local_state(source: &Source, all: &[Source]) -> Result<bool, String> {
    let path = Path::new(&source.absolute);
    let mut inside = all
        .iter()
        .filter(|other| Path::new(&other.absolute).starts_with(path));
    Ok(
        inside.any(|other| matches!(other.setting, Some(Setting::Data | Setting::Empty)))
        || is_database(&source.path, &source.local)
        // Git also ignores the output of a build.
        || (source.guess() != Some(Guess::Files) && content::is_ignored(path, &source.local)?),
    )
}

/// Returns the value of [`Source::path`].
pub fn relative(path: &Path, directory: &Path) -> String {
    match shoal_compose::selection::relative(path, directory) {
        own if own.is_empty() => ".".to_owned(),
        inner if path.starts_with(directory) => format!("./{inner}"),
        outer => outer,
    }
}
