//! Turns `backup include` and `backup exclude` into a change of the rules.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use shoal_raft_store::{Change, State};
use shoal_types::{
    coverage::{BackupRule, Selector},
    host_path,
    object::Cluster,
    spec::{MountKind, stack_of},
};

use super::rules::{backup_rules, has_target, written_paths};
use crate::{ControlError, volumes::directories};

const MAX_RULES: usize = 1000;

/// Returns the change that gives each of `names` a rule, or with `None` removes its rule.
pub(crate) fn set_rules(
    state: &State,
    names: &[String],
    is_included: Option<bool>,
) -> Result<Change, ControlError> {
    let invalid = |message: String| ControlError::invalid("Names", message);
    if !(1..=MAX_RULES).contains(&names.len()) {
        return Err(invalid(format!("expected 1 to {MAX_RULES} names")));
    }

    let mut cluster = Box::new(Cluster::clone(
        state.cluster().ok_or(ControlError::NoCluster)?,
    ));
    let (rules, known) = (&mut cluster.extensions.backup_rules, known(state));
    for name in names {
        let selector = resolve(state, &known, name).map_err(invalid)?;
        if is_included == Some(true) {
            check_includable(state, &selector).map_err(invalid)?;
        }

        if let (Some(false), Selector::Path(path)) = (is_included, &selector) {
            check_excludable(state, path).map_err(invalid)?;
        }

        rules.retain(|rule| rule.selector != selector);
        rules.extend(is_included.map(|is_included| BackupRule {
            selector,
            is_included,
        }));
    }
    if rules.len() > MAX_RULES {
        return Err(invalid(format!(
            "a cluster can have {MAX_RULES} backup rules: remove some with --reset"
        )));
    }

    rules.sort();
    let version = cluster.meta.version;
    Ok(Change::UpdateCluster { version, cluster })
}

/// Returns everything that a rule can name, so that a misspelled name is an error.
fn known(state: &State) -> BTreeSet<Selector> {
    let mut known: BTreeSet<_> = backup_rules(state)
        .iter()
        .map(|rule| rule.selector.clone())
        .collect();
    known.extend(
        state
            .volumes()
            .map(|volume| Selector::Volume(volume.name.clone())),
    );

    for spec in state.services().map(|service| &service.spec) {
        known.insert(Selector::Service(spec.name.clone()));
        known.extend(stack_of(&spec.labels).map(|stack| Selector::Stack(stack.to_owned())));
        for mount in &spec.task.container.mounts {
            known.extend(host_path::of_mount(&mount.kind).map(|path| Selector::Path(path.into())));
            if let MountKind::Volume { name, .. } | MountKind::PluginVolume { name, .. } =
                &mount.kind
                && !name.is_empty()
            {
                known.insert(Selector::Volume(name.clone()));
            }
        }
    }

    for reported in state.nodes().map(|node| &node.description.extensions) {
        known.extend(reported.volumes.keys().cloned().map(Selector::Volume));
        for mount in &reported.written_mounts {
            known.extend(mount.data.iter().chain([&mount.owner]).cloned());
        }
    }
    known
}

fn resolve(state: &State, known: &BTreeSet<Selector>, name: &str) -> Result<Selector, String> {
    if name.starts_with('/') {
        let path: PathBuf = Path::new(name).components().collect();
        let is_mounted = known
            .iter()
            .any(|own| matches!(own, Selector::Path(own) if own.starts_with(&path)));
        return is_mounted.then_some(Selector::Path(path)).ok_or_else(|| {
            format!(
                "nothing mounts {name:.200} or a path below it: name the whole source of a mount"
            )
        });
    }

    let is_meant = |selector: &&Selector| {
        let full = selector.to_string();
        full == name || full.split_once(':').is_some_and(|(_, own)| own == name)
    };
    match known.iter().filter(is_meant).collect::<Vec<_>>()[..] {
        [] => Err(format!(
            "found no volume, service, stack or container with data named {name:.200}; a host path must be absolute"
        )),
        [Selector::Volume(name)] => {
            let path = state
                .volume(name)
                .and_then(|volume| volume.extensions.host_path.clone());
            Ok(path.map_or_else(|| Selector::Volume(name.clone()), Selector::Path))
        }
        [only] => Ok(only.clone()),
        [first, second, ..] => Err(format!("{name} is ambiguous: write {first} or {second}")),
    }
}

fn check_includable(state: &State, selector: &Selector) -> Result<(), String> {
    let mut written = state
        .services()
        .flat_map(|service| written_paths(&service.spec.task));
    let problem = match selector {
        Selector::Path(path) if has_target(state, path) => "it overlaps the backup target",
        Selector::Path(path) if !written.any(|own| own.starts_with(path)) => {
            "no service mounts a writable data directory there"
        }
        Selector::Container(_) => {
            "give its volumes a home instead, with shoal volume home VOLUME NODE"
        }
        _ => return Ok(()),
    };
    Err(format!("cannot include {selector}: {problem}"))
}

fn check_excludable(state: &State, path: &Path) -> Result<(), String> {
    let writers = state
        .services()
        .filter(|service| written_paths(&service.spec.task).any(|own| own.starts_with(path)));
    let mut saved = writers.filter_map(|service| directories::outermost(state, service, path));
    saved.find(|above| *above != path).map_or(Ok(()), |above| {
        let (path, above) = (path.display(), above.display());
        Err(format!(
            "cannot exclude {path}: {above} is saved as a whole; exclude that, or move \
             the directory out of it"
        ))
    })
}
