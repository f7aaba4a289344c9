//! The restore points whose data stays on the nodes: what they cover, and when they expire.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    time::Duration,
};

use shoal_raft_store::{Change, State};
use shoal_types::{
    Id, Timestamp,
    object::{LocalPoint, Point, PointCause, PointSource, PointState, SavedProject, kind},
    spec::{STACK_LABEL, stack_of},
};

use crate::{
    coverage::unsaved::undecided_paths,
    projects::{activity, deployments::facts, stacks::is_down},
    volumes::{nodes::home_copy, operations::lost_node, sets},
};

/// The number of a stack's newest points from before deployments that are kept.
const DEPLOYMENTS_KEPT: usize = 3;
const DEPLOYMENT_LIFETIME: Duration = Duration::from_hours(7 * 24);
/// Replaced states expire only by age. Trying several points must not delete the original state.
const RESTORE_LIFETIME: Duration = Duration::from_hours(30 * 24);
/// A nightly copy from another project would otherwise keep thirty copies of its data.
const COPIES_KEPT: usize = 3;

const DATA_TARGETS: [&str; 2] = ["/data", "/var/lib"];

/// Returns whether a restore of `stack` may replace the volume, which another project may own.
pub(super) fn may_replace(state: &State, stack: &str, volume: &str) -> bool {
    sets::project_of(state, volume).is_none_or(|owner| owner == stack)
}

/// The volumes of the point that a deployment takes.
#[derive(Debug, Default)]
pub struct Coverage {
    pub captured: BTreeSet<String>,
    /// The volumes with data that are left out, each with the reason.
    pub omitted: BTreeMap<String, String>,
}

impl Coverage {
    /// Unprotected volumes are copied, which takes time and space, so they need `copies_all`.
    pub fn of(state: &State, stack: &str, copies_all: bool) -> Self {
        let (mut coverage, mut empty) = (Self::default(), Vec::new());
        if state.fork_of(stack).is_some() {
            return coverage;
        }

        for name in sets::of_project(state, stack) {
            let copy = state.volume(&name).and_then(|own| home_copy(state, own));
            if !may_replace(state, stack, &name) {
                continue;
            }

            // A node reports a new volume late.
            let protect = state
                .volume(&name)
                .and_then(|volume| volume.extensions.protect.as_ref());
            let is_image = copy.map_or_else(
                || protect.is_some_and(|own| own.is_image()),
                |copy| copy.is_image,
            );
            if copies_all || is_image {
                coverage.captured.insert(name);
            } else if copy.is_some_and(|copy| copy.is_empty) {
                empty.push(name);
            } else if !copy.is_some_and(|copy| copy.allows_overlap) {
                let reason = "it is not protected, and x-restore-points was not set to all";
                coverage.omitted.insert(name, reason.to_owned());
            }
        }

        // Empty volumes cost nothing to copy, and would otherwise make the point incomplete.
        if !coverage.captured.is_empty() {
            coverage.captured.extend(empty);
        }
        coverage
    }
}

/// Returns a host path that a point of all data would lack, although no user has excluded it.
///
/// Services also mount configuration and code writable, above all those that are pinned to the node
/// with their project's directory. For those, or if the point `has_other_data`, a path counts only
/// if it has open files, or is mounted where images keep their data.
pub(super) fn unsaved_data(state: &State, stack: &str, has_other_data: bool) -> Option<PathBuf> {
    state.services_in_stack(stack).find_map(|service| {
        let baseline = facts::of(state, stack).and_then(|all| all.services.get(&service.spec.name));
        let constraints = &service.spec.task.placement.constraints;
        let is_only_data =
            !has_other_data && !constraints.iter().any(|own| own.starts_with("node.id=="));
        let is_open = |path: &PathBuf| {
            let mut mounts = baseline.iter().flat_map(|own| &own.behavior.mounts);
            mounts.any(|(target, own)| {
                Path::new(&own.source) == path
                    && (!own.files.is_empty()
                        || DATA_TARGETS
                            .iter()
                            .any(|top| Path::new(target).starts_with(top)))
            })
        };
        undecided_paths(state, service)
            .find(|path| is_open(path) || (is_only_data && path.extension().is_none()))
    })
}

/// Returns an ID with `prefix` and the time in UTC.
pub(super) fn new_id(prefix: &str, now: Timestamp) -> String {
    let time = jiff::Timestamp::from_nanosecond(now.0.into()).unwrap_or_default();
    format!("{prefix}{}", time.strftime("%Y%m%d-%H%M%S%.3f"))
}

pub(crate) fn create(stack: &str, id: Id<kind::LocalPoint>, body: PointState) -> Change {
    let mut record = LocalPoint::new(id, format!("{stack}/{}", body.point.id), body);
    record
        .labels
        .insert(STACK_LABEL.to_owned(), stack.to_owned());
    Change::create_named(record)
}

pub(crate) fn find<'a>(state: &'a State, stack: &str, id: &str) -> Option<&'a LocalPoint> {
    state
        .get_by_name(&format!("{stack}/{id}"))
        .map(AsRef::as_ref)
}

/// Returns what can be restored of `point`. Snapshots stay behind when their volume gets a new home.
pub(crate) fn usable(state: &State, point: &Point) -> Point {
    let mut usable = point.clone();
    for (volume, source) in &point.volumes {
        let home = state.volume(volume).and_then(|record| record.body.home);
        let PointSource::Snapshot { node, .. } = source else {
            continue;
        };
        let holder = state.node(node).map(|node| &node.description.hostname);
        let reason = match (holder, home.filter(|home| home != node)) {
            (None, _) => "the node with its snapshot was removed".to_owned(),
            (Some(name), _) if is_down(state, *node) => {
                format!("its snapshot is on {name}, which is down")
            }
            (Some(_), None) => continue,
            (Some(_), Some(home)) => match lost_node(state, home) {
                Some(problem) => format!("it has moved, and {problem}"),
                None => continue,
            },
        };

        usable.volumes.remove(volume);
        usable.missing.insert(volume.clone(), reason);
    }
    usable
}

/// Describes what a point has lost since it was taken, if `usable` is the rest of its data.
pub(super) fn defect(state: &State, taken: &PointState, usable: Point) -> Option<String> {
    if !has_files(state, &taken.project) {
        return Some("a secret or config of it was removed".to_owned());
    }

    let mut lost = usable.missing;
    lost.retain(|volume, _| taken.point.volumes.contains_key(volume));
    (!lost.is_empty()).then(|| format!("it lacks {}", lacks(&lost)))
}

pub(super) fn lacks(missing: &BTreeMap<String, String>) -> String {
    let parts: Vec<_> = missing
        .iter()
        .map(|(name, reason)| format!("volume {name} ({reason})"))
        .collect();
    parts.join(" and ")
}

/// Returns whether the secrets and configs of the saved services still exist. A user can remove them.
fn has_files(state: &State, project: &SavedProject) -> bool {
    let mut containers = project
        .services
        .iter()
        .map(|service| &service.spec.task.container);
    containers.all(|own| {
        own.secrets.iter().all(|file| state.get(file.id).is_some())
            && own.configs.iter().all(|file| state.get(file.id).is_some())
    })
}

/// Returns the points to delete with their snapshots.
pub(super) fn expired(state: &State, now: Timestamp) -> Vec<&LocalPoint> {
    let mut stacks = BTreeMap::<&str, Vec<&LocalPoint>>::new();
    for record in state.list::<kind::LocalPoint>() {
        stacks
            .entry(stack_of(&record.labels).unwrap_or_default())
            .or_default()
            .push(record);
    }
    stacks.retain(|stack, _| activity::restore(state, stack).is_none());
    stacks
        .into_values()
        .flat_map(|points| expired_of_stack(points, now))
        .collect()
}

fn expired_of_stack(mut points: Vec<&LocalPoint>, now: Timestamp) -> Vec<&LocalPoint> {
    points.sort_by_key(|record| Reverse(record.meta.version));
    let deployments = || {
        points
            .iter()
            .copied()
            .filter(|record| record.body.cause != PointCause::Restore)
    };

    // Retries of a failed deployment must not displace the state from before its first attempt.
    let number = |record: &LocalPoint| {
        record
            .body
            .project
            .deployment
            .as_ref()
            .map(|own| own.number)
    };
    let live = deployments().next().and_then(number);
    let first_attempt = deployments().rfind(|record| number(record) == live);
    let kept: Vec<_> = deployments()
        .take(DEPLOYMENTS_KEPT)
        .chain(first_attempt)
        .map(|record| record.id)
        .collect();

    let copies = points
        .iter()
        .filter(|record| record.body.point.precedes_copy);
    let surplus: Vec<_> = copies.skip(COPIES_KEPT).map(|record| record.id).collect();

    points.retain(
        |record| match (record.body.cause, now.since(record.meta.created_at)) {
            (PointCause::Restore, age) => age > RESTORE_LIFETIME || surplus.contains(&record.id),
            (_, age) => age > DEPLOYMENT_LIFETIME || !kept.contains(&record.id),
        },
    );
    points
}

#[cfg(test)]
mod tests {
    use PointCause::{Deployment, Restore, Retry};
    use shoal_types::object::DeploymentState;

    use super::*;
    use crate::draft::Draft;

    #[test]
    fn retries_and_further_restores_do_not_displace_the_original_state() {
        let mut state = State::default();
        for (number, cause) in (0..).zip([
            Restore, Deployment, Deployment, Deployment, Retry, Deployment, Retry, Restore,
            Restore, Restore,
        ]) {
            let point = Point {
                id: format!("{number}"),
                ..Point::default()
            };
            let deployment = Some(DeploymentState {
                number: number.min(2).into(),
                ..DeploymentState::default()
            });
            let body = PointState {
                point,
                cause,
                project: SavedProject {
                    deployment,
                    ..SavedProject::default()
                },
            };
            let mut draft = Draft::new(state, Timestamp::EPOCH);
            draft
                .push(create("shop", Id::from_random([number; 17]), body))
                .unwrap();
            state = draft.state;
        }

        let after = |days: u64| -> String {
            let points = expired(
                &state,
                Timestamp::EPOCH.after(Duration::from_hours(24 * days)),
            );
            points
                .iter()
                .rev()
                .map(|record| record.body.point.id.as_str())
                .collect()
        };
        assert_eq!(
            [7, 8, 30, 31].map(after),
            ["13", "123456", "123456", "0123456789"]
        );
    }
}
