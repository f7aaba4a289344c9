//! What a caller asks of an operation.

use std::time::Duration;

use shoal_api_types::wire::DataEntry;

#[derive(Debug, Clone, Default)]
pub struct Options {
    pub images: ImageOptions,
    pub prunes: bool,
    pub with_registry_auth: bool,
    /// The value of `--expires`.
    pub lifetime: Option<i64>,
    /// The deployment whose images are used instead of builds.
    pub promotion: Option<shoal_types::promotion::Promotion>,
    /// The value of `--timeout`.
    pub timeout: Option<Duration>,
    /// The keys of the services to deploy. Empty for all.
    pub services: Vec<String>,
    /// Gives each renamed volume the data of the volume that it replaces.
    pub carries_data: bool,
    /// The aliases that this deployment adds.
    pub carried: Vec<DataEntry>,
    /// The variables whose values the services may lose.
    pub unset: Vec<String>,
    pub rehearsal: Rehearsal,
    pub on_loss: OnLoss,
    /// The plan also lists defaults and internal labels.
    pub is_verbose: bool,
    /// No progress is reported.
    pub quiet: bool,
    /// The plan shows the addresses of the routed hosts, and new published ports are checked.
    pub resolves_hosts: bool,
}

/// What an operation does if the project no longer does something that it did before.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum OnLoss {
    /// Undoes the change if that is possible, and fails.
    #[default]
    Undo,
    /// Like `Undo`, unless the person at the terminal chooses to keep the change.
    Ask,
    /// Only warns. This is for the steps of another operation, which reports the result itself.
    Keep,
}

/// The options that apply to all builds.
#[derive(Debug, Clone, Copy, Default)]
pub struct ImageOptions {
    pub no_cache: bool,
    pub pull: bool,
    pub quiet: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Rehearsal {
    /// As `x-rehearse` says.
    #[default]
    Configured,
    Always,
    Never,
    /// Production stays as it is.
    Only,
}
