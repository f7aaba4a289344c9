//! The plan of a restore, from the difference between the state and the restore's own forecast.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use shoal_raft_store::State;
use shoal_types::{
    NodeId,
    host_path::{self, is_data},
    object::{File, NamedKind, kind},
    spec::{MountKind, ServiceSpec, stack_of},
};

use super::{project::is_current_in, restore::Started, stopped};
use crate::volumes::{sets, volume_services};

pub(super) fn lines(state: &State, stack: &str, started: &Started) -> Vec<String> {
    let forecast = &started.forecast;
    let mut lines = restored_data(state, stack, started);
    lines.extend(other_data(state, stack, started));
    lines.extend(services(state, forecast, stack));
    lines.extend(files::<kind::Secret>(state, forecast, stack));
    lines.extend(files::<kind::Config>(state, forecast, stack));
    let services = forecast.services_in_stack(stack).map(AsRef::as_ref);
    lines.extend(stopped::warnings(stack, services));

    if state.services_in_stack(stack).next().is_some() {
        lines.push("All services stop while the prepared data is put in place".to_owned());
    }
    if !started.is_copy && crate::projects::following::is_followed(state, stack) {
        lines.push(format!(
            "Automatic updates are paused until you run: shoal project -p {stack} sync --resume"
        ));
    }
    lines
}

fn restored_data(state: &State, stack: &str, started: &Started) -> Vec<String> {
    let hostname = |id: NodeId| {
        state
            .node(&id)
            .map_or("a removed node", |node| &node.description.hostname)
    };

    let mut lines = Vec::new();
    for (name, part) in &started.volumes {
        let (node, record) = (hostname(part.node), state.volume(name));
        lines.push(match record.and_then(|volume| volume.body.home).filter(|home| *home != part.node) {
            Some(lost) => format!(
                "WARNING: volume {name} is restored on {node}. Its later writes are on {} and on any replica, and --undo does not return them",
                hostname(lost)
            ),
            None if part.replaces_data => format!("Replace volume {name} on {node}: all writes after the point are lost"),
            None => format!("Restore volume {name} on {node}"),
        });

        lines.extend(directory(started, name).map(|path| {
            format!(
                "  This replaces all files in {} on that node",
                path.display()
            )
        }));

        let mut users = record
            .map(|volume| volume_services(state, volume))
            .unwrap_or_default();
        users.retain(|user| {
            state
                .service_named(user)
                .is_some_and(|own| stack_of(&own.spec.labels) != Some(stack))
        });
        if !users.is_empty() {
            lines.push(format!(
                "WARNING: other services also restart with the earlier data of {name}: {}",
                users.join(", ")
            ));
        }
    }
    lines
}

fn directory<'a>(started: &'a Started, volume: &str) -> Option<&'a Path> {
    started
        .forecast
        .volume(volume)?
        .extensions
        .host_path
        .as_deref()
}

/// Names the data that does not return to the point.
fn other_data(state: &State, stack: &str, started: &Started) -> Vec<String> {
    let used = sets::of_project(&started.forecast, stack);
    let mut kept: BTreeSet<String> = used.iter().map(|name| format!("volume {name}")).collect();
    let is_restored = |path: &Path| {
        let mut restored = started
            .volumes
            .keys()
            .filter_map(|name| directory(started, name));
        restored.any(|above| path.starts_with(above))
    };
    let services = started.forecast.services_in_stack(stack);
    for mount in services
        .flat_map(|service| &service.spec.task.container.mounts)
        .filter(|mount| {
            // On a single node, the configuration files of a project are read-only host paths.
            (!mount.read_only || matches!(mount.kind, MountKind::Bind(_)))
                && !host_path::of_mount(&mount.kind).is_some_and(is_restored)
        })
    {
        kept.extend(match &mount.kind {
            MountKind::Bind(bind) if is_data(&bind.source) => {
                Some(format!("host path {}", bind.source.display()))
            }
            MountKind::Volume { name, .. } | MountKind::PluginVolume { name, .. }
                if !name.is_empty() && !name.contains("{{") =>
            {
                Some(format!("volume {name}"))
            }
            _ => None,
        });
    }
    for name in started.volumes.keys().chain(started.missing.keys()) {
        kept.remove(&format!("volume {name}"));
    }

    let missing = started
        .missing
        .iter()
        .map(|(name, reason)| format!("WARNING: volume {name} is not restored: {reason}"));
    let kept = kept
        .iter()
        .map(|data| format!("WARNING: {data} is not part of the point, and stays as it is"));
    let unused = sets::of_project(state, stack)
        .into_iter()
        .filter(|name| !used.contains(name) && !started.volumes.contains_key(name));
    let unused =
        unused.map(|name| format!("Keep volume {name}, which the restored services do not use"));
    missing.chain(kept).chain(unused).collect()
}

fn services(state: &State, forecast: &State, stack: &str) -> Vec<String> {
    let [old, new] = [state, forecast].map(|state| {
        let specs = state
            .services_in_stack(stack)
            .map(|service| (&service.spec.name, &service.spec));
        specs.collect::<BTreeMap<_, _>>()
    });
    let image = |spec: &ServiceSpec| match spec.task.container.image.split_once("@sha256:") {
        Some((name, digest)) => format!("{name} ({digest:.12})"),
        None => spec.task.container.image.clone(),
    };

    let removed = old
        .keys()
        .filter(|name| !new.contains_key(*name))
        .map(|name| format!("Remove service {name}"));
    let changed = new.iter().filter_map(|(name, spec)| match old.get(name) {
        None => Some(format!("Create service {name} with image {}", image(spec))),
        Some(current) if image(current) != image(spec) => Some(format!(
            "Return service {name} to image {}, with its settings and files",
            image(spec)
        )),
        Some(current) => (current != spec)
            .then(|| format!("Return service {name} to its earlier settings and files")),
    });
    removed.chain(changed).collect()
}

fn files<K: NamedKind<Body = File>>(state: &State, forecast: &State, stack: &str) -> Vec<String> {
    let [old, new] = [state, forecast].map(|state| {
        let current = state
            .list_in_stack::<K>(stack)
            .filter(|file| is_current_in(file, stack));
        let named = current.map(|file| match file.extensions.variable.as_deref() {
            Some(own) if own.service.is_empty() => (format!("variable {}", own.name), &file.body),
            Some(own) => (
                format!("variable {} of {}", own.name, own.service),
                &file.body,
            ),
            None => (format!("{} {}", K::KIND, file.name), &file.body),
        });
        named.collect::<BTreeMap<_, _>>()
    });

    let removed = old
        .keys()
        .filter(|name| !new.contains_key(*name))
        .map(|name| format!("Unset {name}"));
    let changed = new
        .iter()
        .filter_map(|(name, content)| match old.get(name) {
            None => Some(format!("Restore {name}")),
            Some(current) => {
                (current != content).then(|| format!("Return {name} to its earlier value"))
            }
        });
    removed.chain(changed).collect()
}

/// Returns the names of the secrets of `stack` that have other content in `forecast`.
pub(super) fn changed_secrets(state: &State, forecast: &State, stack: &str) -> Vec<String> {
    let restored = forecast.list_in_stack::<kind::Secret>(stack);
    let changed = restored.filter(|file| {
        let current = state.get_by_name::<kind::Secret>(&file.name);
        is_current_in(file, stack) && current.is_some_and(|own| own.body != file.body)
    });
    changed.map(|file| file.name.clone()).collect()
}
