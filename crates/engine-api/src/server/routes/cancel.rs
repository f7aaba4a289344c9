//! Stops a running deployment. See [`shoal_manager::projects::settle`].

use axum::extract::Path;
use shoal_types::{TaskId, object::Deployer};

use super::deployments::{check_stack, check_text};
use crate::{
    server::{
        access::auth::Caller,
        backend::Backend,
        body::Json,
        error::{ApiResult, invalid},
    },
    wire,
};

const MAX_TASKS: usize = 10_000;

pub(crate) async fn cancel(
    backend: Backend,
    caller: Caller,
    Path(stack): Path<String>,
    Json(body): Json<wire::CancelRequest>,
) -> ApiResult<()> {
    check_stack(&caller, "name", &stack)?;
    check_text("User", &body.user)?;
    let user = Deployer {
        user: body.user,
        token: caller.token_name().unwrap_or_default().to_owned(),
    };

    let (manager, user) = (backend.manager()?, user.to_string());
    Ok(Box::pin(manager.cancel_deployment(&stack, &user, caller.grant())).await?)
}

pub(crate) async fn abort(
    backend: Backend,
    caller: Caller,
    Path(stack): Path<String>,
    Json(body): Json<wire::AbortRequest>,
) -> ApiResult<()> {
    check_stack(&caller, "name", &stack)?;
    let (stop, disconnect) = (
        ids("Stop", &body.stop)?,
        ids("Disconnect", &body.disconnect)?,
    );

    let manager = backend.manager()?;
    Ok(Box::pin(manager.abort_tasks(&stack, &stop, &disconnect)).await?)
}

fn ids(field: &str, texts: &[String]) -> ApiResult<Vec<TaskId>> {
    let ids: Option<Vec<_>> = texts.iter().map(|text| text.parse().ok()).collect();
    ids.filter(|ids| ids.len() <= MAX_TASKS)
        .ok_or_else(|| invalid(field, format!("pass at most {MAX_TASKS} full IDs of tasks")))
}
