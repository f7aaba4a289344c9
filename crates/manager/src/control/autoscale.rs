//! Validates the autoscaling settings of a service against the rest of its spec.

use shoal_raft_store::State;
use shoal_types::spec::{Autoscale, ServiceMode, ServiceSpec, TaskSpec};

use super::error::ControlError;
use crate::volumes::claims_volumes;

pub(super) fn validate(state: &State, spec: &ServiceSpec) -> Result<(), ControlError> {
    let Some(settings) = &spec.extensions.autoscale else {
        return Ok(());
    };
    let mut routes = spec.extensions.routes.iter();
    let problem = if !matches!(spec.mode, ServiceMode::Replicated { .. }) {
        "only replicated services can be autoscaled"
    } else if settings.cpu.is_some() && Autoscale::cpu_basis(&spec.task).is_none() {
        "cpu= is a percentage of a task's CPU reservation or limit: set --reserve-cpu or --limit-cpu"
    } else if reaches_cpu_limit(settings, &spec.task) {
        "a task cannot use more than its CPU limit, so this cpu= target would never add one: lower the target, or set \
         --reserve-cpu, of which it is a percentage, further below --limit-cpu"
    } else if settings.requests.is_some() && routes.all(|route| route.redirect.is_some()) {
        "requests= counts the requests of the service's routes: add a route, or use cpu="
    } else if claims_volumes(state, spec) {
        "the service keeps data in a local volume, which added tasks would not share: remove the volume, mount it \
         read-only, or set the label shoal.volumes=any"
    } else {
        return Ok(());
    };
    let label = Autoscale::LABEL;
    Err(ControlError::invalid(
        format!("Labels.{label}"),
        format!("invalid {label}: {problem}"),
    ))
}

/// Returns whether the CPU target is at or above the limit of `task`.
fn reaches_cpu_limit(settings: &Autoscale, task: &TaskSpec) -> bool {
    let (Some(percent), Some(basis)) = (settings.cpu, Autoscale::cpu_basis(task)) else {
        return false;
    };
    let limit = u128::from(task.limits.nano_cpus);
    limit > 0 && u128::from(basis) * u128::from(percent) >= limit * 100
}
