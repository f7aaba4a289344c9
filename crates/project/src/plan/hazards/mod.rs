//! Compares what runs with what would run, and finds the changes that may damage production.
//!
//! A hazard may be intended, so it is not an error. [`safety`](crate::plan::safety) decides whether
//! the plan goes ahead.

pub(crate) mod access;
pub(crate) mod data;
mod directory;
pub mod discarded;
pub mod images;
mod reading;
mod replicas;
pub mod secrets;
pub(crate) mod servers;
#[cfg(test)]
mod tests;
pub mod view;

use std::collections::{BTreeMap, BTreeSet};

use shoal_api_types::wire::{ServiceChecks, ServiceSpec};
use shoal_types::{
    anonymous::inherited_prefix, behavior::ImageTraits, database::allows_many_writers,
};

use self::view::View;
use crate::model::{
    hazard::{Behind, Hazard, Kind},
    places::Storage,
};

/// A fact that only a doubtful plan, or a change of a service with data, needs.
#[derive(Debug)]
pub enum Lookup {
    /// The volumes that the images of these services declare. The keys are the prefixes of their
    /// anonymous volumes.
    DeclaredVolumes(BTreeMap<String, String>),
    /// A recent report of which volumes have files.
    RecentVolumes,
    /// The configurations of the images of these specs.
    Images(Vec<ServiceSpec>),
    /// What the services have open, and what their volumes contain.
    Usage,
}

/// The answers to the lookups so far.
#[derive(Debug, Default)]
pub struct Findings {
    pub declared: Option<BTreeMap<String, BTreeSet<String>>>,
    pub recent: Option<Storage>,
    pub images: Option<BTreeMap<String, ImageTraits>>,
    pub usage: Option<Vec<ServiceChecks>>,
}

/// Returns the hazards of a change, or the fact that they depend on.
pub(crate) fn assess(mut view: View<'_>, findings: &Findings) -> Result<Vec<Hazard>, Lookup> {
    let unknown = images::unknown(&view);
    if !unknown.is_empty() {
        view.storage
            .images
            .extend(findings.images.clone().ok_or(Lookup::Images(unknown))?);
    }
    for spec in &view.before {
        if let (Some(prefix), Some(traits)) = (
            inherited_prefix(&spec.labels),
            view.storage.images.get(spec.image()),
        ) {
            view.storage.declared.insert(prefix, traits.volumes.clone());
        }
    }

    // Only the nodes know what a task has written, and whether its host paths still have that.
    let is_remounted = |&(old, new): &(&ServiceSpec, Option<&ServiceSpec>)| {
        new.is_some_and(|new| !data::remounted(&view, old, new).is_empty())
    };
    if !view.ended.is_empty() || view.lineage().iter().any(is_remounted) {
        view.usage = findings.usage.clone().ok_or(Lookup::Usage)?;
    }

    let at_worst = |view: &View<'_>| {
        find(&View {
            storage: view.storage.filled(),
            ..view.clone()
        })
    };
    if at_worst(&view).is_empty() {
        return Ok(Vec::new());
    }

    let Some(declared) = &findings.declared else {
        let services = view.before.iter().filter_map(|spec| {
            let prefix = inherited_prefix(&spec.labels)?;
            view.storage.slots(&prefix).next()?;
            Some((prefix, spec.name.clone()))
        });
        return Err(Lookup::DeclaredVolumes(services.collect()));
    };
    view.storage.declared.extend(declared.clone());

    if at_worst(&view)
        .iter()
        .any(|hazard| matches!(hazard.kind, Kind::Detach | Kind::Downgrade))
    {
        view.usage = findings.usage.clone().ok_or(Lookup::Usage)?;
    }

    // The plan is harmless only if a volume is empty, so that report must be recent.
    if at_worst(&view) != find(&view) {
        let recent = findings.recent.as_ref().ok_or(Lookup::RecentVolumes)?;
        view.storage.volumes.clone_from(&recent.volumes);
    }
    Ok(find(&view))
}

/// Returns the hazards of a change, those about data first.
pub fn find(view: &View<'_>) -> Vec<Hazard> {
    // These come first, so that they replace a guess about the same data.
    let has_one_writer = |spec: &&ServiceSpec| !allows_many_writers(&spec.labels);
    let mut hazards: Vec<_> = view
        .after
        .iter()
        .filter(has_one_writer)
        .filter_map(|new| servers::second(view, new))
        .collect();
    hazards.extend(access::routes_opened(view));
    hazards.extend(access::withdrawn(view));
    let lineage = view.lineage();
    for &(old, new) in &lineage {
        if view.ended.contains(&old.name) {
            hazards.extend(discarded::of(old, &view.usage));
        }
        hazards.extend(data::detached(view, old, new));
        if has_one_writer(&new.unwrap_or(old)) {
            hazards.extend(data::writers(view, old));
        }
        if let Some(new) = new.filter(|new| *new != old) {
            hazards.extend(data::left_behind(view, old, new));
            hazards.extend(secrets::reverted(view, old, new));
            hazards.extend(access::service_opened(old, new));
            hazards.extend(access::labels_activated(old, new));
            if view.is_release {
                hazards.extend(reading::changed(old, new));
            }
        }
    }

    for new in &view.after {
        let old = lineage
            .iter()
            .find(|(_, heir)| heir.is_some_and(|heir| heir.name == new.name))
            .map(|(old, _)| *old);
        hazards.extend(access::logins_bypassed(old, new));
        hazards.extend(access::database_opened(view, old, new));
        hazards.extend(data::split(view, old, new));
        if has_one_writer(&new) {
            hazards.extend(servers::global(view, old, new));
            hazards.extend(data::intruder(view, new));
        }
        hazards.extend(data::claimed_twice(view, new));
        hazards.extend(data::forgotten(view, new));
        hazards.extend(secrets::reverted_logins(view, new));
        hazards.extend(images::mismatch(view, old, new));
        hazards.extend(replicas::beyond_capacity(view, old, new));
    }
    hazards.extend(view.behind.iter().map(|Behind { checkout, live }| {
        let text = format!("this checkout ({checkout}) lacks the live commit {live}, so it would revert that release. Pull or merge it first");
        Hazard::new(Kind::Behind, live, "", &text)
    }));

    hazards.retain(|hazard| !view.is_repair(hazard));

    // Services that share a volume or a secret need only one answer.
    let key = |hazard: &Hazard| {
        (
            hazard.kind,
            hazard.id.clone(),
            hazard.detached.as_ref().map(|entry| entry.subpath.clone()),
        )
    };
    hazards.sort_by_cached_key(key);
    hazards.dedup_by_key(|hazard| key(hazard));
    hazards
}
