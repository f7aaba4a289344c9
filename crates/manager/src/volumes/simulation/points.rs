//! Takes restore points, returns the project to them, and checks the data that its tasks see.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
};

use rand::RngExt;
use shoal_types::object::{
    Point, PointCause, PointSource, PointState, RestorePhase, RestoreProgress, SavedProject, Task,
};

use super::{disk::Data, project::STACK, world::World};
use crate::{
    projects::points::{self, local, restore::Start},
    volumes::{lifecycle::Action, sets},
};

#[derive(Default)]
pub(super) struct Points {
    taken: Vec<(Point, SavedProject)>,
    /// The content that the last restore of the project gives to each volume, and its time.
    pub(super) expected: BTreeMap<String, (Data, u32)>,
    /// The volumes of that restore that no node has replaced yet.
    pending: BTreeSet<String>,
    /// Until it ends, the epochs that it has installed, each with the replaced content if certain.
    replaced: BTreeMap<String, (u64, Option<Data>)>,
    pub(super) successes: u32,
}

impl World {
    /// Captures the project with snapshots or backups. An incomplete point is never restored.
    pub(super) fn capture(&mut self, action: Action) {
        let mut point = Point {
            id: format!("point-{}", self.tick),
            ..Point::default()
        };
        for name in sets::of_project(&self.state, STACK) {
            let Some(source) = self.save(&name, action, &point.id) else {
                return;
            };
            point.volumes.insert(name, source);
        }

        if !self.is_mixed() && point.volumes.len() == self.ledgers.len() {
            let objects = points::project::save(&self.state, STACK, point.volumes.keys());
            if action == Action::Snapshot {
                let body = PointState {
                    point: point.clone(),
                    cause: PointCause::Deployment,
                    project: objects.clone(),
                };
                let id = shoal_types::Id::from_random(self.rng.random());
                self.commit(vec![local::create(STACK, id, body)]);
            }
            self.points.taken.push((point, objects));
        }
    }

    /// Starts the restore of any point, or the undo of the last restore.
    pub(super) fn restore_project(&mut self) {
        let mut chosen = self.pick(&self.points.taken.clone());
        if self.rng.random()
            && let Some(undo) = self.undo_point()
        {
            chosen = (undo.point.clone(), undo.project.clone());
        }

        let (point, now) = (local::usable(&self.state, &chosen.0), self.now().wall);
        let request = Start {
            stack: STACK,
            point: &point,
            project: &chosen.1,
            backup: None,
            copy: None,
            requester: Default::default(),
        };
        if point.is_complete()
            && let Ok(started) = points::restore::start(&self.state, &request, now, &mut self.rng)
        {
            assert!(self.commit(started.changes));
        }
    }

    pub(super) fn is_mixed(&self) -> bool {
        self.state
            .restore_of(STACK)
            .is_some_and(|restore| restore.progress.is_mixed)
    }

    fn undo_point(&self) -> Option<&PointState> {
        let id = self.state.restore_of(STACK)?.progress.undo.as_ref()?;
        Some(&local::find(&self.state, STACK, id)?.body)
    }

    /// Takes the leader's next step, or sometimes cancels the restore.
    pub(super) fn advance_project_restore(&mut self) {
        let record = self.state.restore_of(STACK);
        let Some(record) = record.filter(|own| own.progress.is_active()).cloned() else {
            return;
        };

        let now = self.now().wall;
        let changes = if self.happens(0.01) {
            points::restore::abort(&self.state, STACK, &record, "cancelled".to_owned(), now)
        } else {
            points::restore::advance(&self.state, STACK, &record, now, &mut self.rng)
        };
        if changes.is_empty() || self.happens(0.3) {
            return;
        }
        assert!(self.commit(changes));

        match (
            record.progress.phase,
            self.state.restore_of(STACK).unwrap().progress.phase,
        ) {
            (RestorePhase::Stopping, RestorePhase::Installing) => {
                self.expect_restored_data(&record.progress);
            }
            (RestorePhase::Installing, RestorePhase::Ended) => self.check_undo_point(),
            _ => {}
        }
    }

    fn expect_restored_data(&mut self, restore: &RestoreProgress) {
        self.promise = None;
        self.points.pending = restore.volumes.keys().cloned().collect();
        self.points.expected.clear();
        for (name, part) in &restore.volumes {
            let staged = self.host(part.node).disk.image(name).staged[&part.epoch];
            self.points
                .expected
                .insert(name.clone(), (staged, self.tick));
        }
    }

    /// Notes that a node is about to replace the volume.
    pub(super) fn check_installation(&mut self, name: &str, epoch: u64) {
        if !self.state.is_restored_with_project(name, epoch) {
            self.points.expected.remove(name);
            return;
        }

        let runs = |task: &Task| task.desired.wants_run() && !task.status.state.is_terminal();
        assert!(
            !self.state.tasks().any(|task| runs(task)),
            "the project runs during its restore"
        );
        assert!(
            self.points.pending.remove(name),
            "{name} is replaced before all are staged"
        );

        let content = self.ledger(name).certain_content();
        self.points
            .replaced
            .insert(name.to_owned(), (epoch, content));
    }

    /// Checks the content on which a task starts.
    pub(super) fn check_restored(&self, name: &str, data: Data) {
        assert!(
            self.points.pending.is_empty(),
            "a partly restored project runs"
        );
        if let Some(&(restored, at)) = self.points.expected.get(name) {
            assert_eq!(
                self.ledgers[name].as_of(data, at),
                restored,
                "{name} is not restored"
            );
        }
    }

    /// Checks that the undo has the replaced data of each volume, or admits that it lacks it.
    fn check_undo_point(&mut self) {
        self.points.successes += u32::from(!self.is_mixed());
        let undo = self.undo_point().unwrap().point.clone();

        for (name, (epoch, content)) in mem::take(&mut self.points.replaced) {
            let is_current = self.state.volume(&name).unwrap().body.epoch == epoch;
            if is_current && content.is_some() && !undo.missing.contains_key(&name) {
                let kept = match undo.volumes.get(&name) {
                    Some(PointSource::Snapshot { node, name: id }) => {
                        self.host(*node).disk.image(&name).named.get(id).copied()
                    }
                    _ => None,
                };
                assert_eq!(kept, content, "the undo lacks the data of {name}");
            }
        }
    }
}
