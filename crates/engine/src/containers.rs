//! Finds and lists the node's containers, and runs commands on them. This covers both standalone containers and managed ones,
//! such as the containers of swarm tasks.

use std::{collections::BTreeMap, sync::Arc};

use futures_util::{FutureExt, future::BoxFuture};
use shoal_image::Image;
use shoal_types::{ContainerId, spec::LogDriver};

use crate::{
    container::make,
    engine::Engine,
    error::EngineError,
    owner::{Command, Ended, Foreground, Owner, WaitFor},
    row::Row,
    snapshot::Snapshot,
    standalone::{Desired, Observed, Status, entry::Entry},
    table::Key,
};

/// The containers to list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Selection {
    All,
    /// Containers that are running, paused or restarting, and containers that have links.
    Active,
}

/// A guard that removes a managed container from the container table when it is dropped.
pub struct Registration {
    engine: Engine,
    id: ContainerId,
}

impl Drop for Registration {
    fn drop(&mut self) {
        let row = self.engine.inner.containers().remove(&self.id);
        // Drop the owner only after the table is unlocked.
        drop(row);
    }
}

impl Engine {
    /// Adds a managed container to the table. It is listed while [`Owner::observe`] reports that it exists.
    pub fn register(&self, id: ContainerId, name: String, owner: Arc<dyn Owner>) -> Registration {
        self.inner
            .containers()
            .insert(id, name, Row::Managed(owner));
        self.inner.samples.added.notify_one();
        let engine = self.clone();
        Registration { engine, id }
    }

    /// Finds a container by ID, name or unique ID prefix.
    ///
    /// A managed container also matches `SERVICE.SLOT`, which is its name without the last component. If that name matches
    /// several containers, this returns the running one, or the newest if none is running.
    pub async fn inspect(&self, reference: &str) -> Result<Snapshot, EngineError> {
        for key in Key::ALL {
            let rows = self.inner.containers().candidates(reference, key);
            let found = self.snapshots(rows, Selection::All).await?;
            if key == Key::IdPrefix && found.len() > 1 {
                return Err(EngineError::Ambiguous(reference.to_owned()));
            }
            let is_running = |c: &Snapshot| c.status() == Status::Running;
            let rank = |c: &Snapshot| (!c.is_managed, is_running(c), c.desired.created);
            if let Some(best) = found.into_iter().max_by_key(rank) {
                return Ok(best);
            }
        }
        Err(EngineError::NotFound(reference.to_owned()))
    }

    /// Lists containers, ordered by ID.
    pub async fn containers(&self, selection: Selection) -> Result<Vec<Snapshot>, EngineError> {
        let rows = self.inner.containers().all();
        self.snapshots(rows, selection).await
    }

    /// Returns the status of every container. This is cheaper than listing them.
    pub async fn statuses(&self) -> Result<Vec<Status>, EngineError> {
        let rows = self.inner.containers().all();
        let observed = self.observe(rows).await?.into_iter();
        Ok(observed.map(|(_, observed)| observed.status).collect())
    }

    /// Finds a standalone container by ID, name or unique ID prefix.
    pub fn find_standalone(&self, reference: &str) -> Result<ContainerId, EngineError> {
        Ok(self.entry(reference)?.id)
    }

    /// Returns the records of all standalone containers.
    pub fn records(&self) -> Vec<Arc<Desired>> {
        let containers = self.inner.containers();
        containers.values().map(|entry| entry.desired()).collect()
    }

    pub(crate) fn entry(&self, reference: &str) -> Result<Arc<Entry>, EngineError> {
        let containers = self.inner.containers();
        for key in [Key::Id, Key::Name, Key::IdPrefix] {
            let mut found = containers.standalone(reference, key);
            match (found.next(), found.next()) {
                (Some(entry), None) => return Ok(entry.clone()),
                (Some(_), Some(_)) => return Err(EngineError::Ambiguous(reference.to_owned())),
                (None, _) => {}
            }
        }
        Err(EngineError::NotFound(reference.to_owned()))
    }

    /// Runs a lifecycle command.
    pub async fn execute(&self, id: ContainerId, command: Command) -> Result<(), EngineError> {
        if let Some(owner) = self.owner(id) {
            // The command completes even if the client disconnects.
            let done = tokio::spawn(owner.execute(command)).await;
            return done.map_err(EngineError::failed)?;
        }
        let entry = self.entry(id.as_str())?;
        match command {
            Command::Start => self.start(entry).await,
            Command::Stop { signal, timeout } => self.stop(entry, signal, timeout).await,
            Command::Restart { signal, timeout } => self.restart(entry, signal, timeout).await,
            Command::Kill { signal } => self.kill(entry, &signal).await,
            Command::Pause => self.pause(entry).await,
            Command::Unpause => self.unpause(entry).await,
            Command::Remove { force, volumes } => self.remove(entry, force, volumes).await,
            Command::Update(update) => self.update(entry, *update).await,
        }
    }

    /// See [`Owner::foreground`].
    pub fn foreground(&self, id: ContainerId) -> Option<Box<dyn Foreground>> {
        self.owner(id)?.foreground()
    }

    /// Starts waiting immediately. The future completes when `condition` holds.
    pub fn wait_for(
        &self,
        id: ContainerId,
        condition: WaitFor,
    ) -> Result<BoxFuture<'static, Ended>, EngineError> {
        let Some(owner) = self.owner(id) else {
            return Ok(self.wait(id.as_str(), condition)?.boxed());
        };
        let error = String::new();
        Ok(owner
            .wait(condition)
            .map(|code| Ended { code, error })
            .boxed())
    }

    /// Removes the stopped standalone containers that `filter` accepts. Returns their IDs and the bytes reclaimed.
    pub async fn prune(&self, filter: impl Fn(&Desired) -> bool) -> (Vec<ContainerId>, u64) {
        let entries: Vec<_> = self.inner.containers().values().cloned().collect();
        let (mut removed, mut bytes) = (Vec::new(), 0);
        for entry in entries {
            if entry.observed().status.is_active() || !filter(&entry.desired()) {
                continue;
            }
            let size = self.layer_size(entry.id).await.unwrap_or(0);
            // The container may have been removed while it was measured.
            if let Ok(current) = self.entry(entry.id.as_str())
                && self.remove(current, false, false).await.is_ok()
            {
                removed.push(entry.id);
                bytes += size;
            }
        }
        (removed, bytes)
    }

    /// Returns the size of a container's writable layer in bytes.
    pub async fn layer_size(&self, id: ContainerId) -> Result<u64, EngineError> {
        let runtime = self.runtime().clone();
        let size = tokio::task::spawn_blocking(move || runtime.layer_size(id.as_str())).await;
        let failed = |error| {
            EngineError::Failed(format!(
                "failed to measure the files of container {id}: {error}"
            ))
        };
        size.map_err(EngineError::failed)?.map_err(failed)
    }

    fn owner(&self, id: ContainerId) -> Option<Arc<dyn Owner>> {
        match self.inner.containers().row(&id)? {
            Row::Managed(owner) => Some(owner.clone()),
            Row::Standalone(_) => None,
        }
    }

    /// Pairs the rows with their current state, and omits managed containers that do not exist.
    async fn observe(
        &self,
        rows: Vec<(ContainerId, Row)>,
    ) -> Result<Vec<(Row, Arc<Observed>)>, EngineError> {
        let managed = rows
            .iter()
            .filter(|(_, row)| matches!(row, Row::Managed(_)));
        let managed: Vec<ContainerId> = managed.map(|(id, _)| *id).take(2).collect();
        let states = match managed[..] {
            // A node with a fake runtime only simulates its tasks, so it has no containers to list.
            _ if self.is_in_memory() => Ok(Vec::new()),
            [] => Ok(Vec::new()),
            [id] => self.runtime().state(id.as_str()).await.map(Vec::from_iter),
            _ => self.runtime().list().await,
        };
        let states = states.map_err(EngineError::failed)?;
        let states: BTreeMap<_, _> = states
            .iter()
            .map(|state| (state.id.as_str(), state))
            .collect();
        let observe = |(id, row): (ContainerId, Row)| {
            let observed = match &row {
                Row::Standalone(entry) => entry.observed(),
                Row::Managed(owner) => Arc::new(owner.observe(states.get(id.as_str()).copied())?),
            };
            Some((row, observed))
        };
        Ok(rows.into_iter().filter_map(observe).collect())
    }

    async fn snapshots(
        &self,
        rows: Vec<(ContainerId, Row)>,
        selection: Selection,
    ) -> Result<Vec<Snapshot>, EngineError> {
        let tools = &self.inner.tools;
        let snapshot = |(row, observed): (Row, Arc<Observed>)| {
            let is_selected = selection == Selection::All || observed.status.is_active();
            let (desired, image): (_, Option<Arc<Image>>) = match &row {
                Row::Standalone(entry) => {
                    let desired = Some(entry.desired())
                        .filter(|desired| is_selected || !desired.links.is_empty())?;
                    let image = tools.images.get(&desired.image_id).ok();
                    (desired, image)
                }
                Row::Managed(owner) if is_selected => (Arc::new(owner.describe()?), owner.image()),
                Row::Managed(_) => return None,
            };
            Some(Snapshot {
                is_managed: matches!(row, Row::Managed(_)),
                hostname: make::hostname(&desired.blueprint, &tools.hostname),
                log: LogDriver::on(desired.blueprint.log.as_ref(), &tools.log),
                desired,
                observed,
                image,
            })
        };
        let observed = self.observe(rows).await?;
        Ok(observed.into_iter().filter_map(snapshot).collect())
    }
}
