//! Performs an action with the same API calls as its command.

use http::StatusCode;
use shoal_api_types::{client::Client, wire::Availability};

use super::load::{ApiError, call};
use crate::{
    action::{Action, InvalidAction, RESTORE_POINT},
    deployer,
    query::Fields,
};

#[derive(Debug, thiserror::Error)]
pub(super) enum ActionError {
    #[error(transparent)]
    Invalid(#[from] InvalidAction),
    #[error("Only replicated services can be scaled here.")]
    NotReplicated,
    #[error("{0}")]
    Restore(String),
    #[error(transparent)]
    Api(#[from] ApiError),
}

impl ActionError {
    pub(super) fn status(&self) -> StatusCode {
        match self {
            Self::Api(error) => error.status(),
            _ => StatusCode::BAD_REQUEST,
        }
    }
}

/// Returns the message for the viewer.
pub(super) async fn perform(api: &Client, form: &Fields) -> Result<String, ActionError> {
    if form.get("action") == RESTORE_POINT {
        return restore_point(api, form).await;
    }

    let (action, target) = (Action::parse(form)?, form.get("target"));
    let edit = || call(api.edit_service(target));
    let (update, message) = match action {
        Action::Drain => {
            return set_availability(api, target, Availability::Drain, "Draining").await;
        }
        Action::Activate => {
            return set_availability(api, target, Availability::Active, "Activated").await;
        }
        Action::Run => {
            let number = call(api.run_service(target)).await?.number;
            return Ok(format!("Started run {number} of {target}."));
        }
        Action::Scale(replicas) => {
            let mut service = edit().await?;
            let replicated = service.spec.mode.replicated.as_mut();
            replicated.ok_or(ActionError::NotReplicated)?.replicas = Some(replicas);
            let message = format!("Scaling {} to {replicas}.", service.spec.name);
            (api.scale_service(&service), message)
        }
        Action::Restart => {
            let mut service = edit().await?;
            let task = &mut service.spec.task_template;
            task.force_update = task.force_update.wrapping_add(1);
            let update = api
                .update_service(&service)
                .query("registryAuthFrom", "spec")
                .flag("keepImage", true);
            (update, format!("Restarting {}.", service.spec.name))
        }
        Action::Rollback => {
            let service = edit().await?;
            let update = api.update_service(&service).query("rollback", "previous");
            (update, format!("Rolling back {}.", service.spec.name))
        }
    };
    let mut sentences = call(update).await?.warnings.unwrap_or_default();
    sentences.insert(0, message);
    Ok(sentences.join(" "))
}

async fn restore_point(api: &Client, form: &Fields) -> Result<String, ActionError> {
    let (stack, point) = (form.get("target"), form.get("point"));
    if point.is_empty() || form.get("accept").is_empty() {
        return Err(ActionError::Restore(
            "Nothing was restored. Accept the loss of later writes first.".to_owned(),
        ));
    }

    let mut request = shoal_api_types::wire::ProjectRestoreRequest {
        point: point.to_owned(),
        partial: !form.get("partial").is_empty(),
        user: "web page".to_owned(),
        ..Default::default()
    };

    // The cluster may have changed since the page showed the plan.
    let planned = deployer::plan_restore(api, stack, request.clone())
        .await
        .map_err(ActionError::Restore)?;
    for (index, (id, text)) in planned.hazards.iter().enumerate() {
        if form.get(&format!("accept-{index}")) != id {
            return Err(ActionError::Restore(format!(
                "Nothing was restored, because {text}. Reload the page to accept that."
            )));
        }
        request.accept.push(id.clone());
    }

    // The leader first downloads the images, so the usual timeout is too short.
    api.restore_project(stack, &request, false)
        .await
        .map_err(ApiError::from)?;
    Ok(format!("Restoring {stack} to point {point}."))
}

async fn set_availability(
    api: &Client,
    node: &str,
    availability: Availability,
    verb: &str,
) -> Result<String, ActionError> {
    let mut node = call(api.edit_node(node)).await?;
    node.spec.availability = availability;
    call(api.update_node(&node)).await?;
    Ok(format!("{verb} {}.", node.name()))
}
