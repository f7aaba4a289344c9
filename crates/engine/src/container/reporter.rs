//! Emits each lifecycle event of a container exactly once, although the steps that cause them may be repeated.

use std::{mem, sync::Arc};

use shoal_runtime::{ExitStatus, Phase};
use tokio::sync::mpsc;

use crate::{
    clock,
    events::{Event, EventKind, Subject},
};

/// Emits the events of one container.
pub struct Reporter {
    /// The description of the container in its events.
    pub subject: Arc<Subject>,
    /// `None` for build steps, which have no events.
    sender: Option<mpsc::Sender<Event>>,
    is_inspected: bool,
    is_created: bool,
    /// Whether the `connect` and `mount` events have been emitted.
    is_connected: bool,
    /// The time at which the container started. It is set only between the `start` and `die` events.
    started_at: Option<jiff::Timestamp>,
}

impl Reporter {
    pub(super) fn new(subject: Subject, sender: Option<mpsc::Sender<Event>>) -> Self {
        Self {
            subject: Arc::new(subject),
            sender,
            is_inspected: false,
            is_created: false,
            is_connected: false,
            started_at: None,
        }
    }

    pub fn emit(&self, kind: EventKind) {
        if let Some(sender) = &self.sender {
            // Events are best effort: a full queue drops them.
            let _ = sender.try_send(Event {
                at: clock::now(),
                subject: self.subject.clone(),
                kind,
            });
        }
    }

    /// Returns the exit status in `phase` if no `die` event has been emitted for it yet. The first call assumes that all
    /// earlier events were emitted before the daemon restarted.
    pub(crate) fn new_exit(&mut self, phase: Option<&Phase>) -> Option<ExitStatus> {
        if !mem::replace(&mut self.is_inspected, true) {
            self.is_created |= phase.is_some();
            self.is_connected = matches!(phase, Some(Phase::Created { .. } | Phase::Running(_)));
            if let Some(Phase::Running(started)) = phase {
                self.started_at = Some(started.started_at);
            }
        }
        self.started_at?;
        match phase {
            Some(Phase::Exited(exit)) => Some(exit.clone()),
            None => Some(unknown_exit()),
            Some(Phase::Created { .. } | Phase::Running(_)) => None,
        }
    }

    /// Suppresses the `create` event, which a standalone container emits when its record is written.
    pub(crate) fn skip_created(&mut self) {
        self.is_created = true;
    }

    pub(super) fn created(&mut self) {
        if !mem::replace(&mut self.is_created, true) {
            self.emit(EventKind::Created);
        }
    }

    /// Emits the `connect` and `mount` events.
    pub fn connected(&mut self) {
        if mem::replace(&mut self.is_connected, true) {
            return;
        }
        for (network, name) in self.subject.networks.clone() {
            self.emit(EventKind::Connected { network, name });
        }
        for volume in self.subject.volumes.clone() {
            self.emit(EventKind::Mounted(volume));
        }
    }

    pub(super) fn started(&mut self, at: jiff::Timestamp) {
        if self.started_at.replace(at).is_none() {
            self.emit(EventKind::Started);
        }
    }

    /// Emits the `disconnect` and `unmount` events.
    pub(super) fn disconnected(&mut self) {
        if !mem::take(&mut self.is_connected) {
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

    /// Emits the `oom` and `die` events.
    pub fn exited(&mut self, exit: &ExitStatus) {
        let Some(started_at) = self.started_at.take() else {
            return;
        };
        if exit.oom_killed {
            self.emit(EventKind::OutOfMemory);
        }
        let lived = exit.at.duration_since(started_at).try_into();
        self.emit(EventKind::Died {
            code: exit.code,
            lived: lived.unwrap_or_default(),
        });
    }

    pub(super) fn removed(&mut self) {
        if mem::take(&mut self.is_created) {
            self.emit(EventKind::Removed);
        }
    }
}

/// The exit status of a container that disappeared, for example in a reboot.
pub(crate) fn unknown_exit() -> ExitStatus {
    ExitStatus {
        code: 255,
        oom_killed: false,
        node_ran_out: false,
        started_at: None,
        cpu_nanos: 0,
        at: jiff::Timestamp::now(),
        reason: None,
    }
}
