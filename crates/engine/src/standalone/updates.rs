//! Operations on standalone containers that both workers and commands use: changing records and looking up other containers.

use std::{
    collections::BTreeSet,
    path::Path,
    sync::{Arc, atomic::Ordering},
};

use shoal_runtime::{EtcFiles, OperationError, Phase, Signal};
use shoal_types::{ContainerId, text::error_chain};
use tracing::warn;

use super::{
    Attachment, Desired, Goal, GoalState, Run, Status, attachments, entry::Entry, etc,
    worker::subject,
};
use crate::{
    blueprint::{MountSource, NetworkMode},
    container::{StepError, make},
    engine::Inner,
    error::EngineError,
    events::EventKind,
    json_file::RecordError,
    network::{error::NetworkError, scope::Scope},
    spawn::blocking,
};

/// When a change of a record takes effect.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Apply {
    /// The change takes effect after it is saved. If saving fails, the change is discarded.
    AfterStore,
    /// The change takes effect immediately, so that the worker can start the container while the record is being saved. If
    /// saving fails, the container is stopped.
    Ahead,
    /// The change takes effect even if saving fails.
    Always,
}

/// Applies `edit` to a copy of the record. A pending removal cannot be undone.
fn edited(before: &Desired, edit: impl FnOnce(&mut Desired)) -> Desired {
    let mut next = before.clone();
    edit(&mut next);
    if matches!(before.goal.state, GoalState::Gone { .. }) {
        next.goal.clone_from(&before.goal);
    }
    next
}

impl Inner {
    /// Returns the PID of a running container's first process, so that another container can join its namespaces.
    pub(crate) async fn process_of(&self, id: ContainerId, what: &str) -> Result<u32, StepError> {
        let state = self.tools.runtime.state(id.as_str()).await;
        let state = state.map_err(StepError::transient)?;
        match state.map(|state| state.phase) {
            Some(Phase::Running(started)) => Ok(started.pid),
            _ => Err(StepError::Permanent(format!(
                "cannot join {what} namespace of a non running container: {id}"
            ))),
        }
    }

    /// Returns the `/etc` files for containers that share the network namespace of `id`.
    pub(crate) fn etc_of(&self, id: ContainerId) -> EtcFiles {
        let entry = self.containers().get(&id).cloned();
        let Some(entry) = entry else {
            // The container is not a standalone one, so it belongs to a swarm task. Read its files from disk.
            return etc::files(&self.tools.runtime.places(id.as_str()).etc);
        };
        let (desired, observed) = (entry.desired(), entry.observed());
        let context = self.run_context(&observed.run, make::Joins::default());
        let tools = &self.tools;
        let node = make::NodeContext {
            hostname: tools.hostname.clone(),
            search: tools.search.clone(),
            defaults: tools.defaults(),
            files: make::NodeFiles::read().unwrap_or_default(),
            ..make::NodeContext::default()
        };
        make::etc_of(&desired.blueprint, &context, &node)
    }

    /// Returns the files that containers with this network mode share with the owner of their network namespace.
    pub(crate) fn shared_files(&self, network: NetworkMode) -> Vec<make::SharedFile> {
        let NetworkMode::Of(mut owner) = network else {
            return Vec::new();
        };
        let desired_of = |id: ContainerId| {
            let entry = self.containers().get(&id).cloned()?;
            Some(entry.desired())
        };
        // The owner may itself share a namespace. Stopped containers can name each other in a cycle.
        let mut seen = BTreeSet::new();
        while let Some(desired) = desired_of(owner)
            && let NetworkMode::Of(next) = desired.blueprint.network
            && seen.insert(next)
        {
            owner = next;
        }
        let (desired, directory) = (
            desired_of(owner),
            self.tools.runtime.places(owner.as_str()).etc,
        );
        let file = |name: &'static str| {
            let mut file = make::SharedFile {
                name,
                source: directory.join(name),
                read_only: false,
                is_generated: true,
            };
            let mut mounts = desired.iter().flat_map(|desired| &desired.blueprint.mounts);
            if let Some(mount) = mounts.find(|mount| mount.target == Path::new("/etc").join(name))
                && let MountSource::Bind(bind) = &mount.source
            {
                file.source.clone_from(&bind.source);
                (file.read_only, file.is_generated) = (mount.read_only, false);
            }
            // The files are removed when their container stops.
            file.source.is_file().then_some(file)
        };
        ["hostname", "hosts", "resolv.conf"]
            .into_iter()
            .filter_map(file)
            .collect()
    }

    pub(crate) fn run_context(&self, run: &Run, joins: make::Joins) -> make::RunContext {
        let first = run
            .attachments
            .iter()
            .min_by_key(|attachment| (attachment.is_lan, attachment.internal));
        // The gateway of a LAN is not the host.
        let first = first.and_then(|first| {
            if first.is_lan {
                self.networks.find(crate::network::BRIDGE)
            } else {
                self.networks.get(&first.network)
            }
        });
        make::RunContext {
            addresses: attachments::addresses(&run.attachments),
            gateway: first.map(|network| network.gateway),
            joins,
            variables: Vec::new(),
        }
    }

    /// Sends a signal to the container's first process. A paused container is resumed, so that it can handle the signal.
    pub(crate) async fn send_signal(
        &self,
        entry: &Entry,
        signal: Signal,
    ) -> Result<(), OperationError> {
        let (runtime, id) = (&self.tools.runtime, entry.id);
        runtime.signal(id.as_str(), signal).await?;
        if entry.observed().status == Status::Paused {
            runtime.unpause(id.as_str()).await?;
            entry.wake.notify_one();
        }
        Ok(())
    }

    /// Changes a container's desired state, saving it first.
    pub(crate) async fn change(
        self: &Arc<Self>,
        entry: &Arc<Entry>,
        edit: impl FnOnce(&mut Desired) + Send + 'static,
    ) -> Result<Arc<Desired>, EngineError> {
        self.change_by(entry, Apply::AfterStore, edit).await
    }

    /// Changes a container's desired state, in memory and on disk, in the order that `apply` selects.
    pub(super) async fn change_by(
        self: &Arc<Self>,
        entry: &Arc<Entry>,
        apply: Apply,
        edit: impl FnOnce(&mut Desired) + Send + 'static,
    ) -> Result<Arc<Desired>, EngineError> {
        let (inner, entry) = (self.clone(), entry.clone());
        let change = move || {
            let _guard = entry.changing.lock();
            if inner.containers().get(&entry.id).is_none() {
                return match apply {
                    // The container has been removed, so a request to stop or remove it has nothing left to do.
                    Apply::Always => Ok(entry.desired()),
                    _ => Err(EngineError::Failed(format!(
                        "No such container: {}",
                        entry.id
                    ))),
                };
            }
            let next = Arc::new(edited(&entry.desired(), edit));
            if apply == Apply::Ahead {
                entry.desired.send_replace(next.clone());
            }
            let Err(error) = inner.records.store(&next) else {
                entry.is_unsaved.store(false, Ordering::Release);
                inner.containers().rename(entry.id, &next.blueprint.name);
                if apply != Apply::Ahead {
                    entry.desired.send_replace(next.clone());
                }
                return Ok(next);
            };
            let error = error_chain(&error);
            let next = match apply {
                Apply::AfterStore => return Err(EngineError::Failed(error)),
                Apply::Ahead => Arc::new(edited(&next, |desired| {
                    desired.goal.state = GoalState::Stopped {
                        signal: None,
                        grace: Some(0),
                    };
                })),
                Apply::Always => next,
            };
            warn!(container.id = %entry.id, error, "failed to save the container's configuration; retrying");
            let is_stopped = matches!(next.goal.state, GoalState::Stopped { .. });
            let is_marked = is_stopped && inner.records.store_stop(&next).is_ok();
            entry.is_unsaved.store(true, Ordering::Release);
            entry.desired.send_replace(next.clone());
            if is_marked && apply == Apply::Always {
                Ok(next)
            } else {
                Err(EngineError::Failed(error))
            }
        };
        blocking(change).await
    }

    /// Sets a container's goal. This works even on a full disk, because users stop and remove containers to free space. An
    /// error means that the goal has not been saved yet.
    pub(crate) async fn set_goal(
        self: &Arc<Self>,
        entry: &Arc<Entry>,
        state: GoalState,
    ) -> Result<(), EngineError> {
        self.set_goal_if(entry, state, |_| true).await
    }

    /// Like [`Self::set_goal`], but does nothing unless the current goal still belongs to the start request numbered `start`.
    pub(crate) async fn set_goal_of_start(
        self: &Arc<Self>,
        entry: &Arc<Entry>,
        start: u32,
        state: GoalState,
    ) {
        let condition = move |goal: &Goal| goal.starts == start && goal.state == GoalState::Running;
        // Ignore a failed write, because no client waits for the result and the worker retries it.
        let _ = self.set_goal_if(entry, state, condition).await;
    }

    async fn set_goal_if(
        self: &Arc<Self>,
        entry: &Arc<Entry>,
        state: GoalState,
        condition: impl Fn(&Goal) -> bool + Send + 'static,
    ) -> Result<(), EngineError> {
        let boot = self.boot.clone();
        let edit = move |desired: &mut Desired| {
            if condition(&desired.goal) {
                let starts = desired.goal.starts;
                desired.goal = Goal::new(state, starts, boot);
            }
        };
        self.change_by(entry, Apply::Always, edit).await.map(drop)
    }

    /// Removes the record of a deleted container, and its anonymous volumes if `with_volumes` is set.
    pub(crate) async fn forget(
        self: &Arc<Self>,
        entry: &Arc<Entry>,
        with_volumes: bool,
    ) -> Result<(), StepError> {
        let (inner, desired, entry) = (self.clone(), entry.desired(), entry.clone());
        for volume in desired
            .blueprint
            .anonymous_volumes()
            .filter(|_| with_volumes)
        {
            let is_shared = || {
                !self
                    .users_of_volume(&volume.name, Some(entry.id))
                    .is_empty()
            };
            // If the volume stays mounted, its removal below fails.
            let _ = self.tools.mounted.release(&volume.name, is_shared).await;
        }
        let forget = move || -> Result<(), RecordError> {
            let id = desired.blueprint.id;
            if with_volumes {
                for volume in desired.blueprint.anonymous_volumes() {
                    let users = || inner.users_of_volume(&volume.name, Some(id));
                    // A volume stays if another container mounts it or it cannot be removed.
                    if inner.tools.volumes.remove(&volume.name, users).is_ok() {
                        let volume = volume.name.clone();
                        inner.emit(&entry, EventKind::VolumeRemoved { volume });
                    }
                }
            }
            let _guard = entry.changing.lock();
            inner.records.remove(&desired)?;
            inner.containers().remove(&id);
            inner.execs.forget(id);
            inner.note_unused_volumes(&desired);
            Ok(())
        };
        blocking(forget).await.map_err(StepError::transient)
    }

    /// Reports that a container has stopped using its volumes, so that they are unmounted promptly.
    pub(crate) fn note_unused_volumes(&self, desired: &Desired) {
        for volume in desired.blueprint.volumes() {
            self.tools.mounted.note_unused(&volume.name);
        }
    }

    /// Clears the owner of the container's anonymous volumes, so that they outlive the container.
    pub(crate) fn disown_volumes(&self, desired: &Desired) {
        for volume in desired.blueprint.anonymous_volumes() {
            if let Err(error) = self.tools.volumes.disown(&volume.name) {
                warn!(
                    volume.name,
                    error = error_chain(&error),
                    "failed to mark an anonymous volume as persistent; it may be removed with its container"
                );
            }
        }
    }

    /// Reserves the addresses of a container that may still run.
    pub(crate) fn keep_addresses(&self, desired: &Desired, run: &Run) {
        let runs = run.end.is_none() && run.start > 0 && run.start == desired.goal.starts;
        if !runs || desired.blueprint.network != NetworkMode::Own {
            return;
        }
        for attachment in &run.attachments {
            let mut memberships = desired.networks.iter();
            if let Some(membership) = memberships.find(|m| run.attachment(m) == Some(attachment))
                && membership.scope() == Scope::Swarm
            {
                let request =
                    attachments::address_request(desired, membership, Some(attachment.addr));
                self.networks.request_address(request);
            }
            if let Err(error) = self.keep_address(desired, run, attachment) {
                warn!(
                    container.id = %desired.blueprint.id,
                    error = error_chain(&error),
                    "failed to reserve the address of a running container"
                );
            }
        }
    }

    /// Reserves one address of a running container.
    pub(crate) fn keep_address(
        &self,
        desired: &Desired,
        run: &Run,
        attachment: &Attachment,
    ) -> Result<(), NetworkError> {
        let member = attachments::member(desired, run, &attachment.network);
        if attachment.requested_as.is_empty() {
            let taken = self
                .networks
                .take(&attachment.network, Some(attachment.addr), member);
            return taken.map(drop);
        }
        self.networks
            .hold(&attachment.network, attachment.addr, member);
        Ok(())
    }

    /// Emits an event for a user's command.
    pub(crate) fn emit(&self, entry: &Entry, kind: EventKind) {
        let desired = entry.desired();
        let image = self.tools.images.get(&desired.image_id).ok();
        let subject = subject(self, &desired, image.as_deref());
        self.tools.events.emit_now(subject, kind);
    }
}
