//! Keeps tasks of a recovered cluster from starting without their data, or escaping from a drill.

use shoal_raft_store::State;
use shoal_types::{
    TaskId,
    object::{Service, Task, Volume},
    spec::{MountKind, ServiceMode, TaskSpec},
};

use crate::schedule::Request;

/// Returns whether a recovery is incomplete without the tasks of this service of `lost`.
pub(super) fn should_start(lost: &State, service: &Service, is_drill: bool) -> bool {
    let ran_nowhere = matches!(service.spec.mode, ServiceMode::Global) && !has_node(lost, service);
    let is_held = is_drill && outside_access(lost, &service.spec.task).is_some();
    !ran_nowhere && !is_held && !service.is_held()
}

/// Returns whether a node meets the service's requirements.
pub(super) fn has_node(state: &State, service: &Service) -> bool {
    let request = Request::of(&Task::new(
        TaskId::MIN,
        service.id,
        service.spec.task.clone(),
    ));
    state.nodes().any(|node| request.suits(node))
}

/// Returns why `task` must not be assigned.
pub(crate) fn held_task(state: &State, task: &Task) -> Option<String> {
    if state.recovery()?.is_drill
        && let Some(access) = outside_access(state, &task.spec)
    {
        return Some(format!("a drill does not start tasks that use {access}"));
    }
    if !task.extensions.keeps_anonymous {
        return None;
    }

    // Anonymous volumes are found in the nodes' reports, so the task would start a new generation.
    let prefix = task.anonymous_prefix();
    let own = state
        .volumes()
        .filter(|volume| volume.name.starts_with(&prefix));
    let newest = own.max_by(|a, b| a.name.cmp(&b.name))?;
    let name = &newest.name;
    is_awaited(state, newest).then(|| {
        format!("its volume {name} was restored, but its node has not reported it. To start without the data: shoal volume release {name}")
    })
}

/// Returns whether the volume was restored, but its home has not reported it yet.
fn is_awaited(state: &State, volume: &Volume) -> bool {
    let outcome = volume.extensions.outcome.as_ref();
    let is_restored = outcome.is_some_and(|outcome| outcome.epoch == volume.body.epoch);
    let has_home = volume
        .body
        .home
        .is_some_and(|home| state.node(&home).is_some());
    is_restored && has_home && state.volume_copies(&volume.name).next().is_none()
}

/// Names the feature with which a task could reach production despite a drill's firewall rules.
pub(super) fn outside_access(state: &State, spec: &TaskSpec) -> Option<&'static str> {
    if spec.host_network {
        return Some("the host's network");
    }
    let mut networks = spec
        .networks
        .iter()
        .filter_map(|own| state.network(&own.network));
    if networks.any(|network| network.spec.extensions.lan.is_some()) {
        return Some("a macvlan or ipvlan network");
    }

    spec.container
        .mounts
        .iter()
        .find_map(|mount| match &mount.kind {
            MountKind::Volume { driver_options, .. } => {
                let kind = driver_options.get("type").map_or("none", String::as_str);
                (!matches!(kind, "none" | "tmpfs")).then_some("an external file system")
            }
            other => other.plugin().map(|_| "a volume plugin"),
        })
}
