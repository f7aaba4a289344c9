//! What a caller asks of an operation.

use shoal_api_types::wire::DataEntry;

#[derive(Debug, Clone, Default)]
pub(crate) struct Options {
    pub(crate) images: ImageOptions,
    pub(crate) prunes: bool,
    pub(crate) with_registry_auth: bool,
    /// The value of `--expires`.
    pub(crate) lifetime: Option<i64>,
    /// The keys of the services to deploy. Empty for all.
    pub(crate) services: Vec<String>,
    /// Gives each renamed volume the data of the volume that it replaces.
    pub(crate) carries_data: bool,
    /// The aliases that this deployment adds.
    pub(crate) carried: Vec<DataEntry>,
    /// The variables whose values the services may lose.
    pub(crate) unset: Vec<String>,
    pub(crate) rehearsal: Rehearsal,
    /// The caller would apply a plan without looking at its hazards, as with `--yes`.
    pub(crate) skips_review: bool,
    /// The plan also lists defaults and internal labels.
    pub(crate) is_verbose: bool,
    /// No progress is reported.
    pub(crate) quiet: bool,
    /// The plan shows the addresses of the routed hosts.
    pub(crate) resolves_hosts: bool,
}

/// The options that apply to all builds.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ImageOptions {
    pub(crate) no_cache: bool,
    pub(crate) pull: bool,
    pub(crate) quiet: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Rehearsal {
    /// As `x-rehearse` says.
    #[default]
    Configured,
    Always,
    Never,
    /// Production stays as it is.
    Only,
}
