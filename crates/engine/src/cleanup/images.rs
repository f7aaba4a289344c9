//! Decides which of the images that the cluster does not name are removed, and removes them.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use jiff::Timestamp;
use shoal_image::{Claim, Evictable, ImageId, IndexError, private_prefix};
use shoal_types::image::repository_of;
use tracing::info;

use super::Target;
use crate::{engine::Engine, owner::Stage, row::Row, spawn::blocking};

/// The number of spare images of each kind that stay beyond their [`Kind::grace`].
const MAX_SPARE: usize = 10;
const MAX_AGE: Duration = Duration::from_hours(7 * 24);
/// How long a deployment may need an image that it has stored, even on a nearly full disk.
const DEPLOYMENT_TIME: Duration = Duration::from_hours(1);

/// Why the node has an image that the cluster does not name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    /// A later deployment of its stack has replaced it.
    Superseded,
    /// It is superseded, but still has a tag, such as its version.
    Tagged,
    /// It is a copy of another node's cluster image.
    Copied,
    /// It came from a registry.
    Pulled,
    /// The cluster has named it. Its deployment may be between a migration and an update.
    Submitted,
    /// Its deployment may still build, or wait for an answer.
    Pending,
}

impl Kind {
    /// `newest` has the time at which each stack stored the newest image that the cluster names.
    fn of(spare: &Evictable, newest: &BTreeMap<&str, Timestamp>) -> Self {
        let image = &spare.image;
        let mut names = image.repo_tags.iter().chain(&image.repo_digests);
        match spare.stack.as_deref() {
            Some(stack) => {
                match Self::of_deployment(spare.claim, spare.last_used, newest.get(stack).copied())
                {
                    Self::Superseded if !image.repo_tags.is_empty() => Self::Tagged,
                    kind => kind,
                }
            }
            None if names.all(|name| name.ends_with(image.id.as_str())) => Self::Copied,
            None => Self::Pulled,
        }
    }

    /// A deployment stores all its images before it submits one. An image that was stored later
    /// therefore belongs to a later deployment.
    fn of_deployment(claim: Claim, last_used: Timestamp, newest: Option<Timestamp>) -> Self {
        match claim.submitted_at {
            None => Self::Pending,
            Some(at) if !claim.is_shared && newest > Some(at.max(last_used)) => Self::Superseded,
            Some(_) => Self::Submitted,
        }
    }

    /// Returns how long an image stays, however many there are.
    fn grace(self) -> Duration {
        match self {
            Self::Superseded | Self::Tagged => Duration::ZERO,
            Self::Copied => Duration::from_secs(10),
            Self::Submitted => Duration::from_mins(5),
            Self::Pulled | Self::Pending => Duration::from_hours(24),
        }
    }
}

#[derive(Debug, Clone, Copy)]
struct Spare {
    kind: Kind,
    /// For how long this daemon has seen it without a use.
    idle: Duration,
    /// The time since a deployment stored it or a container was created from it.
    age: Duration,
}

/// Returns the positions of the images to remove, in that order.
fn plan(spares: &[Spare], is_disk_short: bool) -> Vec<usize> {
    let mut order: Vec<usize> = (0..spares.len()).collect();
    order.sort_by_key(|at| (Reverse(spares[*at].kind), spares[*at].age));

    let mut counts = BTreeMap::<Kind, usize>::new();
    order.retain(|at| {
        let Spare { kind, idle, age } = spares[*at];
        let count = counts.entry(kind).or_default();
        *count += 1;

        match kind {
            Kind::Superseded => true,
            Kind::Tagged | Kind::Copied | Kind::Pulled if is_disk_short => true,
            _ if is_disk_short => age >= DEPLOYMENT_TIME,
            _ => idle >= MAX_AGE || (*count > MAX_SPARE && age >= kind.grace()),
        }
    });
    order.reverse();
    order
}

/// Remembers since when images are spare, because a container may run for longer than they stay.
#[derive(Default)]
pub struct ImageCleanup {
    spare_since: BTreeMap<ImageId, Instant>,
}

impl ImageCleanup {
    /// Removes the images beyond their bounds, or as many as `target` needs. It removes nothing
    /// while the images that the cluster names are unknown.
    pub async fn run(&mut self, engine: &Engine, target: Option<Target>) -> Result<(), IndexError> {
        let store = engine.images().clone();
        let all = blocking(move || store.evictable()).await;
        let (images, spares) = self.spares(engine, &all);

        for at in plan(&spares, target.is_some()) {
            // Images share layers, so the disk is measured after each removal.
            if let Some(target) = target
                && !target.is_missed(engine).await
            {
                break;
            }

            let id = &images[at].image.id;
            let is_used = || {
                engine.kept_images().is_none_or(|kept| kept.contains(id))
                    || (target.is_none() && engine.images_of_ended_tasks().contains(id))
                    || engine.image_users().contains_key(id.as_str())
            };
            if engine.images().evict(images[at], &is_used).await? {
                info!(image = %id, "removed an image that the cluster no longer needs");
            }
        }
        Ok(())
    }

    fn spares<'a>(
        &mut self,
        engine: &Engine,
        all: &'a [Evictable],
    ) -> (Vec<&'a Evictable>, Vec<Spare>) {
        let known = std::mem::take(&mut self.spare_since);
        let Some(kept) = engine.kept_images() else {
            return (Vec::new(), Vec::new());
        };
        let (named, mut images): (Vec<_>, Vec<_>) =
            all.iter().partition(|own| kept.contains(&own.image.id));

        // Commands and Dockerfiles may use a name that the Compose file has chosen.
        let mut by_age: Vec<_> = all.iter().collect();
        by_age.sort_by_key(|own| own.image.tagged_at);
        let mut last_builds = BTreeMap::new();
        for (own, stack) in by_age
            .into_iter()
            .filter_map(|own| Some((own, own.stack.as_deref()?)))
        {
            let chosen = own
                .image
                .repo_tags
                .iter()
                .filter(|tag| !is_generated(tag, stack));
            last_builds.extend(chosen.map(|tag| (repository_of(tag), &own.image.id)));
        }
        images.retain(|own| last_builds.values().all(|id| **id != own.image.id));

        let mut newest = BTreeMap::new();
        for (stack, at) in named
            .iter()
            .filter_map(|own| own.stack.as_deref().zip(own.image.tagged_at))
        {
            let latest = newest.entry(stack).or_insert(at);
            *latest = at.max(*latest);
        }

        let spares = images.iter().map(|own| {
            let since = known
                .get(&own.image.id)
                .copied()
                .unwrap_or_else(Instant::now);
            self.spare_since.insert(own.image.id.clone(), since);

            let unused = Timestamp::now()
                .duration_since(own.last_used)
                .unsigned_abs();
            let age = own
                .claim
                .made_at
                .map_or(unused, |at| at.elapsed().min(unused));
            Spare {
                kind: Kind::of(own, &newest),
                idle: since.elapsed().min(age),
                age,
            }
        });
        let spares = spares.collect();
        (images, spares)
    }
}

/// Returns whether `tag` is the default name of a service's build, or is private to the stack.
fn is_generated(tag: &str, stack: &str) -> bool {
    tag.starts_with(&format!("{stack}-")) || tag.starts_with(&private_prefix(stack))
}

impl Engine {
    /// `cp` and `export` of an ended task's container need its image.
    fn images_of_ended_tasks(&self) -> BTreeSet<ImageId> {
        let rows = self.inner.containers().all();
        let images = rows.into_iter().filter_map(|(_, row)| match row {
            Row::Managed(owner) if owner.stage() == Stage::Ended => owner.image(),
            _ => None,
        });
        images.map(|image| image.id.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spare(kind: Kind, minutes: u64) -> Spare {
        let age = Duration::from_mins(minutes);
        Spare {
            kind,
            idle: age,
            age,
        }
    }

    #[test]
    fn only_a_later_deployment_supersedes_an_image() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let kind = |submitted: Option<i64>, is_shared, newest| {
            let claim = Claim {
                made_at: None,
                submitted_at: submitted.map(at),
                is_shared,
            };
            Kind::of_deployment(claim, at(5), Some(at(newest)))
        };

        assert_eq!(kind(Some(3), false, 6), Kind::Superseded);
        assert_eq!(kind(None, false, 6), Kind::Pending);
        assert_eq!(kind(Some(7), false, 6), Kind::Submitted);
        assert_eq!(kind(Some(3), false, 4), Kind::Submitted);
        assert_eq!(kind(Some(3), true, 6), Kind::Submitted);
    }

    #[test]
    fn spare_images_are_limited_by_number_and_age() {
        let twelve = |kind| {
            (1..=12)
                .map(|minutes| spare(kind, minutes))
                .collect::<Vec<_>>()
        };

        assert_eq!(plan(&twelve(Kind::Superseded), false).len(), 12);
        assert_eq!(plan(&twelve(Kind::Tagged), false), [11, 10]);
        assert_eq!(plan(&twelve(Kind::Copied), false), [11, 10]);
        assert!(plan(&twelve(Kind::Pending), false).is_empty());
        assert_eq!(plan(&[spare(Kind::Pending, 7 * 24 * 60)], false), [0]);
    }

    #[test]
    fn a_full_disk_keeps_only_the_images_of_deployments_in_progress() {
        let spares = [
            spare(Kind::Pending, 59),
            spare(Kind::Pending, 60),
            spare(Kind::Pulled, 0),
            spare(Kind::Pulled, 1),
        ];
        assert_eq!(plan(&spares, true), [3, 2, 1]);
    }
}
