//! Finds the stack of the object that a request names, for callers that are limited to one stack.

use http::StatusCode;
use shoal_manager::{
    State,
    access::{Denial, Object, ObjectKind, Target},
    projects::deployments::configs,
};
use shoal_types::{
    Allow,
    object::{NamedKind, kind},
    spec::stack_of,
};

use super::auth::{Caller, Permission};
use crate::{
    server::{
        backend::Backend,
        error::{ApiError, ApiResult},
        find,
        forward::node_proxy,
    },
    wire::Map,
};

/// The length of a container ID in tables.
const SHORT_ID: usize = 12;

/// The data that a route reads or changes. It decides whether a caller that is limited to one stack may use the route.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::server) enum Subject {
    /// Data of any stack. This is the default.
    AllStacks,
    /// No data of any stack.
    Shared,
    /// The handler limits itself to the caller's stack.
    Filtered,
    // The object that `{id}` names.
    Service,
    Task,
    Network,
    Secret,
    Config,
    Container,
    ExecProcess,
}

impl Subject {
    /// Returns the target to authorize before the request's object is resolved.
    pub(in crate::server) fn target(self) -> Target<'static> {
        match self {
            Self::AllStacks => Target::Cluster,
            _ => Target::Own,
        }
    }

    /// Returns whether [`check_stored`] applies.
    pub(in crate::server) fn is_stored(self) -> bool {
        matches!(
            self,
            Self::Service | Self::Task | Self::Network | Self::Secret | Self::Config
        )
    }
}

/// Fails if the caller has a pattern, and the route's handler might take it for a stack's name.
pub(in crate::server) fn check_selection(
    caller: &Caller,
    subject: Subject,
    path: &str,
) -> ApiResult<()> {
    const LISTS: &str = "/configs /events /networks /secrets /services /swarm/overview \
                         /swarm/problems /swarm/routes /swarm/stacks /tasks /volumes";
    match caller.grant().pattern() {
        Some(pattern)
            if subject == Subject::Filtered && !LISTS.split(' ').any(|list| list == path) =>
        {
            let pattern = pattern.to_owned();
            Err(Denial::NoSelection { pattern }.into())
        }
        _ => Ok(()),
    }
}

/// Fails if the route enters a container in a way that the probes of a rehearsal do not need.
pub(in crate::server) fn check_entry(
    caller: &Caller,
    permission: Permission,
    path: &str,
) -> ApiResult<()> {
    if permission == Permission::Exec && caller.only_probes() && path != "/containers/{id}/forward"
    {
        return Err(Denial::NoExec.into());
    }
    Ok(())
}

/// Fails unless the caller may access every object that `reference` can resolve to.
///
/// That includes the objects whose ID starts with `reference`. Otherwise a caller could give its own object such a name, and
/// remove it between this check and the handler's lookup.
pub(in crate::server) fn check_stored(
    state: &State,
    caller: &Caller,
    permission: Permission,
    subject: Subject,
    reference: &str,
) -> ApiResult<()> {
    let check = |kind, name: &str, labels: &Map| {
        let stack = stack_of(labels);
        let checked = caller.authorize(permission, Target::Object(Object { kind, name, stack }));

        // A reference by ID must not reveal the name of another stack's object.
        checked.map_err(|error| match (kind, caller.stack()) {
            (ObjectKind::Network, Some(own)) if permission == Permission::Inspect && name == reference && find::builtin_network(name).is_none() => {
                let needed = Allow::Network(name.to_owned());
                let message = format!("access denied: network {name} does not belong to the token's stack {own}: this needs a token with --allow {needed}");
                ApiError { message, ..error }
            }
            _ => error,
        })
    };
    match subject {
        Subject::Service => {
            let found = find::service(state, reference)?;
            let others = state.services();
            let others = others.filter(|other| other.id.as_str().starts_with(reference));
            let mut all = others.chain([found]);
            all.try_for_each(|service| check(ObjectKind::Service, "", &service.spec.labels))
        }
        // The name of a task has dots, so it is not the prefix of an ID.
        Subject::Task => {
            let task = find::task(state, reference)?;
            check(ObjectKind::Service, "", &task.service_labels)
        }
        Subject::Network => {
            if let Some(builtin) = find::builtin_network(reference) {
                return check(ObjectKind::Network, &builtin.name, &Map::new());
            }
            let found = find::network(state, reference)?;
            let others = state.networks();
            let others = others.filter(|other| other.id.as_str().starts_with(reference));
            let mut all = others.chain([found]).map(|network| &network.spec);
            all.try_for_each(|spec| check(ObjectKind::Network, &spec.name, &spec.labels))
        }
        Subject::Secret => each_named::<kind::Secret>(state, reference, &|name, labels| {
            check(ObjectKind::Secret, name, labels)
        }),
        Subject::Config => match configs::find(state, reference) {
            Some((config, _)) => check(ObjectKind::Config, "", &config.labels),
            None => each_named::<kind::Config>(state, reference, &|name, labels| {
                check(ObjectKind::Config, name, labels)
            }),
        },
        _ => caller.authorize(permission, Target::Cluster),
    }
}

fn each_named<K: NamedKind>(
    state: &State,
    reference: &str,
    check: &dyn Fn(&str, &Map) -> ApiResult<()>,
) -> ApiResult<()> {
    let found = find::named::<K>(state, reference)?;
    let others = state.list::<K>();
    let others = others.filter(|other| other.id.as_str().starts_with(reference));
    let mut all = others.chain([found]);
    all.try_for_each(|object| check(&object.name, &object.labels))
}

/// Fails unless `reference` names a container, or an exec process in a container, of a task that the caller may access.
///
/// The receiving manager decides, because a worker does not know the labels of services. `reference` is not unescaped.
pub(in crate::server) async fn check_container(
    backend: &Backend,
    caller: &Caller,
    permission: Permission,
    subject: Subject,
    reference: &str,
) -> ApiResult<()> {
    // The router resolves `reference` again. A short or escaped one could then select another container.
    let is_name = reference.contains('.');
    if reference.contains('%') || (!is_name && reference.len() < SHORT_ID) {
        return Err(ApiError::no_such("container", reference));
    }
    let id = if subject == Subject::ExecProcess {
        match node_proxy::locate_exec(backend, reference).await {
            Some(location) => location.container.to_string(),
            None => backend
                .engine
                .inspect_exec(reference)?
                .container
                .to_string(),
        }
    } else if let Some(location) = node_proxy::locate(backend, reference).await {
        location.container.to_string()
    } else {
        let container = backend.engine.inspect(reference).await;
        let container = container.map_err(|_| ApiError::no_such("container", reference))?;
        container.id().to_string()
    };
    let state = backend.manager()?.local_state();
    let task = state.tasks().find(|task| {
        let container = task.status.container.as_ref();
        container.is_some_and(|container| container.id.as_str() == id)
    });
    let stack = task.and_then(|task| stack_of(&task.service_labels));
    let (kind, name) = (ObjectKind::Service, "");
    caller.authorize(permission, Target::Object(Object { kind, name, stack }))?;
    // An administrator may have given the task more access than the token has.
    if let (Permission::Exec, Some(confinement), Some(task)) =
        (permission, caller.confinement(), task)
    {
        confinement.task(&state, &task.spec)?;
    }
    Ok(())
}

/// Fails if a container of this node mounts a volume that gives more access than its task's spec shows. The node has not checked
/// the volumes of a task that an administrator stored.
pub(in crate::server) async fn check_volumes(
    backend: &Backend,
    caller: &Caller,
    reference: &str,
) -> ApiResult<()> {
    let container = backend.engine.inspect(reference).await?;
    for wanted in container.desired.blueprint.volumes() {
        let Ok(found) = backend.engine.volumes().get(&wanted.name) else {
            continue;
        };
        let is_foreign = stack_of(&found.labels).is_some_and(|stack| Some(stack) != caller.stack());
        let is_undeclared = if found.plugin.is_some() {
            wanted.driver.is_empty()
        } else {
            found.has_file_system() && found.options != wanted.options
        };
        let needed = Allow::Volume(found.name);
        if (is_foreign || is_undeclared) && !caller.grant().allow.contains(&needed) {
            let message = format!(
                "access denied: the container mounts a volume that reaches beyond the stack: this needs a token with --allow {needed}"
            );
            return Err(ApiError::new(StatusCode::FORBIDDEN, message));
        }
    }
    Ok(())
}
