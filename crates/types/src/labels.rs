//! The labels that Shoal sets for itself.
//!
//! Most describe one service. They are part of its spec, because they must roll back with it and
//! survive Docker's `service update`. A fact about a whole project is a field of
//! [`Project`](crate::object::Project) instead.

/// The start of all these labels. Plans do not show them.
pub const PREFIX: &str = "shoal-stack.";

/// The label with the settings of `x-rehearse`.
pub const REHEARSE_LABEL: &str = "shoal-stack.rehearse";
/// The label with the settings of `x-copy-data`.
pub const COPY_DATA_LABEL: &str = "shoal-stack.copy-data";
/// The revision of a service's `pre_start` steps. On a service, it records that they have succeeded.
pub const PRE_START_LABEL: &str = "shoal-stack.pre-start";
/// The label that lists the keys which a service from an earlier release still runs without.
pub const UNAPPLIED_LABEL: &str = "shoal-stack.unapplied";
/// Marks a service from Swarm that has copied data. The value is its added constraint, if any.
pub const PLACEMENT_LABEL: &str = "shoal-stack.migrated-placement";
/// The constraints, separated by commas, that select the successors of a Swarm's workers.
pub const WORKERS_LABEL: &str = "shoal-stack.migrated-workers";
/// The host addresses of ports that a migration has taken from Docker.
pub const MIGRATED_PORTS_LABEL: &str = "shoal-stack.migrated-ports";
/// What a migration has recorded about the Docker container that a service replaces.
pub const MIGRATED_LABEL: &str = "shoal-stack.migrated";
/// The label of a renamed or restored service. It has the prefix of its predecessor's anonymous volumes.
pub const INHERITED_LABEL: &str = "shoal-stack.anonymous-volumes";
/// The label of a service whose image is built on a database's image. It has that image's name.
pub const BASE_LABEL: &str = "shoal-stack.base-image";
/// The label of a fork's services and of its copies of host paths. Its value is the source.
pub const FORK_LABEL: &str = "shoal-stack.fork-of";
/// The service label with the project's data directories on the node, as a JSON array.
pub const DATA_PATHS_LABEL: &str = "shoal-stack.data-paths";
/// A service label with a JSON array: the paths of the secrets and configs that have the mode and
/// owner of a project's file. The container's user becomes the owner of those that it cannot read.
pub const MODES_LABEL: &str = "shoal-stack.file-modes";
/// A service label with a JSON object: for each host path, the constraints that were added to keep
/// the service on the nodes that have its files.
pub const HOST_PATHS_LABEL: &str = "shoal-stack.host-paths";
/// A service label with a JSON object: what `~` and the paths of a moved Compose file stand for.
/// Unlike a mount's label, it can change without replacing tasks.
pub const PATHS_LABEL: &str = "shoal-stack.paths";
/// The service label that describes the sources of a built image and of shipped files.
pub const SOURCES_LABEL: &str = "shoal-stack.sources";
/// The service label that says that those sources were the cluster's own checkout.
pub const CHECKOUT_LABEL: &str = "shoal-stack.checkout";
/// The service label that records where the Compose files use variables. It has their defaults.
pub const USES_LABEL: &str = "shoal-stack.variables";
/// Says where the files have got `COMPOSE_PROJECT_NAME` from, if the flag and the variable differ.
pub const NAME_SOURCE_LABEL: &str = "shoal-stack.name-source";
/// The only value of [`NAME_SOURCE_LABEL`] that this release sets.
pub const NAME_FROM_FLAG: &str = "flag";

/// The action of a lease's holder, unless that is a deployment. Managers of the previous release
/// read it too.
pub const ACTION_LABEL: &str = "shoal-stack.action";
/// While a lease serves another action, this label has the holder of the unfinished deployment.
pub const DEPLOYER_LABEL: &str = "shoal-stack.deployer";
/// The label of a config that lists images, separated by spaces. Managers do not prune them while the config exists.
pub const KEEP_LABEL: &str = "shoal-stack.keep-images";
/// The label of a config in which release 0.3.0 records a deployment. Its value is the number.
pub const DEPLOYMENT_LABEL: &str = "shoal-stack.deployment";
/// The label of such a config that has the marks of deploy tokens, as JSON.
pub const CONFINED_LABEL: &str = "shoal-stack.confined";
/// The label of the config that release 0.3.0 uses as a lease. Its value is the user's name.
pub const HOLDER_LABEL: &str = "shoal-stack.holder";
