//! Requests that create, list and remove the snapshots of a volume. Only the nodes record them.

use shoal_raft_store::State;
use shoal_types::{
    NodeId,
    object::Kind,
    wire::{SnapshotKind, SnapshotRequest, VolumeSnapshot, check_snapshot_name},
};

use super::{error::ControlError, handle::Control};
use crate::{
    transfer::operations::call,
    volumes::{
        self, VolumeError,
        lifecycle::{self, Action},
        sets::images_with,
        sources::{LATEST, snapshot_nodes},
    },
};

/// The snapshots of one volume on all nodes.
#[derive(Debug, Default)]
pub struct Snapshots {
    /// The home's snapshots come first.
    pub found: Vec<(NodeId, VolumeSnapshot)>,
    /// Why the snapshots of some nodes are unknown.
    pub errors: Vec<(NodeId, String)>,
}

impl Snapshots {
    pub(super) fn named(&self, name: &str) -> Option<&(NodeId, VolumeSnapshot)> {
        self.found
            .iter()
            .find(|(_, snapshot)| snapshot.name == name)
    }

    /// Returns the error for something that was not found, with the nodes that could not be asked.
    pub(super) fn lacking(&self, message: String) -> ControlError {
        let mut sentences = vec![message];
        let errors = self.errors.iter();
        sentences.extend(errors.map(|(_, error)| format!("Some snapshots are unknown: {error}")));
        ControlError::precondition(sentences.join(". "))
    }
}

impl Control {
    pub async fn volume_snapshots(&self, name: &str) -> Result<Snapshots, ControlError> {
        let state = self.state().await?;
        if state.volume(name).is_none() && snapshot_nodes(&state, name).is_empty() {
            return Err(ControlError::not_found(Kind::Volume, name));
        }
        Ok(self.list_snapshots(&state, name).await)
    }

    /// Takes a snapshot of the volume and of the other images of its tasks. An empty `snapshot`
    /// selects the time as its name.
    pub async fn create_snapshot(
        &self,
        name: &str,
        snapshot: &str,
    ) -> Result<Snapshots, ControlError> {
        let snapshot = match snapshot {
            "" => timed_name(SnapshotKind::Manual),
            given => given.to_owned(),
        };
        check_snapshot_name(&snapshot).map_err(|message| ControlError::invalid("Name", message))?;
        if snapshot == LATEST || SnapshotKind::of(&snapshot) != SnapshotKind::Manual {
            let message = format!("the snapshot name {snapshot} is reserved: choose another one");
            return Err(ControlError::invalid("Name", message));
        }

        // A former home may have the name too, and a restore could not tell the two apart.
        if self
            .volume_snapshots(name)
            .await?
            .named(&snapshot)
            .is_some()
        {
            let message = format!("volume {name} already has a snapshot named {snapshot}");
            return Err(ControlError::invalid("Name", message));
        }

        let created = self.take_snapshot(name, snapshot, None).await?;
        if created.found.is_empty() {
            return Err(ControlError::precondition(format!(
                "volume {name} is not stored on btrfs, so it cannot take snapshots. Deploy it with \
                 x-protect: true, or take a backup: shoal backup run {name}"
            )));
        }
        Ok(created)
    }

    /// Takes a snapshot that expires, unless the volume is not an image yet. With `stack`, it covers
    /// only that stack's volumes, because it makes their earlier snapshots expire.
    pub async fn snapshot_before_migration(
        &self,
        name: &str,
        stack: Option<&str>,
    ) -> Result<Snapshots, ControlError> {
        self.take_snapshot(name, timed_name(SnapshotKind::Migration), stack)
            .await
    }

    pub async fn remove_snapshot(&self, name: &str, snapshot: &str) -> Result<(), ControlError> {
        check_snapshot_name(snapshot)
            .map_err(|message| ControlError::invalid("snapshot", message))?;
        let listed = self.volume_snapshots(name).await?;
        let Some((node, _)) = listed.named(snapshot) else {
            return Err(listed.lacking(format!("volume {name} has no snapshot named {snapshot}")));
        };

        let state = self.local_state();
        let (volume, snapshot) = (name.to_owned(), snapshot.to_owned());
        if let Some(name) = volumes::operations::reader_of(&state, name, &snapshot) {
            return Err(VolumeError::Busy { name }.into());
        }

        let request = SnapshotRequest::Remove { volume, snapshot };
        let removed = self.ask_for_snapshots(&state, *node, request).await;
        removed.map(drop).map_err(ControlError::precondition)
    }

    async fn take_snapshot(
        &self,
        name: &str,
        snapshot: String,
        stack: Option<&str>,
    ) -> Result<Snapshots, ControlError> {
        let state = self.state().await?;
        let Some((volume, home)) = state.volume(name).and_then(|v| Some((v, v.body.home?))) else {
            return Ok(Snapshots::default());
        };
        let mut images = images_with(&state, volume);
        images.retain(|name, _| {
            stack.is_none() || crate::volume_owner(&state, name).as_deref() == stack
        });
        if !images.contains_key(name) {
            return Ok(Snapshots::default());
        }

        for image in images.keys().filter_map(|name| state.volume(name)) {
            lifecycle::check(&state, image, Action::Snapshot, state.clock())?;
        }

        let request = SnapshotRequest::Create {
            volumes: images,
            snapshot,
        };
        let created = self.ask_for_snapshots(&state, home, request).await;
        let found = created.map_err(|error| {
            ControlError::precondition(format!(
                "failed to take a snapshot of volume {name}: {error}"
            ))
        })?;
        Ok(Snapshots {
            found,
            errors: Vec::new(),
        })
    }

    pub(super) async fn list_snapshots(&self, state: &State, name: &str) -> Snapshots {
        let mut listed = Snapshots::default();
        for node in snapshot_nodes(state, name) {
            let request = SnapshotRequest::List {
                volume: name.to_owned(),
            };
            match self.ask_for_snapshots(state, node, request).await {
                Ok(found) => listed.found.extend(found),
                Err(error) => listed.errors.push((node, error)),
            }
        }
        listed
    }

    async fn ask_for_snapshots(
        &self,
        state: &State,
        node: NodeId,
        request: SnapshotRequest,
    ) -> Result<Vec<(NodeId, VolumeSnapshot)>, String> {
        if let Some(error) = volumes::operations::lost_node(state, node) {
            return Err(error);
        }

        let answer = call(&self.hub, node, request).await;
        let snapshots = answer.map_err(|failure| failure.describe(state))?;
        Ok(snapshots
            .into_iter()
            .map(|snapshot| (node, snapshot))
            .collect())
    }
}

/// Returns a name with the current time in UTC.
fn timed_name(kind: SnapshotKind) -> String {
    let time = jiff::Timestamp::now().strftime("%Y%m%d-%H%M%S%.3f");
    format!("{}{time}", kind.prefix())
}
