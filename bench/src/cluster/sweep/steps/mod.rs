//! The steps of the sweep. Each leaves the cluster as it found it, so any selection can run.

mod access;
mod containers;
mod data;
mod images;
mod nodes;
mod pages;
mod projects;
mod services;

use super::step::Step;

const NEEDS_SERVER: &str = "installs a system service on another server";
const NEEDS_CLOUD: &str = "needs an account at a cloud provider";
const NEEDS_FORGE: &str = "needs a forge that accepts a token";
const NEEDS_PLUGIN: &str = "needs the program of a real plugin";
const NEEDS_PROVIDER: &str = "needs an OpenID Connect provider";

/// The commands without a step, each with the reason.
pub(super) const OMITTED: &[(&str, &str)] = &[
    ("forge add", NEEDS_FORGE),
    ("forge rm", NEEDS_FORGE),
    ("machine create", NEEDS_CLOUD),
    ("machine ls", NEEDS_CLOUD),
    ("machine replace", NEEDS_CLOUD),
    ("machine rm", NEEDS_CLOUD),
    (
        "migrate",
        "needs a Docker host; the case `migrate` measures it",
    ),
    ("node add", NEEDS_SERVER),
    ("node reboot", "reboots the machine, which all nodes share"),
    ("node replace", NEEDS_SERVER),
    ("plugin create", NEEDS_PLUGIN),
    ("plugin disable", NEEDS_PLUGIN),
    ("plugin enable", NEEDS_PLUGIN),
    ("plugin push", NEEDS_PLUGIN),
    ("plugin upgrade", NEEDS_PLUGIN),
    (
        "project copy-data",
        "needs a second project that accepts the data",
    ),
    ("recover", NEEDS_SERVER),
    ("team login", "waits for a person to sign in with a browser"),
    ("team logout", "needs the login of `team login`"),
    ("team provider", NEEDS_PROVIDER),
];

/// Returns all steps in the order in which they run. Replicas and backups come late, because
/// their background work would count for the later steps.
pub(super) fn all() -> Vec<Step> {
    [
        containers::standalone(),
        containers::oci(),
        containers::networks(),
        images::images(),
        images::registries(),
        services::services(),
        services::secrets_and_configs(),
        services::stacks(),
        projects::views(),
        projects::changes(),
        projects::following(),
        access::contexts(),
        access::tokens_and_team(),
        access::router_and_alerts(),
        nodes::views(),
        data::volumes(),
        pages::views(),
        nodes::changes(),
        data::protected_volumes(),
        data::backups(),
        nodes::daemon(),
    ]
    .concat()
}
