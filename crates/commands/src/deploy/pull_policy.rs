//! Applies `pull_policy`. Tags are looked up before the plan, so that it shows each new image.

use std::collections::BTreeSet;

use crate::{
    error::Result,
    output, service,
    session::Session,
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
    let mut checked = BTreeSet::new();
    for (key, source) in &loaded.project.services.0 {
        let name = deployment.stack.scope(key);
        let mut specs = deployment.desired.services.iter_mut().map(|s| &mut s.spec);
        // Built images have a digest already.
        let Some(spec) = specs.find(|spec| spec.name == name && !spec.image().contains('@')) else {
            continue;
        };
        let image = spec.image().to_owned();

        match Policy::parse(&source.pull_policy.0) {
            Some(Policy::Always) => {
                let auth = service::registry_auth(session, spec, with_registry_auth)?;
                let mut pinned = spec.clone();
                service::pin_image(&session.api, &mut pinned, true, auth.as_deref()).await;
                if pinned.image().contains('@') {
                    *spec = pinned;
                } else {
                    output::note(format!(
                        "WARNING: failed to look up {image} in its registry, so {name} may run an older version despite its pull_policy"
                    ));
                }
            }
            Some(Policy::Never)
                if checked.insert(image.clone())
                    && session
                        .api
                        .image(&image)
                        .await
                        .is_err_and(|error| error.is_not_found()) =>
            {
                output::note(format!(
                    "WARNING: {name} has pull_policy: never, but the manager does not have {image}, so nodes that lack it will pull it. Load it with shoal load"
                ));
            }
            _ => {}
        }
    }
    Ok(())
}
