//! Finds the one-shot services that have succeeded.

use std::collections::BTreeSet;

use shoal_api_types::client::{Client, Filters};

use super::retry::concurrently;
use crate::{
    error::Result,
    model::{existing::Existing, spec},
    plan::completed::have_succeeded,
    translate::one_shot::{restarts_automatically, serves},
};

/// Returns the names of the one-shot services that have their own restart policy and have succeeded.
pub async fn find(api: &Client, existing: &Existing) -> Result<BTreeSet<String>> {
    let stopped = existing.services.iter().filter(|service| {
        let spec = &service.spec;
        spec::has_stopped(service) && !restarts_automatically(spec) && !serves(spec)
    });
    let lookups = stopped.map(async |service| {
        let filters = Filters::default()
            .with("service", &service.id)
            .with("_up-to-date", "true");
        let has_succeeded = have_succeeded(api.tasks(&filters).await?);
        Ok(has_succeeded.then(|| service.spec.name.clone()))
    });

    let names = concurrently(lookups).await.into_iter();
    names.filter_map(Result::transpose).collect()
}
