//! Derives what a project is doing from the state, and asks the life cycle whether an action may
//! start.
//!
//! A project can have several activities, as when a stopped one is restored. Each must allow an
//! action. Users see the first.

use std::collections::{BTreeMap, BTreeSet};

use shoal_raft_store::{Change, State};
use shoal_types::{
    Timestamp,
    object::{
        ForkPhase, Kind, Service, kind,
        project::{self, Action, Activity, Member, RENAME_LABEL, RenameMark, Verdict},
    },
    spec::stack_of,
};

use super::{
    deployments, held,
    stack_record::{expires, in_progress, is_down},
};
use crate::ControlError;

/// Reads all services once, so that each question costs only as much as its project.
pub struct Activities<'a> {
    state: &'a State,
    /// The other names of each project that takes part in a rename.
    partners: BTreeMap<String, BTreeSet<String>>,
}

impl<'a> Activities<'a> {
    pub fn new(state: &'a State) -> Self {
        let mut partners = BTreeMap::<String, BTreeSet<String>>::new();
        for labels in state.services().map(|service| &service.spec.labels) {
            if let Some(mark) = RenameMark::of(labels)
                && let Some(stack) = stack_of(labels)
            {
                for (own, other) in [(stack, &*mark.other), (&*mark.other, stack)] {
                    partners
                        .entry(own.to_owned())
                        .or_default()
                        .insert(other.to_owned());
                }
            }
        }
        Self { state, partners }
    }

    /// Returns the activities of `stack`. With `is_leased`, a client holds its lease.
    pub fn of(&self, stack: &str, is_leased: bool) -> Vec<Activity> {
        let state = self.state;
        let lease = state.get_by_name::<kind::Lease>(stack);
        let is_unfinished = !is_leased && lease.is_some_and(|lease| lease.is_partial());

        let mut all: Vec<_> = of_records(state, stack).collect();
        let (labelled, leased) = (
            self.labelled(stack),
            is_leased.then_some(Activity::Deploying),
        );
        match labelled {
            Activity::Idle => all.extend(leased),
            // The holder may be about to start the project.
            Activity::Stopped | Activity::PartlyStopped => {
                all.extend(leased.into_iter().chain([labelled]));
            }
            _ => all.extend([labelled].into_iter().chain(leased)),
        }
        all.extend(is_unfinished.then_some(Activity::Unfinished));
        all
    }

    fn partners_of(&self, stack: &str) -> impl Iterator<Item = &str> {
        self.partners
            .get(stack)
            .into_iter()
            .flatten()
            .map(String::as_str)
    }

    fn labelled(&self, stack: &str) -> Activity {
        let state = self.state;
        let names = self.partners_of(stack).chain([stack]);
        let services = names.flat_map(|name| state.services_in_stack(name));
        let members: Vec<_> = services
            .filter(|service| !service.spec.is_one_off())
            .map(|service| Member {
                labels: &service.spec.labels,
                created_at: service.meta.created_at,
                is_active: is_active(state, service),
            })
            .collect();
        project::from_labels(stack, &members)
    }
}

fn is_active(state: &State, service: &Service) -> bool {
    let spec = &service.spec;
    if spec.mode.is_job() {
        return spec.extensions.schedule.is_some();
    }

    let mut tasks = state.tasks_of(service.id);
    !held::is_held(spec)
        && (service.extensions.asleep || tasks.any(|task| !task.status.state.is_terminal()))
}

/// Returns the activities that the leader performs itself.
pub(crate) fn of_records(state: &State, stack: &str) -> impl Iterator<Item = Activity> + use<> {
    let all = [
        removal(state, stack),
        restore(state, stack),
        fork(state, stack),
    ];
    all.into_iter().flatten()
}

/// A removal lasts while a new stack of this name could get the old one's data, or lose its own.
pub(super) fn removal(state: &State, stack: &str) -> Option<Activity> {
    let running = Activity::Removing {
        down_nodes: Vec::new(),
    };
    let Some((_, removal)) = in_progress(state, stack) else {
        let has_ended = state.fork_of(stack).is_some() && !expires(state, stack);
        return has_ended.then_some(running);
    };
    if removal.sweep == 0 || removal.pending.keys().any(|node| !is_down(state, *node)) {
        return Some(running);
    }

    let waiting = removal
        .pending
        .keys()
        .filter(|node| removal.holders.contains(*node));
    let down_nodes: Vec<_> = waiting
        .filter_map(|node| Some(state.node(node)?.description.hostname.clone()))
        .collect();
    (!down_nodes.is_empty()).then_some(Activity::Removing { down_nodes })
}

pub(super) fn restore(state: &State, stack: &str) -> Option<Activity> {
    let restore = state.restore_of(stack)?;
    if restore.is_active() {
        return Some(Activity::Restoring);
    }
    restore.is_mixed.then_some(Activity::PartlyRestored)
}

fn fork(state: &State, stack: &str) -> Option<Activity> {
    (state.fork_of(stack)?.phase == ForkPhase::Copying).then_some(Activity::Forking)
}

fn all(state: &State, stack: &str, now: Timestamp) -> Vec<Activity> {
    Activities::new(state).of(stack, deployments::is_running(state, stack, now))
}

/// Returns the activity that users see.
pub fn of(state: &State, stack: &str, now: Timestamp) -> Activity {
    all(state, stack, now)
        .into_iter()
        .next()
        .unwrap_or_default()
}

/// Fails unless `action` may start now. If it must wait, the error is [`busy`].
pub(crate) fn check(
    state: &State,
    stack: &str,
    action: Action,
    now: Timestamp,
) -> Result<(), ControlError> {
    require(all(state, stack, now), stack, action)
}

/// Like [`check`], for a caller that holds the lease, will wait for it, or may end it.
pub(crate) fn check_apart_from_lease(
    state: &State,
    stack: &str,
    action: Action,
) -> Result<(), ControlError> {
    require(Activities::new(state).of(stack, false), stack, action)
}

/// Fails unless each of the `activities` allows `action`.
pub(super) fn require(
    activities: impl IntoIterator<Item = Activity>,
    stack: &str,
    action: Action,
) -> Result<(), ControlError> {
    let mut verdicts = activities.into_iter().map(|own| own.verdict(stack, action));
    verdicts.try_for_each(|verdict| match verdict {
        Verdict::Allow => Ok(()),
        Verdict::Wait => Err(busy(stack)),
        Verdict::Refuse(message) => Err(ControlError::precondition(message)),
    })
}

/// The error for a project that another client occupies. Clients try again after it.
pub(super) fn busy(stack: &str) -> ControlError {
    ControlError::NameConflict {
        kind: Kind::Lease,
        name: stack.to_owned(),
    }
}

/// Returns the changes that must precede the removal of services of `stack`. Without them, a
/// finished rename to that name would look like one whose new services never appeared.
pub(crate) fn before_removal(state: &State, stack: &str) -> Vec<Change> {
    let (activities, to) = (Activities::new(state), stack.to_owned());
    let renamed = Activity::Renamed { to };
    let former = activities
        .partners_of(stack)
        .filter(|name| activities.labelled(name) == renamed);

    let services = former.flat_map(|name| state.services_in_stack(name));
    services
        .filter_map(|service| mark_finished(service))
        .collect()
}

fn mark_finished(service: &Service) -> Option<Change> {
    let mut spec = Box::new(service.spec.clone());
    let label = spec.labels.get_mut(RENAME_LABEL)?;
    let mut mark: serde_json::Value = serde_json::from_str(label).ok()?;
    let earlier = mark
        .as_object_mut()?
        .insert("finished".to_owned(), true.into());
    *label = mark.to_string();

    let (id, version) = (service.id, service.meta.version);
    (earlier != Some(true.into())).then_some(Change::UpdateServiceSpec { id, version, spec })
}
