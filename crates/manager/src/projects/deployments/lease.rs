//! Decides how the lease of a stack is acquired, renewed and released.

use std::collections::BTreeMap;

use shoal_raft_store::{Change, State};
use shoal_types::{
    Timestamp,
    labels::DEPLOYER_LABEL,
    object::{
        Deployer, Deployment, DeploymentState, HistoryEntry, HistoryEvent, Kind, Lease, LeaseId,
        LeaseState, kind,
    },
    spec::STACK_LABEL,
};

use super::{
    configs, events,
    history::{self, LEASE_BUDGET, Outcome, RECORD_BUDGET, Report},
    records::{records, union},
};
use crate::ControlError;

/// Returns a lease with only its marks. They are copied now, because a token could later remove
/// the service or the record that has them.
pub(crate) fn marks(
    state: &State,
    stack: &str,
    restore: Option<&str>,
) -> Result<LeaseState, ControlError> {
    let specs = state.services_in_stack(stack).map(|service| &service.spec);
    let marks: BTreeMap<_, _> = specs
        .filter_map(|spec| Some((spec.name.clone(), spec.extensions.confined.clone()?)))
        .collect();

    let mut restored = None;
    if let Some(id) = restore {
        let record = records(state, stack)
            .into_iter()
            .find(|record| record.id.as_str() == id);
        let record = record.ok_or_else(|| ControlError::not_found(Kind::Deployment, id))?;
        // A rollback keeps the current volumes, and may itself be undone.
        restored = union(record.body.confined.iter().chain(marks.values()));
    }
    Ok(LeaseState {
        marks,
        restored,
        ..LeaseState::default()
    })
}

/// Returns whether a client holds the lease of `stack`.
pub fn is_running(state: &State, stack: &str, now: Timestamp) -> bool {
    let lease = state.get_by_name::<kind::Lease>(stack);

    // A clock that was set back must not block deployments. An early takeover is safe, because the
    // former holder can no longer write.
    let is_recent = |at: Timestamp| now.since(at).max(at.since(now)) < LeaseState::EXPIRY;
    lease
        .and_then(|lease| lease.body.renewed_at)
        .is_some_and(is_recent)
}

/// Returns the changes that store `lease` in the place of the stack's last one.
pub(crate) fn acquire(
    state: &State,
    mut lease: Lease,
    entry: Option<&HistoryEntry>,
    restore: Option<&str>,
    now: Timestamp,
) -> Vec<Change> {
    let old = state.get_by_name::<kind::Lease>(&lease.name);

    let mut entries = old.map(|old| history::abandoned(old)).unwrap_or_default();
    entries.extend(entry.map(|entry| history::begin(state, &lease, entry.clone(), restore, now)));
    lease.extensions.history = history::trimmed(entries, LEASE_BUDGET);

    if let Some(old) = old.filter(|old| old.is_partial()) {
        lease.body.follows_unfinished = true;
        lease.body.created.clone_from(&old.body.created);
        if !lease.action().is_deployment() {
            let deployer = serde_json::json!(deployer(old)).to_string();
            lease.labels.insert(DEPLOYER_LABEL.to_owned(), deployer);
        }
    }

    lease
        .labels
        .insert(STACK_LABEL.to_owned(), lease.name.clone());
    let mut changes = old.map(|old| remove(old)).unwrap_or_default();
    changes.push(Change::create_named(lease));
    changes
}

/// Returns the lease of `stack`, unless it was taken for another action than a deployment.
pub(crate) fn lease_of<'a>(state: &'a State, stack: &str) -> Option<&'a Lease> {
    let lease = state.get_by_name::<kind::Lease>(stack)?;
    lease.action().is_deployment().then_some(lease.as_ref())
}

/// Returns who has started the running or unfinished deployment.
pub fn deployer(lease: &Lease) -> Deployer {
    let label = lease.labels.get(DEPLOYER_LABEL);
    label
        .and_then(|text| serde_json::from_str(text).ok())
        .unwrap_or_else(|| lease.body.holder.clone())
}

pub(crate) fn release(
    state: &State,
    lease: &Lease,
    outcome: &Outcome,
    report: &Report,
    now: Timestamp,
) -> Vec<Change> {
    let (action, mut plain) = (lease.action(), lease.clone());
    plain.labels.remove(shoal_types::labels::ACTION_LABEL);
    plain.labels.remove(DEPLOYER_LABEL);
    if action.is_deployment() || (action.is_recorded() && matches!(outcome, Outcome::Deployed(_))) {
        return end(state, &plain, (outcome, report), None, now);
    }

    // Only what the lease has taken over from earlier deployments remains.
    (plain.body.holder, plain.body.has_written) = (deployer(lease), false);
    plain.extensions.history = history::abandoned(lease);
    let event = events::of_lease(state, lease);
    end(state, &plain, (&Outcome::Undone, report), event, now)
}

fn end(
    state: &State,
    lease: &Lease,
    (outcome, report): (&Outcome, &Report),
    event: Option<HistoryEvent>,
    now: Timestamp,
) -> Vec<Change> {
    let newest = records(state, &lease.name).pop();
    let created = new_record(lease, newest.as_deref(), outcome, now);
    let number = created.as_ref().map(|record| record.body.number);
    let earlier = history::recorded(state, &lease.name);
    let mut entries = history::end(&earlier, lease, outcome, report, number, now);

    let earlier_recipe = newest
        .as_ref()
        .and_then(|record| record.extensions.recipe.clone());
    let mut recipe = match outcome {
        Outcome::Deployed(_) => super::recipe::after(
            state,
            &lease.name,
            lease.extensions.history.last(),
            report.recipe.as_deref(),
        ),
        _ => earlier_recipe.clone(),
    };
    if let (Outcome::Deployed(_), Some(recipe)) = (outcome, &mut recipe) {
        super::migrations::record(state, &lease.name, recipe, report, now);
    }
    let earlier_facts = newest
        .as_ref()
        .and_then(|record| record.extensions.facts.clone());
    let facts = match outcome {
        Outcome::Deployed(_) => super::facts::after_deployment(state, &lease.name),
        _ => earlier_facts.clone(),
    };
    let has_news = !entries.is_empty()
        || event.is_some()
        || recipe != earlier_recipe
        || facts != earlier_facts;

    // A record that is still a config cannot take the entries.
    let updated = newest.filter(|record| has_news && state.get(record.id).is_some());
    let record = created
        .or_else(|| updated.as_deref().cloned())
        .map(|mut record| {
            let all = [earlier, std::mem::take(&mut entries)].concat();
            record.extensions.history = history::trimmed(all, RECORD_BUDGET);
            record.extensions.recipe = recipe;
            record.extensions.facts = facts;
            record.extensions.events = events::of(state, &lease.name);
            record.extensions.events.extend(event);
            events::trim(&mut record.extensions.events);
            match number {
                Some(_) => Change::create_named(record),
                None => Change::update_named(record.meta.version, record.into()),
            }
        });

    let is_partial = match outcome {
        Outcome::Deployed(_) => false,
        Outcome::Undone => lease.body.follows_unfinished,
        Outcome::Unfinished | Outcome::Rehearsed(_) => lease.is_partial(),
    };
    let mut changes = if is_partial || !entries.is_empty() {
        let mut kept = lease.clone();
        kept.extensions.history = history::trimmed(entries, LEASE_BUDGET);
        if !is_partial {
            // The lease stays only for its entries.
            (kept.body, kept.extensions.settlement) = (LeaseState::default(), None);
        } else if let (Outcome::Undone, Some(own)) = (outcome, &mut kept.extensions.settlement) {
            // What remains is from an earlier deployment, which nobody has cancelled.
            (own.cancellation, own.restored) = (None, None);
        }
        vec![set_renewal(&kept, None)]
    } else {
        remove(lease)
    };
    changes.extend(record);
    changes
}

/// Returns the changes that enter a restore into the history, as a deployment of `record`. That
/// also ends an unfinished deployment.
pub(crate) fn record_restore(
    state: &State,
    stack: &str,
    id: LeaseId,
    record: &DeploymentState,
    entry: HistoryEntry,
) -> Vec<Change> {
    let lease = state.get_by_name::<kind::Lease>(stack);
    let newest = records(state, stack).pop();
    let number = newest
        .map_or(0, |newest| newest.body.number)
        .max(record.number)
        .saturating_add(1);

    let body = DeploymentState {
        number,
        deployed_at: entry.started_at,
        deployer: entry.deployer.clone(),
        ..record.clone()
    };
    let mut created = Deployment::new(id.erase().into(), configs::record_name(stack, number), body);
    created
        .labels
        .insert(STACK_LABEL.to_owned(), stack.to_owned());

    let mut entries = history::recorded(state, stack);
    entries.extend(
        lease
            .into_iter()
            .flat_map(|lease| history::abandoned(lease)),
    );
    entries.push(HistoryEntry { number, ..entry });
    created.extensions.history = history::trimmed(entries, RECORD_BUDGET);
    created.extensions.recipe = super::recipe::restored(state, stack, Some(record.number));
    created.extensions.facts = super::facts::after_restore(state, stack);
    created.extensions.events = events::of(state, stack);

    let mut changes = lease.map(|lease| remove(lease)).unwrap_or_default();
    changes.push(Change::create_named(created));
    changes
}

/// Returns the record of a successful deployment whose services or files differ from the `newest`.
fn new_record(
    lease: &Lease,
    newest: Option<&Deployment>,
    outcome: &Outcome,
    now: Timestamp,
) -> Option<Deployment> {
    let Outcome::Deployed(Some(record)) = outcome else {
        return None;
    };
    if newest.is_some_and(|newest| {
        newest.body.services == record.services && newest.body.files.is_subset(&record.files)
    }) {
        return None;
    }

    let body = DeploymentState {
        number: newest.map_or(1, |newest| newest.body.number.saturating_add(1)),
        deployed_at: now,
        deployer: lease.body.holder.clone(),
        ..(**record).clone()
    };
    // The record has the ID of the lease, so that a repeated release finds it.
    let name = configs::record_name(&lease.name, body.number);
    let mut record = Deployment::new(lease.id.erase().into(), name, body);
    record.labels.clone_from(&lease.labels);
    Some(record)
}

pub(crate) fn set_renewal(lease: &Lease, at: Option<Timestamp>) -> Change {
    let mut updated = lease.clone();
    updated.body.renewed_at = at;
    Change::update_named(lease.meta.version, updated.into())
}

/// Removes `lease`. The update rejects the command if the lease has changed since it was read.
fn remove(lease: &Lease) -> Vec<Change> {
    vec![
        set_renewal(lease, None),
        Change::remove_named(Kind::Lease, lease.id.erase()),
    ]
}
