//! Gives a secret or config from a `file` the mode and owner of that file, because Compose mounts
//! the file itself. The rules for owners are those of shipped files.

use std::{collections::BTreeMap, fs};

use shoal_api_types::{
    client::DataKind,
    wire::{File, ServiceSpec},
};
use shoal_compose::{FileUse, Loaded, Service};
use shoal_types::project_files::MODES_LABEL;

use super::{migration_record::file_path, paths::content};
use crate::model::{
    desired::{Desired, DesiredService},
    existing::Existing,
    file_reference::FileReference,
    spec::{self, is_compose},
    stack::Stack,
};

/// Sets the modes and owners. Returns the plan's lines by the name of their service.
pub(crate) fn apply(
    loaded: &Loaded,
    stack: &Stack<'_>,
    desired: &mut Desired,
    existing: &Existing,
) -> BTreeMap<String, Vec<String>> {
    let mut notes = BTreeMap::new();
    for (key, service) in &loaded.project.services.0 {
        let name = stack.scope(key);
        if let Some(new) = desired.services.iter_mut().find(|s| s.spec.name == name) {
            let old = existing.service(&name).map(|old| &old.spec);
            notes.insert(name, apply_to(new, old, local_files(loaded, service)));
        }
    }
    notes
}

fn apply_to(
    new: &mut DesiredService,
    old: Option<&ServiceSpec>,
    files: Vec<(DataKind, File)>,
) -> Vec<String> {
    let spec = &mut new.spec;
    let (mut notes, mut paths) = (Vec::new(), Vec::new());
    for (kind, local) in files {
        let (path, name, mode) = (path(kind, &local), &spec.name, local.mode);
        if !is_compose(spec) || old.is_some_and(|old| has_default_mode(old, kind, &local)) {
            // The mount is read-only, so the write bits make no difference.
            if mode & 0o555 != 0o444 {
                notes.push(format!("{path} in {name} has mode 0444, not its file's {mode:04o}: set mode to change that"));
            }
            continue;
        }
        if is_private(mode) && !old.is_some_and(|old| mounted(old, kind).any(|file| *file == local))
        {
            notes.push(format!("{path} in {name} has its file's mode {mode:04o}: set mode: 0444 if the program switches to another user"));
        }

        let references = match kind {
            DataKind::Secret => &mut new.secrets,
            DataKind::Config => &mut new.configs,
        };
        if let Some(used) = references.iter_mut().find(|used| used.target == local.name) {
            (used.uid, used.gid, used.mode) = (local.uid, local.gid, mode);
            paths.push(path);
        }
    }

    if !paths.is_empty() {
        paths.sort();
        let list = serde_json::Value::from(paths).to_string();
        spec.labels.insert(MODES_LABEL.to_owned(), list);
    }
    notes
}

/// Gives `references` the modes and owners that `old` has from its files, if Git cannot tell them apart.
pub(crate) fn keep(references: &mut [FileReference], old: &ServiceSpec, kind: DataKind) {
    for used in references {
        if let Some(file) = mounted(old, kind).find(|file| file.name == used.target)
            && listed_paths(old).contains(&path(kind, file))
            && (file.mode ^ used.mode) & 0o100 == 0
        {
            (used.uid, used.gid, used.mode) = (file.uid.clone(), file.gid.clone(), file.mode);
        }
    }
}

fn listed_paths(spec: &ServiceSpec) -> Vec<String> {
    let list = spec.labels.get(MODES_LABEL).map_or("", String::as_str);
    serde_json::from_str(list).unwrap_or_default()
}

/// Returns whether `old` mounts the file as release 0.3.0 did. Another mode would replace its
/// tasks, and their program might no longer be able to read the file.
fn has_default_mode(old: &ServiceSpec, kind: DataKind, local: &File) -> bool {
    !listed_paths(old).contains(&path(kind, local))
        && mounted(old, kind).any(|file| file.name == local.name && file.mode == 0o444)
}

fn mounted(spec: &ServiceSpec, kind: DataKind) -> impl Iterator<Item = &File> {
    spec::files(spec, kind)
        .iter()
        .filter_map(|used| used.file.as_ref())
}

/// Returns the file's path in the container.
fn path(kind: DataKind, file: &File) -> String {
    file_path(kind, &file.name)
}

fn is_private(mode: u32) -> bool {
    mode & 0o004 == 0
}

/// Reads the modes and owners of the files that `service` uses without setting either.
fn local_files(loaded: &Loaded, service: &Service) -> Vec<(DataKind, File)> {
    let project_owner = content::project_owner(loaded);
    let read = |(kind, used): (DataKind, &FileUse)| {
        let object = match kind {
            DataKind::Secret => loaded.project.secrets.get(&used.source)?,
            DataKind::Config => loaded.project.configs.get(&used.source)?,
        };
        let metadata = fs::metadata(&object.file).ok()?;
        let has_settings = used.mode.is_some() || !used.uid.is_empty() || !used.gid.is_empty();
        if has_settings || object.external.external || !metadata.is_file() {
            return None;
        }

        let stored = fs::canonicalize(&object.file)
            .ok()
            .and_then(|path| loaded.attributes.get(&path).copied());
        let found = stored.unwrap_or_else(|| content::attributes(&metadata, project_owner, false));
        let (mode, (uid, gid)) = (found.mode & 0o777, found.owner);
        let file = File {
            name: used.target().to_owned(),
            uid: uid.to_string(),
            gid: gid.to_string(),
            mode,
        };
        Some((kind, file))
    };

    let secrets = service.secrets.0.iter().map(|s| (DataKind::Secret, s));
    let configs = service.configs.0.iter().map(|c| (DataKind::Config, c));
    secrets.chain(configs).filter_map(read).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{desired, load};

    /// Returns the spec of a service whose secret's file has `mode`, and the plan's lines.
    fn deploy(is_compose: bool, mode: u32, old: Option<&ServiceSpec>) -> (ServiceSpec, String) {
        let text = format!(
            "services:
  a:
    image: x
    secrets: [key, {{source: key, target: set, mode: '0440'}}]
    deploy: {{labels: [shoal.compose={is_compose}]}}
secrets: {{key: {{file: key}}}}"
        );
        let (_root, mut loaded) = load(&[("compose.yaml", &text), ("key", "x")]);
        let mut new = desired(&mut loaded).services.remove(0);
        let mut files = local_files(&loaded, &loaded.project.services.0["a"]);
        files[0].1.mode = mode;

        let notes = apply_to(&mut new, old, files);
        (new.unresolved(), notes.concat())
    }

    fn modes(spec: &ServiceSpec) -> Vec<u32> {
        mounted(spec, DataKind::Secret).map(|f| f.mode).collect()
    }

    #[test]
    fn a_secret_follows_the_mode_of_its_file_unless_it_sets_one() {
        let (first, notes) = deploy(true, 0o444, None);
        assert_eq!(notes, "");

        let (second, notes) = deploy(true, 0o600, Some(&first));
        assert_eq!(modes(&second), [0o600, 0o440]);
        assert!(notes.contains("has its file's mode 0600"), "{notes}");
        assert_eq!(deploy(true, 0o600, Some(&second)).1, "");
    }

    #[test]
    fn a_service_of_an_older_release_keeps_its_tasks() {
        let (old, _) = deploy(false, 0o600, None);
        assert_eq!(modes(&old), [0o444, 0o440]);

        let (new, notes) = deploy(true, 0o600, Some(&old));
        assert_eq!(new.task_template, old.task_template);
        assert!(notes.contains("0444, not its file's 0600"), "{notes}");
    }
}
