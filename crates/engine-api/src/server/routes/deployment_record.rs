//! Checks the records of `shoal deploy` that a deploy token stores as configs, as release 0.3.0
//! does, and finds the marks that an administrator's write restores.
//!
//! `shoal deploy --rollback` submits the recorded specs with the access of its caller, who may be an administrator.

use http::StatusCode;
use shoal_manager::{Confinement, State};
use shoal_types::{
    Confined, Id,
    object::{CONFINED_LABEL, LeaseId, NamedKind},
    spec::{ContainerOptions, FileReference, ServiceSpec, stack_of},
};

use super::{route_labels, services::Resolve};
use crate::{
    convert,
    server::{
        error::{ApiError, ApiResult},
        query::Query,
    },
    wire::{self, json},
};

/// Checks a record that a token stores, and sets [`CONFINED_LABEL`].
pub(super) fn admit(
    state: &State,
    confinement: Option<Confinement<'_>>,
    labels: &mut wire::Map,
    data: &[u8],
) -> ApiResult<()> {
    let stack = stack_of(labels).unwrap_or_default().to_owned();
    let marks = if let Some(confinement) = confinement {
        check(state, confinement, data)?
    } else {
        // An administrator records the running services, which may have a token's volumes and images.
        let services = state.services();
        let marks = services.filter_map(|service| service.spec.extensions.confined.as_ref());
        marks.filter(|mark| mark.stack == stack).cloned().collect()
    };
    if marks.is_empty() {
        return Ok(());
    }
    let mut all = Confined {
        stack,
        ..Confined::default()
    };
    for mark in marks {
        all.volumes.extend(mark.volumes);
        all.images.extend(mark.images);
    }
    let value = json::to_value(&all).to_string();
    labels.insert(CONFINED_LABEL.to_owned(), value);
    Ok(())
}

/// Returns the marks that a rollback or an undo restores with `spec`. The lease has them. A
/// client whose lease is a config sends them in the parameter `confined`.
pub(super) fn restored(
    state: &State,
    lease: Option<LeaseId>,
    query: &Query,
    spec: &ServiceSpec,
) -> ApiResult<Option<Confined>> {
    if let Some(id) = lease {
        let lease = state.get(id).ok_or_else(ApiError::lease_lost)?;
        return Ok(lease.body.mark_of(&spec.name).cloned());
    }

    let text = Some(query.text("confined")).filter(|text| !text.is_empty());
    // A token may have recorded these options when they were labels that nothing checked.
    let options = &spec.task.extensions.options;
    let stored = state.service_named(&spec.name);
    let are_new = stored.is_none_or(|stored| stored.spec.task.extensions.options != *options);
    if text.is_some() && are_new && *options != ContainerOptions::default() {
        let message =
            "this client cannot restore the container options of a deploy token: upgrade it";
        return Err(ApiError::bad_request(message).with_field("Labels"));
    }

    text.map(serde_json::from_str).transpose().map_err(|_| {
        let label = CONFINED_LABEL;
        let message = format!("invalid confined: expected the value of the label {label}");
        ApiError::bad_request(message).with_field("confined")
    })
}

/// Fails unless the token could store each service that `data` records. Returns the marks that they would get.
fn check(state: &State, confinement: Confinement<'_>, data: &[u8]) -> ApiResult<Vec<Confined>> {
    let mut marks = Vec::new();
    for spec in json::from_slice::<Vec<wire::ServiceSpec>>(data)? {
        super::stopped::check(state, Some(confinement), &spec)?;
        let mut spec = convert::service_spec(spec, None, &Resolve(state))?;
        route_labels::apply(state, None, &mut spec)?;
        confinement.service(state, &spec)?;
        check_names(state, &spec.task.container.secrets)?;
        check_names(state, &spec.task.container.configs)?;
        let stored = state.service_named(&spec.name).map(|stored| &stored.spec);
        let stored = stored.filter(|stored| stack_of(&stored.labels) == Some(confinement.stack));
        confinement.mark(stored, &mut spec);
        marks.extend(spec.extensions.confined.take());
    }
    Ok(marks)
}

/// A rollback finds a removed secret or config by its name, so a reference must have the name of the object that was checked.
pub(super) fn check_names<K: NamedKind>(
    state: &State,
    files: &[FileReference<Id<K>>],
) -> ApiResult<()> {
    for file in files {
        if let Some(found) = state.get::<K>(file.id)
            && !found.name.eq_ignore_ascii_case(&file.name)
        {
            let message = format!(
                "access denied: the recorded deployment refers to {} {} by the name {}",
                K::KIND,
                found.name,
                file.name
            );
            return Err(ApiError::new(StatusCode::FORBIDDEN, message));
        }
    }
    Ok(())
}
