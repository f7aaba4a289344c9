//! Collects the project's mounted paths and their settings from the Compose files.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use super::{
    KEY, content,
    decide::{Setting, Source, Use},
    earlier::Earlier,
    guess::Local,
};
use crate::stack::{compose::Loaded, convert::Stack};

/// Returns the project's own paths, outer ones first, and the sources of the other bind mounts.
pub(super) fn collect(
    loaded: &mut Loaded,
    stack: &Stack<'_>,
    earlier: &Earlier,
) -> (Vec<Source>, BTreeSet<String>) {
    let mut sources: BTreeMap<PathBuf, Source> = BTreeMap::new();
    let mut host_paths = BTreeSet::new();
    let report = &mut loaded.report;
    for (key, service) in &loaded.project.services.0 {
        let mounts = service.volumes.0.iter().enumerate();
        for (index, mount) in mounts.filter(|(_, mount)| mount.kind == "bind") {
            let own = report.relative_sources.get(&mount.source);
            let Some(own) = own.or_else(|| report.pwd_sources.get(&mount.source)) else {
                host_paths.insert(mount.source.clone());
                continue;
            };
            let source = sources.entry(own.into()).or_insert_with_key(|path| Source {
                path: relative(path, &loaded.directory),
                absolute: own.clone(),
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
            });
        }
    }

    for (path, value) in &loaded.project.mounts {
        let setting = match value.as_str() {
            "files" => Setting::Files,
            "scratch" => Setting::Scratch,
            "data" => Setting::Data,
            "empty" => Setting::Empty,
            "node" => Setting::Node,
            _ => {
                report.problem(&[KEY, path], "must be files, scratch, data, empty or node");
                continue;
            }
        };
        match sources.get_mut(&path_clean::clean(loaded.directory.join(path))) {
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

    // The data of `./data/db` must stay visible if the files now mount only `./data`.
    for path in earlier.data_paths() {
        let absolute = path_clean::clean(loaded.directory.join(path));
        if sources.keys().any(|outer| absolute.starts_with(outer)) {
            sources
                .entry(absolute)
                .or_insert_with_key(|absolute| Source {
                    path: path.clone(),
                    absolute: absolute.to_string_lossy().into_owned(),
                    local: Local::Missing,
                    setting: Some(Setting::Data),
                    uses: Vec::new(),
                });
        }
    }
    (sources.into_values().collect(), host_paths)
}

/// Returns the value of [`Source::path`].
fn relative(path: &Path, directory: &Path) -> String {
    let common = path
        .iter()
        .zip(directory)
        .take_while(|(a, b)| a == b)
        .count();
    let mut names = match directory.iter().count() - common {
        0 => vec![".".into()],
        levels => vec!["..".into(); levels],
    };
    names.extend(path.iter().skip(common).map(|name| name.to_string_lossy()));
    names.join("/")
}
