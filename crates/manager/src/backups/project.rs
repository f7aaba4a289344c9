//! Which projects get restore points, what a point contains, and when it may be taken.

use std::{
    collections::BTreeSet,
    hash::{DefaultHasher, Hash, Hasher},
    time::Duration,
};

use shoal_raft_store::{State, StoredObject};
use shoal_types::{
    Timestamp,
    object::{
        AnyNamed, PROJECT_BACKUP, kind,
        project::{Action, Activity, Verdict},
    },
    object::{Named, project::ProjectState},
    spec::{BackupTimes, check_stack_name, stack_of},
};

use super::subject::{self, Subject, past};
use crate::{
    coverage::rules,
    projects::{activity, deployments},
    volumes::{sets, sources::claimed_at, strength::extended},
};

/// A lasting cause, such as a disk with room for only one copy, would fail every further attempt.
const MAX_ATTEMPTS: u32 = 3;

#[derive(Debug, Clone)]
pub(super) struct Project<'a> {
    /// The volumes of a point. Those that the user has excluded are not among them.
    pub(super) members: Vec<Subject<'a>>,
    /// The volumes that belong in a point, but whose data no node has.
    pub(super) lost: Vec<String>,
    /// When this project replaced any earlier one of its name, in milliseconds.
    pub(super) generation: u64,
}

impl Project<'_> {
    /// Returns whether a failed point waits for the schedule, because each attempt pauses the
    /// project. Its failed volumes are retried alone.
    pub(super) fn skips_retry(&self, attempts: u32, now: Timestamp) -> bool {
        let fails = |member: &Subject<'_>| member.record.failure.is_some() || member.is_held(now);
        (attempts >= MAX_ATTEMPTS && !self.members.is_empty())
            || !self.lost.is_empty()
            || self.members.iter().any(fails)
    }
}

pub(super) fn record_name(stack: &str) -> String {
    format!("{PROJECT_BACKUP}{stack}")
}

pub(super) fn of_stack<'a>(state: &'a State, stack: &str) -> Option<Subject<'a>> {
    subject::named(state, &record_name(stack))
}

/// Returns the project that a volume is saved with.
pub(super) fn owner(state: &State, volume: &str) -> Option<String> {
    sets::project_of(state, volume).filter(|stack| is_supported(stack))
}

/// A label can have any value, but the name becomes part of a path and of a tag.
fn is_supported(stack: &str) -> bool {
    check_stack_name(stack).is_ok()
}

pub(super) fn all(state: &State) -> impl Iterator<Item = Subject<'_>> {
    let labels = state.services().map(|service| &service.spec.labels);
    let stacks: BTreeSet<&str> = labels.filter_map(stack_of).collect();
    stacks
        .into_iter()
        .filter_map(|stack| of_stack(state, stack))
}

/// Returns the subject of a project that has something to lose. `base` has the cluster's settings.
pub(super) fn subject<'a>(state: &'a State, stack: &str, base: Subject<'a>) -> Option<Subject<'a>> {
    // A partly restored project stays, so that its runs fail with that reason.
    let is_removed =
        activity::of_records(state, stack).any(|own| matches!(own, Activity::Removing { .. }));
    if !is_supported(stack) || state.fork_of(stack).is_some() || is_removed {
        return None;
    }

    let (mut members, mut lost) = (Vec::new(), Vec::new());
    for name in sets::of_project(state, stack) {
        match subject::named(state, &name) {
            Some(member) if member.times != BackupTimes::Off => members.push(member),
            None if is_lost(state, &name) => lost.push(name),
            _ => {}
        }
    }
    let secrets: Vec<_> = state
        .list_in_stack::<kind::Secret>(stack)
        .map(|secret| secret.meta)
        .collect();
    let is_excluded = rules::excludes_stack(state, stack);
    // After `project rm`, a point of only the variables would hide the last one with the data.
    let has_services = state.services_in_stack(stack).next().is_some();
    if members.is_empty()
        && (secrets.is_empty() || is_excluded || !has_services || !lost.is_empty())
    {
        return None;
    }

    let services = state
        .services_in_stack(stack)
        .map(|service| service.meta.created_at);
    let born_at = services
        .chain(secrets.iter().map(|meta| meta.created_at))
        .chain(
            members
                .iter()
                .filter_map(|member| member.volume.map(claimed_at)),
        )
        .min()?;
    // Without volumes, a point pauses nothing, so each change causes one.
    let edits = state
        .list_in_stack::<kind::Deployment>(stack)
        .map(|record| record.meta.created_at);
    let edits = edits.chain(secrets.iter().map(|meta| meta.updated_at));
    let edited_at = edits.max().filter(|_| members.is_empty());
    // A restore is a new claim.
    let claims = members.iter().filter_map(|own| own.volume.map(claimed_at));
    let changed_at = claims.max().or(edited_at).unwrap_or(born_at);

    let slowest = members.iter().max_by_key(|member| {
        let first = member.next_after(Timestamp::EPOCH)?;
        Some(member.next_after(first)?.since(first))
    });
    let keep = members.iter().map(|member| member.keep);
    let limited = keep.clone().filter(|keep| !keep.all).reduce(extended);
    Some(Subject {
        name: record_name(stack).into(),
        stack: Some(stack.to_owned()),
        times: slowest.map_or(BackupTimes::Daily, |member| member.times),
        keep: limited
            .or_else(|| keep.reduce(extended))
            .unwrap_or(base.keep),
        since: base.since.max(born_at),
        changed_at: base.changed_at.max(changed_at),
        jitter: subject::hash(stack),
        project: Some(Project {
            generation: generation(state, &base, born_at, &members),
            members,
            lost,
        }),
        ..base
    })
}

fn is_lost(state: &State, name: &str) -> bool {
    state.volume(name).is_some_and(|volume| {
        let protect = volume.extensions.protect.as_deref();
        volume.extensions.awaits_restore
            && !rules::excludes(state, volume)
            && protect.is_none_or(|own| own.backup != BackupTimes::Off)
    })
}

/// A generation begins when nothing remains from the last point, or when a volume has taken the
/// name of one with backups.
fn generation(
    state: &State,
    base: &Subject<'_>,
    born_at: Timestamp,
    members: &[Subject<'_>],
) -> u64 {
    let millis = |time: Timestamp| time.0.unsigned_abs() / 1_000_000;
    let last = base
        .record
        .last
        .as_ref()
        .filter(|last| born_at <= last.started_at);

    let replacements = members.iter().filter_map(|member| {
        let (record, at) = (
            state.backup_record(&member.name)?,
            claimed_at(member.volume?),
        );
        (record.meta.created_at < at).then(|| millis(at))
    });
    replacements.fold(
        last.map_or_else(|| millis(born_at), |last| last.revision),
        u64::max,
    )
}

/// Returns how long a run waits for a deployment or a restore, which may never end.
pub(super) fn max_wait(is_requested: bool) -> Duration {
    Duration::from_mins(if is_requested { 2 } else { 10 })
}

/// Returns whether a run waits, because the project is between two states.
pub(crate) fn must_wait(state: &State, stack: &str, is_requested: bool, now: Timestamp) -> bool {
    let age = |time: Timestamp| now.since(past(time, now));
    // No hold delays a backup, so the services need not be read.
    let leased = deployments::is_running(state, stack, now).then_some(Activity::Deploying);
    let awaited = activity::of_records(state, stack)
        .chain(leased)
        .filter(|own| own.verdict(stack, Action::Backup) == Verdict::Wait)
        .filter_map(|own| {
            Some(match own {
                Activity::Restoring => state.restore_of(stack)?.updated_at,
                _ => state.get_by_name::<kind::Lease>(stack)?.meta.created_at,
            })
        });
    let members = of_stack(state, stack)
        .and_then(|own| own.project)
        .into_iter()
        .flat_map(|own| own.members);
    let held = members.filter_map(|member| member.volume.filter(|_| member.is_held(now)));

    held.map(|volume| volume.meta.updated_at)
        .chain(awaited)
        .any(|since| age(since) < max_wait(is_requested))
}

/// Returns whether the project's services have the same specs in both states.
pub(super) fn has_same_specs(before: &State, after: &State, stack: &str) -> bool {
    let versions = |state: &State| -> Vec<_> {
        let lasting = state
            .services_in_stack(stack)
            .filter(|own| !own.spec.is_one_off());
        lasting
            .map(|own| (own.id, own.spec_version, own.extensions.held))
            .collect()
    };
    versions(before) == versions(after)
}

/// Returns the objects that the project owns or uses, with the cluster and its nodes.
pub(super) fn objects(state: &State, stack: &str) -> State {
    let deployment = deployments::records(state, stack).pop();
    let (mut ids, mut services, mut networks) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    for service in state.services_in_stack(stack) {
        services.insert(service.id);
        networks.extend(service.spec.task.networks.iter().map(|used| used.network));
        ids.extend(service.spec.references().map(|file| file.id));
    }
    if let Some(deployment) = &deployment {
        ids.insert(deployment.id.erase());
        ids.extend(deployment.body.files.iter().copied());
    }
    let secrets = state
        .list_in_stack::<kind::Secret>(stack)
        .filter(|own| !own.extensions.replaced);
    ids.extend(secrets.map(|own| own.id.erase()));
    let configs = state
        .list_in_stack::<kind::Config>(stack)
        .filter(|own| !own.extensions.replaced);
    ids.extend(configs.map(|own| own.id.erase()));

    let volumes = sets::of_project(state, stack);
    let objects = state.objects().filter(|object| match object {
        StoredObject::Service((_, Some(service))) => services.contains(&service.id),
        StoredObject::Task((_, Some(task))) => services.contains(&task.service),
        StoredObject::Network((_, Some(network))) => {
            networks.contains(&network.id) || stack_of(&network.spec.labels) == Some(stack)
        }
        StoredObject::Secret((_, Some(secret))) => ids.contains(&secret.id.erase()),
        StoredObject::Config((_, Some(config))) => ids.contains(&config.id.erase()),
        StoredObject::Named(AnyNamed::Volume(volume)) => volumes.contains(&volume.name),
        StoredObject::Named(AnyNamed::Homes(homes)) => homes.name == stack,
        StoredObject::Named(other) => ids.contains(&other.id()),
        other => matches!(other, StoredObject::Cluster(_) | StoredObject::Node(_)),
    });

    // The keys and logins of its source belong only in the cluster's backup.
    let project = state.project(stack).map(|own| Named {
        body: ProjectState {
            hold: own.body.hold.clone(),
            data: own.body.data.clone(),
            ..ProjectState::default()
        },
        ..Named::clone(own)
    });
    let project = project.filter(|own| own.body != ProjectState::default());
    State::restore(
        state.version(),
        objects.chain(project.map(|own| StoredObject::Named(own.into()))),
    )
}

/// Returns a number that changes when the project no longer matches a capture of `names`.
pub(super) fn fingerprint(state: &State, stack: &str, names: &[String]) -> u64 {
    let hasher = &mut DefaultHasher::new();
    for service in state
        .services_in_stack(stack)
        .filter(|own| !own.spec.is_one_off())
    {
        (service.id, service.spec_version.0, service.extensions.held).hash(hasher);
    }
    for secret in state.list_in_stack::<kind::Secret>(stack) {
        (secret.id, secret.meta.version.0).hash(hasher);
    }
    for name in names {
        let volume = state.volume(name).map(|volume| &volume.body);
        (name, volume.map(|own| (own.home, own.epoch, own.has_data))).hash(hasher);
    }
    hasher.finish()
}
