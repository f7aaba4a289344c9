//! Lists the restore points of a project, and selects the one that a user means.

use std::time::Duration;

use shoal_raft_store::State;
use shoal_transport::clock::Utc;
use shoal_types::{
    Timestamp,
    object::{HistoryEntry, PointCause, PointState, kind},
};

use super::local;
use crate::backups::points::SavedPoint;

/// For this long, a project that was created again may be the empty result of an accident.
const NEW_PROJECT: Duration = Duration::from_hours(7 * 24);

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Selector {
    Newest,
    /// The newest point up to this time.
    At(Timestamp),
    Id(String),
    /// The state that the last restore has replaced.
    Undo,
    /// The last state of this deployment, or of the one before the last attempt to deploy.
    Rollback(Option<u64>),
    /// The data that this fork has prepared. It is none of the listed points.
    Donated(String),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listed {
    pub id: String,
    pub at: Timestamp,
    pub cause: PointCause,
    pub is_complete: bool,
    /// The number of the deployment that was live. A backup must be read to learn it.
    pub deployment: Option<u64>,
    /// The ID of the backup in the project's repository.
    pub(super) backup: Option<String>,
    /// This cluster has taken it. A predecessor may have continued after the recovery.
    pub(super) is_own: bool,
    /// What a local point has lost since it was taken.
    pub(super) defect: Option<String>,
}

impl Listed {
    /// Returns a sentence with the command that restores this point, or with why none does.
    fn advice(&self, purpose: &str) -> String {
        let (id, flag) = (&self.id, if self.is_complete { "" } else { " --partial" });
        match &self.defect {
            None => format!("For {purpose}, run shoal project restore --point {id}{flag}"),
            Some(defect) => format!("The point with {purpose} cannot be restored: {defect}"),
        }
    }
}

/// Returns the local points of `stack` and its `backups`, oldest first.
pub(super) fn list(state: &State, stack: &str, backups: Vec<SavedPoint>) -> Vec<Listed> {
    let local = state
        .list_in_stack::<kind::LocalPoint>(stack)
        .map(|record| {
            let PointState {
                point,
                cause,
                project,
            } = &record.body;
            let defect = local::defect(state, &record.body, local::usable(state, point));
            Listed {
                id: point.id.clone(),
                at: point.at,
                cause: *cause,
                is_complete: point.is_complete() && defect.is_none(),
                deployment: project.deployment.as_ref().map(|own| own.number),
                backup: None,
                is_own: true,
                defect,
            }
        });
    let saved = backups.into_iter().map(|saved| Listed {
        id: format!("{:.8}", saved.backup.id),
        at: saved.backup.time,
        cause: PointCause::Backup,
        is_complete: saved.is_complete,
        deployment: None,
        is_own: state
            .cluster()
            .is_some_and(|cluster| cluster.id == saved.backup.cluster),
        backup: Some(saved.backup.id),
        defect: None,
    });

    let mut points: Vec<_> = local.chain(saved).collect();
    points.sort_by_key(|point| point.at);
    points
}

pub(super) struct View<'a> {
    /// Both oldest first.
    pub(super) points: &'a [Listed],
    pub(super) history: &'a [HistoryEntry],
    pub(super) allows_partial: bool,
    pub(super) now: Timestamp,
}

impl<'a> View<'a> {
    /// The error continues a sentence that starts with the project's name.
    pub(super) fn select(&self, selector: &Selector) -> Result<&'a Listed, String> {
        let mut points = self.points.iter();
        match selector {
            Selector::Newest => self.newest(),
            Selector::At(at) => self
                .until(*at)
                .ok_or_else(|| format!("has no restore point from before {}", Utc(*at))),
            Selector::Id(id) => points
                .find(|point| {
                    point.id == *id
                        || (id.len() > point.id.len()
                            && point.backup.as_ref().is_some_and(|own| own.starts_with(id)))
                })
                .ok_or_else(|| format!("has no restore point {id:?}")),
            Selector::Undo => points
                .rfind(|point| point.cause == PointCause::Restore)
                .ok_or_else(|| "has no restore to undo".to_owned()),
            Selector::Rollback(Some(number)) => {
                self.end_of(Some(*number), &format!("the end of deployment {number}"))
            }
            Selector::Rollback(None) => self.before_last_deployment(),
            Selector::Donated(fork) => Err(format!("has no restore point {fork:?}")),
        }
    }

    /// A replaced state is what the user has rejected, so no time selects it.
    fn until(&self, at: Timestamp) -> Option<&'a Listed> {
        let points = self
            .points
            .iter()
            .filter(|point| point.at <= at && point.cause != PointCause::Restore);
        points.max_by_key(|point| {
            (
                point.is_complete || self.allows_partial,
                point.is_own,
                point.at,
            )
        })
    }

    fn newest(&self) -> Result<&'a Listed, String> {
        let newest = self.until(Timestamp(i64::MAX));
        let newest =
            newest.ok_or("has no restore point. Backups create them: see shoal backup init")?;

        let first = self.history.first().filter(|entry| entry.number <= 1);
        let created_at = first
            .map(|entry| entry.started_at)
            .filter(|at| *at < newest.at && self.now.since(*at) < NEW_PROJECT);
        match created_at.and_then(|at| self.until(at)) {
            None => Ok(newest),
            Some(former) => Err(format!(
                "was removed and deployed again. {}. {}",
                former.advice("its last state before that"),
                newest.advice("the newest state")
            )),
        }
    }

    /// Returns the point from before the attempt to replace the deployment `number`.
    fn end_of(&self, number: Option<u64>, time: &str) -> Result<&'a Listed, String> {
        // The numbers start again after a removal, whereas the points stay with the volumes. An
        // earlier point with this number has the data of the removed project.
        let mut entries = self.history.iter();
        let entry = entries.rfind(|entry| entry.attempt == 0 && Some(entry.number) == number);
        let mut points = self.points.iter().filter(|point| {
            point.cause == PointCause::Deployment
                && point.deployment == number
                && entry.is_none_or(|entry| entry.started_at <= point.at)
        });
        let first = points.next().ok_or_else(|| without_point(time))?;

        // An attempt that was undone may have migrated the data, or may be long past.
        match points.next_back() {
            None => Ok(first),
            Some(last) => Err(format!(
                "had several attempts to deploy. {}. {}",
                first.advice("the state before the first"),
                last.advice("the state before the last (it has more writes, but may be migrated)")
            )),
        }
    }

    fn before_last_deployment(&self) -> Result<&'a Listed, String> {
        let time = "before its last deployment";
        let last = self
            .points
            .iter()
            .rfind(|point| matches!(point.cause, PointCause::Deployment | PointCause::Retry));
        let last = last.ok_or_else(|| without_point(time))?;

        // Going back beyond a later deployment that took no point would lose more than the user
        // expects. A rollback without the data is only the first half of this request.
        let mut later = self
            .history
            .iter()
            .filter(|entry| entry.started_at > last.at && !entry.result.is_rehearsal());
        if later.any(|entry| entry.restored.is_none() || entry.restored != last.deployment) {
            return Err(format!(
                "was changed again after its last restore point. {}",
                last.advice(&format!("the state of {}", Utc(last.at)))
            ));
        }
        self.end_of(last.deployment, time)
    }
}

fn without_point(time: &str) -> String {
    format!(
        "has no restore point from {time}. A deployment takes one if it changes an image, and the \
         project has a protected volume or sets x-restore-points to all"
    )
}

#[cfg(test)]
mod tests {
    use PointCause::{Backup, Deployment, Restore, Retry};
    use shoal_types::object::HistoryResult;

    use super::*;

    fn point(at: i64, cause: PointCause, deployment: u64) -> Listed {
        Listed {
            id: at.to_string(),
            at: Timestamp(at),
            cause,
            is_complete: true,
            deployment: Some(deployment),
            backup: None,
            is_own: true,
            defect: None,
        }
    }

    fn deployed(at: i64, number: u64) -> HistoryEntry {
        HistoryEntry {
            number,
            started_at: Timestamp(at),
            result: HistoryResult::Deployed,
            ..HistoryEntry::default()
        }
    }

    fn select(points: &[Listed], history: &[HistoryEntry], selector: &Selector) -> Option<i64> {
        let view = View {
            points,
            history,
            allows_partial: false,
            now: Timestamp(100),
        };
        view.select(selector).ok().map(|point| point.at.0)
    }

    #[test]
    fn an_error_suggests_only_commands_that_can_succeed() {
        let mut points = [point(11, Deployment, 1), point(21, Deployment, 1)];
        points[0].is_complete = false;
        (points[1].is_complete, points[1].defect) = (false, Some("it is lost".to_owned()));

        for (selector, deployed_at, commands) in [
            (Selector::Newest, 15, 1),
            (Selector::Rollback(None), 5, 1),
            (Selector::Rollback(None), 30, 0),
        ] {
            let view = View {
                points: &points,
                history: &[deployed(deployed_at, 1)],
                allows_partial: false,
                now: Timestamp(100),
            };
            let error = view.select(&selector).unwrap_err();
            assert!(error.ends_with("cannot be restored: it is lost"), "{error}");
            for text in ["--point", "--point 11 --partial"] {
                assert_eq!(error.matches(text).count(), commands, "{error}");
            }
        }
    }

    #[test]
    fn a_time_skips_incomplete_replaced_and_foreign_states() {
        let points = [
            point(10, Backup, 1),
            Listed {
                is_complete: false,
                ..point(20, Backup, 1)
            },
            point(30, Restore, 1),
            Listed {
                is_own: false,
                ..point(40, Backup, 1)
            },
            point(50, Deployment, 1),
        ];

        let selected = [9, 10, 49, 50].map(|at| select(&points, &[], &Selector::At(Timestamp(at))));
        assert_eq!(selected, [None, Some(10), Some(10), Some(50)]);
        assert_eq!(select(&points, &[], &Selector::Undo), Some(30));
    }

    #[test]
    fn the_default_is_never_the_point_of_a_project_that_was_created_again() {
        let points = [point(10, Backup, 7), point(30, Backup, 1)];
        let newest = |created_at| select(&points, &[deployed(created_at, 1)], &Selector::Newest);
        assert_eq!([5, 20, 40].map(newest), [Some(30), None, Some(30)]);
    }

    #[test]
    fn a_rollback_ignores_the_points_of_a_removed_project_with_the_same_numbers() {
        let points = [point(11, Deployment, 1), point(31, Deployment, 1)];
        let history = [deployed(20, 1), deployed(30, 2)];

        let selected = select(&points, &history, &Selector::Rollback(None));
        assert_eq!(selected, Some(31));
        let selected = select(&points[..1], &history, &Selector::Rollback(Some(1)));
        assert_eq!(selected, None);
    }

    #[test]
    fn a_rollback_selects_the_state_before_the_first_attempt_of_the_last_deployment() {
        let points = [
            point(11, Deployment, 1),
            point(21, Deployment, 2),
            point(31, Retry, 2),
        ];
        let after = |live: HistoryEntry| select(&points, &[live], &Selector::Rollback(None));

        assert_eq!(after(deployed(10, 2)), Some(21));
        assert_eq!(after(deployed(30, 3)), Some(21));
        let rehearsal = HistoryEntry {
            result: HistoryResult::RehearsalFailed,
            ..deployed(40, 3)
        };
        assert_eq!(after(rehearsal), Some(21));
        assert_eq!(
            after(HistoryEntry {
                restored: Some(2),
                ..deployed(40, 4)
            }),
            Some(21)
        );
        assert_eq!(after(deployed(40, 4)), None);
        assert_eq!(
            after(HistoryEntry {
                result: HistoryResult::Undone,
                ..deployed(40, 3)
            }),
            None
        );
        let undone = [point(11, Deployment, 1), point(21, Deployment, 1)];
        assert_eq!(select(&undone, &[], &Selector::Rollback(None)), None);
        assert_eq!(select(&points, &[], &Selector::Rollback(Some(1))), Some(11));
    }
}
