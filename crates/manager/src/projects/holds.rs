//! Decides the requests that hold and release services. See [`Hold`].

use shoal_raft_store::{Change, State};
use shoal_types::{
    ServiceId,
    object::{
        Lease, Service,
        project::{Action, Held, Hold, LeftData, RenamePhase},
    },
    spec::{ServiceMode, ServiceSpec, stack_of},
};

use super::activity;
use crate::{ControlError, control::validate};

/// What an update of a held service does with its hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnHold {
    Keep,
    Release,
    /// The client, such as Docker's, knows nothing of holds, and expects tasks after the update.
    Unknown,
}

/// Returns the command that holds the service `id`.
pub(crate) fn hold(
    state: &State,
    lease: &Lease,
    id: ServiceId,
    hold: &Hold,
) -> Result<Vec<Change>, ControlError> {
    let mut changes = begin(state, lease, &state.existing_service(id)?.spec, hold)?;
    let held = Some(hold.effect());
    changes.push(Change::SetServiceHeld { id, held });
    Ok(changes)
}

/// Returns the command that creates a held service.
pub(crate) fn create(
    state: &State,
    lease: &Lease,
    id: ServiceId,
    spec: ServiceSpec,
    hold: &Hold,
) -> Result<Vec<Change>, ControlError> {
    let mut changes = begin(state, lease, &spec, hold)?;
    let mut service = Service {
        id,
        meta: Default::default(),
        spec,
        spec_version: state.version(),
        previous: None,
        endpoint: None,
        update: None,
        err: String::new(),
        extensions: Default::default(),
    };
    service.extensions.held = Some(hold.effect());

    validate::service(state, None, &effective(&service, &service.spec))?;
    changes.push(Change::ImportService(Box::new(service)));
    Ok(changes)
}

/// Returns the changes that give `hold` to the project of `spec`, and to its other name in a rename.
fn begin(
    state: &State,
    lease: &Lease,
    spec: &ServiceSpec,
    hold: &Hold,
) -> Result<Vec<Change>, ControlError> {
    let stack = check_lease(lease, spec, hold)?;
    let names = hold.projects(stack);
    if matches!(hold, Hold::Renamed { .. }) || !names.contains(&stack) {
        let message = format!("a service of {stack} cannot get this hold");
        return Err(ControlError::invalid("cause", message));
    }

    let mut changes = Vec::new();
    for name in names {
        if let Some(current) = state.hold_of(name)
            && !may_follow(name, &current, hold)
        {
            let activity = activity::of_hold(state, name);
            return Err(ControlError::precondition(match current.partner(name) {
                Some(other) => {
                    format!("{name} is part of a rename with {other}: finish or undo that first")
                }
                None => format!("project {name} is {}", activity.as_str()),
            }));
        }
        changes.extend(state.edit_project(name, |own| own.hold = Some(Box::new(hold.clone()))));
    }
    Ok(changes)
}

/// Returns whether `next` continues what `current` has begun for the project `name`.
fn may_follow(name: &str, current: &Hold, next: &Hold) -> bool {
    match (current, next) {
        (Hold::Stopped, Hold::Stopped) | (Hold::Migrating(_), Hold::Migrating(_)) => true,
        (_, Hold::Renaming(_)) => current.partner(name) == next.partner(name),
        _ => false,
    }
}

/// Returns the stack of `spec`. Only an administrator gets a lease for a rename or a migration, so a
/// deploy token cannot name another project or a host in a hold.
fn check_lease<'a>(
    lease: &Lease,
    spec: &'a ServiceSpec,
    hold: &Hold,
) -> Result<&'a str, ControlError> {
    let is_permitted = match hold {
        Hold::Stopped => true,
        Hold::Renaming(_) | Hold::Renamed { .. } => lease.action() == Action::Rename,
        Hold::Migrating(_) => lease.action() == Action::Migrate,
    };
    stack_of(&spec.labels)
        .filter(|stack| *stack == lease.name && is_permitted)
        .ok_or_else(|| {
            ControlError::precondition(format!(
                "the lease of {} for the action {} does not cover this hold of {}",
                lease.name,
                lease.action().as_str(),
                spec.name
            ))
        })
}

/// Returns the command that releases the service `id`. It is empty if the service is not held.
pub(crate) fn release(
    state: &State,
    lease: &Lease,
    id: ServiceId,
) -> Result<Vec<Change>, ControlError> {
    let service = state.existing_service(id)?;
    let Some(hold) = of(state, service) else {
        return Ok(Vec::new());
    };

    check_lease(lease, &service.spec, &hold)?;
    if !service.is_published() {
        validate::service(state, Some(id), &service.spec)?;
    }
    Ok(vec![Change::SetServiceHeld { id, held: None }])
}

/// Returns the change that replaces a user's request to scale a held service to 0. Storing that
/// count would let a later start or undo succeed without the service.
pub(crate) fn instead_of_zero(
    state: &State,
    service: &Service,
    spec: &ServiceSpec,
    on_hold: OnHold,
) -> Result<Option<Change>, ControlError> {
    let is_zero = |spec: &ServiceSpec| spec.mode == ServiceMode::Replicated { replicas: 0 };
    let (stored, Some(hold)) = (&service.spec, of(state, service)) else {
        return Ok(None);
    };
    if !is_zero(spec) || is_zero(stored) || !is_scaling(stored, spec) {
        return Ok(None);
    }

    if on_hold == OnHold::Unknown {
        return Err(ControlError::precondition(format!(
            "service {0} must keep its replicas until its project starts: stop it with shoal service scale {0}=0",
            stored.name
        )));
    }
    let (id, held) = (service.id, Some(hold.effect()));
    Ok(Some(Change::SetServiceHeld { id, held }))
}

fn is_scaling(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    (&new.task, &new.labels, &new.endpoint) == (&old.task, &old.labels, &old.endpoint)
}

/// Returns the change that must follow the update of `service` to `spec`, if any.
pub(crate) fn after_update(
    state: &State,
    service: &Service,
    spec: &ServiceSpec,
    on_hold: OnHold,
) -> Result<Option<Change>, ControlError> {
    let (stored, Some(hold)) = (&service.spec, of(state, service)) else {
        return Ok(None);
    };
    let stack = stack_of(&stored.labels).unwrap_or_default();
    let starts =
        on_hold == OnHold::Release || (on_hold == OnHold::Unknown && is_scaling(stored, spec));

    let held = match hold {
        _ if stack_of(&spec.labels) != Some(stack) => return Err(refusal(state, stack)),
        _ if on_hold == OnHold::Keep || !service.is_held() => return Ok(None),
        Hold::Stopped if starts => None,
        Hold::Renamed { data, .. } if starts && data != LeftData::Incomplete => {
            Some(Held::Unpublished)
        }
        _ => return Err(refusal(state, stack)),
    };
    let id = service.id;
    Ok(Some(Change::SetServiceHeld { id, held }))
}

/// Refuses a new service in a project that another name or host has taken over, or is taking over.
/// Docker's `stack deploy` would otherwise start it there, on data that is no longer current.
pub(crate) fn admit(state: &State, spec: &ServiceSpec) -> Result<(), ControlError> {
    let Some(stack) = stack_of(&spec.labels).filter(|_| !spec.is_one_off()) else {
        return Ok(());
    };
    let activity = activity::of_hold(state, stack);
    activity
        .check(stack, Action::Deploy)
        .map_err(ControlError::precondition)
}

/// Returns the error for a request that needs the tasks of a held service in `stack`.
pub(crate) fn refusal(state: &State, stack: &str) -> ControlError {
    let refused = activity::of_hold(state, stack).check(stack, Action::Restart);
    ControlError::precondition(refused.err().unwrap_or_default())
}

/// Returns the hold that affects `service`.
pub(crate) fn of(state: &State, service: &Service) -> Option<Hold> {
    service.extensions.held?;
    state.hold_of(stack_of(&service.spec.labels)?)
}

/// Returns `spec` without the ports and routes that the hold of `service` keeps out of effect.
pub(crate) fn effective(service: &Service, spec: &ServiceSpec) -> ServiceSpec {
    let mut spec = spec.clone();
    if !service.is_published() {
        spec.endpoint.ports.clear();
        spec.extensions.routes.clear();
    }
    spec
}

/// Returns whether the undo of a rename has stopped `stack` after it may have written.
pub(crate) fn is_undone(state: &State, stack: &str) -> bool {
    match state.hold_of(stack) {
        Some(Hold::Renamed { data, .. }) => data == LeftData::Later,
        Some(Hold::Renaming(own)) => own.to == stack && own.phase == RenamePhase::Undoing,
        _ => false,
    }
}

/// Returns the services that the project `stack` has taken over from, or is taking over from.
pub(crate) fn predecessors<'a>(
    state: &'a State,
    stack: &'a str,
) -> impl Iterator<Item = &'a Service> {
    let partners = state.projects().filter(move |own| {
        let hold = own.body.hold.as_deref();
        hold.and_then(|hold| hold.partner(&own.name)) == Some(stack)
    });
    let services = partners.flat_map(|own| state.services_in_stack(&own.name));
    services
        .map(AsRef::as_ref)
        .filter(|own| own.extensions.held.is_some())
}
