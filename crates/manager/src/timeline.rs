//! Adds the events that have no lease to the histories of stacks.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use shoal_raft_store::State;
use shoal_transport::clock;
use shoal_types::{
    Timestamp,
    object::{Deployer, EventKind, Grant, HistoryEvent, kind},
    spec::stack_of,
};
use tokio::time::{Instant, sleep};
use tracing::{debug, warn};

use crate::{Control, Problem, backups::commit, projects::deployments::events};

const INTERVAL: Duration = Duration::from_secs(20);
/// A shorter problem is not recorded, because each event rewrites its stack's record.
const MIN_LENGTH: Duration = Duration::from_mins(1);
/// A new leader needs this long to find the problems that the previous one knew.
const REDISCOVERY: Duration = Duration::from_mins(2);

impl Control {
    /// Records what `by` has done to `stack`. That has already happened, so an error is only logged.
    pub async fn note_event(&self, stack: &str, by: &Deployer, kind: EventKind, text: &str) {
        let event = events::new(kind, by.clone(), text, clock::now());
        let add = |state: &State| {
            let change = events::edit(state, stack, |all| all.push(event.clone()));
            Ok(Vec::from_iter(change))
        };
        if let Err(error) = Box::pin(commit(&self.store, &add)).await {
            warn!(stack, %error, "failed to add an event to a project's history");
        }
    }

    /// Records a change of access in each stack that `grant` names.
    pub async fn note_access(&self, grant: &Grant, by: &Deployer, text: &str) {
        let mut stacks = recorded_stacks(&self.store.state());
        stacks.retain(|stack| grant.stack.is_some() && grant.covers(stack));
        for stack in stacks {
            self.note_event(&stack, by, EventKind::Access, text).await;
        }
    }
}

fn recorded_stacks(state: &State) -> BTreeSet<String> {
    let records = state.list::<kind::Deployment>();
    let stacks = records.filter_map(|own| stack_of(&own.labels));
    stacks.map(str::to_owned).collect()
}

/// Records the beginning and the end of each lasting problem, whenever this manager is the leader.
pub(crate) async fn run(control: Control) {
    let lead = || async {
        let began = Instant::now();
        loop {
            sleep(INTERVAL).await;
            let Some(problems) = control.hub.problems.borrow().clone() else {
                continue;
            };
            let (now, may_end) = (clock::now(), began.elapsed() >= REDISCOVERY);
            let mut by_stack = BTreeMap::<&str, Vec<&Problem>>::new();
            for problem in &problems.list {
                by_stack.entry(&problem.stack).or_default().push(problem);
            }

            for stack in concerned(&control.store.state(), &by_stack) {
                let current = by_stack.get(stack.as_str()).map_or(&[][..], Vec::as_slice);
                let decide = |state: &State| {
                    let edit = |all: &mut _| follow(all, current, now, may_end);
                    Ok(Vec::from_iter(events::edit(state, &stack, edit)))
                };
                if let Err(error) = Box::pin(commit(&control.store, &decide)).await {
                    debug!(stack, %error, "failed to add a problem to a project's history");
                }
            }
        }
    };
    control.hub.sessions.while_leading(lead).await;
}

/// Returns the stacks that have a problem, or whose history says so.
fn concerned(state: &State, problems: &BTreeMap<&str, Vec<&Problem>>) -> BTreeSet<String> {
    let records = state.list::<kind::Deployment>();
    let open = records.filter(|own| own.extensions.events.iter().any(events::is_open));
    let stacks = open.filter_map(|own| stack_of(&own.labels));
    let stacks = stacks.chain(problems.keys().copied());
    stacks
        .filter(|own| !own.is_empty())
        .map(str::to_owned)
        .collect()
}

/// The message is left out, because it changes and may quote a program's output.
fn follow(all: &mut Vec<HistoryEvent>, current: &[&Problem], now: Timestamp, may_end: bool) {
    let event = |own: &Problem| {
        let text = format!("{} of {}", own.kind.as_str(), own.object);
        events::new(EventKind::Problem, Deployer::default(), &text, own.since)
    };
    let mut current: Vec<_> = current.iter().map(|own| event(own)).collect();

    for open in all.iter_mut().filter(|own| events::is_open(own)) {
        match current.iter().position(|own| own.text == open.text) {
            Some(index) => drop(current.swap_remove(index)),
            None if may_end => open.ended_at = Some(now),
            None => {}
        }
    }
    all.extend(
        current
            .into_iter()
            .filter(|own| now.since(own.at) >= MIN_LENGTH),
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ProblemKind;

    #[test]
    fn a_lasting_problem_is_recorded_once_and_ends_when_the_leader_can_know() {
        let at = |second| Timestamp::from_unix(second, 0);
        let problem = Problem {
            kind: ProblemKind::RequestsSlow,
            object: "shop_web".to_owned(),
            service: String::new(),
            stack: "shop".to_owned(),
            since: at(100),
            message: String::new(),
            output: String::new(),
            command: String::new(),
        };

        let mut all = Vec::new();
        follow(&mut all, &[&problem], at(120), true);
        assert_eq!(all, []);
        follow(&mut all, &[&problem], at(160), true);
        follow(&mut all, &[], at(180), false);
        follow(&mut all, &[&problem], at(200), true);
        follow(&mut all, &[], at(220), true);

        let found: Vec<_> = all
            .iter()
            .map(|own| (&*own.text, own.at, own.ended_at))
            .collect();
        assert_eq!(
            found,
            [("requests_slow of shop_web", at(100), Some(at(220)))]
        );
    }
}
