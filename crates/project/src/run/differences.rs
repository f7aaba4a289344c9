//! Inspects images for the notes about differences from Compose.

use std::collections::BTreeMap;

use shoal_api_types::client::Client;

use super::retry::concurrently;
use crate::{
    model::{
        desired::Desired,
        service_list,
        step::{Plan, Submission},
    },
    plan::differences::{changed, is_enabled, of_service},
};

/// Describes the services that `plan` creates or changes, with one line for each difference.
/// `api` is `None` if the caller may not inspect images.
pub async fn notes(api: Option<&Client>, plan: &Plan, desired: &Desired) -> Vec<String> {
    let lookups = changed(plan).map(async |new| {
        let image = api?.image(new.spec.image()).await.ok()?;
        Some(is_enabled(image.config.healthcheck.as_ref()) == Some(true))
    });
    let checks = concurrently(lookups).await;

    let mut services: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (Submission { old, spec, .. }, image_has_check) in changed(plan).zip(checks) {
        // The plan that introduced a difference has named it.
        let old = old.as_ref().map(|old| &old.spec);
        let known = old
            .map(|old| of_service(None, old, image_has_check))
            .unwrap_or_default();
        let texts = of_service(old, spec, image_has_check).into_iter();
        for text in texts.filter(|text| !known.contains(text)) {
            services.entry(text).or_default().push(spec.name.clone());
        }
    }

    let title = (!services.is_empty()).then(|| "Differences from Compose:".to_owned());
    let lines = services
        .iter()
        .map(|(text, names)| format!("  {text}: {}", service_list::of(names, desired)));
    title.into_iter().chain(lines).collect()
}
