//! Decides whether a fork may be created, and the commands that start and finish it.

use std::{collections::BTreeMap, path::PathBuf};

use rand::{Rng, RngExt as _};
use shoal_raft_store::{Change, State};
use shoal_types::{
    NodeId, Timestamp,
    object::{
        Fork, ForkPhase, ForkPurpose, ForkedVolume, Kind, PointSource, Service, kind,
        project::{Action, Activity},
    },
    spec::{check_stack_name, stack_of},
};

use super::{exclusion::is_in_fork, objects, request::Request, search, sources};
use crate::{
    ClusterUsage, ControlError,
    confine::{Confinement, marked_user},
    draft::Draft,
    projects::{
        activity::{self, busy},
        points::{
            Past,
            copies::{self, Measured, Origin, Part},
        },
        stacks,
    },
    volumes::nodes::node_name,
};

/// The most forks of one project. Its rehearsal is not counted, so previews never block an update.
const MAX_FORKS: usize = 20;

pub(crate) struct Plan {
    pub(super) request: Request,
    pub(super) fork: Fork,
    pub(super) parts: Vec<Part>,
    /// Where the restore point has the data of a part, by the part's name.
    saved: BTreeMap<String, PointSource>,
    /// See [`ForkedVolume::replaces`].
    replaces: BTreeMap<String, String>,
    /// The bytes that each node had to spare when it measured the parts.
    spare: BTreeMap<NodeId, u64>,
}

/// Fails if the cluster would refuse a later step. A fork of the `past` has the objects that its
/// source has in `state`, so the caller restores those first.
pub(crate) fn plan(
    state: &State,
    request: Request,
    past: Option<&Past>,
    now: Timestamp,
    rng: &mut impl Rng,
) -> Result<Plan, ControlError> {
    check_source(state, &request.source, now)?;
    check_setup(state, &request, now)?;
    let paths = sources::paths(state, &request);
    let own_past = past.filter(|_| request.setup.donor.is_none());
    let is_restored = |path: &&PathBuf| own_past.is_some_and(|own| own.directory(path).is_some());
    let fork = Fork {
        id: rng.random(),
        source: request.source.clone(),
        purpose: request.purpose,
        creator: request.creator.clone(),
        restored_paths: paths.iter().filter(is_restored).cloned().collect(),
        paths,
        point: past.map(|own| (own.listed.id.clone(), own.listed.at)),
        empty: sources::empty(state, &request)?,
        setup: request.setup.clone(),
        ..Fork::default()
    };
    let mut plan = Plan {
        request,
        fork,
        parts: Vec::new(),
        saved: BTreeMap::new(),
        replaces: BTreeMap::new(),
        spare: BTreeMap::new(),
    };

    let mut forecast = Draft::new(state.clone(), now);
    for change in plan.start(state, now)? {
        forecast.push(change)?;
    }
    objects::install(&mut forecast, state, &plan.request, &plan.fork, rng)?;

    let rules = plan.fork.rules(&plan.request.name);
    let found = search::find(&forecast.state, &rules, &plan.request.extra, past, now)?;
    if plan.fork.setup.donor.is_none() {
        plan.fork.notes = objects::notes(state, &plan.fork);
    }
    plan.fork.notes.extend(found.notes);
    plan.parts = found.parts.into_values().collect();
    (plan.saved, plan.replaces) = (found.saved, found.replaces);
    Ok(plan)
}

impl Plan {
    /// Returns the parts that get their current data.
    pub(super) fn captured(&self) -> Vec<Part> {
        let current = self
            .parts
            .iter()
            .filter(|part| !self.saved.contains_key(&part.name));
        current.cloned().collect()
    }

    /// Returns the parts that get their data from the restore point.
    pub(super) fn restored(&self) -> impl Iterator<Item = (&Part, &PointSource)> {
        (self.parts.iter()).filter_map(|part| Some((part, self.saved.get(&part.name)?)))
    }

    /// Adds what the nodes know about the data to the record.
    pub(super) fn add_sizes(&mut self, sizes: &BTreeMap<String, Measured>) {
        for part in &self.parts {
            let volume = ForkedVolume {
                source: part.origin.key(),
                node: part.node,
                bytes: sizes.get(&part.name).map_or(0, |own| own.bytes),
                replaces: self.replaces.get(&part.name).cloned(),
            };
            self.fork.volumes.insert(part.name.clone(), volume);
            self.spare
                .extend(sizes.get(&part.name).map(|own| (part.node, own.spare)));
        }
    }

    /// Fails unless the copies fit beside those that were incomplete in `basis`, which the nodes may
    /// not have counted.
    pub(super) fn check_space(&self, basis: &State, state: &State) -> Result<(), ControlError> {
        let is_uncounted = |name: &str| {
            state
                .project(name)
                .is_some_and(|own| own.body.removal.is_none())
                && basis
                    .fork_of(name)
                    .is_none_or(|old| old.phase == ForkPhase::Copying)
        };

        for (node, spare) in &self.spare {
            let others = state
                .forks()
                .filter_map(|(name, fork)| is_uncounted(name).then_some(fork));
            let volumes = others
                .chain([&self.fork])
                .flat_map(|fork| fork.volumes.values());
            let sizes = volumes.filter(|own| own.node == *node).map(|own| own.bytes);
            if sizes.fold(0, u64::saturating_add) >= *spare {
                return Err(ControlError::precondition(format!(
                    "the disk of node {} has no room for this fork beside those that are being copied: try again later, or free some space",
                    node_name(state, *node)
                )));
            }
        }
        Ok(())
    }

    /// Applies the confinement of deploy tokens, which needs the labels that the nodes have read.
    pub(super) fn confine(
        &mut self,
        state: &State,
        found: &BTreeMap<String, Measured>,
    ) -> Result<(), ControlError> {
        let Request {
            name,
            source,
            purpose,
            allow,
            ..
        } = &self.request;
        let captured = self.captured();
        let volumes = captured.iter().filter_map(|part| match &part.origin {
            Origin::Volume(volume) => Some((
                volume.as_str(),
                found.get(&part.name).and_then(|own| own.stack.as_deref()),
            )),
            Origin::HostPath(_) => None,
        });

        let others = self.fork.setup.include.iter().chain(&self.fork.setup.donor);
        for owner in others.chain([source]) {
            for (volume, _) in volumes
                .clone()
                .filter(|(_, stack)| *stack != Some(owner.as_str()))
            {
                if let Some(service) = marked_user(state, owner, volume) {
                    return Err(ControlError::precondition(format!(
                        "access denied: a deploy token gave {service} the volume {volume}, which does not belong to {owner}: remove that mount"
                    )));
                }
            }
        }

        if let (ForkPurpose::Rehearsal, Some(allow)) = (purpose, allow) {
            let token = Confinement {
                stack: source,
                allow,
            };
            // The exception `fork=` covers the data of an included stack.
            let setup = &self.fork.setup;
            let is_included = |stack: &str| setup.include.iter().any(|other| other == stack);
            let volumes = volumes.filter(|(_, stack)| !stack.is_some_and(is_included));
            self.fork.withheld = token.withheld(state, &self.fork.rules(name), volumes);

            // A variable such as `LD_PRELOAD` runs the token's code in a service.
            let is_foreign = |service: &&Service| token.task(state, &service.spec.task).is_err();
            let mut own = sources::services(state, source)
                .filter(|own| !setup.exclude.contains(&own.spec.name));
            if !setup.environment.is_empty()
                && let Some(service) = own.find(is_foreign)
            {
                return Err(ControlError::invalid(
                    "Environment",
                    format!(
                        "access denied: this token could not deploy {}, so it cannot set its variables: add the service to x-rehearse.exclude",
                        service.spec.name
                    ),
                ));
            }
        }
        Ok(())
    }

    /// Returns the command that stores the record.
    pub(super) fn start(&self, state: &State, now: Timestamp) -> Result<Vec<Change>, ControlError> {
        let request = &self.request;
        check_name(state, request, now)?;
        let lifetime =
            stacks::fork_lifetime(request.purpose, Fork::DEFAULT_LIFETIME, request.lifetime)?;

        let mut changes = make_room(state, request)?;
        changes.extend(stacks::record_fork(
            state,
            &request.name,
            &self.fork,
            lifetime,
            now,
        )?);
        Ok(changes)
    }

    /// Returns whether the fork exists, and is not a later one of the same name.
    pub(super) fn is_stored(&self, state: &State) -> bool {
        let stored = state.fork_of(&self.request.name);
        stored.is_some_and(|own| own.id == self.fork.id)
    }

    /// Returns the command that gives the copied data the objects that the source had in `basis`.
    pub(super) fn finish(
        &self,
        basis: &State,
        state: &State,
        now: Timestamp,
        rng: &mut impl Rng,
    ) -> Result<Vec<Change>, ControlError> {
        let Request { name, source, .. } = &self.request;
        if !self.is_stored(state) {
            return Err(ControlError::not_found(Kind::Project, name));
        }

        if state.services_in_stack(name).next().is_some() {
            return Err(ControlError::precondition(format!(
                "{name} has got a service during the copy"
            )));
        }
        let changed = || {
            ControlError::precondition(format!("{source} was changed during the copy: try again"))
        };

        // The data may already have been migrated for other specs.
        let earlier = sources::members(basis, source, &self.fork.setup).map(|own| &own.spec.task);
        let current = sources::members(state, source, &self.fork.setup).map(|own| &own.spec.task);
        let has_own_past = self.fork.point.is_some() && self.fork.setup.donor.is_none();
        if !has_own_past && (!earlier.eq(current) || check_source(state, source, now).is_err()) {
            return Err(changed());
        }

        let fork = Fork {
            phase: ForkPhase::Ready,
            ..self.fork.clone()
        };
        let mut draft = Draft::new(state.clone(), now);
        let record = stacks::renew_fork(state, name, &fork, now)?;
        for change in record
            .into_iter()
            .chain(copies::claims(state, &self.parts, now, rng))
        {
            draft.push(change)?;
        }
        objects::install(&mut draft, basis, &self.request, &fork, rng)?;

        // A volume that its node has reported only now would start empty.
        if fork.point.is_none() {
            let (rules, extra) = (fork.rules(name), &self.request.extra);
            let found = search::find(&draft.state, &rules, extra, None, now)?;
            if found
                .parts
                .keys()
                .any(|part| !fork.volumes.contains_key(part))
            {
                return Err(changed());
            }
        }
        Ok(draft.into_changes())
    }
}

fn check_source(state: &State, source: &str, now: Timestamp) -> Result<(), ControlError> {
    activity::check(state, source, Action::Fork, now)?;

    let problem = if let Some(fork) = state.fork_of(source) {
        format!("is itself a fork: copy {} instead", fork.source)
    } else if sources::services(state, source).next().is_none() {
        "is not deployed, so there is nothing to copy: deploy it, or select another project"
            .to_owned()
    } else {
        return Ok(());
    };
    Err(ControlError::invalid(
        "Source",
        format!("project {source} {problem}"),
    ))
}

fn check_setup(state: &State, request: &Request, now: Timestamp) -> Result<(), ControlError> {
    let setup = &request.setup;
    if request.point.is_some() && request.purpose != ForkPurpose::Debugging && setup.donor.is_none()
    {
        return Err(ControlError::invalid(
            "At",
            "a preview or rehearsal needs the current data",
        ));
    }
    if *setup == Default::default() {
        return Ok(());
    }
    if request.purpose != ForkPurpose::Rehearsal {
        return Err(ControlError::invalid(
            "Purpose",
            "only a rehearsal can have Include, Exclude, Environment or DataFrom",
        ));
    }

    if let Some(donor) = &setup.donor {
        if *donor == request.source || !setup.include.is_empty() {
            return Err(ControlError::invalid(
                "DataFrom",
                "the data must come from one other project. For a project's own earlier data, use shoal project restore --data-only",
            ));
        }
        if request.point.is_none() {
            check_source(state, donor, now)?;
        }
    }

    for (index, stack) in setup.include.iter().enumerate() {
        if *stack == request.source || setup.include[..index].contains(stack) {
            return Err(ControlError::invalid(
                "Include",
                format!("{stack} would be copied twice: remove it from x-rehearse.include"),
            ));
        }
        check_source(state, stack, now)?;
    }
    Ok(())
}

/// Fails if anything has the name, because the fork would use it or delete it.
fn check_name(state: &State, request: &Request, now: Timestamp) -> Result<(), ControlError> {
    let name = request.name.as_str();
    let invalid = |problem: String| {
        ControlError::invalid("name", format!("cannot call the fork {name:?}: {problem}"))
    };
    check_stack_name(name).map_err(|error| invalid(error.to_string()))?;
    stacks::check_free(state, name)?;

    let prefix = format!("{name}_");
    let services = state
        .services()
        .map(|own| (&own.spec.name, &own.spec.labels));
    let networks = state
        .networks()
        .map(|own| (&own.spec.name, &own.spec.labels));
    let reported = state
        .nodes()
        .flat_map(|node| node.description.extensions.volumes.keys());
    let mut volumes = state
        .volumes()
        .flat_map(|own| own.body.users.keys().chain([&own.name]))
        .chain(reported);
    // A preview may get its own variables before its first deployment.
    let has_files = request.purpose != ForkPurpose::Preview
        && (state.list_in_stack::<kind::Secret>(name).next().is_some()
            || state.list_in_stack::<kind::Config>(name).next().is_some());

    let owner = if is_in_fork(state, &prefix) {
        "another fork has"
    } else if !matches!(
        activity::of(state, name, now),
        Activity::Idle | Activity::Unfinished
    ) || services
        .chain(networks)
        .any(|(own, labels)| own.starts_with(&prefix) || stack_of(labels) == Some(name))
    {
        "services or networks have"
    } else if volumes.any(|own| own.starts_with(&prefix)) {
        "volumes have"
    } else if crate::projects::following::of(state, name).is_some_and(|own| own.preview.is_none()) {
        "a followed project has"
    } else if has_files {
        "variables, secrets or configs have"
    } else {
        return Ok(());
    };
    Err(invalid(format!("{owner} that name. Choose another one")))
}

/// Applies the limits, and returns the removal of a rehearsal whose client is gone.
fn make_room(state: &State, request: &Request) -> Result<Vec<Change>, ControlError> {
    let is_rehearsal = request.purpose == ForkPurpose::Rehearsal;
    let mut rivals = state
        .forks()
        .filter(|(_, fork)| {
            fork.source == request.source
                && (fork.purpose == ForkPurpose::Rehearsal) == is_rehearsal
        })
        .filter_map(|(name, _)| Some((name, state.project(name)?.body.expiry.as_ref()?)));

    if is_rehearsal && let Some((name, expiry)) = rivals.next() {
        if expiry.lifetime.saturating_sub(expiry.remaining) < Fork::ABANDONED {
            return Err(busy(&request.source));
        }
        return Ok(stacks::abort_fork(
            state,
            name,
            "another rehearsal has taken its place".to_owned(),
        ));
    }
    if rivals.count() >= MAX_FORKS {
        return Err(ControlError::precondition(format!(
            "{} has {MAX_FORKS} forks, which is the limit: find one with shoal stack ls, and remove it",
            request.source
        )));
    }
    Ok(Vec::new())
}

/// Fails unless each node has room for another task of the services that run on it. A task that
/// has not been measured yet counts with its reservation.
#[allow(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the cast saturates"
)]
pub(super) fn check_memory(
    state: &State,
    usage: &ClusterUsage,
    fork: &Fork,
) -> Result<(), ControlError> {
    let source = &fork.source;
    let mut needs = BTreeMap::<NodeId, u64>::new();
    for task in sources::members(state, source, &fork.setup)
        .filter_map(|own| sources::model_task(state, own))
    {
        if let Some(node) = task.node.filter(|_| !task.status.state.is_terminal()) {
            let measured = usage.task(task).map(|own| own.newest.memory as u64);
            *needs.entry(node).or_default() +=
                measured.unwrap_or(task.spec.reservations.memory_bytes);
        }
    }

    for (id, need) in needs {
        let total = state.existing_node(id)?.description.resources.memory_bytes;
        let free = total.saturating_sub(
            usage
                .node(id)
                .map_or(0, |own| own.usage.machine.memory_bytes),
        );
        if need > free {
            return Err(ControlError::precondition(format!(
                "a copy of {source} needs {} MiB of memory on {}, which has {} MiB free: remove another fork, or add memory",
                need >> 20,
                node_name(state, id),
                free >> 20
            )));
        }
    }
    Ok(())
}
