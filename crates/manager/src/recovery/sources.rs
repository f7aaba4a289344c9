//! Chooses the data of each volume: a surviving copy, its project's restore point, or a backup.

use std::{collections::BTreeMap, time::Duration};

use shoal_raft_store::State;
use shoal_types::{
    ClusterId, Timestamp,
    object::{Point, PointSource},
    wire::backup::Backup,
};

use super::survivors::{Search, Survivor};
use crate::volumes::sets;

/// A volume whose backups keep failing must not set its project back by more than this.
const MAX_SETBACK: Duration = Duration::from_hours(48);

/// The backups of each volume, or why they could not be listed.
pub(super) type Listings = BTreeMap<String, Result<Vec<Backup>, String>>;
/// The data for each volume, or why there is none.
pub(super) type Sources = BTreeMap<String, Result<RecoverySource, String>>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RecoverySource {
    Backup(Backup),
    Survivor(Survivor),
}

impl RecoverySource {
    /// Returns the moment of the data, or `None` if it has every write.
    pub(super) fn time(&self) -> Option<Timestamp> {
        match self {
            Self::Backup(backup) => Some(backup.time),
            Self::Survivor(copy) => copy.time(),
        }
    }
}

/// Returns the newest backup of the highest epoch. Other clusters' backups count only if `cluster`
/// has none, as when it was lost again soon after its own recovery.
pub(super) fn newest(
    backups: &[Backup],
    cluster: Option<ClusterId>,
    at: Option<Timestamp>,
) -> Option<&Backup> {
    let eligible = backups
        .iter()
        .filter(|backup| at.is_none_or(|at| backup.time <= at));
    eligible.max_by_key(|backup| (Some(backup.cluster) == cluster, backup.epoch, backup.time))
}

pub(super) struct Choice<'a> {
    pub(super) lost: &'a State,
    pub(super) listings: &'a Listings,
    pub(super) at: Option<Timestamp>,
    /// `None` if only backups may be used.
    pub(super) search: Option<Search<'a>>,
}

impl<'a> Choice<'a> {
    /// `points` has the restore point of each project.
    pub(super) fn sources(&self, points: &[(&str, &Point)]) -> Sources {
        let names = self.listings.keys();
        let mut sources: Sources = names
            .map(|name| (name.clone(), self.newest_data(name)))
            .collect();

        for (stack, point) in points {
            for (name, backup) in self.of_point(stack, point) {
                sources.insert(name, Ok(RecoverySource::Backup(backup.clone())));
            }
        }
        sources
    }

    fn backups(&self, name: &str) -> &'a [Backup] {
        let listing = self.listings.get(name);
        listing
            .and_then(|own| own.as_deref().ok())
            .unwrap_or_default()
    }

    pub(super) fn newest_backup(&self, name: &str) -> Option<&'a Backup> {
        newest(
            self.backups(name),
            self.lost.cluster().map(|own| own.id),
            self.at,
        )
    }

    /// Returns the surviving copy, unless `backup` is newer.
    fn survivor(&self, name: &str, backup: Option<&Backup>) -> Option<Survivor> {
        let copy = self
            .search
            .as_ref()?
            .newest(name, self.newest_backup(name))?;
        backup
            .is_none_or(|backup| copy.outranks(backup))
            .then_some(copy)
    }

    fn newest_data(&self, name: &str) -> Result<RecoverySource, String> {
        let backup = self.newest_backup(name);
        let copy = self.survivor(name, backup).map(RecoverySource::Survivor);
        if let Some(source) = copy.or_else(|| backup.cloned().map(RecoverySource::Backup)) {
            return Ok(source);
        }

        let record = self.lost.backup_record(name);
        let had_backup = record.is_some_and(|own| own.body.last.is_some());
        let reason = match self.listings.get(name) {
            Some(Err(error)) => error.as_str(),
            Some(Ok(all)) if !all.is_empty() => {
                "all of its backups are newer than the time of --at"
            }
            _ if had_backup => "it has no backup any more, because its repository was removed",
            _ => "it has no backup",
        };
        Err(reason.to_owned())
    }

    /// Returns the point's backups, or none if the project has better data.
    fn of_point(&self, stack: &str, point: &Point) -> Vec<(String, &'a Backup)> {
        let saved = point.volumes.iter().filter_map(|(name, source)| {
            let PointSource::Backup { id } = source else {
                return None;
            };
            let backup = self.backups(name).iter().find(|own| own.id == *id)?;
            let is_own = sets::project_of(self.lost, name).is_none_or(|own| own == stack);
            is_own.then(|| (name.clone(), backup))
        });
        let saved: Vec<_> = saved.collect();

        // Beside newer data on a server, each volume's newest data leaves the smallest gap.
        let is_superseded = saved.iter().any(|(name, backup)| {
            self.survivor(name, Some(backup)).is_some()
                || self.newest_backup(name).is_some_and(|newest| {
                    newest.cluster != backup.cluster
                        || (self.at.is_none() && newest.time.since(backup.time) > MAX_SETBACK)
                })
        });
        // A later run may have saved all volumes, but not the point itself.
        let mut times = saved
            .iter()
            .map(|(name, _)| self.newest_backup(name).map(|own| own.time));
        let first = times.next();
        let is_one_run = self.at.is_none() && times.all(|time| Some(time) == first);

        if is_superseded || is_one_run {
            Vec::new()
        } else {
            saved
        }
    }
}
