//! Looks tags up before the plan, so that it shows each new image.

use std::collections::BTreeSet;

use futures_util::future::Either;
use shoal_api_types::wire::ServiceSpec;
use shoal_compose::Loaded;

use super::{context::Context, outside::Deployment, pin, retry::concurrently};
use crate::{error::Result, translate::pull_policy::Policy};

/// Returns the services whose newest image is unknown.
pub(crate) async fn apply(
    cx: &Context,
    loaded: &Loaded,
    deployment: &mut Deployment<'_>,
    with_registry_auth: bool,
) -> Result<BTreeSet<String>> {
    let Deployment { stack, desired, .. } = deployment;
    let policy_of = |name: &str| {
        let mut sources = loaded.project.services.0.iter();
        let (_, source) = sources.find(|(key, _)| stack.scope(key) == name)?;
        Policy::parse(&source.pull_policy.0)
    };

    // Built images have a digest already.
    let specs = desired.services.iter_mut().map(|service| &mut service.spec);
    let mut checked = BTreeSet::new();
    let mut lookups = Vec::new();
    for spec in specs.filter(|spec| !spec.image().contains('@')) {
        match policy_of(&spec.name) {
            Some(Policy::Always) => {
                let auth = cx.credentials(spec, with_registry_auth)?;
                lookups.push(Either::Left(pin_newest(cx, spec, auth)));
            }
            Some(Policy::Never) if checked.insert(spec.image().to_owned()) => {
                lookups.push(Either::Right(check_present(cx, spec)));
            }
            _ => {}
        }
    }

    let warnings = concurrently(lookups).await.into_iter().flatten();
    cx.notes(warnings);

    let unknown = desired.specs().filter(|spec| {
        !spec.image().contains('@') && policy_of(&spec.name) == Some(Policy::Always)
    });
    Ok(unknown.map(|spec| spec.name.clone()).collect())
}

/// Returns a warning if the registry does not answer.
async fn pin_newest(cx: &Context, spec: &mut ServiceSpec, auth: Option<String>) -> Option<String> {
    let mut pinned = spec.clone();
    pin::pin_image(cx, &mut pinned, true, auth.as_deref()).await;
    if pinned.image().contains('@') {
        *spec = pinned;
        return None;
    }

    let (name, image) = (&spec.name, spec.image());
    Some(format!(
        "WARNING: failed to look up {image} in its registry, so {name} may run an older version despite its pull_policy"
    ))
}

/// Returns a warning if the manager lacks the image.
async fn check_present(cx: &Context, spec: &ServiceSpec) -> Option<String> {
    let (name, image) = (&spec.name, spec.image());
    cx.image(image).await.err()?.is_not_found().then(|| format!(
        "WARNING: {name} has pull_policy: never, but the manager does not have {image}, so nodes that lack it will pull it. Load it with shoal load"
    ))
}
