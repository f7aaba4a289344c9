//! Reads what a recovery chooses from. Nothing here writes to the target or to the state.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use shoal_raft_store::State;
use shoal_types::{
    ClusterId,
    wire::backup::{Backup, FailureKind},
};

use super::{
    archive,
    content::Content,
    lineage,
    run::Run,
    volumes::{self, Listings},
};
use crate::{backups, control::ControlError};

/// The number of repositories that a node lists at once.
const CONCURRENT_LISTS: usize = 2;

/// The cluster to recover.
pub(super) struct Origin {
    pub(super) backup: Backup,
    pub(super) content: Content,
    /// The cluster itself, and those that it was recovered from.
    pub(super) lineage: BTreeSet<ClusterId>,
    pub(super) warnings: Vec<String>,
}

pub(super) fn unreadable(id: &str, error: &str) -> ControlError {
    ControlError::precondition(format!(
        "failed to read the cluster backup {id:.8}: {error}"
    ))
}

impl Run<'_> {
    pub(super) async fn find_origin(&self, state: &State) -> Result<Origin, ControlError> {
        let listed = backups::list(
            &self.control.hub,
            self.node,
            self.request.cluster_repository(),
        )
        .await;
        let all = listed.map_err(|error| {
            let message = format!("failed to list the cluster's backups: {error}");
            ControlError::precondition(message)
        })?;
        let heads = self
            .request
            .candidates(state, &all)
            .map_err(ControlError::precondition)?;

        let (mut replaced, mut contents) = (BTreeSet::new(), BTreeMap::new());
        for head in &heads {
            if !replaced.contains(&head.cluster) {
                let content = self.read_cluster(head, &heads).await?;
                replaced.extend(lineage::predecessors(&content.state, &all));
                contents.insert(head.cluster, content);
            }
        }

        let backup = lineage::choose(&heads, &replaced).map_err(ControlError::precondition)?;
        let content = contents
            .remove(&backup.cluster)
            .ok_or(ControlError::NoCluster)?;
        let mut lineage = lineage::predecessors(&content.state, &all);
        lineage.insert(backup.cluster);
        // A repeated run would warn of this cluster's own backups.
        let warning = lineage::warning(&content.state, backup, &all, self.request.at)
            .filter(|_| state.recovery().is_none());
        Ok(Origin {
            backup: backup.clone(),
            content,
            lineage,
            warnings: Vec::from_iter(warning),
        })
    }

    async fn read_cluster(
        &self,
        head: &Backup,
        heads: &[&Backup],
    ) -> Result<Content, ControlError> {
        let repository = self.request.cluster_repository();
        let content =
            archive::read(&self.control.hub, self.node, repository, head.id.clone()).await;
        content.map_err(|mut error| {
            if heads.len() > 1 {
                error = format!(
                    "{error}. To read only one swarm, add --cluster: {}",
                    lineage::describe(heads)
                );
            }
            unreadable(&head.id, &error)
        })
    }

    /// One damaged repository does not prevent the recovery of everything else.
    pub(super) async fn list_volumes(&self, content: &Content) -> Result<Listings, ControlError> {
        let mut listings = Listings::new();
        for names in Vec::from_iter(volumes::names(content)).chunks(CONCURRENT_LISTS) {
            let mut calls = Vec::new();
            for name in names {
                let repository = self.request.repository(format!("volumes/{name}"));
                calls.push(backups::list(&self.control.hub, self.node, repository));
            }

            let results = join_all(calls).await;
            for (name, listed) in names.iter().zip(results) {
                let listing = match listed {
                    Err(error) if error.kind == FailureKind::Missing => Ok(Vec::new()),
                    Err(error) if error.kind == FailureKind::Unreachable => {
                        return Err(ControlError::precondition(format!(
                            "failed to list the backups of volume {name}: {error}"
                        )));
                    }
                    listed => {
                        listed.map_err(|error| format!("failed to list its backups: {error}"))
                    }
                };
                listings.insert(name.clone(), listing);
            }
        }
        Ok(listings)
    }
}
