//! The labels that a migration leaves on services and mounts.

pub use shoal_types::labels::PLACEMENT_LABEL;
pub use shoal_types::labels::WORKERS_LABEL;

/// The label of a volume mount with the host path that it replaces.
pub const FROM_LABEL: &str = "shoal.migrated.from";

/// Marks such a mount if the rules for a project's relative paths handle it.
pub const OWN_LABEL: &str = "shoal.migrated.own";

/// The [`Fingerprint::text`] of the copied path, if the project may ship it.
pub const CONTENT_LABEL: &str = "shoal.migrated.content";

/// The Unix time of the last edit of that path on the Docker host.
pub const EDITED_LABEL: &str = "shoal.migrated.edited";
