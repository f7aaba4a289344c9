//! Decides which commits may be deployed. A commit waits until its checks have passed, and until
//! the project that supplies the images runs it. Missing information never opens the gate.

use std::{collections::BTreeMap, time::Duration};

use shoal_types::{
    Timestamp,
    forge::{Check, CheckState},
    object::{Attempt, Following, Pipeline, Revision, Waiting},
    promotion::Promotion,
};

use super::attempt;

/// Each waiting commit costs requests.
const MAX_WAITING: usize = 10;
/// A repository that has never had checks is deployed if none appears within this time.
pub(super) const GRACE_PERIOD: Duration = Duration::from_secs(30);
/// A commit that waits longer than this needs a person.
pub(super) const OVERDUE: Duration = Duration::from_hours(1);
const MAX_NAMES: usize = 5;

/// The checks of the waiting commits, by their hashes.
pub(crate) type Checks = BTreeMap<String, Vec<Check>>;

pub(crate) struct View<'a> {
    /// `None` if the project does not wait for checks.
    pub checks: Option<&'a Checks>,
    /// The result of the previous request.
    pub earlier: &'a Checks,
    pub promotion: Option<&'a Result<Promotion, String>>,
    pub now: Timestamp,
}

/// Why a commit waits.
#[derive(Debug, PartialEq, Eq)]
enum Hold {
    Pending(String),
    Failed(String),
}

/// Records that the followed reference points to `commit`.
pub(super) fn offer(following: &mut Following, commit: &str, is_gated: bool, now: Timestamp) {
    if !is_gated || commit == following.head {
        commit.clone_into(&mut following.head);
        following.gate.waiting.clear();
        following.gate.error = None;
        return;
    }

    let waiting = &mut following.gate.waiting;
    match waiting.iter().position(|own| own.commit == commit) {
        Some(index) if index + 1 == waiting.len() => return,
        // A force-push has withdrawn the later ones.
        Some(index) => waiting.truncate(index + 1),
        None => waiting.push(Waiting {
            commit: commit.to_owned(),
            since: now,
            reason: "it has only just arrived".to_owned(),
            ..Waiting::default()
        }),
    }
    if waiting.len() > MAX_WAITING {
        // The later commits contain the fault of a failed one, so it is forgotten last.
        let older = &waiting[..MAX_WAITING];
        waiting.remove(older.iter().position(|own| !own.is_blocked).unwrap_or(1));
    }
    following.gate.is_stale = true;
}

/// Makes the waiting commit at `index` the next one to deploy. The older ones are dropped.
pub(super) fn release(following: &mut Following, index: usize, now: Timestamp) {
    let Some(passed) = following.gate.waiting.drain(..=index).next_back() else {
        return;
    };
    following.head.clone_from(&passed.commit);
    if !passed.accept.is_empty() && following.attempt.is_none() {
        following.attempt = Some(Attempt {
            accept: passed.accept,
            ..attempt::new(Revision::Commit(passed.commit), now)
        });
    }
}

/// Releases the newest commit that has passed, and stores why the later ones wait.
pub(crate) fn decide(following: &mut Following, view: &View<'_>) {
    let Some(pipeline) = following.git.as_ref().map(|git| git.pipeline.clone()) else {
        return;
    };
    let mut seen = view.checks.into_iter().flat_map(BTreeMap::values).flatten();
    following.gate.has_checks |= seen.any(|own| own.state != CheckState::Neutral);

    let count = following.gate.waiting.len();
    let holds: Vec<_> = (0..count)
        .map(|index| hold(following, index, &pipeline, view))
        .collect();
    for (own, hold) in following.gate.waiting.iter_mut().zip(&holds) {
        (own.reason, own.is_blocked) = match hold {
            None => continue,
            Some(Hold::Failed(reason)) => (reason.clone(), true),
            Some(Hold::Pending(reason)) => (reason.clone(), view.now.since(own.since) >= OVERDUE),
        };
    }
    if let Some(index) = holds.iter().rposition(Option::is_none) {
        release(following, index, view.now);
    }

    let mut waiting = following.gate.waiting.iter();
    following.gate.is_stale = waiting.any(|own| {
        view.checks
            .is_some_and(|all| !all.contains_key(&own.commit))
    });
    following.gate.error = None;
}

fn hold(following: &Following, index: usize, pipeline: &Pipeline, view: &View<'_>) -> Option<Hold> {
    let waiting = &following.gate.waiting[..=index];
    let own = &waiting[index];

    // Such a commit is skipped anyway, and in a shared repository it may never get checks.
    let last = following.last_commit.as_ref().filter(|last| {
        following.attempt.is_none()
            && (following.head.is_empty() || last.same_until == following.head)
    });
    if own.inputs.is_some() && last.is_some_and(|last| last.report.inputs == own.inputs) {
        return None;
    }

    let of_checks = view.checks.and_then(|all| {
        let Some(checks) = all.get(&own.commit) else {
            return Some(Hold::Pending(
                "its checks have not been read yet".to_owned(),
            ));
        };
        if !pipeline.wait_for.is_empty() {
            return of_named(checks, &pipeline.wait_for);
        }

        let expects_checks = following.gate.has_checks || view.now.since(own.since) < GRACE_PERIOD;
        let has_success = checks.iter().any(|check| check.state == CheckState::Passed);
        let pending = |reason: &str| Some(Hold::Pending(reason.to_owned()));
        unfinished(checks.iter(), "").or_else(|| {
            if !has_success && expects_checks {
                return pending("it has no checks yet");
            }
            // A job may appear only when the one before it has ended.
            if has_success && view.earlier.get(&own.commit) != Some(checks) {
                return pending("more checks may follow");
            }
            inherited(waiting, all)
        })
    });

    of_checks.or_else(|| match view.promotion? {
        Ok(source) if source.has_commit(&own.commit) => None,
        Ok(source) => Some(Hold::Pending(format!("{} does not run it", source.project))),
        Err(reason) => Some(Hold::Pending(reason.clone())),
    })
}

/// Each name needs a check that has passed. A job is also skipped if one that it needs has failed.
fn of_named(checks: &[Check], names: &[String]) -> Option<Hold> {
    let named = |name: &'_ String| -> Vec<&Check> {
        checks.iter().filter(|own| own.is_named(name)).collect()
    };
    unfinished(names.iter().flat_map(named), "").or_else(|| {
        let has_passed = |name: &&String| {
            named(name)
                .iter()
                .any(|own| own.state == CheckState::Passed)
        };
        let missing = names.iter().find(|name| !has_passed(name))?;
        Some(match list(checks.iter()).as_str() {
            _ if !named(missing).is_empty() => {
                Hold::Failed(format!("the check {missing} was skipped"))
            }
            "" => Hold::Pending(format!("it has no check {missing} yet")),
            others => Hold::Pending(format!("it has no check {missing} yet, only {others}")),
        })
    })
}

/// A commit contains the changes before it, but may not run their checks, because CI selects
/// those by the changed paths. Each must pass on its own commit or on a later one. That also holds
/// after a force-push, because an amended commit has the same changes.
fn inherited(waiting: &[Waiting], all: &Checks) -> Option<Hold> {
    let checks = |own: &Waiting| all.get(&own.commit).into_iter().flatten();
    waiting.iter().enumerate().find_map(|(index, earlier)| {
        let open = checks(earlier).filter(|old| {
            let mut later = waiting[index + 1..].iter().flat_map(checks);
            !later.any(|new| new.state == CheckState::Passed && new.base_name() == old.base_name())
        });
        unfinished(
            open,
            &format!(" for the earlier commit {:.7}", earlier.commit),
        )
    })
}

fn unfinished<'a>(checks: impl Iterator<Item = &'a Check>, place: &str) -> Option<Hold> {
    let checks: Vec<_> = checks.collect();
    let with = |state| list(checks.iter().copied().filter(|own| own.state == state));
    match (
        with(CheckState::Failed).as_str(),
        with(CheckState::Pending).as_str(),
    ) {
        ("", "") => None,
        ("", pending) => Some(Hold::Pending(format!("{pending} has not finished{place}"))),
        (failed, _) => Some(Hold::Failed(format!("{failed} has failed{place}"))),
    }
}

/// Anyone who can push chooses the names, so their text is limited.
fn list<'a>(checks: impl Iterator<Item = &'a Check>) -> String {
    let names = checks.map(|own| format!("{:.80}", own.name.replace(char::is_control, " ")));
    let mut names: Vec<_> = names.collect();
    names.dedup();
    if names.len() > MAX_NAMES {
        names.splice(MAX_NAMES.., ["…".to_owned()]);
    }
    names.join(", ")
}

#[cfg(test)]
mod tests;
