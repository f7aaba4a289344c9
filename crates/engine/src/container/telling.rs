//! What is told of a container's life, each thing once.

use shoal_runtime::{ExitStatus, Phase};

use super::Container;
use crate::{
    clock,
    events::{Event, EventKind},
};

/// How far a container's life has been told.
#[derive(Debug, Default)]
pub(super) struct Told {
    created: bool,
    /// Its networks and volumes are.
    equipped: bool,
    /// Since when it runs.
    running: Option<jiff::Timestamp>,
}

impl Told {
    /// An earlier daemon told what led to where a container is found.
    fn before(found: Option<&Phase>) -> Self {
        let running = match found {
            Some(Phase::Running(started)) => Some(started.started_at),
            _ => None,
        };
        Self {
            created: found.is_some(),
            equipped: matches!(found, Some(Phase::Created { .. } | Phase::Running(_))),
            running,
        }
    }
}

impl Container {
    /// Looks for the end of a run that nobody here brought about; gives how it ended.
    pub fn notice(&mut self, found: Option<&Phase>) -> Option<ExitStatus> {
        let told = self.told.get_or_insert_with(|| Told::before(found));
        told.running?;
        match found {
            Some(Phase::Exited(exit)) => Some(exit.clone()),
            None => Some(ExitStatus {
                code: 255,
                oom_killed: false,
                started_at: None,
                at: jiff::Timestamp::now(),
                reason: None,
            }),
            Some(Phase::Created { .. } | Phase::Running(_)) => None,
        }
    }

    /// That it exists was told when it was asked for.
    pub fn was_told_of(&mut self) {
        self.told.get_or_insert_default().created = true;
    }

    pub(super) fn tell_created(&mut self) {
        let told = self.told.get_or_insert_default();
        if !std::mem::replace(&mut told.created, true) {
            self.emit(EventKind::Created);
        }
    }

    /// Its networks and volumes are there.
    pub fn tell_equipped(&mut self) {
        let told = self.told.get_or_insert_default();
        if std::mem::replace(&mut told.equipped, true) {
            return;
        }
        for (network, name) in self.subject.networks.clone() {
            self.emit(EventKind::Connected { network, name });
        }
        for volume in self.subject.volumes.clone() {
            self.emit(EventKind::Mounted(volume));
        }
    }

    pub(super) fn tell_started(&mut self, at: jiff::Timestamp) {
        let told = self.told.get_or_insert_default();
        if told.running.replace(at).is_none() {
            self.emit(EventKind::Started);
        }
    }

    /// Its networks and volumes are given up.
    pub(super) fn tell_unequipped(&mut self) {
        let told = self.told.get_or_insert_default();
        if !std::mem::take(&mut told.equipped) {
            return;
        }
        for (network, name) in self.subject.networks.clone() {
            self.emit(EventKind::Disconnected { network, name });
        }
        for volume in &self.subject.volumes {
            let volume = volume.name.clone();
            self.emit(EventKind::Unmounted { volume });
        }
    }

    /// Tells that the run has ended. The API must show the end already.
    pub fn tell_end(&mut self, exit: &ExitStatus) {
        let Some(since) = self.told.get_or_insert_default().running.take() else {
            return;
        };
        if exit.oom_killed {
            self.emit(EventKind::OutOfMemory);
        }
        let lived = exit.at.duration_since(since).try_into();
        self.emit(EventKind::Died {
            code: exit.code,
            lived: lived.unwrap_or_default(),
        });
    }

    /// `whole`: nothing of it is left.
    pub(super) fn tell_removed(&mut self, volumes: Vec<String>, whole: bool) {
        for volume in volumes {
            self.emit(EventKind::VolumeRemoved { volume });
        }
        let told = self.told.get_or_insert_default();
        if whole && std::mem::take(&mut told.created) {
            self.emit(EventKind::Removed);
        }
    }

    pub fn emit(&self, kind: EventKind) {
        self.tools.events.emit(Event {
            at: clock::now(),
            subject: self.subject.clone(),
            kind,
        });
    }
}
