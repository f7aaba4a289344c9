//! Finds the users of a volume without reading all services or tasks.

use std::{collections::BTreeSet, sync::Arc};

use shoal_types::{
    ServiceId, TaskId, anonymous,
    object::{Service, Task},
    spec::{MountKind, TaskSpec, stack_of},
};

use super::State;

/// The key of an object whose volumes are known only after expanding a template.
const ANY: &str = "";

fn key_of(name: &str) -> Option<String> {
    let key = if name.contains("{{") { ANY } else { name };
    (!name.is_empty()).then(|| key.to_owned())
}

fn mount_keys(spec: &TaskSpec) -> impl Iterator<Item = String> {
    spec.container
        .mounts
        .iter()
        .filter_map(|mount| match &mount.kind {
            MountKind::Volume { name, .. } => key_of(name),
            _ => None,
        })
}

pub(super) fn service_keys(service: &Service) -> impl Iterator<Item = String> {
    let labels = &service.spec.labels;
    let plugins = service.spec.task.container.mounts.iter();
    let plugins = plugins.filter_map(|mount| match &mount.kind {
        MountKind::PluginVolume { name, .. } => key_of(name),
        _ => None,
    });
    mount_keys(&service.spec.task)
        .chain(plugins)
        .chain(stack_of(labels).map(|_| service.anonymous_prefix()))
}

pub(super) fn task_keys(task: &Task) -> impl Iterator<Item = String> {
    let live = (!task.status.state.is_terminal()).then_some(task);
    live.into_iter().flat_map(|task| {
        let prefix = task
            .extensions
            .keeps_anonymous
            .then(|| task.anonymous_prefix());
        let prefix = prefix.map(|own| anonymous::prefix_in(&own).unwrap_or(ANY).to_owned());
        mount_keys(&task.spec).chain(prefix)
    })
}

fn keys_of(volume: &str) -> impl Iterator<Item = &str> {
    [ANY, volume]
        .into_iter()
        .chain(anonymous::prefix_in(volume))
}

impl State {
    /// Returns the services that may use `volume`, by id. The caller must expand their templates.
    pub fn possible_volume_services<'a>(
        &'a self,
        volume: &str,
    ) -> impl Iterator<Item = &'a Arc<Service>> + use<'a> {
        let rows = keys_of(volume).flat_map(|key| {
            self.volume_services
                .range((key.to_owned(), ServiceId::MIN)..=(key.to_owned(), ServiceId::MAX))
        });
        let ids: BTreeSet<ServiceId> = rows.map(|((_, id), ())| *id).collect();
        ids.into_iter().filter_map(|id| self.services.get(&id))
    }

    /// Returns the unfinished tasks that may use `volume`, by id.
    pub fn possible_volume_tasks<'a>(
        &'a self,
        volume: &str,
    ) -> impl Iterator<Item = &'a Arc<Task>> + use<'a> {
        let rows = keys_of(volume).flat_map(|key| {
            self.volume_tasks
                .range((key.to_owned(), TaskId::MIN)..=(key.to_owned(), TaskId::MAX))
        });
        let ids: BTreeSet<_> = rows.map(|((_, task), service)| (*task, *service)).collect();
        ids.into_iter()
            .filter_map(|(task, service)| self.tasks.get(&(service, task)))
    }
}
