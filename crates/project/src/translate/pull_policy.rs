//! Applies `pull_policy`. Tags are looked up before the plan, so that it shows each new image.

use shoal_compose::{Build, Loaded};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Policy {
    Missing,
    Always,
    Never,
}

impl Policy {
    /// The cluster does not record when it looked up a tag, so an interval counts as `always`.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        match text {
            "" | "missing" | "if_not_present" | "build" => Some(Self::Missing),
            "always" | "refresh" | "daily" | "weekly" => Some(Self::Always),
            "never" => Some(Self::Never),
            _ => text.starts_with("every_").then_some(Self::Always),
        }
    }
}

/// Warns about unknown values. They are not errors, because earlier releases ignored the key.
pub(crate) fn check(loaded: &mut Loaded) {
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
