//! A restore point that is read for a fork, and leaves its own project as it is.

use std::path::Path;

use rand::Rng;
use shoal_raft_store::State;
use shoal_types::{
    Timestamp,
    object::{Deployer, HistoryEntry, Point},
};

use super::{
    loaded::Loaded,
    project,
    requests::Request,
    select::{Listed, Selector},
    stopped,
};
use crate::{Control, ControlError, draft::Draft};

pub(crate) struct Past {
    pub(crate) listed: Listed,
    stack: String,
    loaded: Loaded,
}

impl Past {
    pub(crate) fn point(&self) -> &Point {
        &self.loaded.point
    }

    /// Returns the point's volumes that stand for host directories.
    pub(crate) fn directories(&self) -> impl Iterator<Item = (&str, &Path)> {
        let volumes = self.loaded.project.volumes.iter();
        volumes.filter_map(|own| Some((own.name.as_str(), own.extensions.host_path.as_deref()?)))
    }

    /// Returns the volume that has the host directory `path`.
    pub(crate) fn directory(&self, path: &Path) -> Option<&str> {
        let found = self.directories().find(|(_, own)| *own == path);
        found.map(|(volume, _)| volume)
    }

    /// Returns `state` with the objects that the project had at the point.
    pub(crate) fn revive(
        &self,
        state: &State,
        now: Timestamp,
        rng: &mut impl Rng,
    ) -> Result<State, ControlError> {
        let (mut draft, mut saved) = (Draft::new(state.clone(), now), self.loaded.project.clone());
        stopped::resume(state, &mut saved);
        if let Some(backup) = &self.loaded.backup {
            project::import(&mut draft, backup, &saved.secrets)?;
            project::import(&mut draft, backup, &saved.configs)?;
        }
        project::install(
            &mut draft,
            &self.stack,
            &saved,
            HistoryEntry::default(),
            rng,
        )?;
        Ok(draft.state)
    }
}

impl Control {
    pub(crate) async fn load_past(
        &self,
        state: &State,
        stack: &str,
        selector: Selector,
    ) -> Result<Past, ControlError> {
        let request = Request {
            stack: stack.to_owned(),
            selector,
            allows_partial: false,
            requester: Deployer::default(),
            is_data_only: false,
        };
        let listed = self.select_point(state, &request).await?;
        let loaded = self.load_point(state, stack, &listed).await?;
        Ok(Past {
            listed,
            stack: request.stack,
            loaded,
        })
    }

    pub(crate) async fn load_images_of(&self, past: &Past) -> Result<(), ControlError> {
        self.load_images(&past.stack, &past.listed, &past.loaded)
            .await
    }
}
