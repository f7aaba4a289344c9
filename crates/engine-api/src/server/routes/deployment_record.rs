//! Checks the records of `shoal deploy` that a deploy token stores.
//!
//! `shoal deploy --rollback` submits the recorded specs with the access of its caller, who may be an administrator.

use http::StatusCode;
use shoal_manager::{Confinement, State};
use shoal_types::{Id, object::NamedKind, spec::FileReference};

use super::{route_labels, services::Resolve};
use crate::{
    convert,
    server::error::{ApiError, ApiResult},
    wire::{self, json},
};

/// Fails unless the token could store each service that `data` records.
pub(super) fn check(state: &State, confinement: Confinement<'_>, data: &[u8]) -> ApiResult<()> {
    for spec in json::from_slice::<Vec<wire::ServiceSpec>>(data)? {
        let mut spec = convert::service_spec(spec, None, &Resolve(state))?;
        route_labels::apply(state, None, &mut spec)?;
        confinement.service(state, &spec)?;
        check_names(state, &spec.task.container.secrets)?;
        check_names(state, &spec.task.container.configs)?;
    }
    Ok(())
}

/// A rollback finds a removed secret or config by its name, so a reference must have the name of the object that was checked.
fn check_names<K: NamedKind>(state: &State, files: &[FileReference<Id<K>>]) -> ApiResult<()> {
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
