//! The part of a stack's history that is not a deployment: stops, scaling, maintenance, access and
//! problems. Like the deployments, the events are in the newest record, and end with the stack.

use std::{collections::BTreeSet, sync::Arc};

use shoal_raft_store::{Change, State};
use shoal_types::{
    Timestamp,
    object::{Deployer, EventKind, HistoryEvent, Lease, Service, project::Action},
    spec::{ServiceMode, ServiceSpec, stack_of},
};

use super::records::records;

/// Problems have their own limit, so that a flapping one displaces nothing that a person has done.
const MAX_OF_PEOPLE: usize = 100;
const MAX_PROBLEMS: usize = 50;
const MAX_TEXT: usize = 200;

/// Returns the events of `stack`, oldest first.
pub fn of(state: &State, stack: &str) -> Vec<HistoryEvent> {
    let records = records(state, stack);
    let mut lists = records.iter().map(|record| &record.extensions.events);
    lists
        .rfind(|list| !list.is_empty())
        .cloned()
        .unwrap_or_default()
}

pub fn new(kind: EventKind, by: Deployer, text: &str, at: Timestamp) -> HistoryEvent {
    HistoryEvent {
        at,
        ended_at: None,
        kind,
        by,
        text: format!("{:.MAX_TEXT$}", text.replace(char::is_control, " ")),
    }
}

/// Returns the change that stores the result of `edit`. A stack without a record has no history.
pub(crate) fn edit(
    state: &State,
    stack: &str,
    edit: impl FnOnce(&mut Vec<HistoryEvent>),
) -> Option<Change> {
    // A record that is still a config cannot take events.
    let newest = records(state, stack).pop();
    let mut record = Arc::unwrap_or_clone(newest.filter(|own| state.get(own.id).is_some())?);
    let before = of(state, stack);
    let mut after = before.clone();
    edit(&mut after);
    trim(&mut after);

    record.extensions.events = Some(after).filter(|after| *after != before)?;
    Some(Change::update_named(record.meta.version, record.into()))
}

pub(super) fn trim(events: &mut Vec<HistoryEvent>) {
    events.sort_by_key(|own| own.at);
    for (is_problem, limit) in [(false, MAX_OF_PEOPLE), (true, MAX_PROBLEMS)] {
        let counts = |own: &HistoryEvent| (own.kind == EventKind::Problem) == is_problem;
        let mut excess = events
            .iter()
            .filter(|own| counts(own))
            .count()
            .saturating_sub(limit);
        events.retain(|own| {
            let is_dropped = excess > 0 && counts(own) && !is_open(own);
            excess -= usize::from(is_dropped);
            !is_dropped
        });
    }
}

pub(crate) fn is_open(event: &HistoryEvent) -> bool {
    event.kind == EventKind::Problem && event.ended_at.is_none()
}

fn short_name(spec: &ServiceSpec) -> &str {
    let prefix = stack_of(&spec.labels).unwrap_or_default();
    let rest = spec
        .name
        .strip_prefix(prefix)
        .and_then(|rest| rest.strip_prefix('_'));
    rest.unwrap_or(&spec.name)
}

fn scaled(spec: &ServiceSpec) -> String {
    match spec.mode {
        ServiceMode::Replicated { replicas } => format!("{} to {replicas}", short_name(spec)),
        _ => short_name(spec).to_owned(),
    }
}

/// Describes what the holder of `lease` has done, unless that has an entry of its own or nothing
/// has changed.
pub(super) fn of_lease(state: &State, lease: &Lease) -> Option<HistoryEvent> {
    let since = lease.meta.created_at;
    let changed = |describe: fn(&ServiceSpec) -> String| {
        let services = state.services_in_stack(&lease.name);
        let changed = services.filter(|own| own.meta.updated_at >= since && !own.spec.is_one_off());
        let names: BTreeSet<_> = changed.map(|own| describe(&own.spec)).collect();
        Vec::from_iter(names).join(", ")
    };
    let (kind, text) = match lease.action() {
        Action::Stop => (EventKind::Stopped, String::new()),
        Action::Start => (EventKind::Started, String::new()),
        Action::Scale => (EventKind::Scaled, changed(scaled)),
        Action::Restart => (
            EventKind::Restarted,
            changed(|own| short_name(own).to_owned()),
        ),
        _ => return None,
    };
    let by = lease.body.holder.clone();
    lease.body.has_written.then(|| new(kind, by, &text, since))
}

/// Describes an update of a service that no deployment has made.
pub fn of_update(before: &Service, after: &Service) -> Option<(EventKind, String)> {
    let (before, after) = (&before.spec, &after.spec);
    let only_scaled = ServiceSpec {
        mode: after.mode,
        ..ServiceSpec::clone(before)
    };
    if before == after {
        None
    } else if only_scaled == *after {
        Some((EventKind::Scaled, scaled(after)))
    } else {
        Some((EventKind::Changed, short_name(after).to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problems_displace_neither_a_persons_action_nor_an_open_problem() {
        let event = |kind, second| {
            new(
                kind,
                Deployer::default(),
                "",
                Timestamp::from_unix(second, 0),
            )
        };
        let mut events = vec![event(EventKind::Stopped, 1), event(EventKind::Problem, 2)];
        events.extend((3..500).map(|second| HistoryEvent {
            ended_at: Some(Timestamp::from_unix(second, 1)),
            ..event(EventKind::Problem, second)
        }));

        trim(&mut events);
        assert_eq!(events.len(), 1 + MAX_PROBLEMS);
        assert_eq!(events[0].kind, EventKind::Stopped);
        assert!(is_open(&events[1]));
        assert_eq!(events[MAX_PROBLEMS].at, Timestamp::from_unix(499, 0));
    }
}
