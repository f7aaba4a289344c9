//! Decides the plan and the hazards of a deployment.

use std::path::PathBuf;

use shoal_api_types::wire::{DataEntry, DeploymentCommit, Recipe, Variable};
use shoal_compose::restore_points::PointScope;

use super::{
    safety::Safety,
    steps::{self, Mode},
};
use crate::engine::{
    error::{CliError, Result},
    model::{
        desired::Desired,
        existing::Existing,
        hazard::Hazard,
        history::History,
        places::Storage,
        spec::{self, mounts},
        step::Plan,
    },
    translate::{project::Options, route_order},
};

/// What a release needs to know about the origin of its objects.
#[derive(Default)]
pub(crate) struct Source {
    pub(crate) commit: Option<DeploymentCommit>,
    /// The checkout that has `commit`.
    pub(crate) directory: PathBuf,
    /// Why the stack is deployed without its files, or empty.
    pub(crate) cause: String,
    pub(crate) stored: Vec<Variable>,
    /// The note about an override file that was not read.
    pub(crate) ignored_override: Option<String>,
    pub(crate) scope: PointScope,
    pub(crate) recipe: Recipe,
    /// The specs come from the cluster, and their images are final.
    pub(crate) is_live: bool,
    /// The plan's line about the stack's expiry.
    pub(crate) expiry: Option<String>,
}

/// Returns the steps, and the names of the services to record. The images must be pinned already.
pub(crate) fn plan(
    desired: &mut Desired,
    existing: &Existing,
    history: &History,
    options: &Options,
) -> (Plan, Vec<String>) {
    steps::initializers_first(&mut desired.services);
    route_order::apply(&mut desired.services, &existing.services);
    let plan = steps::plan(desired, existing, Mode::Project, options.prunes);

    // The record of a deployment of some services still describes the whole stack.
    let last = history
        .records
        .last()
        .filter(|_| !options.services.is_empty());
    let mut names: Vec<_> = last
        .iter()
        .flat_map(|record| &record.services)
        .map(|spec| spec.name.clone())
        .collect();
    names.retain(|name| existing.service(name).is_some() && !desired.removes(name, options.prunes));
    for spec in desired.specs() {
        if !spec::runs_once(spec)
            && !desired.must_complete(&spec.name)
            && !names.contains(&spec.name)
        {
            names.push(spec.name.clone());
        }
    }
    (plan, names)
}

/// Returns the aliases that `--carry-data` adds. Fails if data would stay behind all the same.
pub(crate) fn carry_all(hazards: &[Hazard], safety: &Safety) -> Result<Vec<DataEntry>> {
    let mut open = hazards
        .iter()
        .filter(|hazard| hazard.detached.is_some() && !safety.accepts(hazard));
    let carried: Vec<_> = open
        .clone()
        .filter_map(|hazard| hazard.carry.clone())
        .collect();
    match open.next() {
        Some(hazard)
            if carried.is_empty()
                && hazard
                    .detached
                    .iter()
                    .any(|entry| entry.source.starts_with('/')) =>
        {
            Err(CliError::message(format!(
                "cannot carry the data over: {}. Nothing was deployed\n\
             --carry-data does not apply to a host path. To keep its data, mount that path again",
                hazard.text
            )))
        }
        Some(hazard) if carried.is_empty() => Err(CliError::message(format!(
            "cannot carry the data over: {}. Nothing was deployed\n\
             --carry-data needs an ordinary volume in place of the old one, at the same path and in all services, and nodes of release 0.5.0. \
             If the new volume already has files, remove it or choose another name. Copy other data with shoal volume export and import",
            hazard.text
        ))),
        _ => Ok(carried),
    }
}

/// Fails if `--carry-data` comes after the deployment that has detached the data.
pub(crate) fn check_not_too_late(storage: &Storage, desired: &Desired) -> Result {
    let is_mounted = |source: &str| {
        desired
            .specs()
            .flat_map(mounts)
            .any(|mount| mount.source == source)
    };
    match storage
        .detached()
        .find(|entry| !entry.is_accepted && !is_mounted(&entry.source))
    {
        Some(entry) => Err(CliError::message(format!(
            "an earlier deployment has already detached {}, so there is nothing to carry over. Return to that data first, with shoal deploy --rollback",
            entry.source
        ))),
        None => Ok(()),
    }
}
