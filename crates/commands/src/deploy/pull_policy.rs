//! Applies `pull_policy`. Tags are looked up before the plan, so that it shows each new image.

use std::collections::BTreeSet;

use futures_util::future::Either;
use shoal_api_types::{client::Client, wire::ServiceSpec};

use crate::{
    error::Result,
    output, service,
    session::{Session, concurrently},
    stack::{
        compose::{Build, Loaded},
        deploy::Deployment,
    },
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Policy {
    Missing,
    Always,
    Never,
}

impl Policy {
    /// The cluster does not record when it looked up a tag, so an interval counts as `always`.
    fn parse(text: &str) -> Option<Self> {
        match text {
            "" | "missing" | "if_not_present" | "build" => Some(Self::Missing),
            "always" | "refresh" | "daily" | "weekly" => Some(Self::Always),
            "never" => Some(Self::Never),
            _ => text.starts_with("every_").then_some(Self::Always),
        }
    }
}

/// Warns about unknown values. They are not errors, because earlier releases ignored the key.
pub(super) fn check(loaded: &mut Loaded) {
    for (name, service) in &loaded.project.services.0 {
        let text = service.pull_policy.0.as_str();
        let message = match Policy::parse(text) {
            None => {
                "is ignored: use always, missing, never, build, daily, weekly or every_DURATION"
            }
            Some(Policy::Always) if service.build.0 != Build::default() => {
                "is ignored, because the service's image is built"
            }
            Some(Policy::Always) if text != "always" => "is treated as always",
            Some(_) => continue,
        };
        loaded
            .report
            .warning_at(&["services", name, "pull_policy"], message);
    }
}

pub(super) async fn apply(
    session: &Session,
    loaded: &Loaded,
    deployment: &mut Deployment<'_>,
    with_registry_auth: bool,
) -> Result {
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
                let auth = service::registry_auth(session, spec, with_registry_auth)?;
                lookups.push(Either::Left(pin_newest(&session.api, spec, auth)));
            }
            Some(Policy::Never) if checked.insert(spec.image().to_owned()) => {
                lookups.push(Either::Right(check_present(&session.api, spec)));
            }
            _ => {}
        }
    }

    let warnings = concurrently(lookups).await.into_iter().flatten();
    warnings.for_each(output::note);
    Ok(())
}

/// Returns a warning if the registry does not answer.
async fn pin_newest(api: &Client, spec: &mut ServiceSpec, auth: Option<String>) -> Option<String> {
    let mut pinned = spec.clone();
    service::pin_image(api, &mut pinned, true, auth.as_deref()).await;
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
async fn check_present(api: &Client, spec: &ServiceSpec) -> Option<String> {
    let (name, image) = (&spec.name, spec.image());
    api.image(image).await.err()?.is_not_found().then(|| format!(
        "WARNING: {name} has pull_policy: never, but the manager does not have {image}, so nodes that lack it will pull it. Load it with shoal load"
    ))
}
