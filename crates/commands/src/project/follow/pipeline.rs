//! The flags of `shoal project follow` that gate commits and turn previews on.

use clap::Args;
use shoal_api_types::wire::Pipeline;

#[derive(Debug, Default, PartialEq, Eq, Args)]
pub(super) struct PipelineArgs {
    /// Deploy a commit when this project runs it, and use that project's images; "" ends that
    #[arg(long, value_name = "string", group = "settings")]
    from: Option<String>,
    /// Deploy commits whatever their checks say
    #[arg(
        long,
        value_name = "bool",
        group = "settings",
        conflicts_with = "wait_for"
    )]
    ignore_checks: Option<bool>,
    /// Let previews copy the data and variables of this project, such as shop-staging
    #[arg(long, value_name = "string", group = "settings")]
    preview_data: Option<String>,
    /// Deploy a preview of each pull request, and remove it when the pull request is closed
    #[arg(long, value_name = "bool", group = "settings")]
    previews: Option<bool>,
    /// Deploy a commit only when this check has passed (default: all checks, if the forge is connected)
    #[arg(long, value_name = "list", group = "settings")]
    wait_for: Vec<String>,
}

impl PipelineArgs {
    /// Returns the `current` settings with the given flags.
    pub(super) fn apply(&self, mut current: Pipeline) -> Pipeline {
        if !self.wait_for.is_empty() || self.ignore_checks.is_some() {
            current.wait_for.clone_from(&self.wait_for);
            current.wait_for.retain(|name| !name.is_empty());
            current.ignore_checks = self.ignore_checks == Some(true);
        }
        if self.previews == Some(false) {
            current.preview_data.clear();
        }

        Pipeline {
            from: self.from.clone().unwrap_or(current.from),
            previews: self.previews.unwrap_or(current.previews),
            preview_data: self.preview_data.clone().unwrap_or(current.preview_data),
            ..current
        }
    }
}
