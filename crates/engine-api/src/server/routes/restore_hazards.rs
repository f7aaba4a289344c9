//! Checks the hazards of a restore on the leader, so that no client can skip them.

use std::rc::Rc;

use http::StatusCode;
use shoal_manager::projects::points::{Plan, Request};
use shoal_project::{
    model::event::Silent,
    run::{
        context::{Caller, Context},
        restore_hazards::{self, Restoration},
    },
};
use shoal_types::object::{PointCause, Service};
use tokio::{runtime::Handle, task::spawn_blocking};

use crate::{
    convert,
    server::{
        backend::Backend,
        error::{ApiError, ApiResult},
        listen::local_client,
    },
    wire,
};

struct Leader;

impl Caller for Leader {
    fn user(&self) -> String {
        String::new()
    }
}

/// Nothing is redacted, so only an administrator may get the result.
pub(super) fn specs(services: &[Service]) -> Vec<wire::ServiceSpec> {
    let specs = services
        .iter()
        .map(|own| convert::service_spec_out(&own.spec, false));
    specs.collect()
}

pub(super) async fn find(
    backend: &Backend,
    request: &Request,
    plan: &Plan,
) -> ApiResult<Vec<wire::RestoreHazard>> {
    let restore = Restoration {
        saved: specs(&plan.saved),
        installed: (!request.is_data_only).then(|| specs(&plan.services)),
        changed_secrets: plan.changed_secrets.clone(),
        volumes: plan.volumes.clone(),
        is_complete: plan.point.is_complete,
        is_undo: plan.point.cause == PointCause::Restore,
    };

    // The operations of a project cannot move between threads.
    let (api, stack, runtime) = (
        local_client(backend),
        request.stack.clone(),
        Handle::current(),
    );
    let found = spawn_blocking(move || {
        let cx = Context {
            api,
            reporter: Rc::new(Silent),
            caller: Rc::new(Leader),
        };
        let found = runtime.block_on(Box::pin(restore_hazards::find(&cx, &stack, &restore)));
        found.map_err(|error| error.to_string())
    });
    let found = found.await.unwrap_or_else(|error| Err(error.to_string()));
    let found = found.map_err(|error| {
        ApiError::unavailable(format!(
            "failed to find the hazards of the restore: {error}"
        ))
    })?;

    let shown = found.into_iter().map(|hazard| wire::RestoreHazard {
        id: hazard.id,
        service: hazard.service,
        message: hazard.text,
    });
    Ok(shown.collect())
}

/// Fails unless `accepted` names each hazard.
pub(super) fn check(hazards: &[wire::RestoreHazard], accepted: &[String]) -> ApiResult<()> {
    let open = hazards.iter().filter(|own| !accepted.contains(&own.id));
    let lines: Vec<_> = open
        .map(|own| format!("{} ({})", own.message, own.id))
        .collect();
    if lines.is_empty() {
        return Ok(());
    }

    let message = format!(
        "nothing was restored, because the plan has hazards: {}. If you intend them, name their IDs \
         in Accept, or pass --accept to a client of release 0.7.0 or later",
        lines.join("; ")
    );
    Err(ApiError::new(StatusCode::CONFLICT, message).with_field("Accept"))
}
