//! Decides when a new image is deployed. All functions are pure.
//!
//! A service has at most one candidate: the image that its tag names now. An image that was replaced
//! while it waited is never deployed, because that is how a publisher withdraws a release.
//!
//! The result of an update is recorded, so a failed image is not offered again at each poll.

use std::collections::BTreeMap;

use shoal_raft_store::State;
use shoal_types::{
    Timestamp,
    image::tag_of,
    object::{
        Candidate, CandidateStage as Stage, Following, ImageWatch, Recipe, Revision, Tried,
        UpdatePolicy,
    },
    unattended::{Outcome, Report},
};

use super::lookup::{Check, Found};
use crate::projects::{deployments::recipe, following};

const MAX_FAILED_IMAGES: usize = 32;
const MAX_FAILURES: usize = 16;

/// The pinned images of an update, by service.
type Images = BTreeMap<String, String>;

/// The result of one poll.
pub(super) struct Poll<'a> {
    /// `None` while nothing may be deployed or announced.
    pub(super) policy: Option<&'a UpdatePolicy>,
    pub(super) checks: &'a [Check],
    /// The recipes of the recorded deployments, oldest first.
    /// Each comes with whether its deployment was a rollback or a restore.
    pub(super) recipes: &'a [(&'a Recipe, bool)],
    /// Returns when the registry last answered for a service.
    pub(super) answered_at: &'a dyn Fn(&str) -> Timestamp,
    pub(super) now: Timestamp,
}

impl Poll<'_> {
    pub(super) fn apply(&self, following: &mut Following) {
        let watch = &mut following.images;
        if watch.policy.as_ref() != self.policy {
            (watch.policy, watch.since) = (self.policy.cloned(), self.now);
        }

        let candidates = self
            .checks
            .iter()
            .filter_map(|check| Some((check.service.clone(), self.candidate(watch, check)?)));
        watch.candidates = candidates.collect();

        let is_behind = |service: &String| {
            watch
                .candidates
                .get(service)
                .is_some_and(|new| new.stage != Stage::Deployed)
        };
        let is_open = |tried: &Tried| services(tried).any(is_behind);
        watch.failures.retain(is_open);
        following
            .last_images
            .take_if(|tried| !is_success(tried.report.outcome) && !is_open(tried));
    }

    fn candidate(&self, watch: &ImageWatch, check: &Check) -> Option<Candidate> {
        let old = watch
            .candidates
            .get(&check.service)
            .filter(|old| tag_of(&old.image) == tag_of(&check.image));
        let mut new = match &check.found {
            Found::Newer { image, manifests } => self.sighting(watch, check, old, image, manifests),
            Found::Current => old.filter(|old| old.image == check.image)?.clone(),
            Found::Error(_) => old?.clone(),
            Found::Built | Found::Pinned | Found::Unresolved => return None,
        };

        let is_recorded = self
            .recipes
            .last()
            .is_some_and(|(recipe, _)| has(recipe, &check.service, &new.image));
        new.stage = match (&check.found, new.stage) {
            (Found::Current, stage)
                if is_recorded || matches!(stage, Stage::Waiting | Stage::Announced) =>
            {
                Stage::Deployed
            }
            // Nothing shows that the tag still names the image.
            (Found::Error(_), Stage::Due) => Stage::Waiting,
            (Found::Newer { .. }, Stage::Deployed) => Stage::RolledBack,
            (Found::Newer { .. }, stage @ (Stage::Waiting | Stage::Due | Stage::Announced)) => {
                let is_due = due_at(watch, &new).is_some_and(|time| time <= self.now);
                let only_notifies = self.policy.is_none_or(|policy| policy.only_notifies);
                match (is_due, only_notifies) {
                    (true, false) => Stage::Due,
                    (_, true) if is_due || stage == Stage::Announced => Stage::Announced,
                    _ => Stage::Waiting,
                }
            }
            (_, stage) => stage,
        };
        Some(new)
    }

    fn sighting(
        &self,
        watch: &ImageWatch,
        check: &Check,
        old: Option<&Candidate>,
        image: &str,
        manifests: &[String],
    ) -> Candidate {
        // A new index that differs only for other platforms keeps the age and the result.
        let peers = watch
            .candidates
            .values()
            .filter(|peer| tag_of(&peer.image) == tag_of(image) && peer.stage != Stage::Deployed);
        let mut known = old.into_iter().chain(peers);
        if let Some(same) = known.find(|known| known.image == image || known.manifests == manifests)
        {
            // The registry may have deleted the earlier index.
            let is_pending = matches!(same.stage, Stage::Waiting | Stage::Due | Stage::Announced);
            return Candidate {
                image: if is_pending { image } else { &same.image }.to_owned(),
                ..same.clone()
            };
        }

        let last_use = self
            .recipes
            .iter()
            .rposition(|(recipe, _)| has(recipe, &check.service, image));
        let successor = last_use.and_then(|index| self.recipes.get(index + 1));
        let stage = if watch.failed_images.iter().any(|failed| failed == image) {
            Stage::Refused
        } else if successor.is_some_and(|(_, is_rollback)| *is_rollback) {
            Stage::RolledBack
        } else {
            Stage::Waiting
        };

        let skipped = old.filter(|old| old.stage == Stage::Waiting);
        Candidate {
            image: image.to_owned(),
            manifests: manifests.to_vec(),
            stage,
            seen_at: self.now,
            absent_at: (self.answered_at)(&check.service),
            skipped: skipped.map_or(0, |old| old.skipped.saturating_add(1)),
            behind_since: skipped.map_or(self.now, |old| old.behind_since),
        }
    }
}

fn has(recipe: &Recipe, service: &str, image: &str) -> bool {
    recipe
        .services
        .get(service)
        .is_some_and(|entry| entry.image == image)
}

/// Returns the first scheduled time at which `candidate` is old enough. It follows from stored
/// times alone, so the next leader catches up on a missed one.
fn due_at(watch: &ImageWatch, candidate: &Candidate) -> Option<Timestamp> {
    let policy = watch.policy.as_ref()?;
    let aged_at = if policy.min_age.is_zero() {
        candidate.absent_at
    } else {
        candidate.seen_at.after(policy.min_age)
    };
    Some(policy.next_after(aged_at.max(watch.since)))
}

/// Returns whether the tag moves so often that none of its images has reached the minimum age.
pub(crate) fn is_starved(watch: &ImageWatch, candidate: &Candidate) -> bool {
    let Some(policy) = watch
        .policy
        .as_ref()
        .filter(|policy| !policy.min_age.is_zero())
    else {
        return false;
    };
    let first_due = policy.next_after(
        candidate
            .behind_since
            .max(watch.since)
            .after(policy.min_age),
    );
    candidate.stage == Stage::Waiting && candidate.skipped >= 2 && first_due <= candidate.seen_at
}

/// Says what happens to `candidate`. Returns `None` if it is live.
pub fn describe(watch: &ImageWatch, candidate: &Candidate) -> Option<String> {
    let text = match (candidate.stage, due_at(watch, candidate)) {
        (Stage::Deployed, _) => return None,
        (Stage::Waiting, Some(time)) => {
            let time = jiff::Timestamp::from_nanosecond(time.0.into()).ok()?;
            return Some(time.strftime("waits until %F %R UTC").to_string());
        }
        (Stage::Waiting, None) => "paused",
        (Stage::Due, _) => "due",
        (Stage::Announced, _) => "announced",
        (Stage::RolledBack, _) => "rolled back",
        (Stage::Refused, _) => "tried and not deployed",
    };
    Some(text.to_owned())
}

/// Returns the next update of `stack`.
pub(crate) fn due(state: &State, stack: &str, following: &Following) -> Option<Images> {
    let watch = &following.images;
    watch
        .candidates
        .values()
        .find(|new| new.stage == Stage::Due)?;
    following::grant(state, stack)?;

    // A deployment since the last poll may have changed the policy, a tag or a label.
    let checks = super::lookup::questions(state, stack);
    let is_followed = |(service, image): (&String, &String)| {
        checks.iter().any(|(check, question)| {
            check.service == *service
                && question.is_some()
                && !check.is_excluded
                && tag_of(&check.image) == tag_of(image)
        })
    };
    let images = next(watch, recipe::of(state, stack)?)?;
    (watch.policy.as_ref() == following::policy(state, stack) && images.iter().all(is_followed))
        .then_some(images)
}

/// Each tag is a separate update, so that one failure does not hold up the others. A service and
/// its migration go together, even if they have different tags.
pub(super) fn next(watch: &ImageWatch, recipe: &Recipe) -> Option<Images> {
    let needs = |service: &str, migration: &String| {
        recipe
            .services
            .get(service)
            .is_some_and(|entry| entry.migrations.contains(migration))
    };

    let mut seeds = watch
        .candidates
        .iter()
        .filter(|(_, new)| new.stage == Stage::Due);
    seeds.find_map(|(seed, candidate)| {
        let mut images = Images::from([(seed.clone(), candidate.image.clone())]);
        while let Some((service, new)) = watch.candidates.iter().find(|(service, new)| {
            // The deployment refuses a migration whose dependent stays behind.
            let is_wanted = new.stage != Stage::RolledBack;
            let is_linked = |(member, image): (&String, &String)| {
                *image == new.image
                    || needs(member, service)
                    || (is_wanted && needs(service, member))
            };
            new.stage != Stage::Deployed
                && !images.contains_key(*service)
                && images.iter().any(is_linked)
        }) {
            if new.stage == Stage::Waiting {
                return None;
            }
            images.insert(service.clone(), new.image.clone());
        }
        Some(images)
    })
}

/// Returns whether a tag no longer names one of the `images`, or is no longer followed.
pub(crate) fn is_withdrawn(following: &Following, images: &Images) -> bool {
    let candidates = &following.images.candidates;
    images.iter().any(|(service, image)| {
        candidates
            .get(service)
            .is_none_or(|new| new.image != *image)
    })
}

/// Cancels an update whose aged image was withdrawn, for example during its rehearsal. It must not
/// have changed a service yet.
pub(super) fn cancel_withdrawn(following: &mut Following) {
    let has_aged = following
        .images
        .policy
        .iter()
        .any(|policy| !policy.min_age.is_zero());
    if let Some(Revision::Images(images)) = following.attempt.as_ref().map(|open| &open.revision)
        && has_aged
        && is_withdrawn(following, images)
    {
        following.attempt = None;
    }
}

/// Records the final `report` of an update. The caller then replaces `last_images`.
pub(crate) fn settle(following: &mut Following, images: &Images, report: &Report) {
    let (watch, outcome) = (&mut following.images, report.outcome);
    for (service, image) in images {
        if let Some(new) = watch
            .candidates
            .get_mut(service)
            .filter(|new| new.image == *image)
        {
            new.stage = if is_success(outcome) {
                Stage::Deployed
            } else {
                Stage::Refused
            };
        }
        watch.failed_images.retain(|failed| failed != image);
        if !is_success(outcome) && outcome != Outcome::Hazard && !report.needs_files {
            watch.failed_images.insert(0, image.clone());
        }
    }
    watch.failed_images.truncate(MAX_FAILED_IMAGES);

    if let Some(last) = following
        .last_images
        .take_if(|last| !is_success(last.report.outcome))
    {
        watch.failures.insert(0, last);
    }
    watch
        .failures
        .retain(|tried| services(tried).any(|service| !images.contains_key(service)));
    watch.failures.truncate(MAX_FAILURES);
}

/// Forgets the refusals that have asked for a deployment from files, so that their images wait again.
pub(crate) fn reopen(following: &mut Following) {
    let watch = &mut following.images;
    let needs_files = |tried: &mut Tried| tried.report.needs_files;
    let last = following.last_images.take_if(needs_files);
    for tried in watch.failures.extract_if(.., needs_files).chain(last) {
        for service in services(&tried) {
            if let Some(new) = watch.candidates.get_mut(service)
                && new.stage == Stage::Refused
                && !watch.failed_images.contains(&new.image)
            {
                new.stage = Stage::Waiting;
            }
        }
    }
}

fn is_success(outcome: Outcome) -> bool {
    matches!(outcome, Outcome::Deployed | Outcome::Unchanged)
}

fn services(tried: &Tried) -> impl Iterator<Item = &String> {
    let images = match &tried.revision {
        Revision::Images(images) => Some(images),
        Revision::Commit(_) => None,
    };
    images.into_iter().flat_map(BTreeMap::keys)
}
