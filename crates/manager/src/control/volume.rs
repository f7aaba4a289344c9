//! Requests that change the home of a volume.

use shoal_raft_store::{Applied, Change, State};
use shoal_transport::clock;
use shoal_types::{Id, NodeId, object::Kind};

use super::{error::ControlError, handle::Control};
use crate::projects::checks::unmounted;
use crate::volumes::{
    self, VolumeError,
    merge::{Merge, plan_merge, select_after},
};

impl From<VolumeError> for ControlError {
    fn from(error: VolumeError) -> Self {
        match error {
            VolumeError::NotFound { name } => Self::not_found(Kind::Volume, name),
            VolumeError::NoSuchNode { id } => Self::not_found(Kind::Node, id),
            refusal => Self::precondition(refusal),
        }
    }
}

impl Control {
    /// Starts moving a volume, with the other volumes of its tasks. The volume's record shows the progress.
    pub async fn move_volume(&self, name: &str, to: NodeId) -> Result<Applied, ControlError> {
        let (state, id) = (self.basis().await?, Id::from_random(rand::random()));
        let changes = volumes::move_volume(&state, name, to, id, clock::now())?;
        if let Some(volume) = state.volume(name).filter(|own| own.body.home != Some(to)) {
            let ended = unmounted::ended_with(&state, volume, true);
            self.keep_databases(&state, ended).await?;
        }
        self.change_volume(&state, changes).await
    }

    /// Declares the copy on `home` to be the current data.
    pub async fn set_volume_home(&self, name: &str, home: NodeId) -> Result<Applied, ControlError> {
        let (state, id) = (self.basis().await?, Id::from_random(rand::random()));
        let mut changes = volumes::set_volume_home(&state, name, home, id, clock::now())?;
        changes.extend(select_after(&state, name, &changes));
        self.change_volume(&state, changes).await
    }

    /// Lets the next task start without the volume's data.
    pub async fn release_volume(&self, name: &str) -> Result<Applied, ControlError> {
        let state = self.basis().await?;
        let mut changes = volumes::release_volume(&state, name)?;
        changes.extend(select_after(&state, name, &changes));
        self.change_volume(&state, changes).await
    }

    /// Gathers the tasks of a split volume on one node, and returns the copies to merge there.
    pub async fn gather_volume(&self, name: &str) -> Result<Vec<Merge>, ControlError> {
        let state = self.basis().await?;
        let merges = plan_merge(&state, name).map_err(ControlError::precondition)?;

        let changes = merges
            .iter()
            .flat_map(|merge| merge.changes(&state, Id::from_random(rand::random()), clock::now()))
            .collect();
        self.change_volume(&state, changes).await?;
        Ok(merges)
    }

    async fn change_volume(
        &self,
        basis: &State,
        changes: Vec<Change>,
    ) -> Result<Applied, ControlError> {
        if changes.is_empty() {
            let version = basis.version();
            return Ok(Applied { version });
        }
        let sent = self.send(changes).await;
        sent.map_err(|error| self.explained(error))
    }
}
