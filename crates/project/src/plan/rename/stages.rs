//! The stages of a rename. Each is planned from the objects that the earlier ones have created,
//! and is safe to repeat.

use shoal_api_types::{
    client::DataKind,
    wire::{Map, NetworkCreate, Service, ServiceSpec},
};
use shoal_compose::variables::{Uses, find};
use shoal_types::object::project::{Hold, LeftData, RenamePhase as Phase};

use super::{
    facts::{Facts, Side},
    names::Names,
};
use crate::{
    error::{Error, Result},
    model::{
        desired::DesiredService,
        pre_start,
        stack::NAMESPACE,
        step::{Plan, Step, Submission},
    },
    plan::recipe,
    translate::route_order,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Creates the new services, whose IDs are part of the names of anonymous volumes.
    Claim,
    StopOld,
    Copy,
    /// Gives the new services their specs.
    Complete,
    /// From here on, nothing is copied again.
    Confirm,
    StartNew,
    StopNew,
    StartOld,
}

impl Stage {
    pub(crate) fn remaining(facts: &Facts, is_undo: bool) -> &'static [Self] {
        if is_undo {
            &[Self::StopNew, Self::StartOld]
        } else if facts.is_copied() {
            &[Self::StartNew]
        } else {
            &[
                Self::Claim,
                Self::StopOld,
                Self::Copy,
                Self::Complete,
                Self::Confirm,
                Self::StartNew,
            ]
        }
    }

    /// Returns whether the stage writes to the old name.
    pub(crate) fn changes_old(self) -> bool {
        matches!(self, Self::StopOld | Self::StartOld)
    }

    /// `images` has the new ID of each image with project files.
    pub(crate) fn plan(self, facts: &Facts, images: &Map) -> Result<Plan> {
        let names = Names {
            images: images.clone(),
            ..facts.names()
        };
        Ok(Plan::from(match self {
            Self::Claim => claim(facts, &names),
            Self::StopOld => stop(&facts.old, &facts.hold(Phase::Copying)),
            Self::Copy => copy(facts, &names)?,
            Self::Complete => complete_all(facts, &names),
            Self::Confirm => confirm(facts),
            Self::StartNew => start(&facts.new),
            Self::StopNew => stop_new(facts),
            Self::StartOld => start(&facts.old),
        }))
    }
}

fn claim(facts: &Facts, names: &Names) -> Vec<Step> {
    let steps = facts.old.lasting().filter_map(|old| {
        let mut spec = ServiceSpec {
            name: names.service(&old.spec).name,
            labels: [(NAMESPACE.to_owned(), names.stack.clone())].into(),
            mode: old.spec.mode.clone(),
            ..ServiceSpec::default()
        };
        old.spec.image().clone_into(&mut spec.container_mut().image);

        facts
            .new
            .existing
            .service(&spec.name)
            .is_none()
            .then(|| Step::hold(None, spec, facts.hold(Phase::Copying)))
    });
    steps.collect()
}

/// Holds the services in favour of the other project, and waits until no task can write.
fn stop(side: &Side, hold: &Hold) -> Vec<Step> {
    let specs = in_order(side.lasting().map(|service| service.spec.clone()));
    let mut specs: Vec<_> = specs.rev().collect();
    recipe::dependants_first(side.recipe.as_ref(), &mut specs, |spec| &spec.name);
    let holds = specs
        .into_iter()
        .map(|spec| Step::hold(side.existing.service(&spec.name), spec, hold.clone()));
    holds.chain([Step::AwaitNoTasks]).collect()
}

fn stop_new(facts: &Facts) -> Vec<Step> {
    // An earlier run has finished the undo, and was interrupted while it waited. A service that a
    // user has scaled up since then needs a new hold, or the wait would never end.
    if facts.new.left_for(&facts.old.name).is_some() && facts.new.lasting().all(Service::is_held) {
        return vec![Step::AwaitNoTasks];
    }
    let phase = match facts.phase(&facts.new) {
        Some(Phase::Copying | Phase::Cancelling) => Phase::Cancelling,
        Some(Phase::Copied | Phase::Undoing) | None => Phase::Undoing,
    };
    stop(&facts.new, &facts.hold(phase))
}

fn copy(facts: &Facts, names: &Names) -> Result<Vec<Step>> {
    let networks = missing_networks(facts, names).into_iter().map(Box::new);
    let mut steps: Vec<_> = networks.map(Step::CreateNetwork).collect();
    steps.push(Step::CopyVariables(facts.old.name.clone()));

    let existing = &facts.old.existing;
    for (kind, files) in DataKind::ALL
        .into_iter()
        .zip([&existing.secrets, &existing.configs])
    {
        for file in files {
            let name = names.files.get(&file.spec.name);
            if let Some(name) = name.filter(|name| facts.new.existing.data(kind, name).is_none()) {
                let mut spec = file.spec.clone();
                spec.name.clone_from(name);
                names.relabel(&mut spec.labels);
                steps.push(Step::CopyData(kind, Box::new(spec), file.id.clone()));
            }
        }
    }

    for (volume, to) in facts.copies(names) {
        let from = volume.name.clone();
        let to = to.ok_or_else(|| {
            Error::message(format!("the new service of volume {from} was removed"))
        })?;
        steps.push(Step::CopyVolume { from, to });
    }
    Ok(steps)
}

fn complete_all(facts: &Facts, names: &Names) -> Vec<Step> {
    let steps = facts.old.lasting().filter_map(|old| {
        let spec = complete(&old.spec, facts, names);
        let new = facts.new.existing.service(&spec.name)?;
        Some(Step::hold(Some(new), spec, facts.hold(Phase::Copying)))
    });
    steps.collect()
}

/// The phase belongs to the two projects, so the hold of any one service changes it.
fn confirm(facts: &Facts) -> Vec<Step> {
    let first = facts.new.existing.services.iter().take(1);
    let steps = first.map(|new| Step::hold(Some(new), new.spec.clone(), facts.hold(Phase::Copied)));
    steps.collect()
}

fn start(side: &Side) -> Vec<Step> {
    let specs = side.existing.services.iter().map(|own| own.spec.clone());
    let steps = in_order(specs).filter_map(|spec| {
        let old = side.existing.service(&spec.name)?;
        old.held.map(|_| Step::release(old, spec))
    });
    steps.collect()
}

/// Returns the new spec with the IDs of the copied objects.
fn complete(old: &ServiceSpec, facts: &Facts, names: &Names) -> ServiceSpec {
    let new = &facts.new;
    let variable = |name: &str| {
        new.variables
            .iter()
            .find(|v| v.secret_name == name)
            .map(|v| v.id.clone())
    };
    let mut spec = Submission::new(None, names.service(old)).bind(|kind, name| {
        variable(name).or_else(|| Some(new.existing.data(kind, name)?.id.clone()))
    });

    let mut uses = Uses::of(&spec);
    for (name, id) in uses.applied.iter_mut().filter(|(_, id)| !id.is_empty()) {
        let copy = find(&new.variables, "", name);
        *id = copy.map(|copy| copy.id.clone()).unwrap_or_default();
    }
    uses.store(&mut spec);
    pre_start::keep_success(old, &mut spec, &new.existing.networks);
    spec
}

pub(crate) fn missing_networks(facts: &Facts, names: &Names) -> Vec<NetworkCreate> {
    let all = &facts.new.existing.networks;
    let wanted = all.iter().filter_map(|network| names.network(network));
    wanted
        .filter(|new| all.iter().all(|network| network.name != new.name))
        .collect()
}

/// Puts each service behind those that its routes need.
pub(crate) fn in_order(
    specs: impl Iterator<Item = ServiceSpec>,
) -> impl DoubleEndedIterator<Item = ServiceSpec> {
    let desired = specs.map(|spec| DesiredService {
        spec,
        ..DesiredService::default()
    });
    let mut services = desired.collect();
    route_order::apply(&mut services, &[]);
    services.into_iter().map(|service| service.spec)
}

/// Describes an undo. Fails if there was no rename.
pub(crate) fn plan_undo(facts: &Facts) -> Result<Vec<String>> {
    let (old, new) = (&facts.old.name, &facts.new.name);
    let (left, phase) = (facts.old.left_for(new), facts.phase(&facts.new));
    let is_begun = left.is_some_and(|data| data != LeftData::Incomplete)
        || phase.is_some()
        || facts.phase(&facts.old).is_some()
        || facts.new.left_for(old).is_some();
    if !is_begun {
        return Err(Error::message(format!(
            "{old} was not renamed to {new}: pass the former name with --project-name"
        )));
    }

    let mut lines = vec![
        format!("Stop all services of {new}"),
        format!("Start the services of {old}"),
    ];
    let has_run = (left.is_some() && !facts.new.existing.services.is_empty())
        || matches!(phase, Some(Phase::Copied | Phase::Undoing))
        || facts.new.left_for(old) == Some(LeftData::Later);
    if has_run {
        lines.push(format!("WARNING: {old} lacks everything that {new} has written. That stays in the volumes of {new}"));
        lines.push(format!(
            "To continue with that data instead: shoal project -p {new} rename --undo {old}"
        ));
    }
    Ok(lines)
}
